//! Runs a whole cluster under `redoubt dev up`.

use crate::program::{binary, kill, scratch_servers};
use crate::{
    Outcome, RawClient, Server, client_config, connect, ensure, eventually, free_base, succeeded, wait_equal,
};
use redis::aio::MultiplexedConnection;
use redoubt_client::{Client, Description};
use redoubt_env::Env;
use redoubt_security::ClusterTls;
use redoubt_types::Epoch;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// Returns the files that `redoubt certs` wrote to `dir` for `owner`.
pub fn certificate(dir: &Path, owner: &str) -> ClusterTls {
    let file = |name: &str| Some(dir.join(owner).join(name));
    ClusterTls {
        cluster_ca: file("ca.pem"),
        cluster_cert: file("cert.pem"),
        cluster_key: file("key.pem"),
    }
}

/// The settings for starting a cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of journal nodes.
    pub journals: usize,
    /// The number of replicas.
    pub replicas: usize,
    /// The number of cells.
    pub cells: usize,
    /// The delay before the supervisor restarts a process, such as `1s` or `never`.
    pub restart: &'static str,
    /// The planted bugs and pauses to enable, separated by commas. Those that the test's environment enables stay enabled too (see
    /// [`crate::assert_catches`]).
    pub bugs: &'static str,
    /// The server executable. The default is `redis-server` on the PATH.
    pub server: Option<PathBuf>,
    /// The directory of another build, whose `redoubt dev up` runs the cluster with the programs beside it.
    pub programs: Option<PathBuf>,
    /// Whether the journal nodes use TLS.
    pub tls: bool,
    /// Whether the cluster has a front.
    pub front: bool,
    /// Extra arguments for each kind of component, such as `("proxy", "--lease=1s")`.
    pub args: Vec<(&'static str, String)>,
    /// Extra environment variables for all processes of the cluster, and for the `redoubt` commands that a test runs.
    pub env: Vec<(&'static str, String)>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            journals: 3,
            replicas: 1,
            cells: 1,
            restart: "1s",
            bugs: "",
            server: None,
            programs: None,
            tls: false,
            front: false,
            args: Vec::new(),
            env: Vec::new(),
        }
    }
}

impl Options {
    /// Sets the number of replicas.
    pub fn replicas(self, replicas: usize) -> Options {
        Options { replicas, ..self }
    }

    /// Sets the number of cells.
    pub fn cells(self, cells: usize) -> Options {
        Options { cells, ..self }
    }

    /// Sets the delay before a restart.
    pub fn restart(self, restart: &'static str) -> Options {
        Options { restart, ..self }
    }

    /// Sets the planted bugs and pauses.
    pub fn bugs(self, bugs: &'static str) -> Options {
        Options { bugs, ..self }
    }

    /// Sets whether the journal nodes use TLS.
    pub fn tls(self, tls: bool) -> Options {
        Options { tls, ..self }
    }

    /// Adds a front.
    pub fn front(self) -> Options {
        Options { front: true, ..self }
    }

    /// Adds an argument for the components of one kind.
    pub fn arg(mut self, kind: &'static str, arg: impl Into<String>) -> Options {
        self.args.push((kind, arg.into()));
        self
    }

    /// Adds several arguments, separated by spaces, for the components of one kind.
    pub fn flags(self, kind: &'static str, line: &str) -> Options {
        line.split(' ').fold(self, |options, arg| options.arg(kind, arg))
    }

    /// Makes the replicas send their RDB at once. By default, a replica first waits in case more receivers connect. That wait delays a
    /// compaction that gets its RDB from the replica.
    pub fn no_sync_delay(self) -> Options {
        self.flags("replica", "--repl-diskless-sync-delay 0")
    }

    /// Sets the server executable.
    pub fn server(mut self, program: impl Into<PathBuf>) -> Options {
        self.server = Some(program.into());
        self
    }
}

/// One process of the cluster, as cluster.json describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct Component {
    /// Its name, such as `journal-1`.
    pub name: String,
    /// `journal`, `master`, `replica`, `proxy` or `replay`.
    pub kind: String,
    /// Its process id, or `None` while it is not running.
    pub pid: Option<u32>,
    /// `host:port`.
    pub address: String,
    /// Its log file.
    pub log: String,
    /// The `host:port` of its metrics, if it has any.
    pub metrics: Option<String>,
}

#[derive(Deserialize)]
struct ClusterFile {
    components: Vec<Component>,
}

/// A running cluster. Dropping the handle kills it.
pub struct DevCluster {
    /// Its directory.
    pub dir: PathBuf,
    port_base: u16,
    options: Options,
    supervisor: Option<Child>,
    _temp_dir: tempfile::TempDir,
}

impl DevCluster {
    /// Starts a cluster in a new directory and waits until all of it is healthy.
    pub async fn start(options: Options) -> DevCluster {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let dir = temp_dir.path().join("cluster");
        let mut cluster = DevCluster {
            dir,
            port_base: free_base(),
            options,
            supervisor: None,
            _temp_dir: temp_dir,
        };
        cluster.up().await;
        cluster
    }

    /// Starts the supervisor in the cluster's directory, and waits until the cluster is healthy.
    pub async fn up(&mut self) {
        assert!(self.supervisor.is_none(), "the supervisor runs");
        let options = &self.options;
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.dir.with_extension("log"));
        let log = log.expect("a log file");
        let other_build = options.programs.as_ref().map(|dir| dir.join("redoubt"));
        let mut command = Command::new(other_build.unwrap_or_else(|| binary("redoubt")));
        command
            .args(["dev", "up", "--dir"])
            .arg(&self.dir)
            .args(["--port-base", &self.port_base.to_string()]);
        command.args(["--journals", &options.journals.to_string()]);
        command.args(["--replicas", &options.replicas.to_string()]);
        if options.cells > 1 {
            command.args(["--cells", &options.cells.to_string()]);
        }
        command.args(["--restart", options.restart, "--output", "json"]);
        if options.tls {
            command.arg("--tls");
        }
        if options.front {
            command.arg("--front");
        }
        if let Some(server) = &options.server {
            command.arg("--redis-server").arg(server);
        }
        for (kind, arg) in &options.args {
            command.args(["--arg", &format!("{kind}={arg}")]);
        }
        crate::program::plant_bugs(&mut command, options.bugs);
        command.envs(options.env.iter().map(|(name, value)| (name, value)));
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .kill_on_drop(false);
        // A killed supervisor leaves cluster.json behind. The next supervisor removes the file when it starts.
        let stale: Vec<u32> = self.components().iter().flatten().filter_map(|c| c.pid).collect();
        // Store the child first, so that dropping this handle kills it even if the cluster never becomes healthy.
        self.supervisor = Some(command.spawn().expect("redoubt dev up starts"));
        eventually("a healthy cluster", Duration::from_secs(90), || {
            if let Some(Ok(Some(status))) = self.supervisor.as_mut().map(Child::try_wait) {
                panic!("redoubt dev up ended with {status}:\n{}", self.supervisor_log());
            }
            let now = self.components();
            let is_new =
                |all: &Vec<Component>| !all.iter().any(|c| c.pid.is_some_and(|p| stale.contains(&p)));
            std::future::ready(now.filter(is_new).ok_or("cluster.json is not there yet"))
        })
        .await;
    }

    /// Makes the next start use this build's programs, in place of [`Options::programs`].
    pub fn use_own_programs(&mut self) {
        self.options.programs = None;
    }

    /// Returns the supervisor's output.
    pub fn supervisor_log(&self) -> String {
        std::fs::read_to_string(self.dir.with_extension("log")).unwrap_or_default()
    }

    /// Returns the components in cluster.json, if the file exists.
    pub fn components(&self) -> Option<Vec<Component>> {
        let text = std::fs::read_to_string(self.dir.join("cluster.json")).ok()?;
        let file: ClusterFile =
            serde_json::from_str(&text).expect("cluster.json is JSON of the documented shape");
        Some(file.components)
    }

    /// Returns the component called `name`.
    pub fn component(&self, name: &str) -> Component {
        let all = self.components().expect("cluster.json is there");
        all.into_iter()
            .find(|c| c.name == name)
            .unwrap_or_else(|| panic!("there is no {name}"))
    }

    /// Returns all components of a kind.
    pub fn components_of_kind(&self, kind: &str) -> Vec<Component> {
        let all = self.components().expect("cluster.json is there");
        all.into_iter().filter(|c| c.kind == kind).collect()
    }

    /// Returns the port of the component called `name`.
    pub fn port(&self, name: &str) -> u16 {
        let address = self.component(name).address;
        address
            .rsplit_once(':')
            .and_then(|(_, p)| p.parse().ok())
            .expect("host:port")
    }

    /// Connects to the component called `name`.
    pub async fn connect(&self, name: &str) -> MultiplexedConnection {
        connect(self.port(name)).await
    }

    /// Returns the names of all journal nodes except `name`.
    pub fn other_nodes(&self, name: &str) -> Vec<String> {
        let names = self.components_of_kind("journal").into_iter().map(|c| c.name);
        names.filter(|other| other != name).collect()
    }

    /// Sends a signal to every journal node.
    pub fn signal_nodes(&self, signal: Signal) {
        for node in self.components_of_kind("journal") {
            self.signal(&node.name, signal);
        }
    }

    /// Returns the journal's description. Panics if the description does not arrive in the time that `within` gives.
    pub async fn describe(&self, within: Duration) -> Description {
        let described = self.journal().describe(within).await;
        described.expect("the journal answers")
    }

    /// Waits until the master and the replica hold the same data.
    pub async fn wait_for_replica(&self) {
        let mut replica = self.connect("replica-1").await;
        wait_equal(&mut self.connect("master-1").await, &mut replica).await;
    }

    /// Returns a component's log.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.component(name).log).unwrap_or_default()
    }

    /// Returns the addresses of the journal nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.components_of_kind("journal")
            .into_iter()
            .map(|c| c.address)
            .collect()
    }

    /// Returns a raw client of `proxy-1` that has written `k`.
    pub async fn client_with_key(&self, within: Duration) -> RawClient {
        let mut client = RawClient::connect(self.port("proxy-1")).await;
        client.exchange(&[b"SET", b"k", b"v"], "+OK\r\n", within).await;
        client
    }

    /// Returns a new client of the journal.
    pub fn journal(&self) -> Client {
        let config = client_config(self.endpoints(), "default");
        let env = match self.options.tls {
            true => self
                .certificate("admin")
                .towards_nodes(&Env::real())
                .expect("certificates"),
            false => Env::real(),
        };
        Client::new(env, config)
    }

    /// Returns the certificate that `dev up --tls` made for `owner`: `node`, `cell` or `admin`.
    pub fn certificate(&self, owner: &str) -> ClusterTls {
        certificate(&self.dir.join("tls"), owner)
    }

    /// Waits for a leader and returns its name.
    pub async fn leader(&self) -> String {
        let client = self.journal();
        eventually("a leader", Duration::from_secs(20), || async {
            let described = client.describe(Duration::from_secs(5)).await;
            let leader = described
                .ok()
                .and_then(|d| d.leader)
                .ok_or("no node knows a leader")?;
            let mut nodes = self.components_of_kind("journal").into_iter();
            let found = nodes
                .find(|c| c.address == leader && c.pid.is_some())
                .map(|c| c.name);
            found.ok_or_else(|| format!("{leader} is not one of ours"))
        })
        .await
    }

    /// Sends a signal to a component's process; returns its process id.
    pub fn signal(&self, name: &str, signal: Signal) -> u32 {
        let pid = self
            .component(name)
            .pid
            .unwrap_or_else(|| panic!("{name} is dead"));
        crate::send_signal(pid, signal).unwrap_or_else(|e| panic!("{name} (pid {pid}): {e}"));
        pid
    }

    /// Suspends two of the three nodes, or resumes them if `stopped` is false.
    pub fn set_quorum_stopped(&self, stopped: bool) {
        for name in ["journal-1", "journal-2"] {
            self.signal(name, if stopped { Signal::STOP } else { Signal::CONT });
        }
    }

    /// Returns the epoch of the journal's writer, if there is one.
    pub async fn epoch(&self) -> Option<Epoch> {
        self.describe(Duration::from_secs(10)).await.writer.epoch
    }

    /// Waits until the server of the component `name` has the same data as `server`.
    pub async fn wait_equal_to(&self, server: &Server, name: &str) {
        let mut conn = server.connect().await;
        wait_equal(&mut conn, &mut connect(self.port(name)).await).await;
    }

    /// Sends SIGKILL to a component and returns its process id.
    pub fn kill(&self, name: &str) -> u32 {
        self.signal(name, Signal::KILL)
    }

    /// Kills all of `names` in quick succession, and waits until the supervisor has restarted them.
    pub async fn kill_all(&self, names: &[&str]) {
        let killed: Vec<_> = names.iter().map(|name| (*name, self.kill(name))).collect();
        for (name, pid) in killed {
            self.wait_for_restart(name, pid).await;
        }
    }

    /// Waits until `name` runs with a process id other than `old_pid`.
    pub async fn wait_for_restart(&self, name: &str, old_pid: u32) {
        eventually(&format!("a restart of {name}"), Duration::from_secs(30), || {
            let pid = self.component(name).pid;
            std::future::ready(ensure(pid.is_some_and(|p| p != old_pid), format!("pid {pid:?}")))
        })
        .await;
    }

    /// Runs `redoubt` with `args`. Returns the exit code, stdout and stderr.
    pub async fn redoubt(&self, args: &[&str]) -> (i32, String, String) {
        crate::program::redoubt_with_env(&self.options.env, args).await
    }

    /// Like [`DevCluster::redoubt`], and adds the cluster's `--endpoints`.
    pub async fn admin(&self, args: &[&str]) -> (i32, String, String) {
        let endpoints = self.endpoints().join(",");
        self.redoubt(&[args, &["--endpoints", &endpoints]].concat()).await
    }

    /// Compacts the journal into a new base.
    ///
    /// # Panics
    /// When the compaction fails or takes more than a minute.
    pub async fn compact(&self) {
        succeeded(self.admin(&["compact", "--timeout", "60s"]).await);
    }

    /// Runs `redoubt dev start` or `redoubt dev stop` for a component.
    pub async fn dev(&self, verb: &str, name: &str) {
        let dir = self.dir.to_string_lossy().into_owned();
        let (code, out, err) = self.redoubt(&["dev", verb, name, "--dir", &dir]).await;
        assert_eq!(code, 0, "redoubt dev {verb} {name}: {out}{err}");
    }

    /// Stops a component, deletes its data and starts it again.
    pub async fn wipe(&self, name: &str) {
        self.dev("stop", name).await;
        std::fs::remove_dir_all(self.dir.join(name).join("data")).expect("its data");
        self.dev("start", name).await;
    }

    /// Wipes a journal node, and replaces the old member with the empty node.
    pub async fn wipe_and_replace(&self, name: &str) {
        self.wipe(name).await;
        let address = self.component(name).address;
        let journal = self.journal();
        eventually("the empty node", Duration::from_secs(30), || {
            journal.identify(&address)
        })
        .await;
        succeeded(self.admin(&["member", "replace", name, &address]).await);
    }

    /// Runs `redoubt rebuild` into an empty server.
    pub async fn rebuild_into(&self, target: &Server) {
        let (code, out, err) = self.admin(&["rebuild", "--into", &target.address()]).await;
        assert_eq!(code, 0, "redoubt rebuild: {out}{err}");
    }

    /// Starts a server from the cluster's executable, and rebuilds it from the journal alone over a replication link.
    pub async fn rebuild_new_server(&self) -> Server {
        let fresh = match &self.options.server {
            Some(program) => Server::start_debuggable(program, &[]).await,
            None => Server::start(&[]).await,
        };
        self.rebuild_into(&fresh).await;
        fresh
    }

    /// Asserts that a server rebuilt from the journal alone holds every acknowledged write in `outcome` exactly once.
    pub async fn assert_nothing_lost(&self, outcome: &Outcome) {
        let fresh = self.rebuild_new_server().await;
        outcome.assert_kept_by(&mut fresh.connect().await).await;
    }

    /// Shuts the cluster down cleanly and waits until it has stopped.
    pub async fn down(&mut self) {
        let mut child = self.supervisor.take().expect("the supervisor runs");
        if let Some(pid) = child.id().and_then(|p| Pid::from_raw(p as i32)) {
            kill_process(pid, Signal::INT).expect("the supervisor can be signalled");
        }
        let status = tokio::time::timeout(Duration::from_secs(90), child.wait()).await;
        let status = status
            .expect("the cluster stops in time")
            .expect("its exit status");
        assert!(
            status.success(),
            "redoubt dev up ended with {status}:\n{}",
            self.supervisor_log()
        );
        assert!(self.components().is_none(), "cluster.json is left behind");
    }

    /// Kills only the supervisor. Its components keep running.
    pub async fn kill_supervisor(&mut self) {
        let mut child = self.supervisor.take().expect("the supervisor runs");
        child.kill().await.expect("the supervisor can be killed");
    }

    /// Returns the process ids that the supervisor recorded in `DIR/NAME/pid`.
    fn recorded_pids(&self) -> Vec<u32> {
        #[derive(Deserialize)]
        struct Record {
            pid: u32,
        }
        let folders = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let records = folders.filter_map(|folder| std::fs::read(folder.path().join("pid")).ok());
        records
            .filter_map(|record| serde_json::from_slice::<Record>(&record).ok())
            .map(|record| record.pid)
            .collect()
    }

    /// Returns the process ids of the scratch servers that the replays have started.
    pub fn scratch_servers(&self) -> Vec<u32> {
        scratch_servers(&self.dir)
    }

    /// Counts the full syncs in the log of `replay-1`.
    pub fn full_syncs(&self) -> usize {
        self.log("replay-1").matches("full sync").count()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        let components = self.components().unwrap_or_default();
        if std::thread::panicking() {
            eprintln!("--- redoubt dev up:\n{}", self.supervisor_log());
            for c in &components {
                let log = std::fs::read_to_string(&c.log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!(
                    "--- {} ({:?}):\n{}",
                    c.name,
                    c.pid,
                    lines[lines.len().saturating_sub(30)..].join("\n")
                );
            }
        }
        if let Some(supervisor) = &mut self.supervisor
            && let Some(pid) = supervisor.id()
        {
            kill(pid);
            // Wait for the supervisor's exit, because it can start more processes until then.
            let end = std::time::Instant::now() + Duration::from_secs(2);
            while matches!(supervisor.try_wait(), Ok(None)) && std::time::Instant::now() < end {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        // The pid files also cover processes that started before cluster.json existed, or after its last update.
        components
            .iter()
            .filter_map(|c| c.pid)
            .chain(self.recorded_pids())
            .for_each(kill);
        // The scratch servers of a killed replay would otherwise run until another replay starts.
        self.scratch_servers().into_iter().for_each(kill);
    }
}
