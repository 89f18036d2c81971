//! Runs a master's cell, and a standby's cell that serves current reads.

use super::pair::{Pair, VALUE_BYTES};
use crate::load::{Target, fill, local};
use redoubt_tests::sharded::{CellOptions, ShardCell};
use redoubt_tests::{ensure, eventually, free_port, redoubt, succeeded, try_connect, try_exec};
use redoubt_types::JournalName;
use std::time::Duration;

const SERVE_MAX: Duration = Duration::from_secs(60);
/// A key that no load uses.
const PROBE: &str = "probe";

/// Two running cells. Dropping this value kills them.
pub(super) struct Cells {
    pub(super) master: ShardCell,
    pub(super) standby: ShardCell,
    pub(super) pair: Pair,
}

impl Cells {
    /// Starts the cells on new nodes, writes `keys` keys, and waits until the standby serves them.
    pub(super) async fn start(endpoints: &str, is_shard: bool, keys: u64) -> Cells {
        let journal = if is_shard { "data-1" } else { JournalName::DEFAULT };
        let options = CellOptions::default().flags("replay", "--compact=off");
        let [mut master, mut standby] =
            ["master", "standby"].map(|name| ShardCell::new(endpoints, journal, name, &options));
        // The load can delay a renewal of the lease, and the cells must keep their roles.
        standby.proxy.set_flag("--takeover", "never");
        let mut pair = Pair {
            master: Target::local(master.port, keys),
            standby: Target::local(standby.port, keys),
            metrics_port: Some(standby.metrics_port),
        };
        if is_shard {
            succeeded(redoubt(&["shards", "create", "data", "--shards=1", "--endpoints", endpoints]).await);
            pair.standby.sends_readonly = true;
        } else {
            master.turn_off_cluster_mode();
            standby.turn_off_cluster_mode();
            pair.standby.address = local(free_port());
            standby.proxy.set_flag("--stale-reads", pair.standby.address);
            standby.proxy.set_flag("--stale-reads-max-ms", 0);
        }
        master.start().await;
        standby.start().await;
        let cells = Cells {
            master,
            standby,
            pair,
        };
        cells.write_probe().await;
        fill(pair.master, VALUE_BYTES).await;
        cells.wait_until_current().await;
        cells
    }

    /// Waits until the standby itself answers a read that follows a new write.
    pub(super) async fn wait_until_current(&self) {
        self.write_probe().await;
        eventually("a read that the standby answers itself", SERVE_MAX, || async {
            let [before, ..] = self.pair.counters().await?;
            self.read_probe().await.map_err(|e| e.to_string())?;
            let [after, ..] = self.pair.counters().await?;
            ensure(after > before, "the master answers it".to_owned())
        })
        .await;
    }

    async fn write_probe(&self) {
        eventually("a master that serves", SERVE_MAX, || async {
            try_exec(&mut try_connect(self.master.port).await?, ("SET", PROBE, 1)).await
        })
        .await;
    }

    async fn read_probe(&self) -> redis::RedisResult<()> {
        let mut conn = try_connect(self.pair.standby.address.port()).await?;
        if self.pair.standby.sends_readonly {
            try_exec(&mut conn, "READONLY").await?;
        }
        try_exec(&mut conn, ("GET", PROBE)).await
    }

    /// Returns the processes, with names such as `standby proxy`.
    pub(super) fn processes(&self) -> Vec<(String, u32)> {
        let of_cell = |cell: &ShardCell| {
            let processes = [
                ("proxy", &cell.proxy),
                ("server", &cell.server),
                ("replay", &cell.replay),
            ];
            processes.map(|(name, process)| (format!("{} {name}", cell.name), process.program().pid()))
        };
        [of_cell(&self.master), of_cell(&self.standby)].concat()
    }
}
