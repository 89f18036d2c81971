//! Runs a server with its proxy and replay.

use crate::program::{kill, scratch_servers};
use crate::{CellPlan, NodeSet, Process, Server, eventually, try_connect_as, try_exec, words_of};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(60);
/// The flag with which a server accepts `DEBUG` from loopback. A comparison of two servers needs it.
pub const DEBUGGABLE: &str = "--enable-debug-command local";
/// A flag for the proxies of a test that is not about the lease. A stall of the machine would let the default lease lapse. The proxy then
/// closes caching, subscribed and blocked clients, and a standby takes over. After a proxy's crash, a standby waits for this whole lease.
pub const LONG_LEASE: &str = "--lease-ms=20000";

/// The processes of a cell, as [`crate::Launcher::cell`] prepares them. Its ports and files survive restarts. Dropping the handle kills its
/// processes.
pub struct CellProcesses {
    /// The proxy's `--name`.
    pub name: String,
    /// The cell's journal.
    pub journal: String,
    /// The proxy's port for clients.
    pub port: u16,
    /// The server's port.
    pub server_port: u16,
    /// The replay's port.
    pub replay_port: u16,
    /// The port of the proxy's `--shard-bus`. Only [`CellProcesses::new`] sets this port and the next two.
    pub bus_port: u16,
    /// The server's `cluster-port`.
    pub server_bus_port: u16,
    /// The port of the proxy's metrics.
    pub metrics_port: u16,
    /// The proxy.
    pub proxy: Process,
    /// The server.
    pub server: Process,
    /// The replay.
    pub replay: Process,
    pub(crate) password: String,
    pub(crate) dir: PathBuf,
    // This field is dropped last, because the processes of a failed test print their logs from this directory.
    pub(crate) scratch_dir: Option<ScratchDir>,
}

impl CellProcesses {
    /// Starts those processes that don't run, and the proxy only once the server listens. The cell does not serve at once.
    pub async fn start(&mut self) {
        self.replay.start();
        self.server.start();
        wait_for_listener(self.server_port).await;
        self.proxy.start();
    }

    /// Starts those processes that don't run, and waits for nothing. This also works for a cell in another namespace.
    pub fn start_processes(&mut self) {
        self.processes().into_iter().rev().for_each(Process::start);
    }

    /// Makes the server demand `password`, and gives it to the proxy. Returns the file that holds it.
    pub fn require_password(&mut self, password: &str) -> PathBuf {
        let file = self.dir.join("password");
        std::fs::write(&file, password).expect("the password is written");
        self.password = password.to_owned();
        self.server.set_flag("--requirepass", password);
        self.proxy.set_flag("--upstream-password-file", file.display());
        file
    }

    /// Waits until the proxy answers a read.
    pub async fn wait_until_serving(&self) {
        eventually("a cell that serves", SOON, || async {
            try_exec(
                &mut try_connect_as(self.port, "", &self.password).await?,
                "DBSIZE",
            )
            .await
        })
        .await;
    }

    /// Starts a replica of this cell's replay. Compaction needs a replica.
    pub async fn start_replica(&self) -> Server {
        let port = self.replay_port;
        let line = format!("--replicaof 127.0.0.1 {port} --repl-diskless-sync-delay 0");
        Server::start(&words_of(&line)).await
    }

    /// Stops the cell as an administrator would, and starts it with the server `program`.
    pub async fn restart_with_server(&mut self, program: &Path) {
        if !self.proxy.has_ended() {
            self.proxy.stop_cleanly().await;
        }
        self.kill().await;
        self.server.executable = program.display().to_string();
        self.replay.set_flag("--redis-server", program.display());
        self.start().await;
    }

    /// Kills all three processes at the same moment.
    pub async fn kill(&mut self) {
        futures_util::future::join_all(self.processes().map(Process::kill)).await;
    }

    /// Returns the proxy, the server and the replay.
    pub fn processes(&mut self) -> [&mut Process; 3] {
        [&mut self.proxy, &mut self.server, &mut self.replay]
    }

    /// Returns the `host:port` of a proxy on loopback.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the directory of the logs and of the server's files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// A cell's temporary directory.
pub(crate) struct ScratchDir(pub(crate) tempfile::TempDir);

impl Drop for ScratchDir {
    /// Kills the scratch servers of a replay that has died. Otherwise they would run until another replay starts.
    fn drop(&mut self) {
        scratch_servers(self.0.path()).into_iter().for_each(kill);
    }
}

/// A started cell on one journal of a [`NodeSet`]. Its programs have their default names.
pub struct Cell(CellProcesses);

impl Cell {
    /// Starts a cell. It does not serve at once: wait for it with [`CellProcesses::wait_until_serving`].
    pub async fn start(nodes: &NodeSet, journal: &str) -> Cell {
        Cell::start_with(nodes, journal, journal, &[]).await
    }

    /// Starts a cell whose proxy uses `journal` and whose replay reads `replay_journal`. The proxy also gets `flags`.
    pub async fn start_with(nodes: &NodeSet, journal: &str, replay_journal: &str, flags: &[&str]) -> Cell {
        let plan = CellPlan::new(journal, &nodes.endpoints());
        let mut cell = plan.journal(journal).in_temp_dir();
        cell.server.add_flags(DEBUGGABLE);
        cell.replay.remove_flag("--name");
        cell.replay.set_flag("--journal", replay_journal);
        cell.proxy.remove_flag("--name");
        cell.proxy
            .args
            .extend(flags.iter().map(|flag| (*flag).to_owned()));
        cell.start().await;
        Cell(cell)
    }
}

impl Deref for Cell {
    type Target = CellProcesses;

    fn deref(&self) -> &CellProcesses {
        &self.0
    }
}

pub(crate) async fn wait_for_listener(port: u16) {
    eventually("a server that listens", SOON, || {
        TcpStream::connect(("127.0.0.1", port))
    })
    .await;
}
