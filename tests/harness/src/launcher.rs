//! Builds the processes of nodes and cells that run without a supervisor. A cell's command lines come from [`redoubt_config::cell`].
//!
//! ```ignore
//! let host = Launcher::new(dir).namespace("/usr/sbin/ip netns exec h1").ip("10.0.0.1");
//! let mut node = host.node("journal-1", 7100, "--editlog-bytes 4MiB");
//! node.start();
//! let mut cell = host.cell(CellPlan::new("cell-1", "10.0.0.1:7100"));
//! cell.proxy.add_flags("--lease 3s");
//! cell.start_processes();
//! ```

use crate::cell::{CellProcesses, ScratchDir};
use crate::{Process, REDIS_SERVER, free_port, on_path};
use redoubt_config::cell::{Cell as Description, SYNC_AT_ONCE, Settings};
use redoubt_types::JournalName;
use std::path::{Path, PathBuf};

pub(crate) const LOOPBACK: &str = "127.0.0.1";

/// Decides where processes run. It starts none of them, so the caller can change their flags first.
#[derive(Clone, Debug)]
pub struct Launcher {
    dir: PathBuf,
    programs: Option<PathBuf>,
    namespace: Vec<String>,
    ip: String,
}

impl Launcher {
    /// Creates a launcher for this build's programs, on loopback. It creates `dir`, which gets their files and logs.
    pub fn new(dir: impl Into<PathBuf>) -> Launcher {
        let dir = dir.into();
        std::fs::create_dir_all(&dir).expect("a directory");
        Launcher {
            dir,
            programs: None,
            namespace: Vec::new(),
            ip: LOOPBACK.to_owned(),
        }
    }

    /// Takes Redoubt's programs from the directory of another build. The path must be absolute.
    pub fn programs(mut self, dir: &Path) -> Launcher {
        self.programs = Some(dir.to_owned());
        self
    }

    /// Runs the programs through `command`, which enters a namespace and replaces itself with the program. Its words are separated by
    /// spaces, and the first is an absolute path.
    pub fn namespace(mut self, command: &str) -> Launcher {
        self.namespace = command.split_whitespace().map(str::to_owned).collect();
        self
    }

    /// Sets the address on which nodes and proxies listen. Servers and replays stay on loopback. Beyond loopback, the nodes need no TLS
    /// and the servers no password, so the address must belong to a private network of the test.
    pub fn ip(mut self, ip: impl ToString) -> Launcher {
        self.ip = ip.to_string();
        self
    }

    fn is_beyond_loopback(&self) -> bool {
        !redoubt_env::net::is_loopback(&self.ip)
    }

    /// Prepares a Redoubt program, or any program with an absolute path. Its log is `NAME.log`.
    pub fn process(&self, name: &str, executable: &str, line: &str) -> Process {
        let other_build = self.programs.as_ref().map(|dir| dir.join(executable));
        let executable = other_build.map_or(executable.to_owned(), |path| path.display().to_string());
        let mut process = Process::new(&executable, line, self.dir.join(format!("{name}.log")));
        process.namespace = self.namespace.clone();
        process
    }

    /// Prepares a node whose data directory has the node's name.
    pub fn node(&self, name: &str, port: u16, flags: &str) -> Process {
        let line = format!("--name {name} --listen {}:{port} {flags}", self.ip);
        let mut node = self.process(name, "redoubt-journal", &line);
        node.set_flag("--dir", self.dir.join(name).display());
        if self.is_beyond_loopback() {
            // Earlier releases would refuse the flag, but they ignore the variable.
            node.env.push(("REDOUBT_NODE_ALLOW_PLAINTEXT", "true".to_owned()));
        }
        node
    }

    /// Prepares a stock server that saves nothing by itself. The arguments in `options` override `flags`.
    pub fn server(&self, flags: &str, options: &CellOptions) -> Process {
        let mut server = self.process("server", &options.server_path(), flags);
        server.set_flag("--save", "");
        server.set_flag("--dir", self.dir.display());
        if self.is_beyond_loopback() {
            server.set_flag("--protected-mode", "no");
        }
        options.apply("server", server)
    }

    /// Prepares a cell. It needs the launcher's directory for itself.
    pub fn cell(&self, mut plan: CellPlan) -> CellProcesses {
        let (options, [port, server_port, replay_port]) = (&plan.options, plan.ports);
        plan.description.compact_dir = Some(self.dir.display().to_string());
        plan.description.server_program = Some(options.server_path());
        let description = plan.description.describe();
        let mut common = format!("--name {} --endpoints {}", plan.name, plan.endpoints);
        // The oldest releases don't know this flag.
        if plan.journal != JournalName::DEFAULT {
            common += &format!(" --journal {}", plan.journal);
        }
        let program = |kind: &str, line: &str, settings: Settings| {
            let mut process = self.process(kind, &format!("redoubt-{kind}"), line);
            let flags = settings
                .into_iter()
                .map(|(key, value)| [format!("--{key}"), value]);
            process.args.extend(flags.flatten());
            options.apply(kind, process)
        };
        let proxy = format!("{common} --listen {}:{port}", self.ip);
        let server = format!("--{SYNC_AT_ONCE} --{}", description.server.join(" --"));
        let mut replay = program("replay", &common, description.replay);
        // A test may give the server a password, and leave the replay without one.
        replay
            .env
            .push(("REDOUBT_REPLAY_ALLOW_NO_LOGIN", "true".to_owned()));
        CellProcesses {
            proxy: program("proxy", &proxy, description.proxy),
            server: self.server(&server, options),
            replay,
            name: plan.name,
            journal: plan.journal,
            port,
            server_port,
            replay_port,
            bus_port: 0,
            server_bus_port: 0,
            metrics_port: 0,
            password: String::new(),
            dir: self.dir.clone(),
            scratch_dir: None,
        }
    }
}

/// Describes a cell for [`Launcher::cell`].
pub struct CellPlan {
    /// The wiring of the cell's programs.
    pub description: Description,
    name: String,
    endpoints: String,
    journal: String,
    ports: [u16; 3],
    options: CellOptions,
}

impl CellPlan {
    /// Plans a cell of the journal `default`, on free ports.
    pub fn new(name: &str, endpoints: &str) -> CellPlan {
        CellPlan::at(name, endpoints, [(); 3].map(|()| free_port()))
    }

    /// Like [`CellPlan::new`], with the ports of the proxy, the server and the replay.
    pub fn at(name: &str, endpoints: &str, ports: [u16; 3]) -> CellPlan {
        let mut description = Description::new(LOOPBACK, ports[1].into(), ports[2].into());
        // This is a stock server's default, and `ShardCell` tests the advised setting.
        description.stops_at_error = false;
        CellPlan {
            description,
            name: name.to_owned(),
            endpoints: endpoints.to_owned(),
            journal: JournalName::DEFAULT.to_owned(),
            ports,
            options: CellOptions::default(),
        }
    }

    /// Sets the journal.
    pub fn journal(mut self, journal: &str) -> CellPlan {
        self.journal = journal.to_owned();
        self
    }

    /// Sets the server's executable, further arguments and planted bugs.
    pub fn options(mut self, options: CellOptions) -> CellPlan {
        self.options = options;
        self
    }

    /// Prepares the cell on loopback, in a temporary directory that is removed with the cell.
    pub fn in_temp_dir(self) -> CellProcesses {
        let dir = tempfile::TempDir::with_prefix(format!("{}.", self.name)).expect("a temporary directory");
        let mut cell = Launcher::new(dir.path()).cell(self);
        cell.scratch_dir = Some(ScratchDir(dir));
        cell
    }
}

/// The settings that several cells share.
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

    fn apply(&self, kind: &str, mut process: Process) -> Process {
        let args = self.args.iter().filter(|(of, _)| *of == kind);
        process.args.extend(args.map(|(_, arg)| arg.clone()));
        let mut bugs = self.bugs.clone();
        bugs.extend(std::env::var("REDOUBT_PLANTED_BUGS"));
        process.env.push(("REDOUBT_PLANTED_BUGS", bugs.join(",")));
        process
    }
}
