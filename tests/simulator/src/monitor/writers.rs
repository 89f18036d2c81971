//! Writes through each cell that may take over, at a fixed pace, and records when a write was last acknowledged.
//!
//! The other clients can't show how long a service has failed, because they pause, read and change cells. A writer stays at its cell, like
//! a client that knows one address. It begins each write on time, on a new connection if an earlier write still waits.

use crate::check::{facts, verdict};
use crate::cluster::clients::connect;
use crate::cluster::programs::BUSY_AFTER_MILLIS;
use crate::cluster::{Cell, Cluster, Journal, Shared, leak};
use crate::machine::clock;
use crate::machine::host::Host;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const WRITE_EVERY: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: usize = 2;
/// A link that passes only small packets drops a write of this size.
const LARGE_VALUE_BYTES: usize = 1500;

pub(crate) struct Writer {
    /// The journals that may own the key. Only a key that moves between shards has more than one.
    pub(crate) journals: Vec<&'static Journal>,
    pub(crate) cell: Shared<&'static Cell>,
    pub(crate) key: String,
    /// The time from which an outage counts: that of the last acknowledgement, or of a newer fault that may stop the writes.
    pub(crate) clock_start: Shared<Duration>,
    /// When the newest acknowledged write began.
    pub(crate) acknowledged_write: Shared<Duration>,
    pub(crate) acknowledged_at: Shared<Duration>,
    /// Whether a write has got `-BUSY` since the last acknowledgement.
    has_met_script: Shared<bool>,
    idle: Shared<BTreeMap<Host, Connection>>,
}

pub(super) async fn run(env: &Env, cluster: &Cluster) {
    let (mut writes, mut tick) = (FuturesUnordered::new(), env.timer(Duration::ZERO));
    loop {
        tokio::select! {
            biased;
            Some(written) = writes.next() => {
                cluster.monitor.acknowledgements.lock().extend(matches!(written, Ok(Some(()))).then(clock::now));
                continue;
            }
            () = &mut tick => tick = env.timer(cluster.monitor.write_every.get()),
        }
        for writer in current_writers(cluster) {
            let (journal, cell) = (writer.journals[0], writer.cell.get());
            let is_standby = || facts::newest_grant(journal.id).is_some_and(|(_, name)| name != cell.name);
            // A new leader does not miss a standby while it has enough others.
            if journal.lacks(cell) || journal.has_spare_cells() && is_standby() {
                writer.restart_clock();
            }
            verdict::check_outage(cluster, writer);
            writes.push(env.timeout(REPLY_TIMEOUT, writer.write(env)));
        }
    }
}

/// Gives each new journal its writers, and removes the writers of a journal that was deleted or recovered.
fn current_writers(cluster: &Cluster) -> Vec<&'static Writer> {
    let (mut writers, dataset) = (cluster.monitor.writers.lock(), cluster.sharded.get());
    if let Some(dataset) = dataset.filter(|_| writers.is_empty()) {
        let (cell, key) = (dataset.shards[0].cells.get()[0], dataset.slots[0].key("monitor"));
        writers.push(Writer::new(dataset.shards.clone(), cell, key));
    }
    for journal in cluster.journals.get() {
        if !writers.iter().any(|writer| writer.stays_in(journal)) {
            let key = || dataset.map_or("monitor".to_owned(), |dataset| dataset.fixed_key(journal));
            let cells = journal
                .cells
                .get()
                .into_iter()
                .filter(|cell| !cell.is_read_replica);
            writers.extend(cells.map(|cell| Writer::new(vec![journal], cell, key())));
        }
    }
    let former = cluster.former_journals.get();
    writers.retain(|writer| !former.iter().any(|journal| writer.stays_in(journal)));
    writers.clone()
}

impl Writer {
    fn new(journals: Vec<&'static Journal>, cell: &'static Cell, key: String) -> &'static Writer {
        leak(Writer {
            journals,
            cell: Shared::new(cell),
            key,
            clock_start: Shared::new(clock::now()),
            acknowledged_write: Shared::default(),
            acknowledged_at: Shared::default(),
            has_met_script: Shared::default(),
            idle: Shared::default(),
        })
    }

    pub(crate) fn restart_clock(&self) {
        self.restart_clock_after(Duration::ZERO);
    }

    pub(crate) fn restart_clock_after(&self, delay: Duration) {
        self.clock_start
            .set(self.clock_start.get().max(clock::now() + delay));
    }

    /// A script is a new cause of failed writes, and may begin just as another outage ends. Further scripts get no new time.
    fn note_script(&self) {
        let began = clock::now().saturating_sub(Duration::from_millis(BUSY_AFTER_MILLIS) + WRITE_EVERY);
        if !self.has_met_script.get() {
            self.has_met_script.set(true);
            self.clock_start.set(self.clock_start.get().max(began));
        }
    }

    /// Whether all its writes go to `journal`.
    pub(crate) fn stays_in(&self, journal: &Journal) -> bool {
        matches!(self.journals[..], [only] if only.id == journal.id)
    }

    /// Writes once, and follows `MOVED`. Only the writer of a key that moves stays at the cell that it was sent to.
    async fn write(&self, env: &Env) -> Option<()> {
        let (began, mut cell) = (clock::now(), self.cell.get());
        for _ in 0..=REDIRECTS_MAX {
            let reply = self.send(env, cell).await?;
            let Some(error) = reply.as_error() else {
                self.restart_clock();
                self.acknowledged_at.set(clock::now());
                self.has_met_script.set(false);
                self.acknowledged_write
                    .set(began.max(self.acknowledged_write.get()));
                return Some(());
            };
            tracing::debug!("{} refuses a write: {error}", cell.name);
            if error.starts_with("BUSY ") {
                self.note_script();
            }
            let mut cells = self.journals.iter().flat_map(|journal| journal.cells.get());
            cell = cells.find(|cell| cell.is_named_by(error))?;
            if self.journals.len() > 1 {
                self.cell.set(cell);
            }
        }
        None
    }

    /// Like a client library, it tries again if its idle connection was closed.
    async fn send(&self, env: &Env, cell: &Cell) -> Option<Value> {
        let has_link_faults = facts::cluster()
            .setup
            .lasting
            .is_some_and(|it| it.calm_until.is_none());
        let value = "1".repeat(if has_link_faults { LARGE_VALUE_BYTES } else { 1 });
        for _ in 0..2 {
            let idle = self.idle.lock().remove(&cell.host);
            let mut connection = match idle {
                Some(connection) => connection,
                None => connect(env, cell).await?,
            };
            if let Ok(reply) = connection.call(&["SET", self.key.as_str(), &value]).await {
                self.idle.lock().insert(cell.host, connection);
                return Some(reply);
            }
        }
        None
    }
}
