//! Prepares and observes the cells of shards.

use super::{SOON, ask};
use crate::launcher::LOOPBACK;
use crate::{CellOptions, CellPlan, CellProcesses, DEBUGGABLE, Scrape, ensure, eventually, free_port};
use redoubt_types::JournalName;
use std::time::Duration;

/// A cell whose server is in cluster mode, and whose proxy has metrics.
pub type ShardCell = CellProcesses;

impl ShardCell {
    /// Prepares a shard's cell, and starts nothing.
    pub fn new(endpoints: &str, journal: &str, name: &str, options: &CellOptions) -> ShardCell {
        let [bus_port, server_bus_port, metrics_port] = [(); 3].map(|()| free_port());
        let mut plan = CellPlan::new(name, endpoints).journal(journal);
        plan.description.stops_at_error = true;
        plan.description.shard_buses = Some((bus_port.into(), server_bus_port.into()));
        plan.description.metrics = Some(format!("{LOOPBACK}:{metrics_port}"));
        let mut cell = ShardCell {
            bus_port,
            server_bus_port,
            metrics_port,
            ..plan.options(options.clone()).in_temp_dir()
        };
        cell.server.add_flags(DEBUGGABLE);
        cell
    }

    /// Turns a cell that has not started into a cell without shards.
    pub fn turn_off_cluster_mode(&mut self) {
        self.proxy.remove_flag("--shard-bus");
        self.server.set_flag("--cluster-enabled", "no");
        let replica_of = ["--replicaof", "127.0.0.1", &self.replay_port.to_string()].map(str::to_owned);
        self.server.args.extend(replica_of);
    }

    /// Starts only the proxy and the replay, for another server.
    pub fn start_before(&mut self, server_port: u16) {
        self.server_port = server_port;
        self.proxy
            .set_flag("--upstream", format!("127.0.0.1:{server_port}"));
        self.replay.start();
        self.proxy.start();
    }

    /// Waits until the proxy answers a read, as the master or as a standby.
    pub async fn wait_until_answering(&self) {
        eventually("a cell that answers", SOON, || ask::<()>(self.port, &["DBSIZE"])).await;
    }

    /// Counts the current reads that this cell got as a standby: first those that its own server has answered, then the master's.
    pub async fn standby_reads(&self) -> [u64; 2] {
        let address = format!("127.0.0.1:{}", self.metrics_port);
        let scrape = eventually("the proxy's metrics", SOON, || Scrape::fetch(&address)).await;
        let journal = match self.journal == JournalName::DEFAULT {
            true => String::new(),
            false => format!("journal=\"{}\",", self.journal),
        };
        ["standby", "master"].map(|by| {
            let name = format!("redoubt_proxy_standby_reads_total{{{journal}answered_by=\"{by}\"}}");
            scrape.value(&name) as u64
        })
    }

    /// Repeats `reads` until this standby's server has answered all of them. On a busy machine, the master may answer any read.
    pub async fn wait_until_answered_here(&self, reads: impl AsyncFn()) {
        eventually("the standby's own answer", Duration::from_secs(10), || async {
            let before = self.standby_reads().await;
            reads().await;
            let after = self.standby_reads().await;
            let counts =
                format!("the counts of the standby and the master went from {before:?} to {after:?}");
            ensure(after[0] > before[0] && after[1] == before[1], counts)
        })
        .await;
    }

    /// Waits until this standby's server answers the reads at `port`.
    pub async fn wait_until_reading(&self, port: u16) {
        let read = async || drop(ask::<()>(port, &["DBSIZE"]).await);
        self.wait_until_answered_here(read).await;
    }
}
