//! Reads the journal's bytes, and writes to it without a proxy.

use bytes::BytesMut;
use redoubt_client::{AppendStart, Client, ClientConfig, Grant, Session, TailEvent, WriterError};
use redoubt_env::Env;
use redoubt_resp::stream::{StreamScanner, encode_command};
use redoubt_types::{HolderId, JournalName, LineageStep, Offset, ReplId, RunId, WallTime};
use std::time::Duration;

/// How long one operation on the journal may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// Returns every byte that the journal serves, from its beginning to its confirmed tail.
///
/// # Panics
/// When the bytes are not whole transactions, or reading takes more than two minutes.
pub async fn read_journal_bytes(journal: &Client) -> Vec<u8> {
    let mut tail = journal.tail(Offset::ZERO, false);
    let (mut bytes, mut scanner) = (Vec::new(), StreamScanner::default());
    let read = async {
        loop {
            match tail.next().await.expect("the journal can be read") {
                TailEvent::Entry(entry) => {
                    let framed = scanner.scan(&entry.bytes, |_| {});
                    framed.unwrap_or_else(|e| panic!("the journal serves no stream at {}: {e}", entry.start));
                    bytes.extend_from_slice(&entry.bytes);
                }
                TailEvent::End => return,
                TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(120), read)
        .await
        .expect("the journal is read in time");
    assert!(
        scanner.at_boundary(),
        "the journal serves {} bytes that end within a group",
        bytes.len()
    );
    bytes
}

/// Whether `bytes` contain `wanted`.
pub fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|w| w == wanted)
}

/// Acquires a new epoch as soon as possible, as another cell would, and sets `key` under a new replid.
///
/// # Panics
/// When a step fails for any reason other than the previous writer's lease.
pub async fn take_over_and_write(journal: &Client, key: &[u8], value: &[u8]) {
    let holder = HolderId::new(77).expect("not zero");
    let acquire = || journal.acquire(holder, "other cell", Duration::from_secs(2), DEADLINE);
    let grant = crate::eventually("the lease of another", Duration::from_secs(30), || async {
        match acquire().await {
            Ok(grant) => Ok(grant),
            Err(e @ WriterError::LeaseHeld { .. }) => Err(e.to_string()),
            Err(e) => panic!("the epoch can't be had: {e}"),
        }
    })
    .await;
    let at = grant.position.tail;
    let session = Session {
        epoch: grant.epoch,
        run_id: RunId::from_random([8; 20]),
        at,
        server: "redis 7.0.15".into(),
    };
    let recorded = journal.record_session(&session, DEADLINE).await;
    recorded.expect("a session record");
    let step = LineageStep {
        replid: ReplId::from_random([9; 20]),
        from: at,
        epoch: Some(grant.epoch),
    };
    let recorded = journal.record_lineage(&step, DEADLINE).await;
    recorded.expect("a lineage record");
    let mut bytes = BytesMut::new();
    encode_command(&[b"SELECT", b"0"], &mut bytes);
    encode_command(&[b"SET", key, value], &mut bytes);
    let mut appender = journal.appender(AppendStart {
        epoch: grant.epoch,
        replid: step.replid,
        start: at,
        chain: grant.position.tail_chain,
    });
    appender.push(bytes.freeze(), WallTime::from_ms(1));
    let appended = appender.next().await.expect("the lawful writer writes");
    assert_eq!(appended.end, appender.end());
}

/// Returns the journal's tail.
///
/// # Panics
/// When the journal does not respond before the timeout `within` has passed.
pub async fn tail_of(journal: &Client, within: Duration) -> Offset {
    let described = journal.describe(within).await;
    described.expect("the journal answers").position.tail
}

/// Returns the settings for a client of `journal` at `endpoints`. The client accepts any cluster id.
pub fn client_config(endpoints: Vec<String>, journal: &str) -> ClientConfig {
    ClientConfig {
        endpoints,
        journal: JournalName::parse(journal).expect("a journal's name"),
        cluster: None,
    }
}

/// Returns a new client of `journal` at `endpoints`, without TLS.
pub fn journal_client(endpoints: &[String], journal: &str) -> Client {
    Client::new(Env::real(), client_config(endpoints.to_vec(), journal))
}

/// Returns the position from which a writer appends after it got `grant`. The writer continues at the tail, under the journal's newest
/// replid.
pub fn append_start(grant: &Grant) -> AppendStart {
    AppendStart {
        epoch: grant.epoch,
        replid: grant.lineage.last().replid,
        start: grant.position.tail,
        chain: grant.position.tail_chain,
    }
}
