//! Runs two regions of real processes. Each has a network namespace, and a round trip between them takes [`ROUND_TRIP`].
//!
//! The caller reaches both regions without a delay. It must have a network namespace and a `/run` of its own.

use crate::{
    CellOptions, CellPlan, CellProcesses, Launcher, Process, Program, REDIS_SERVER, eventually,
    journal_client, on_path, redoubt, succeeded, try_exec, wait_for_log,
};
use redis::aio::MultiplexedConnection;
use redoubt_client::{Client, RegionReading};
use redoubt_types::RegionStatus;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The time from one region to the other and back.
pub const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The ports of a region's first cell. Those of each further cell are 1 higher.
pub const CLIENTS: u16 = 6380;
/// See [`CLIENTS`].
pub const STALE_READS: u16 = 6480;
/// See [`CLIENTS`].
pub const SENTINEL: u16 = 26380;
/// See [`CLIENTS`].
pub const SERVER: u16 = 7200;
const REPLAY: u16 = 7300;
const SOON: Duration = Duration::from_secs(10);

/// Splits a command line in which some parts may be empty.
fn words_of(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn ip(line: &str) {
    let status = Command::new(on_path("ip")).args(words_of(line)).status();
    assert!(status.expect("ip runs").success(), "ip {line}");
}

/// Routes region `n` to the other one. TCP uses Linux's default congestion control there, whichever one this machine has chosen.
fn route_from(n: u16) {
    let (other, control) = (
        3 - n,
        std::env::var("CONGESTION_CONTROL").unwrap_or("cubic".into()),
    );
    ip(&format!(
        "-n r{n} route replace 10.{other}.0.2 dev wan{n} src 10.{n}.0.2 congctl {control}"
    ));
}

/// The link between the regions. Its packets have 1,500 bytes.
pub struct Link {
    _program: Program,
}

impl Link {
    /// Makes two empty regions with the same number of `nodes`. Their files go to `dir`.
    pub async fn start(dir: &Path, nodes: u16) -> (Link, [Region; 2]) {
        let (python, delay) = (on_path("python3"), (ROUND_TRIP / 2).as_secs_f64().to_string());
        let arguments = ["-c", include_str!("regions/link.py"), &delay];
        let program = Program::start(&python.to_string_lossy(), &arguments, &dir.join("link.log"));
        wait_for_log("ready", SOON, || program.log()).await;
        let regions = [1, 2].map(|n| {
            ip(&format!("netns add r{n}"));
            ip(&format!("link add r{n} up type veth peer name eth0 netns r{n}"));
            ip(&format!("addr add 10.{n}.0.1/24 dev r{n}"));
            ip(&format!("link set wan{n} netns r{n}"));
            ip(&format!("-n r{n} addr add 10.{n}.0.2/24 dev eth0"));
            for device in ["lo", "eth0", &format!("wan{n} txqueuelen 10000")] {
                ip(&format!("-n r{n} link set {device} up"));
            }
            route_from(n);
            let (dir, journal, flags) = (dir.join(format!("region-{n}")), "default", String::new());
            Region {
                number: n,
                nodes,
                dir,
                journal,
                flags,
                server: on_path(REDIS_SERVER),
                programs: BTreeMap::new(),
            }
        });
        (Link { _program: program }, regions)
    }

    /// Loses all packets in both directions, or passes them again.
    pub fn set_cut(&self, is_cut: bool) {
        ip(if is_cut {
            "-n r2 link set wan2 down"
        } else {
            "-n r2 link set wan2 up"
        });
        if !is_cut {
            route_from(2);
        }
    }

    /// Lets the second region send nothing to this `port` of the first one.
    pub fn block_port(&self, port: u16) {
        ip(&format!(
            "-n r2 rule add to 10.1.0.2 ipproto tcp dport {port} prohibit"
        ));
    }
}

/// One region's programs. They are called `node-0`, `proxy-0`, `replay-0`, `server-0` and so on.
pub struct Region {
    number: u16,
    nodes: u16,
    /// The folder with a folder for each node and cell.
    pub dir: PathBuf,
    /// The journal of its cells and commands.
    pub journal: &'static str,
    /// Further flags of its commands.
    pub flags: String,
    /// The server of its next cells.
    pub server: PathBuf,
    programs: BTreeMap<String, Process>,
}

impl Region {
    /// Returns the address of a port in this region.
    pub fn address(&self, port: u16) -> String {
        format!("10.{}.0.2:{port}", self.number)
    }

    fn endpoints_of(&self, region: u16) -> Vec<String> {
        (0..self.nodes)
            .map(|node| format!("10.{region}.0.2:{}", 7100 + node))
            .collect()
    }

    /// Returns the value of `--endpoints`.
    pub fn endpoints(&self) -> String {
        self.endpoints_of(self.number).join(",")
    }

    fn launcher(&self, dir: &Path) -> Launcher {
        let enter = format!(
            "{} --net=/run/netns/r{}",
            on_path("nsenter").display(),
            self.number
        );
        let launcher = Launcher::new(dir).namespace(&enter);
        launcher.ip(format!("10.{}.0.2", self.number))
    }

    fn add(&mut self, name: String, mut process: Process) {
        process
            .env
            .push(("REDOUBT_ASIDE_DIR", self.dir.display().to_string()));
        self.programs.insert(name, process);
        self.start_ended();
    }

    /// Starts a node, which need not be among the endpoints.
    pub fn start_node(&mut self, node: u16, flags: &str) {
        let remote = self.endpoints_of(3 - self.number).join(",");
        let small = if flags.contains("--editlog-bytes") {
            ""
        } else {
            "--editlog-bytes 4MiB"
        };
        let flags = format!("--remote-endpoints {remote} --reserve-bytes 4MiB {small} {flags}");
        let name = format!("node-{node}");
        let mut process = self.launcher(&self.dir).node(&name, 7100 + node, &flags);
        let folder = self.dir.join(&name);
        std::fs::create_dir_all(&folder).expect("a folder");
        process.set_flag("--dir", folder.join("data").display());
        self.add(name, process);
    }

    /// Starts the nodes, and creates the journal.
    pub async fn start_nodes(&mut self, flags: &str) {
        (0..self.nodes).for_each(|node| self.start_node(node, flags));
        succeeded(self.run_at_nodes("bootstrap").await);
        if self.journal != "default" {
            succeeded(
                self.run_at_nodes(&format!("journal create {}", self.journal))
                    .await,
            );
        }
    }

    /// Starts a cell whose proxy has the further `flags`.
    pub fn start_cell(&mut self, cell: u16, flags: &str) {
        let [reads, sentinel] = [STALE_READS, SENTINEL].map(|port| self.address(port + cell));
        let flags = format!("--stale-reads {reads} --sentinel {sentinel} {flags}");
        self.add_cell(cell, self.journal, None, &flags);
    }

    /// Starts a cell of the shard with this `number`, which is also the cell's number.
    pub fn start_shard(&mut self, dataset: &str, number: u16) {
        let buses = (7500 + u32::from(number), 7600 + u32::from(number));
        self.add_cell(number, &format!("{dataset}-{number}"), Some(buses), "");
    }

    fn add_cell(&mut self, cell: u16, journal: &str, shard_buses: Option<(u32, u32)>, proxy_flags: &str) {
        let (name, ports) = (
            format!("cell-{cell}"),
            [CLIENTS, SERVER, REPLAY].map(|port| port + cell),
        );
        let mut plan = CellPlan::at(&name, &self.endpoints(), ports).journal(journal);
        plan.description.shard_buses = shard_buses;
        let plan = plan.options(CellOptions::default().server(&self.server));
        let CellProcesses {
            mut proxy,
            mut server,
            mut replay,
            ..
        } = self.launcher(&self.dir.join(name)).cell(plan);
        replay.set_flag("--name", format!("replay-{cell}"));
        replay.add_flags(&self.flags);
        server.remove_flag("--save");
        server.add_flags("--repl-diskless-load on-empty-db");
        proxy.add_flags(&format!("{} {proxy_flags}", self.flags));
        for (kind, process) in [("replay", replay), ("server", server), ("proxy", proxy)] {
            self.add(format!("{kind}-{cell}"), process);
        }
    }

    /// Starts each program that was killed or has exited, as a service manager would.
    pub fn start_ended(&mut self) {
        self.programs.values_mut().for_each(Process::start);
    }

    /// Kills a program, and starts it again with these planted bugs.
    pub async fn restart_with_bugs(&mut self, name: &str, bugs: &str) {
        let process = self.programs.get_mut(name).expect("a known program");
        process.env.push(("REDOUBT_PLANTED_BUGS", bugs.to_owned()));
        process.restart().await;
    }

    /// Kills a program, and starts it again with `flag` set to `value`.
    pub async fn restart_with(&mut self, name: &str, flag: &str, value: &str) {
        let process = self.programs.get_mut(name).expect("a known program");
        process.set_flag(flag, value);
        process.kill().await;
        process.start();
    }

    /// Returns the programs' names.
    pub fn names(&self) -> Vec<String> {
        self.programs.keys().cloned().collect()
    }

    /// Returns a program that runs.
    pub fn program(&self, name: &str) -> &Program {
        self.programs[name].program()
    }

    /// Kills the programs whose names begin with `prefix`.
    pub async fn kill(&mut self, prefix: &str) {
        let chosen = self
            .programs
            .iter_mut()
            .filter(|(name, _)| name.starts_with(prefix));
        let mut running = Vec::from_iter(chosen.map(|(_, process)| process));
        running.retain_mut(|process| !process.has_ended());
        futures_util::future::join_all(running.into_iter().map(Process::kill)).await;
    }

    /// Runs a `redoubt` command that concerns all journals.
    pub fn run_at_nodes(&self, words: &str) -> impl Future<Output = (i32, String, String)> + use<> {
        let line = format!("{words} --endpoints {} {}", self.endpoints(), self.flags);
        async move { redoubt(&words_of(&line)).await }
    }

    /// Runs a `redoubt` command for the region's journal.
    pub fn run(&self, words: &str) -> impl Future<Output = (i32, String, String)> + use<> {
        self.run_at_nodes(&format!("{words} --journal {}", self.journal))
    }

    /// Makes `mirror` the mirror of this region's journal.
    pub async fn add_mirror(&self, mirror: &Region) {
        succeeded(
            self.run(&format!("mirror add --timeout 1m --to {}", mirror.endpoints()))
                .await,
        );
    }

    /// Returns a new client of the journal, without TLS.
    pub fn client(&self) -> Client {
        journal_client(&self.endpoints_of(self.number), self.journal)
    }

    /// Waits until the leader's knowledge of the pair is `wanted`.
    pub async fn wait_for(&self, description: &str, wanted: impl Fn(&RegionStatus) -> bool) -> RegionReading {
        let client = self.client();
        eventually(description, SOON, || async {
            let reading = client.region(SOON).await.map_err(|error| error.to_string())?;
            match wanted(&reading.status) {
                true => Ok(reading),
                false => Err(format!("{:?}", reading.status)),
            }
        })
        .await
    }

    /// Waits until a read succeeds at `port`, and returns the connection.
    pub async fn connect(&self, port: u16) -> MultiplexedConnection {
        eventually("a port that answers reads", SOON, || async {
            let mut conn = connect_to(&self.address(port)).await?;
            try_exec(&mut conn, &["EXISTS", "any"]).await.map(|()| conn)
        })
        .await
    }
}

/// Connects to `address`, which may begin with `USER:PASSWORD@`.
///
/// # Errors
/// When the connection or the login fails.
pub async fn connect_to(address: &str) -> redis::RedisResult<MultiplexedConnection> {
    crate::connect_client(&redis::Client::open(format!("redis://{address}"))?).await
}
