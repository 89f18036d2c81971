//! A server with its proxy and replay, on one journal of a [`NodeSet`].

use crate::{NodeSet, Program, Server, eventually, free_port, try_connect};
use std::time::Duration;

/// A running cell. Its processes end with its handle.
pub struct Cell {
    /// The proxy's port.
    pub port: u16,
    replay_port: u16,
    /// The proxy.
    pub proxy: Program,
    _server: Server,
    _replay: Program,
    // Dropped last: the programs of a failed test print their logs from it.
    _dir: tempfile::TempDir,
}

impl Cell {
    /// Starts a cell. It serves a moment later: see [`Cell::serves`].
    pub async fn start(nodes: &NodeSet, journal: &str) -> Cell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (port, replay_port, endpoints) = (free_port(), free_port(), nodes.endpoints());
        let start = |program: &str, port: u16, more: &[&str]| {
            let listen = format!("127.0.0.1:{port}");
            let args = [
                "--endpoints",
                &endpoints,
                "--journal",
                journal,
                "--listen",
                &listen,
            ];
            let log = dir.path().join(format!("{journal}-{program}.log"));
            Program::start(program, &[&args, more].concat(), &log)
        };
        let replay = start(
            "redoubt-replay",
            replay_port,
            &["--compact-dir", &dir.path().to_string_lossy()],
        );
        let server = replica_of(replay_port).await;
        let (upstream, feed) = (server.address(), format!("127.0.0.1:{replay_port}"));
        Cell {
            port,
            replay_port,
            proxy: start(
                "redoubt-proxy",
                port,
                &["--upstream", &upstream, "--replay", &feed],
            ),
            _server: server,
            _replay: replay,
            _dir: dir,
        }
    }

    /// Starts a replica of this cell's replay. Compaction needs one.
    pub async fn replica(&self) -> Server {
        replica_of(self.replay_port).await
    }

    /// Waits until the proxy answers a read.
    pub async fn serves(&self) {
        eventually("a cell that serves", Duration::from_secs(60), || async {
            redis::cmd("DBSIZE")
                .exec_async(&mut try_connect(self.port).await?)
                .await
        })
        .await;
    }
}

async fn replica_of(port: u16) -> Server {
    Server::start(&[
        "--replicaof",
        "127.0.0.1",
        &port.to_string(),
        "--repl-diskless-sync-delay",
        "0",
    ])
    .await
}
