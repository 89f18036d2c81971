//! Runs two stock Redis servers with two stock Sentinels. A test puts them through the same events as Redoubt's cells.

use super::resp_client::RespClient;
use super::site::Step;
use redoubt_tests::{REDIS_SERVER, free_port};
use std::path::Path;
use std::process::Stdio;
use tokio::process::{Child, Command};

const HOST: &str = "127.0.0.1";

/// Starts a stock server or Sentinel in `dir`. Dropping the returned handle kills the process.
fn redis_server(dir: &Path, args: &str) -> Child {
    let mut command = Command::new(REDIS_SERVER);
    command
        .args(args.split(' '))
        .current_dir(dir)
        .stdout(Stdio::null());
    command.kill_on_drop(true).spawn().unwrap()
}

pub(super) struct Stock {
    server_ports: [u16; 2],
    sentinel_ports: [u16; 2],
    servers: [Option<Child>; 2],
    sentinels: [Option<Child>; 2],
    dir: tempfile::TempDir,
}

impl Stock {
    /// Starts the master and its Sentinel.
    pub(super) async fn start() -> Stock {
        let mut stock = Stock {
            server_ports: [free_port(), free_port()],
            sentinel_ports: [free_port(), free_port()],
            servers: [None, None],
            sentinels: [None, None],
            dir: tempfile::tempdir().unwrap(),
        };
        // The second Sentinel only votes and never starts a failover, so no election ends in a split vote.
        for (port, down_after) in stock.sentinel_ports.into_iter().zip([3_000, 600_000]) {
            let config = format!(
                "port {port}\nbind {HOST}\nsentinel monitor mymaster {HOST} {} 1\n\
                 sentinel down-after-milliseconds mymaster {down_after}\nsentinel failover-timeout mymaster 10000\n",
                stock.server_ports[0]
            );
            std::fs::write(stock.dir.path().join(format!("{port}.conf")), config).unwrap();
        }
        stock.start_server(0).await;
        stock.start_sentinel(0).await;
        stock
    }

    /// Connects to the Sentinel that survives every event.
    pub(super) async fn connect(&self) -> RespClient {
        RespClient::connect(HOST, self.sentinel_ports[0]).await
    }

    async fn start_server(&mut self, cell: usize) {
        let port = self.server_ports[cell];
        let mut args =
            format!("--port {port} --bind {HOST} --dbfilename {port}.rdb --repl-diskless-sync-delay 0");
        if cell == 1 {
            args += &format!(" --replicaof {HOST} {}", self.server_ports[0]);
        }
        self.servers[cell] = Some(redis_server(self.dir.path(), &args));
        RespClient::connect(HOST, port)
            .await
            .ask_until("PING", "PONG")
            .await;
    }

    async fn start_sentinel(&mut self, cell: usize) {
        let port = self.sentinel_ports[cell];
        self.sentinels[cell] = Some(redis_server(self.dir.path(), &format!("{port}.conf --sentinel")));
        // By default a Sentinel looks for replicas every 10 s, and pauses for 30 s (its TILT mode) after the machine has stalled.
        let faster = "SENTINEL DEBUG info-period 300 publish-period 300 tilt-period 300";
        assert_eq!(RespClient::connect(HOST, port).await.ask(faster).await, "+OK\r\n");
    }

    async fn wait_for_master(&self, cell: usize) {
        let address = format!("address={HOST}:{},", self.server_ports[cell]);
        self.connect().await.ask_until("INFO sentinel", &address).await;
    }

    /// Causes an event. The caller waits for its effects.
    pub(super) async fn step(&mut self, step: Step) {
        match step {
            Step::Start | Step::ReturningCell => {
                self.start_server(1).await;
                self.start_sentinel(1).await;
            }
            Step::Handover => {
                self.connect()
                    .await
                    .ask_until("SENTINEL failover mymaster", "+OK")
                    .await;
                self.wait_for_master(1).await;
            }
            Step::KilledCell => {
                self.servers[1] = None;
                // A failover needs the votes of both Sentinels.
                self.wait_for_master(0).await;
                self.sentinels[1] = None;
            }
            Step::AllServersDead => self.servers = [None, None],
            Step::ReturningMaster => self.start_server(0).await,
        }
    }
}
