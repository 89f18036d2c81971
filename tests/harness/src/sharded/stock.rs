//! Runs a stock Redis Cluster on loopback.

use super::{CellOptions, ClusterClient, Process, SOON, ask, even_slots};
use crate::cell::wait_for_listener;
use crate::{DEBUGGABLE, Launcher, connect, ensure, eventually, exec, free_port, query, wait_for_link};

/// The servers of a stock cluster: first the masters, then one replica of each master, and so on. Dropping the handle kills them.
pub struct StockCluster {
    /// The port of each server.
    pub ports: Vec<u16>,
    /// The `cluster-port` of each server.
    pub bus_ports: Vec<u16>,
    /// The node id of each server.
    pub ids: Vec<String>,
    /// The servers.
    pub servers: Vec<Process>,
    dir: tempfile::TempDir,
}

impl StockCluster {
    /// Starts `masters` masters with [`even_slots`] and `replicas` replicas each. Waits until all servers agree. This takes at least 2 s,
    /// because a new master waits so long before it serves.
    pub async fn start(masters: usize, replicas: usize, options: &CellOptions) -> StockCluster {
        let mut cluster = StockCluster {
            ports: Vec::new(),
            bus_ports: Vec::new(),
            ids: Vec::new(),
            servers: Vec::new(),
            dir: tempfile::tempdir().expect("a temporary directory"),
        };
        for index in 0..masters * (1 + replicas) {
            cluster.add_server(index, masters, options).await;
        }
        for (index, port) in cluster.ports.iter().enumerate().skip(masters) {
            let command = ["CLUSTER", "REPLICATE", &cluster.ids[index % masters]];
            eventually("a known master", SOON, || ask::<()>(*port, &command)).await;
        }
        for (index, port) in cluster.ports.iter().enumerate() {
            if index >= masters {
                wait_for_link(*port, SOON).await;
            }
            eventually("a whole cluster", SOON, || async {
                let info: String = ask(*port, &["CLUSTER", "INFO"]).await?;
                let nodes: String = ask(*port, &["CLUSTER", "NODES"]).await?;
                let is_whole = info.contains("cluster_state:ok")
                    && info.contains("cluster_slots_ok:16384")
                    && nodes.matches("slave").count() == masters * replicas;
                ensure(is_whole, info + &nodes)
            })
            .await;
        }
        cluster
    }

    async fn add_server(&mut self, index: usize, masters: usize, options: &CellOptions) {
        let launcher = Launcher::new(self.dir.path().join(format!("stock-{index}")));
        let (port, bus_port) = (free_port(), free_port());
        let flags = format!(
            "--port {port} --bind 127.0.0.1 {DEBUGGABLE} --repl-diskless-sync-delay 0 --cluster-enabled yes --cluster-port {bus_port}"
        );
        self.servers.push(launcher.server(&flags, options));
        self.servers[index].start();
        wait_for_listener(port).await;
        let mut conn = connect(port).await;
        exec(&mut conn, ("CLUSTER", "SET-CONFIG-EPOCH", index + 1)).await;
        if index < masters {
            for range in even_slots(index + 1, masters).ranges() {
                exec(
                    &mut conn,
                    ("CLUSTER", "ADDSLOTSRANGE", range.start, range.end - 1),
                )
                .await;
            }
        }
        for (port, bus_port) in self.ports.iter().zip(&self.bus_ports) {
            exec(&mut conn, ("CLUSTER", "MEET", "127.0.0.1", port, bus_port)).await;
        }
        self.ids.push(query(&mut conn, ("CLUSTER", "MYID")).await);
        self.ports.push(port);
        self.bus_ports.push(bus_port);
    }

    /// Returns a client that follows `MOVED` and `ASK`.
    pub fn client(&self) -> ClusterClient {
        ClusterClient::new(self.ports.iter().copied())
    }
}
