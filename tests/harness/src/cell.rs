//! A server with its proxy and replay, on one journal of a [`NodeSet`].

use crate::program::{kill, scratch_servers};
use crate::{NodeSet, Program, Server, eventually, free_port, try_connect, try_exec, words_of};
use rustix::process::Signal;
use std::time::Duration;

/// A running cell. Dropping the handle kills its processes.
pub struct Cell {
    /// The proxy's port.
    pub port: u16,
    replay_port: u16,
    /// The proxy.
    pub proxy: Program,
    _server: Server,
    /// The replay.
    pub replay: Program,
    // This field is dropped last, because the programs of a failed test print their logs from this directory when they are dropped.
    dir: tempfile::TempDir,
}

impl Cell {
    /// Starts a cell. It does not serve at once: wait for it with [`Cell::wait_until_serving`].
    pub async fn start(nodes: &NodeSet, journal: &str) -> Cell {
        Cell::start_with(nodes, journal, journal, &[]).await
    }

    /// Starts a cell whose proxy uses `journal` and whose replay reads `replay_journal`. The proxy also gets `flags`.
    pub async fn start_with(nodes: &NodeSet, journal: &str, replay_journal: &str, flags: &[&str]) -> Cell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (port, replay_port, endpoints) = (free_port(), free_port(), nodes.endpoints());
        let start = |program: &str, journal: &str, port: u16, extra_flags: &[&str]| {
            let listen = format!("127.0.0.1:{port}");
            let args = format!("--endpoints {endpoints} --journal {journal} --listen {listen}");
            let args = words_of(&args);
            let log = dir.path().join(format!("{journal}-{program}.log"));
            Program::start(program, &[&args, extra_flags].concat(), &log)
        };
        let replay = start(
            "redoubt-replay",
            replay_journal,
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
                journal,
                port,
                &[&["--upstream", &upstream, "--replay", &feed], flags].concat(),
            ),
            _server: server,
            replay,
            dir,
        }
    }

    /// Starts a replica of this cell's replay. Compaction needs a replica.
    pub async fn start_replica(&self) -> Server {
        replica_of(self.replay_port).await
    }

    /// Waits until the proxy answers a read.
    pub async fn wait_until_serving(&self) {
        eventually("a cell that serves", Duration::from_secs(60), || async {
            try_exec(&mut try_connect(self.port).await?, "DBSIZE").await
        })
        .await;
    }
}

impl Drop for Cell {
    /// Kills the replay and its scratch servers. Otherwise those servers would run until another replay starts.
    fn drop(&mut self) {
        if !self.replay.has_ended() {
            self.replay.signal(Signal::KILL);
        }
        scratch_servers(self.dir.path()).into_iter().for_each(kill);
    }
}

async fn replica_of(port: u16) -> Server {
    let line = format!("--replicaof 127.0.0.1 {port} --repl-diskless-sync-delay 0");
    Server::start(&words_of(&line)).await
}
