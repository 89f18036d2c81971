//! Starts the programs on the hosts, as an administrator would.

use super::net::{CELLS, Host, IP, NODES};
use redoubt_tests::{Program, REDIS_SERVER, binary, eventually, on_path, redoubt, succeeded, words_of};
use rustix::process::{Pid, Signal};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);
/// The ports of a cell's server and of its replay.
pub(super) const SERVER_PORT: u16 = 7201;
const REPLAY_PORT: u16 = 7301;

/// One program on one host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProgramId {
    pub(super) host: &'static str,
    pub(super) program: &'static str,
}

struct RunningProgram {
    program: Program,
    command: Vec<String>,
}

/// The programs on all hosts.
pub(super) struct Programs {
    dir: tempfile::TempDir,
    running: BTreeMap<ProgramId, RunningProgram>,
}

pub(super) fn endpoints() -> String {
    NODES.map(|node| format!("{}:7100", node.address())).join(",")
}

fn start(dir: &Path, name: &ProgramId, command: &[String]) -> Program {
    let log = dir.join(format!("{}-{}.log", name.host, name.program));
    let args: Vec<&str> = ["netns", "exec", name.host]
        .into_iter()
        .chain(command.iter().map(String::as_str))
        .collect();
    Program::start(IP, &args, &log)
}

impl Programs {
    /// Starts the nodes, bootstraps them, and starts the programs of both cells.
    pub(super) async fn start() -> Programs {
        let mut programs = Programs {
            dir: tempfile::tempdir().unwrap(),
            running: BTreeMap::new(),
        };
        for node in NODES {
            let (name, address, data) = (node.name, node.address(), programs.folder(node, "data"));
            let flags = format!("--name {name} --listen {address}:7100 --dir {data}");
            programs.start_program(node, "redoubt-journal", &words_of(&flags));
        }
        let endpoints = endpoints();
        succeeded(redoubt(&["bootstrap", "--endpoints", &endpoints]).await);
        for cell in CELLS {
            let (address, folder) = (cell.address(), programs.folder(cell, "server"));
            let (replay, compact_dir) = (format!("127.0.0.1:{REPLAY_PORT}"), programs.folder(cell, "folds"));
            let common = format!("--name {} --endpoints {endpoints}", cell.name);
            let flags = format!("{common} --listen {replay} --fold-dir {compact_dir}");
            programs.start_program(cell, "redoubt-replay", &words_of(&flags));

            let flags = format!(
                "--port {SERVER_PORT} --bind 127.0.0.1 {address} --protected-mode no --replicaof 127.0.0.1 {REPLAY_PORT} \
                 --enable-debug-command yes --appendonly no"
            );
            let mut args = words_of(&flags);
            args.extend(["--save", "", "--dir", &folder]);
            programs.start_program(cell, REDIS_SERVER, &args);

            let aside = programs.folder(cell, "aside");
            let flags = format!(
                "{common} --listen {address}:6379 --upstream 127.0.0.1:{SERVER_PORT} --replay {replay} --aside-dir {aside}"
            );
            programs.start_program(cell, "redoubt-proxy", &words_of(&flags));
        }
        programs
    }

    fn folder(&self, host: Host, name: &str) -> String {
        let folder = self.dir.path().join(host.name).join(name);
        std::fs::create_dir_all(&folder).unwrap();
        folder.to_string_lossy().into_owned()
    }

    fn start_program(&mut self, host: Host, program: &'static str, args: &[&str]) {
        let name = ProgramId {
            host: host.name,
            program,
        };
        let find = if program == REDIS_SERVER { on_path } else { binary };
        let path = find(program).to_string_lossy().into_owned();
        let command: Vec<String> = [path]
            .into_iter()
            .chain(args.iter().map(|a| (*a).to_owned()))
            .collect();
        let program = start(self.dir.path(), &name, &command);
        self.running.insert(name, RunningProgram { program, command });
    }

    pub(super) fn names(&self) -> Vec<ProgramId> {
        self.running.keys().cloned().collect()
    }

    pub(super) fn signal(&self, name: &ProgramId, signal: rustix::process::Signal) {
        self.running[name].program.signal(signal);
    }

    /// Lets the programs of a host run for only 10 ms out of every 50.
    pub(super) fn stutter(&self, host: &str, duration: Duration) {
        let of_host = self.running.iter().filter(|(name, _)| name.host == host);
        let pids = of_host.filter_map(|(_, started)| Pid::from_raw(started.program.pid() as i32));
        let pids: Vec<_> = pids.collect();
        std::thread::spawn(move || {
            let until = Instant::now() + duration;
            while Instant::now() < until {
                for (signal, pause) in [(Signal::STOP, 40), (Signal::CONT, 10)] {
                    for pid in &pids {
                        // The process may have exited.
                        let _ = rustix::process::kill_process(*pid, signal);
                    }
                    std::thread::sleep(Duration::from_millis(pause));
                }
            }
        });
    }

    /// Restarts the programs that have exited.
    pub(super) fn restart_exited(&mut self) {
        for (name, started) in &mut self.running {
            if started.program.has_ended() {
                started.program = start(self.dir.path(), name, &started.command);
            }
        }
    }

    /// Returns the end of each program's log, for a failure message.
    pub(super) fn logs(&self) -> String {
        let end = |(name, started): (&ProgramId, &RunningProgram)| {
            let log = started.program.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(25)..].join("\n");
            format!("--- {} {}\n{last}\n", name.host, name.program)
        };
        self.running.iter().map(end).collect()
    }
}

/// Waits until every node is healthy, one cell serves, and the other cell could take over.
pub(super) async fn wait_until_healthy() {
    let endpoints = endpoints();
    eventually("all hosts to be well", SOON, || async {
        let (_, out, err) = redoubt(&["status", "--endpoints", &endpoints, "--output", "json"]).await;
        let status: serde_json::Value = serde_json::from_str(&out).map_err(|e| format!("{e}: {out}{err}"))?;
        let list = |name: &str| status[name].as_array().cloned().unwrap_or_default();
        let nodes = list("nodes")
            .iter()
            .filter(|n| n["follows"] == "level" && n["error"].is_null())
            .count();
        let fresh = |cell: &&serde_json::Value| cell["age_ms"].as_u64().is_some_and(|age| age < 1500);
        let cells = list("cells");
        let writes = cells.iter().filter(fresh).filter(|c| c["writes"] == true).count();
        let stands_by = cells
            .iter()
            .filter(fresh)
            .filter(|c| c["writes"] == false && c["unfit"].is_null())
            .count();
        match (nodes, writes, stands_by) {
            (3, 1, 1) => Ok(()),
            counts => Err(format!("{counts:?} of nodes, writers and standbys: {out}")),
        }
    })
    .await;
}
