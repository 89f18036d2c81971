//! Writes through each cell at a fixed pace, and records when a write was last acknowledged.
//!
//! The other clients can't show how long a service has failed, because they pause, read and change cells. A writer stays at its cell, like
//! a client that knows one address. It begins each write on time, on a new connection if an earlier write still waits.

use crate::check::verdict;
use crate::cluster::clients::connect;
use crate::cluster::{Cell, Cluster, Journal, PROXY_PORT, Shared, leak};
use crate::machine::clock;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redoubt_env::Env;
use redoubt_resp_client::Connection;
use std::time::Duration;

pub(crate) const WRITE_EVERY: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Writer {
    /// The journals that may own the key. Only a key that moves between shards has more than one.
    pub(crate) journals: Vec<&'static Journal>,
    pub(crate) cell: Shared<&'static Cell>,
    pub(crate) key: String,
    /// The time from which an outage counts: that of the last acknowledgement, or of a newer fault that may stop the writes.
    pub(crate) clock_start: Shared<Duration>,
    /// When the newest acknowledged write began.
    pub(crate) acknowledged_write: Shared<Duration>,
    idle: Shared<Option<Connection>>,
}

pub(super) async fn run(env: &Env, cluster: &Cluster) {
    let (mut writes, mut tick) = (FuturesUnordered::new(), env.timer(Duration::ZERO));
    loop {
        tokio::select! {
            biased;
            Some(_) = writes.next() => continue,
            () = &mut tick => tick = env.timer(WRITE_EVERY),
        }
        for writer in current_writers(cluster) {
            if writer.journals[0].lacks(writer.cell.get()) {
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
            let cells = journal.cells.get().into_iter();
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
            idle: Shared::default(),
        })
    }

    pub(crate) fn restart_clock(&self) {
        self.clock_start.set(clock::now());
    }

    /// Whether all its writes go to `journal`.
    pub(crate) fn stays_in(&self, journal: &Journal) -> bool {
        matches!(self.journals[..], [only] if only.id == journal.id)
    }

    /// Writes once. Like a client library, it tries again if its idle connection was closed, or if the key has moved.
    async fn write(&self, env: &Env) -> Option<()> {
        let began = clock::now();
        for _ in 0..2 {
            let (cell, idle) = (self.cell.get(), self.idle.lock().take());
            let mut connection = match idle {
                Some(connection) => connection,
                None => connect(env, cell).await?,
            };
            let Ok(reply) = connection.call(&["SET", self.key.as_str(), "1"]).await else {
                continue;
            };
            match reply.as_error() {
                Some(error) if error.starts_with("MOVED") && self.journals.len() > 1 => {
                    let mut cells = self.journals.iter().flat_map(|journal| journal.cells.get());
                    let is_named =
                        |cell: &&Cell| error.ends_with(&format!(" {}:{PROXY_PORT}", cell.host.ip()));
                    self.cell.set(cells.find(is_named)?);
                    continue;
                }
                Some(error) => tracing::debug!("{} refuses a write: {error}", cell.name),
                None => {
                    self.restart_clock();
                    self.acknowledged_write
                        .set(began.max(self.acknowledged_write.get()));
                }
            }
            self.idle.set(Some(connection));
            break;
        }
        Some(())
    }
}
