//! Runs a writer and a live reader (a *tail*) on one journal, through the client library.

use super::SOON;
use super::ledger::{Ledger, payload};
use redoubt_client::{Appender, Client, Session, TailEvent};
use redoubt_env::Env;
use redoubt_tests::{NodeSet, append_start, ensure, eventually, read_journal_bytes};
use redoubt_types::{HolderId, Offset, RunId, WallTime};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The number of writes that a writer sends before it waits for their responses.
const BURST: u64 = 2;

#[derive(Clone, Copy)]
pub(super) struct WriteSettings {
    /// The time between two bursts.
    pub(super) pause: Duration,
    pub(super) padding_bytes: usize,
    /// After this long without a response, the writer gives up on its burst and takes a new epoch.
    pub(super) give_up_after: Duration,
}

impl WriteSettings {
    pub(super) const STEADY: WriteSettings = WriteSettings {
        pause: Duration::from_millis(100),
        padding_bytes: 200,
        give_up_after: Duration::MAX,
    };
    pub(super) const FLOOD: WriteSettings = WriteSettings {
        pause: Duration::ZERO,
        padding_bytes: 60_000,
        give_up_after: Duration::MAX,
    };
}

pub(super) struct Load {
    journal: String,
    ledger: Arc<Mutex<Ledger>>,
    tasks: [JoinHandle<()>; 2],
}

impl Load {
    /// Starts the writer and the tail. The journal must be empty.
    pub(super) fn start(nodes: &NodeSet, journal: &str, settings: WriteSettings) -> Load {
        let (client, ledger) = (nodes.client(journal), Arc::default());
        let tasks = [
            tokio::spawn(write(
                client.clone(),
                journal.to_owned(),
                settings,
                Arc::clone(&ledger),
            )),
            tokio::spawn(follow(client, journal.to_owned(), Arc::clone(&ledger))),
        ];
        Load {
            journal: journal.to_owned(),
            ledger,
            tasks,
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.ledger.lock().unwrap().acknowledged.len()
    }

    fn assert_running(&self) {
        let has_failed = self.tasks.iter().any(JoinHandle::is_finished);
        assert!(
            !has_failed,
            "the writer or the reader of {} has failed",
            self.journal
        );
    }

    /// Waits until two things have happened: a write that was sent after this call is acknowledged, and the tail has received more bytes.
    pub(super) async fn progress(&self) {
        let counts = || (self.acknowledged(), self.ledger.lock().unwrap().seen.len());
        let before = counts();
        eventually(&format!("progress of {}", self.journal), SOON, || async {
            self.assert_running();
            let now = counts();
            let has_moved = now.0 > before.0 + BURST as usize && now.1 > before.1;
            ensure(
                has_moved,
                format!("writes and bytes read went from {before:?} to {now:?}"),
            )
        })
        .await;
    }

    /// Stops the load and checks each node's copy. Returns the number of acknowledged writes.
    pub(super) async fn assert_kept(self, nodes: &NodeSet) -> usize {
        self.assert_running();
        let (journal, ledger) = (
            self.journal.clone(),
            std::mem::take(&mut *self.ledger.lock().unwrap()),
        );
        drop(self);
        assert!(!ledger.acknowledged.is_empty(), "{journal} took no write");
        for node in 0..3 {
            let stream = read_journal_bytes(&nodes.client_at(node, &journal)).await;
            assert_eq!(
                ledger.check(&journal, &stream),
                Ok(()),
                "{journal} on node {node}"
            );
        }
        ledger.acknowledged.len()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Takes a new epoch as soon as the previous writer's lease has ended.
pub(super) async fn new_writer(client: &Client) -> Appender {
    let holder = HolderId::new(Env::real().random_nonzero()).unwrap();
    let grant = eventually("an epoch", SOON, || {
        client.acquire(holder, "test", Duration::from_secs(1), SOON)
    })
    .await;
    // Record a session. Without it, a cell would mistake the journal for an unfinished adoption.
    let session = Session {
        epoch: grant.epoch,
        run_id: RunId::from_random([8; 20]),
        at: grant.position.tail,
        server: "redis 7.0.0".into(),
    };
    client.record_session(&session, SOON).await.unwrap();
    client.appender(append_start(&grant))
}

/// Appends one write and waits for the response.
pub(super) async fn append(
    writer: &mut Appender,
    journal: &str,
    sequence: u64,
) -> Result<(), redoubt_client::AppendError> {
    writer.push(payload(journal, sequence, 0), WallTime::from_ms(1));
    let response = tokio::time::timeout(SOON, writer.next()).await;
    response
        .unwrap_or_else(|_| panic!("{journal} does not answer write {sequence}"))
        .map(drop)
}

async fn write(client: Client, journal: String, settings: WriteSettings, ledger: Arc<Mutex<Ledger>>) {
    let mut next = 0;
    'epochs: loop {
        let mut writer = new_writer(&client).await;
        loop {
            let burst = next..next + BURST;
            next = burst.end;
            for sequence in burst.clone() {
                writer.push(
                    payload(&journal, sequence, settings.padding_bytes),
                    WallTime::from_ms(1),
                );
            }
            for sequence in burst {
                match tokio::time::timeout(settings.give_up_after, writer.next()).await {
                    Ok(Ok(_)) => ledger.lock().unwrap().acknowledged.push(sequence),
                    Ok(Err(e)) => panic!("{journal} refused write {sequence}: {e}"),
                    Err(_) => continue 'epochs,
                }
            }
            tokio::time::sleep(settings.pause).await;
        }
    }
}

async fn follow(client: Client, journal: String, ledger: Arc<Mutex<Ledger>>) {
    let mut tail = client.tail(Offset::ZERO, true);
    loop {
        let event = tail
            .next()
            .await
            .unwrap_or_else(|e| panic!("the tail of {journal} ended: {e}"));
        if let TailEvent::Entry(entry) = event {
            ledger.lock().unwrap().seen.extend_from_slice(&entry.bytes);
        }
    }
}
