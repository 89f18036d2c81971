//! Runs a server in cluster mode with its proxy and replay.

use super::{Process, SOON, ask};
use crate::program::{kill, scratch_servers};
use crate::{REDIS_SERVER, Scrape, ensure, eventually, free_port, on_path};
use redoubt_types::JournalName;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;

/// The settings of a cell.
#[derive(Clone, Debug, Default)]
pub struct CellOptions {
    server: Option<PathBuf>,
    args: Vec<(&'static str, String)>,
    bugs: Vec<String>,
}

impl CellOptions {
    /// Sets the server's executable, as an absolute path. The default is `redis-server` on the PATH.
    pub fn server(mut self, program: impl Into<PathBuf>) -> CellOptions {
        self.server = Some(program.into());
        self
    }

    /// Adds arguments, separated by spaces, for the `server`, the `proxy` or the `replay`.
    pub fn flags(mut self, kind: &'static str, line: &str) -> CellOptions {
        assert!(
            ["server", "proxy", "replay"].contains(&kind),
            "a cell has no {kind}"
        );
        self.args
            .extend(line.split(' ').map(|arg| (kind, arg.to_owned())));
        self
    }

    /// Adds planted bugs or pauses, such as [`crate::PausePoint::planted`]. Those of the test's environment stay enabled.
    pub fn bugs(mut self, bugs: &str) -> CellOptions {
        self.bugs.push(bugs.to_owned());
        self
    }

    fn server_path(&self) -> String {
        let path = self.server.clone().unwrap_or_else(|| on_path(REDIS_SERVER));
        path.to_string_lossy().into_owned()
    }

    fn process(&self, kind: &str, executable: &str, line: &str, dir: &Path) -> Process {
        let mut process = Process::new(executable, line, dir.join(format!("{kind}.log")));
        let args = self.args.iter().filter(|(of, _)| *of == kind);
        process.args.extend(args.map(|(_, arg)| arg.clone()));
        let mut bugs = self.bugs.clone();
        bugs.extend(std::env::var("REDOUBT_PLANTED_BUGS"));
        process.env.push(("REDOUBT_PLANTED_BUGS", bugs.join(",")));
        process
    }

    /// Prepares a server in cluster mode. The test's arguments override `flags`.
    pub(super) fn cluster_server(&self, port: u16, bus_port: u16, flags: &str, dir: &Path) -> Process {
        let line = format!(
            "--port {port} --bind 127.0.0.1 --dir {} --enable-debug-command local --repl-diskless-sync-delay 0 \
             --cluster-enabled yes --cluster-port {bus_port} {flags}",
            dir.display()
        );
        let mut server = self.process("server", &self.server_path(), &line, dir);
        server.args.splice(..0, ["--save".to_owned(), String::new()]);
        server
    }
}

/// A cell of a shard. Its ports and files survive restarts. Dropping the handle kills its processes.
pub struct ShardCell {
    /// The proxy's `--name`.
    pub name: String,
    /// The shard's journal.
    pub journal: String,
    /// The proxy's port for clients.
    pub port: u16,
    /// The port of the proxy's `--shard-bus`.
    pub bus_port: u16,
    /// The port of the proxy's metrics.
    pub metrics_port: u16,
    /// The server's port.
    pub server_port: u16,
    /// The server's `cluster-port`.
    pub server_bus_port: u16,
    /// The replay's port.
    pub replay_port: u16,
    /// The proxy.
    pub proxy: Process,
    /// The server.
    pub server: Process,
    /// The replay.
    pub replay: Process,
    // This field is dropped last, because the processes of a failed test print their logs from this directory.
    dir: tempfile::TempDir,
}

impl ShardCell {
    /// Prepares a cell, and starts nothing.
    pub fn new(endpoints: &str, journal: &str, name: &str, options: &CellOptions) -> ShardCell {
        let dir = tempfile::TempDir::with_prefix(format!("{name}.")).expect("a temporary directory");
        let [
            port,
            bus_port,
            metrics_port,
            server_port,
            server_bus_port,
            replay_port,
        ] = [(); 6].map(|()| free_port());
        let common = format!("--endpoints {endpoints} --journal {journal}");
        let proxy = format!(
            "{common} --name {name} --listen 127.0.0.1:{port} --shard-bus 127.0.0.1:{bus_port} \
             --metrics 127.0.0.1:{metrics_port} --upstream 127.0.0.1:{server_port} --replay 127.0.0.1:{replay_port}"
        );
        let replay = format!(
            "{common} --name {name} --listen 127.0.0.1:{replay_port} --compact-dir {} --redis-server {}",
            dir.path().display(),
            options.server_path()
        );
        let server = "--cluster-node-timeout 315360000000 --cluster-replica-no-failover yes \
                      --cluster-require-full-coverage no --propagation-error-behavior panic-on-replicas";
        ShardCell {
            name: name.to_owned(),
            journal: journal.to_owned(),
            port,
            bus_port,
            metrics_port,
            server_port,
            server_bus_port,
            replay_port,
            proxy: options.process("proxy", "redoubt-proxy", &proxy, dir.path()),
            server: options.cluster_server(server_port, server_bus_port, server, dir.path()),
            replay: options.process("replay", "redoubt-replay", &replay, dir.path()),
            dir,
        }
    }

    /// Turns a cell that has not started into a cell without shards.
    pub fn turn_off_cluster_mode(&mut self) {
        self.proxy.remove_flag("--shard-bus");
        self.server.set_flag("--cluster-enabled", "no");
        let replica_of = ["--replicaof", "127.0.0.1", &self.replay_port.to_string()].map(str::to_owned);
        self.server.args.extend(replica_of);
    }

    /// Starts those processes that don't run. The cell does not serve at once.
    pub async fn start(&mut self) {
        self.replay.start();
        self.server.start();
        wait_for_listener(self.server_port).await;
        self.proxy.start();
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

    /// Kills all three processes at the same moment.
    pub async fn kill(&mut self) {
        futures_util::future::join_all(self.processes().map(Process::kill)).await;
    }

    /// Returns the proxy, the server and the replay.
    pub fn processes(&mut self) -> [&mut Process; 3] {
        [&mut self.proxy, &mut self.server, &mut self.replay]
    }

    /// Returns the proxy's `host:port`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the directory of the logs and of the server's files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for ShardCell {
    /// Kills the replay and its scratch servers. Otherwise those servers would run until another replay starts.
    fn drop(&mut self) {
        if !self.replay.has_ended() {
            kill(self.replay.program().pid());
        }
        scratch_servers(self.dir.path()).into_iter().for_each(kill);
    }
}

pub(super) async fn wait_for_listener(port: u16) {
    eventually("a server that listens", SOON, || {
        TcpStream::connect(("127.0.0.1", port))
    })
    .await;
}
