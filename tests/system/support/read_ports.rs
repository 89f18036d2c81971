//! Two cells, each with a port for reads.

use redoubt_tests::{
    DevCluster, Options, connect, eventually, exec, info_field, master_offset, redoubt_until_success,
    try_connect, try_query,
};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);

/// The kinds of reads that `--stale-reads-max-ms` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The flag is 0.
    Current,
    /// The flag has its default value.
    MayBeOld,
}

/// The ports of one cell.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CellPorts {
    pub(crate) clients: u16,
    pub(crate) sentinel: u16,
    pub(crate) reads: u16,
    pub(crate) server: u16,
}

/// A running cluster.
pub(crate) struct ReadPorts {
    pub(crate) cluster: DevCluster,
    pub(crate) serving: CellPorts,
    pub(crate) standby: CellPorts,
}

impl ReadPorts {
    /// Starts the cells on one node, and waits until the standby answers reads.
    pub(crate) async fn start(mode: Mode, options: Options) -> ReadPorts {
        let options = match mode {
            Mode::Current => options.arg("proxy", "--stale-reads-max-ms=0"),
            Mode::MayBeOld => options,
        };
        let options = Options {
            journals: 1,
            ..options.cells(2).replicas(0)
        };
        let cluster = DevCluster::start(options).await;
        let is_first_serving = &*cluster.describe(SOON).await.writer.holder_name == "proxy-1";
        let [serving, standby] = if is_first_serving { [1, 2] } else { [2, 1] }.map(|cell| {
            let clients = cluster.port(&format!("proxy-{cell}"));
            CellPorts {
                clients,
                sentinel: clients + 3,
                reads: clients + 4,
                server: cluster.port(&format!("master-{cell}")),
            }
        });
        exec(&mut connect(serving.clients).await, "DBSIZE").await;
        wait_for_replica(serving.server, standby.server).await;
        eventually("the standby's first read", SOON, || async {
            try_query::<u64>(&mut try_connect(standby.reads).await?, "DBSIZE").await
        })
        .await;
        ReadPorts {
            cluster,
            serving,
            standby,
        }
    }

    /// Returns the ports for reads of the standby and of the serving cell.
    pub(crate) fn both(&self) -> [u16; 2] {
        [self.standby.reads, self.serving.reads]
    }

    /// Waits until the standby's server has all writes so far.
    pub(crate) async fn wait_for_standby(&self) {
        wait_for_replica(self.serving.server, self.standby.server).await;
    }

    /// Lets the standby take over.
    pub(crate) async fn hand_over(&mut self) {
        let endpoints = self.cluster.endpoints().join(",");
        redoubt_until_success(&["failover", "--endpoints", &endpoints], SOON).await;
        std::mem::swap(&mut self.serving, &mut self.standby);
    }
}

/// Waits until the server at the port `replica` has all writes of the server at the port `master`.
pub(crate) async fn wait_for_replica(master: u16, replica: u16) {
    let (wanted, start) = (master_offset(&mut connect(master).await).await, Instant::now());
    let mut replica = connect(replica).await;
    // `eventually` would pause for longer than the replica needs.
    loop {
        let link = info_field(&mut replica, "replication", "master_link_status").await;
        let offset = master_offset(&mut replica).await;
        if link == "up" && offset >= wanted {
            return;
        }
        assert!(
            start.elapsed() < SOON,
            "the link is {link}, at {offset} of {wanted}"
        );
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
