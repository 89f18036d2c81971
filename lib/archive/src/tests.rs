//! Tests the whole crate without any other process. The tests serve one archive as a journal, and copy that journal into a second archive.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests drive real clocks and files, and what fails in them is a failed test"
)]

mod listing;
mod losses;
mod mock_s3;
mod years;

use crate::format::Extras;
use crate::store::PutPolicy;
use crate::write::batch::SpanBuilder;
use crate::{
    Archive, ArchiveConfig, ArchiveError, ENDPOINT, Gap, JournalArchive, Place, Span, Verified, format,
    serve, verify, write,
};
use bytes::Bytes;
use futures_util::stream::{self, Stream};
use redoubt_client::{Client, ClientConfig, TailError, TailEvent, TailedEntry};
use redoubt_env::planted::patience;
use redoubt_env::{Env, Task};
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

/// Returns a stream from offset 0, with one transaction for each item of `seed`. Some transactions share an entry, some are split across
/// several entries, and some select a database.
pub(crate) fn entries(seed: &[(u8, u16)]) -> Vec<TailedEntry> {
    let mut payloads: Vec<Vec<u8>> = Vec::new();
    for (i, (kind, len)) in seed.iter().enumerate() {
        let value = vec![*kind; usize::from(*len)];
        let mut transaction = command(&[b"SET", format!("key:{i}").as_bytes(), &value]);
        if kind % 3 == 0 {
            let select = command(&[b"SELECT", (kind % 16).to_string().as_bytes()]);
            transaction = [command(&[b"MULTI"]), select, transaction, command(&[b"EXEC"])].concat();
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
        builder.push_until(entry, None).unwrap();
    }
    finish(builder)
}

fn finish(gathered: SpanBuilder) -> (Span, Bytes) {
    let span = Span {
        start: gathered.start,
        end: gathered.end,
        captured: gathered.captured,
        ..span(0, 1)
    };
    (span, gathered.finish())
}

/// Creates an archive in a temporary directory, with the stream of `seed` in one object.
pub(crate) async fn source(seed: &[(u8, u16)]) -> (tempfile::TempDir, JournalArchive) {
    let (dir, archive) = empty();
    put(&archive, Offset::ZERO, gathered(&entries(seed))).await;
    (dir, archive)
}

/// Writes an object under `name`. No object may have that name yet.
async fn put(archive: &JournalArchive, name: Offset, (span, entries): (Span, Bytes)) {
    let object = format::seal_span(&span, &Extras::default(), entries);
    let created = archive.put_span(name, &object, PutPolicy::CreateOnly).await;
    assert!(created.unwrap());
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(patience(DEADLINE), future).await.unwrap()
}

/// Starts a writer that copies the journal of `env` into `dir`.
fn start_writer(env: &Env, dir: &tempfile::TempDir, name: &str, bytes_max: usize) -> Task<Infallible> {
    env.spawn(write(
        env.clone(),
        client(env),
        archive_in(dir),
        config(name, bytes_max),
    ))
}

fn config(name: &str, bytes_max: usize) -> ArchiveConfig {
    ArchiveConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        journal: JournalName::default(),
        name: name.to_owned(),
        bytes_max,
        age_max: Duration::from_millis(20),
        keep: None,
        verify_every: None,
    }
}

fn empty() -> (tempfile::TempDir, JournalArchive) {
    let dir = tempfile::tempdir().unwrap();
    let archive = archive_in(&dir).journal_archive(cluster(), &JournalName::default());
    (dir, archive)
}

fn archive_in(dir: &tempfile::TempDir) -> Archive {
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

pub(crate) fn seed(transactions: usize) -> Vec<(u8, u16)> {
    (0..transactions)
        .map(|i| ((i * 37 % 251) as u8, (i * 101 % 700) as u16))
        .collect()
}

async fn base_offsets(archive: &JournalArchive) -> Vec<Offset> {
    let listed = archive.base_objects(Offset::ZERO).await.unwrap();
    Vec::from_iter(listed.complete().map(|name| name.at))
}

async fn verified(archive: &JournalArchive) -> Verified {
    verify(&Env::real(), archive, None, |_| ()).await.unwrap()
}

async fn verify_intact(archive: &JournalArchive) -> Verified {
    let found = verified(archive).await;
    assert!(found.damage.is_empty(), "{found:?}");
    found
}

#[tokio::test]
async fn an_archive_can_be_read_as_a_journal_from_any_offset() {
    let seed = seed(200);
    let (_dir, archive) = source(&seed).await;
    let stream: Vec<u8> = entries(&seed).iter().flat_map(|e| e.bytes.to_vec()).collect();
    let env = serve(&Env::real(), archive).await.unwrap();
    let client = client(&env);
    let journal = client.describe(DEADLINE).await.unwrap();
    assert_eq!(
        (journal.position.tail.get(), journal.cluster),
        (stream.len() as u64, cluster())
    );
    assert_eq!(journal.position.groups, 200);
    assert_eq!(client.bases().await.unwrap(), (vec![], Offset::ZERO));
    for from in [0, 1, 5_000, stream.len()] {
        let bytes = in_time(read(&client, Offset::new(from as u64))).await;
        assert!(bytes.unwrap() == stream[from..], "from {from}");
    }
    let beyond = in_time(read(&client, Offset::new(99_999_999))).await;
    assert!(matches!(beyond, Err(TailError::BeyondEnd { .. })), "{beyond:?}");
    let claim = client
        .acquire(HolderId::new(1).unwrap(), "x", Duration::from_secs(1), DEADLINE)
        .await;
    assert!(claim.unwrap_err().to_string().contains("is read-only"));
}

#[tokio::test]
async fn s16_a_slot_record_counts_only_for_the_stream_before_it() {
    use redoubt_shards::{Change, Shard, SlotRecord, Slots};
    let (entries, journal) = (
        entries(&[(2, 10), (4, 10)]),
        JournalName::parse("data-1").unwrap(),
    );
    let (mut span, bytes) = gathered(&entries[..1]);
    span.journal = journal.clone();
    let shard = Shard {
        journal: journal.clone(),
        cluster: cluster(),
        record: SlotRecord::default()
            .changed(Change::Create(Slots::all()), Offset::ZERO)
            .unwrap(),
        tail: span.end.at,
    };
    let (_dir, archive) = empty();
    let extras = Extras {
        shard: Some(shard.clone()),
        ..Extras::default()
    };
    let object = format::seal_span(&span, &extras, bytes);
    archive
        .put_span(Offset::ZERO, &object, PutPolicy::CreateOnly)
        .await
        .unwrap();
    let served = || async {
        let env = serve(&Env::real(), archive.clone()).await.unwrap();
        client(&env).of_journal(&journal).shard(DEADLINE).await.unwrap()
    };
    assert_eq!(served().await, Some(shard));
    verify_intact(&archive).await;

    // A replay of an earlier release continues the archive.
    let mut builder = SpanBuilder::new(span.end, span.captured);
    builder.push_until(&entries[1], None).unwrap();
    let mut next = finish(builder);
    next.0.journal = journal.clone();
    put(&archive, span.end.at, next).await;
    assert_eq!(served().await, None);
    assert!(verified(&archive).await.damage[0].contains("has no slot record"));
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
    let (_dir, archive) = source(&seed).await;
    let env = serve(&Env::real(), archive).await.unwrap();
    let journal = client(&env).describe(DEADLINE).await.unwrap();
    let (dir, copy) = empty();
    // A transaction that is too large for one object is stored in pieces. Add a piece that no object refers to, as a killed writer would
    // leave it.
    let orphan = (Offset::ZERO, Bytes::from_static(b"x"));
    copy.put_piece(Offset::ZERO, 7, orphan).await.unwrap();
    let writers = ["a", "b", "c"].map(|name| start_writer(&env, &dir, name, bytes_max));
    let newest_end = async || crate::Contents::list(&copy).await.unwrap().last.end.at;
    // Hundreds of objects take much CPU time, so only the test runner limits this wait.
    while copy.spans(None).await.unwrap().is_empty() || newest_end().await < journal.position.tail {
        env.sleep(Duration::from_millis(50)).await;
    }
    drop(writers);
    let found = verify_intact(&copy).await;
    assert_eq!(
        (found.beginning, found.end),
        (Offset::ZERO, journal.position.tail)
    );
    // A new writer removes the orphaned pieces.
    let _writer = start_writer(&env, &dir, "d", bytes_max);
    let mut referenced = Vec::new();
    for name in copy.spans(None).await.unwrap() {
        let pieces = copy.span(name).await.unwrap().pieces;
        referenced.extend(pieces.into_iter().map(|piece| piece.name));
    }
    assert_eq!(referenced.is_empty(), bytes_max > 1000, "{referenced:?}");
    let stored = async || copy.pieces(Offset::ZERO).await.unwrap().into_values().flatten();
    let swept = async {
        while stored().await.ne(referenced.iter().cloned()) {
            env.sleep(Duration::from_millis(20)).await;
        }
    };
    in_time(swept).await;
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
fn rdb_stream(rdb: Bytes) -> impl Stream<Item = Result<Bytes, ArchiveError>> + Send {
    stream::iter([Ok(rdb)])
}

/// Splits `entries` into objects of about 3,000 bytes each.
fn objects(entries: &[TailedEntry]) -> Vec<(Span, Bytes)> {
    let mut objects = Vec::new();
    let mut builder = SpanBuilder::new(Place::BEGINNING, WallTime::default());
    for entry in entries {
        builder.push_until(entry, None).unwrap();
        if builder.bytes() > 3000 && builder.ends_at_boundary() {
            let (span, sealed) = finish(builder);
            builder = SpanBuilder::new(span.end, entry.captured);
            objects.push((span, sealed));
        }
    }
    objects
}

/// Returns a base at `place` whose dataset is empty, and the RDB of that base.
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
        digest: summary.digest.to_u128(),
        ..base(0)
    };
    (base, rdb)
}

#[tokio::test]
async fn bytes_trimmed_before_archiving_are_reported_as_a_gap() {
    let objects = objects(&entries(&seed(100)));
    let (first, second, third) = (&objects[0], &objects[1], &objects[2]);
    let (copied_to, copy) = empty();
    let base = base_at(&third.0.start);
    // The first round archives the journal's first object. Archiving resumes in the second round, but by then the journal has trimmed the
    // bytes of the second object.
    for (object, base) in [(first, None), (third, Some(base))] {
        let (_dir, archive) = empty();
        put(&archive, Offset::ZERO, object.clone()).await;
        if let Some((base, rdb)) = base {
            archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
        }
        let bases = base_offsets(&archive).await.len();
        let env = serve(&Env::real(), archive).await.unwrap();
        let _writer = start_writer(&env, &copied_to, "a", 3000);
        let done = async {
            loop {
                let found = verified(&copy).await;
                if (found.end, found.bases) == (object.0.end.at, bases as u64) {
                    return;
                }
                env.sleep(Duration::from_millis(50)).await;
            }
        };
        in_time(done).await;
    }
    let gap = Gap {
        from: second.0.start.at,
        to: second.0.end.at,
    };
    assert_eq!(verify_intact(&copy).await.gaps, [gap]);
    let env = serve(&Env::real(), copy).await.unwrap();
    let client = client(&env);
    let read = async |from| in_time(read(&client, from)).await;
    let after_gap = read(gap.to).await.unwrap();
    assert_eq!(after_gap.len() as u64, third.0.end.at.get() - gap.to.get());
    let across = read(Offset::ZERO).await.unwrap_err().to_string();
    assert!(
        across.contains(&format!(
            "lacks the writes between offsets {} and {}",
            gap.from, gap.to
        )),
        "{across}"
    );
}

#[tokio::test]
async fn of_many_close_bases_only_the_first_and_the_newest_are_archived() {
    let (_dir, archive) = empty();
    let mut offsets = Vec::new();
    for object in objects(&entries(&seed(100))) {
        let (base, rdb) = base_at(&object.0.end);
        put(&archive, object.0.start.at, object).await;
        archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
        offsets.push(base.at());
    }
    assert!(offsets.len() > 5, "{offsets:?}");
    let expected = [offsets[0], offsets[offsets.len() - 1]];
    let env = serve(&Env::real(), archive).await.unwrap();
    let (dir, copy) = empty();
    let _writer = start_writer(&env, &dir, "a", 3000);
    let copied = async || base_offsets(&copy).await;
    let done = async {
        while copied().await.last() != expected.last() {
            env.sleep(Duration::from_millis(50)).await;
        }
    };
    in_time(done).await;
    assert_eq!(copied().await, expected);
    verify_intact(&copy).await;
}

#[tokio::test]
async fn the_bases_at_both_ends_of_a_gap_are_listed() {
    let objects = objects(&entries(&seed(100)));
    let (first, mut third) = (objects[0].clone(), objects[2].clone());
    let (from, to) = (first.0.end, third.0.start);
    third.0.gaps.push(Gap {
        from: from.at,
        to: to.at,
    });
    let (_dir, archive) = empty();
    put(&archive, Offset::ZERO, first).await;
    put(&archive, from.at, third).await;
    let within = Place {
        at: from.at.advance(1),
        ..from
    };
    for (base, rdb) in [from, within, to].iter().map(base_at) {
        archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
    }
    let listed = crate::Contents::list(&archive).await.unwrap().bases;
    assert_eq!(Vec::from_iter(listed.iter().map(Base::at)), [from.at, to.at]);
}

#[tokio::test]
async fn verify_finds_that_the_objects_before_the_newest_base_are_missing() {
    let objects = objects(&entries(&seed(100)));
    let (_dir, archive) = empty();
    put(&archive, Offset::ZERO, objects[0].clone()).await;
    let (base, rdb) = base_at(&objects[1].0.end);
    archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
    let found = verified(&archive).await;
    assert!(
        matches!(&found.damage[..], [only] if only.contains("objects are missing")),
        "{found:?}"
    );
    put(&archive, objects[0].0.end.at, objects[1].clone()).await;
    assert_eq!(verify_intact(&archive).await.bases, 1);
}

#[tokio::test]
async fn verify_finds_damaged_missing_and_inconsistent_objects() {
    let seed = seed(50);
    let (dir, archive) = source(&seed).await;
    let found = verify_intact(&archive).await;
    assert_eq!((found.spans, found.bases), (1, 0));
    // This base has two faults: its RDB is invalid, and its recorded position disagrees with the stream.
    let wrong_base = Base {
        name: BaseName {
            at: found.end,
            checksum: 1,
        },
        ..base(0)
    };
    let rdb = rdb_stream(Bytes::from_static(b"no RDB"));
    archive.put_base(&wrong_base, rdb).await.unwrap();
    let found = verified(&archive).await;
    assert_eq!(found.damage.len(), 2, "{found:?}");
    archive.remove_base(&wrong_base.name).await.unwrap();
    verify_intact(&archive).await;
    // An object whose predecessor is missing.
    let far = Offset::new(found.end.get() + 1000);
    put(&archive, far, gathered(&entries(&seed))).await;
    let found = verified(&archive).await;
    assert!(found.damage[0].contains("continues only at"), "{found:?}");
    archive.remove_span(far).await.unwrap();
    // A single flipped bit.
    let object = walk(dir.path()).pop().unwrap();
    let mut bytes = std::fs::read(&object).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(&object, bytes).unwrap();
    let found = verified(&archive).await;
    assert!(found.damage[0].contains("damaged"), "{found:?}");
    let env = serve(&Env::real(), archive).await.unwrap();
    let read = in_time(read(&client(&env), Offset::ZERO)).await;
    assert!(matches!(read, Err(TailError::DamagedEverywhere(_))), "{read:?}");
}

#[tokio::test]
async fn an_oversized_object_counts_as_damaged_and_is_not_read() {
    let (dir, archive) = source(&seed(50)).await;
    let stream_object = walk(dir.path()).pop().unwrap();
    let (base, rdb) = base_at(&gathered(&entries(&seed(50))).0.end);
    archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
    verify_intact(&archive).await;
    let manifest = walk(dir.path())
        .into_iter()
        .find(|path| path.extension().is_some_and(|it| it == "base"));
    for (path, limit) in [(manifest.unwrap(), 16 << 20), (stream_object, 256 << 20)] {
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(600_000_000).unwrap();
        let (found, words) = (
            verified(&archive).await,
            format!("the limit for its kind is {limit}"),
        );
        assert!(found.damage.iter().any(|it| it.contains(&words)), "{found:?}");
    }
}

/// Returns all files below `dir`.
fn walk(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] })
        .collect()
}
