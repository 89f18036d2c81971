//! Tests that archive a journal which is itself served from an archive. They cover the whole crate and need no other process.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests drive real clocks and files, and what fails in them is a failed test"
)]

mod mock_s3;

use crate::store::PutPolicy;
use crate::write::batch::SpanBuilder;
use crate::{
    Archive, ArchiveConfig, ENDPOINT, Gap, JournalArchive, Place, Span, Verified, format, serve, verify,
    write,
};
use bytes::Bytes;
use futures_util::stream::{self, Stream};
use redoubt_client::{Client, ClientConfig, TailError, TailEvent, TailedEntry};
use redoubt_env::Env;
use redoubt_rdb::{RdbReader, empty_rdb};
use redoubt_types::{
    Base, BaseChecksum, BaseName, Chain, ClusterId, Db, Epoch, HolderId, JournalName, Lineage, Offset,
    ReplId, Txid, WallTime,
};
use std::convert::Infallible;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

fn cluster() -> ClusterId {
    ClusterId::new([7; 16])
}

fn replid() -> ReplId {
    ReplId::from_random([5; 20])
}

/// Returns a base manifest with made-up values that match no stream.
pub(crate) fn base(at: u64) -> Base {
    Base {
        name: BaseName {
            at: Offset::new(at),
            checksum: at ^ 0xabcd,
        },
        replid: replid(),
        chain: Chain::from_u64(at + 1),
        groups: at / 10,
        db: Db::new(3),
        captured: WallTime::from_ms(at),
        bytes: 123,
        rdb_version: 10,
        server: "redis 7.0.15".to_owned(),
        keys: 5,
        digest: 99,
    }
}

/// Returns a header for the range from `start` to `end`.
pub(crate) fn span(start: u64, end: u64) -> Span {
    let place = |at| Place {
        at: Offset::new(at),
        chain: Chain::from_u64(at),
        groups: at / 10,
        db: Db::new(0),
    };
    Span {
        cluster: cluster(),
        journal: JournalName::default(),
        start: place(start),
        end: place(end),
        captured: WallTime::from_ms(end),
        lineage: Lineage::new(replid()),
        session: None,
        gaps: Vec::new(),
        pieces: Vec::new(),
    }
}

fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend(*word);
        bytes.extend(b"\r\n");
    }
    bytes
}

/// Returns a stream from offset 0, with one transaction for each item of `seed`. Some transactions share an entry, some are split into
/// fragments, and some select a database.
pub(crate) fn entries(seed: &[(u8, u16)]) -> Vec<TailedEntry> {
    let mut payloads: Vec<Vec<u8>> = Vec::new();
    for (i, (kind, len)) in seed.iter().enumerate() {
        let value = vec![*kind; usize::from(*len)];
        let mut transaction = command(&[b"SET", format!("key:{i}").as_bytes(), &value]);
        if kind % 3 == 0 {
            transaction = [
                command(&[b"MULTI"]),
                command(&[b"SELECT", format!("{}", kind % 16).as_bytes()]),
                transaction,
                command(&[b"EXEC"]),
            ]
            .concat();
        }
        match kind % 5 {
            0 => payloads.extend(transaction.chunks(100).map(<[u8]>::to_vec)),
            1 if i > 0 && !seed[i - 1].0.is_multiple_of(5) => {
                payloads.last_mut().unwrap().extend(transaction)
            }
            _ => payloads.push(transaction),
        }
    }
    let (mut at, mut chain) = (Offset::ZERO, Chain::EMPTY);
    let entry = |bytes: Vec<u8>| {
        let start = at;
        at = at.advance(bytes.len() as u64);
        chain = chain.extend(&bytes);
        TailedEntry {
            start,
            bytes: bytes.into(),
            chain_end: chain,
            epoch: Epoch::FIRST,
            replid: replid(),
            // The archive's writer computes these fields again.
            first_txid: Txid::FIRST,
            groups: 0,
            db: Db::new(0),
            at_group_start: true,
            trimmed: false,
            captured: WallTime::from_ms(at.get()),
        }
    };
    payloads.into_iter().map(entry).collect()
}

/// Returns the header and the encoded entries of an object that holds `entries`.
pub(crate) fn gathered(entries: &[TailedEntry]) -> (Span, Bytes) {
    let mut builder = SpanBuilder::new(Place::BEGINNING, WallTime::default());
    for entry in entries {
        builder.push(entry).unwrap();
    }
    let gathered = builder.finish();
    let span = Span {
        start: gathered.start,
        end: gathered.end,
        captured: gathered.captured,
        ..span(0, 1)
    };
    (span, gathered.entries)
}

/// Creates an archive in a temporary directory, with the stream of `seed` in one object.
async fn source(seed: &[(u8, u16)]) -> (tempfile::TempDir, JournalArchive) {
    let (dir, journal_archive) = empty();
    let (span, entries) = gathered(&entries(seed));
    assert!(
        journal_archive
            .put_span(
                Offset::ZERO,
                &format::seal_span(&span, entries),
                PutPolicy::CreateOnly
            )
            .await
            .unwrap()
    );
    (dir, journal_archive)
}

fn empty() -> (tempfile::TempDir, JournalArchive) {
    let dir = tempfile::tempdir().unwrap();
    let journal_archive = archive(&dir).journal_archive(cluster(), &JournalName::default());
    (dir, journal_archive)
}

fn archive(dir: &tempfile::TempDir) -> Archive {
    Archive::at(&dir.path().to_string_lossy()).unwrap()
}

fn client(env: &Env) -> Client {
    let config = ClientConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        journal: JournalName::default(),
        cluster: None,
    };
    Client::new(env.clone(), config)
}

/// Reads the stream from `from` to its end.
async fn read(client: &Client, from: Offset) -> Result<Vec<u8>, TailError> {
    let (mut tail, mut bytes) = (client.tail(from, false), Vec::new());
    loop {
        match tail.next().await? {
            TailEvent::Entry(entry) => bytes.extend(&entry.bytes),
            TailEvent::End => return Ok(bytes),
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
        }
    }
}

fn seed(transactions: usize) -> Vec<(u8, u16)> {
    (0..transactions)
        .map(|i| ((i * 37 % 251) as u8, (i * 101 % 700) as u16))
        .collect()
}

async fn verify_intact(journal_archive: &JournalArchive) -> Verified {
    let found = verify(&Env::real(), journal_archive, None, |_| ()).await.unwrap();
    assert!(found.damage.is_empty(), "{found:?}");
    found
}

#[tokio::test]
async fn an_archive_can_be_read_as_a_journal_from_any_offset() {
    let seed = seed(200);
    let (_dir, journal_archive) = source(&seed).await;
    let stream: Vec<u8> = entries(&seed).iter().flat_map(|e| e.bytes.to_vec()).collect();
    let env = serve(&Env::real(), journal_archive).await.unwrap();
    let client = client(&env);
    let journal = client.describe(DEADLINE).await.unwrap();
    assert_eq!(
        (journal.position.tail.get(), journal.cluster),
        (stream.len() as u64, cluster())
    );
    assert_eq!(journal.position.groups, 200);
    assert_eq!(client.bases().await.unwrap(), (vec![], Offset::ZERO));
    for from in [0, 1, 5_000, stream.len()] {
        let bytes = tokio::time::timeout(DEADLINE, read(&client, Offset::new(from as u64)))
            .await
            .unwrap();
        assert!(bytes.unwrap() == stream[from..], "from {from}");
    }
    let beyond = tokio::time::timeout(DEADLINE, read(&client, Offset::new(99_999_999)))
        .await
        .unwrap();
    assert!(matches!(beyond, Err(TailError::BeyondEnd { .. })), "{beyond:?}");
    let claim = client
        .acquire(HolderId::new(1).unwrap(), "x", Duration::from_secs(1), DEADLINE)
        .await;
    assert!(claim.unwrap_err().to_string().contains("can only be read"));
}

#[tokio::test]
async fn racing_writers_produce_one_sequence_of_objects() {
    let found = race(3000).await;
    assert!(found.spans > 20, "{found:?}");
}

#[tokio::test]
async fn an_oversized_transaction_is_written_in_pieces() {
    // Some transactions are several times larger than an object, and come in entries of 100 bytes.
    let found = race(60).await;
    assert!(found.spans > 100, "{found:?}");
}

/// Runs three writers on one archive with objects of about `bytes_max`, and compares the archive with their source.
async fn race(bytes_max: usize) -> Verified {
    let seed = seed(400);
    let (_dir, journal_archive) = source(&seed).await;
    let env = serve(&Env::real(), journal_archive).await.unwrap();
    let journal = client(&env).describe(DEADLINE).await.unwrap();
    let (dir, copy) = empty();
    // A piece left by a writer that was killed.
    let orphan = (Offset::ZERO, Bytes::from_static(b"x"));
    copy.put_piece(Offset::ZERO, 7, orphan).await.unwrap();
    let config = |name: &str| ArchiveConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        journal: JournalName::default(),
        name: name.to_owned(),
        bytes_max,
        age_max: Duration::from_millis(20),
        keep: None,
        verify_every: None,
    };
    let writers =
        ["a", "b", "c"].map(|name| env.spawn(write(env.clone(), client(&env), archive(&dir), config(name))));
    let done = async {
        while copy.spans(None).await.unwrap().is_empty()
            || verify(&env, &copy, None, |_| ()).await.unwrap().end < journal.position.tail
        {
            env.sleep(Duration::from_millis(50)).await;
        }
    };
    // Hundreds of objects take seconds of CPU time, and other tests share the cores.
    tokio::time::timeout(redoubt_env::planted::patience(DEADLINE), done)
        .await
        .unwrap();
    drop(writers);
    let found = verify_intact(&copy).await;
    assert_eq!(
        (found.beginning, found.end),
        (Offset::ZERO, journal.position.tail)
    );
    // A new writer removes the orphaned pieces.
    let _writer = env.spawn(write(env.clone(), client(&env), archive(&dir), config("d")));
    let mut referenced_pieces = Vec::new();
    for name in copy.spans(None).await.unwrap() {
        referenced_pieces.extend(
            copy.span(name)
                .await
                .unwrap()
                .pieces
                .into_iter()
                .map(|piece| piece.name),
        );
    }
    assert_eq!(
        referenced_pieces.is_empty(),
        bytes_max > 1000,
        "{referenced_pieces:?}"
    );
    let swept = async {
        while copy
            .pieces(Offset::ZERO)
            .await
            .unwrap()
            .into_values()
            .flatten()
            .ne(referenced_pieces.iter().cloned())
        {
            env.sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(DEADLINE, swept).await.unwrap();
    // The copy has the same end as the source, and returns the same bytes from any offset.
    let again = serve(&Env::real(), copy).await.unwrap();
    let position = client(&again).describe(DEADLINE).await.unwrap().position;
    assert_eq!(position, journal.position);
    let all = read(&client(&env), Offset::ZERO).await.unwrap();
    for from in [0, 1, 5_000, 40_000, 40_150, all.len()] {
        let bytes = read(&client(&again), Offset::new(from as u64)).await.unwrap();
        assert!(bytes == all[from..], "from {from}");
    }
    found
}

/// Returns `rdb` as a stream.
fn rdb_stream(rdb: Bytes) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
    stream::iter([Ok(rdb)])
}

/// Splits `entries` into objects of about 3,000 bytes each.
fn objects(entries: &[TailedEntry]) -> Vec<(Span, Bytes)> {
    let mut objects = Vec::new();
    let mut builder = SpanBuilder::new(Place::BEGINNING, WallTime::default());
    for entry in entries {
        builder.push(entry).unwrap();
        if builder.bytes() > 3000 && builder.ends_at_boundary() {
            let (end, captured) = (builder.end(), entry.captured);
            let done = std::mem::replace(&mut builder, SpanBuilder::new(end, captured)).finish();
            let span = Span {
                start: done.start,
                end: done.end,
                captured: done.captured,
                ..span(0, 1)
            };
            objects.push((span, done.entries));
        }
    }
    objects
}

/// Returns the base of an empty dataset at `place`, and its RDB.
fn base_at(place: &Place) -> (Base, Bytes) {
    let rdb = Bytes::from_static(empty_rdb());
    let mut reader = RdbReader::new();
    reader.feed(&rdb).unwrap();
    let summary = reader.finish().unwrap();
    let base = Base {
        name: BaseName {
            at: place.at,
            checksum: BaseChecksum::default().extend(&rdb).get(),
        },
        chain: place.chain,
        groups: place.groups,
        db: place.db,
        bytes: summary.bytes,
        keys: 0,
        digest: u128::from_be_bytes(summary.digest.to_bytes()),
        ..base(0)
    };
    (base, rdb)
}

#[tokio::test]
async fn bytes_trimmed_before_archiving_are_reported_as_a_gap() {
    let objects = objects(&entries(&seed(100)));
    let (first, second, third) = (&objects[0], &objects[1], &objects[2]);
    let config = ArchiveConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        journal: JournalName::default(),
        name: "a".to_owned(),
        bytes_max: 3000,
        age_max: Duration::from_millis(20),
        keep: None,
        verify_every: None,
    };
    let (copied_to, copy) = empty();
    let base = base_at(&third.0.start);
    // The first round archives the journal's first object. In the second round archiving resumes, but the second object has been trimmed.
    for (object, base) in [(first, None), (third, Some(base))] {
        let (_dir, journal_archive) = empty();
        let sealed = format::seal_span(&object.0, object.1.clone());
        assert!(
            journal_archive
                .put_span(Offset::ZERO, &sealed, PutPolicy::CreateOnly)
                .await
                .unwrap()
        );
        if let Some((base, rdb)) = base {
            journal_archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
        }
        let bases = journal_archive.base_names().await.unwrap().0.len();
        let env = serve(&Env::real(), journal_archive).await.unwrap();
        let _writer = env.spawn(write(
            env.clone(),
            client(&env),
            archive(&copied_to),
            config.clone(),
        ));
        let done = async {
            loop {
                let found = verify(&env, &copy, None, |_| ()).await.unwrap();
                if (found.end, found.bases) == (object.0.end.at, bases as u64) {
                    return;
                }
                env.sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(DEADLINE, done).await.unwrap();
    }
    let gap = Gap {
        from: second.0.start.at,
        to: second.0.end.at,
    };
    assert_eq!(verify_intact(&copy).await.gaps, [gap]);
    let env = serve(&Env::real(), copy).await.unwrap();
    let client = client(&env);
    let read = async |from| tokio::time::timeout(DEADLINE, read(&client, from)).await.unwrap();
    let after_gap = read(gap.to).await.unwrap();
    assert_eq!(after_gap.len() as u64, third.0.end.at.get() - gap.to.get());
    let across = read(Offset::ZERO).await.unwrap_err().to_string();
    assert!(
        across.contains(&format!("lacks what lies between {} and {}", gap.from, gap.to)),
        "{across}"
    );
}

#[tokio::test]
async fn verify_finds_damaged_missing_and_inconsistent_objects() {
    let seed = seed(50);
    let (dir, journal_archive) = source(&seed).await;
    let found = verify_intact(&journal_archive).await;
    assert_eq!((found.spans, found.bases), (1, 0));
    // A base whose RDB is invalid and whose place disagrees with the stream.
    let wrong_base = Base {
        name: BaseName {
            at: found.end,
            checksum: 1,
        },
        ..base(0)
    };
    let rdb = rdb_stream(Bytes::from_static(b"no RDB"));
    journal_archive.put_base(&wrong_base, rdb).await.unwrap();
    let found = verify(&Env::real(), &journal_archive, None, |_| ())
        .await
        .unwrap();
    assert_eq!(found.damage.len(), 2, "{found:?}");
    journal_archive.remove_base(&wrong_base.name).await.unwrap();
    verify_intact(&journal_archive).await;
    // An object whose predecessor is missing.
    let (span, entries) = gathered(&entries(&seed));
    let far = Offset::new(found.end.get() + 1000);
    assert!(
        journal_archive
            .put_span(far, &format::seal_span(&span, entries), PutPolicy::CreateOnly)
            .await
            .unwrap()
    );
    let found = verify(&Env::real(), &journal_archive, None, |_| ())
        .await
        .unwrap();
    assert!(found.damage[0].contains("goes on only at"), "{found:?}");
    journal_archive.remove_span(far).await.unwrap();
    // A single flipped bit.
    let object = walk(dir.path()).pop().unwrap();
    let mut bytes = std::fs::read(&object).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(&object, bytes).unwrap();
    let found = verify(&Env::real(), &journal_archive, None, |_| ())
        .await
        .unwrap();
    assert!(found.damage[0].contains("damaged"), "{found:?}");
    let env = serve(&Env::real(), journal_archive).await.unwrap();
    let read = tokio::time::timeout(DEADLINE, read(&client(&env), Offset::ZERO))
        .await
        .unwrap();
    assert!(matches!(read, Err(TailError::DamagedEverywhere(_))), "{read:?}");
}

/// Returns all files below `dir`.
fn walk(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] })
        .collect()
}
