//! Starts the programs on the hosts, as an administrator would.

use crate::privileged::net::{CELLS, Host, IP, NODES};
use redoubt_tests::{CellPlan, Launcher, Process, REDIS_SERVER, eventually, redoubt, succeeded};
use rustix::process::{Pid, Signal};
use std::collections::BTreeMap;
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

/// The programs on all hosts.
pub(super) struct Programs {
    running: BTreeMap<ProgramId, Process>,
    dir: tempfile::TempDir,
}

pub(super) fn endpoints() -> String {
    NODES.map(|node| format!("{}:7100", node.address())).join(",")
}

impl Programs {
    /// Starts the nodes, bootstraps them, and starts the programs of both cells.
    pub(super) async fn start() -> Programs {
        let mut programs = Programs {
            dir: tempfile::tempdir().unwrap(),
            running: BTreeMap::new(),
        };
        for node in NODES {
            let process = programs.launcher(node).node(node.name, 7100, "");
            programs.add(node, "redoubt-journal", process);
        }
        let endpoints = endpoints();
        succeeded(redoubt(&["bootstrap", "--endpoints", &endpoints]).await);
        for host in CELLS {
            let mut plan = CellPlan::at(host.name, &endpoints, [6379, SERVER_PORT, REPLAY_PORT]);
            plan.description.server_bind = Some(format!("127.0.0.1 {}", host.address()));
            let mut cell = programs.launcher(host).cell(plan);
            cell.server.add_flags("--enable-debug-command yes");
            programs.add(host, "redoubt-replay", cell.replay);
            programs.add(host, REDIS_SERVER, cell.server);
            programs.add(host, "redoubt-proxy", cell.proxy);
        }
        programs
    }

    fn launcher(&self, host: Host) -> Launcher {
        let launcher = Launcher::new(self.dir.path().join(host.name)).ip(host.address());
        launcher.namespace(&format!("{IP} netns exec {}", host.name))
    }

    fn add(&mut self, Host { name: host, .. }: Host, program: &'static str, mut process: Process) {
        process.start();
        self.running.insert(ProgramId { host, program }, process);
    }

    pub(super) fn names(&self) -> Vec<ProgramId> {
        self.running.keys().cloned().collect()
    }

    pub(super) fn signal(&self, name: &ProgramId, signal: rustix::process::Signal) {
        self.running[name].signal(signal);
    }

    /// Lets the programs of a host run for only 10 ms out of every 50.
    pub(super) fn stutter(&self, host: &str, duration: Duration) {
        let of_host = self.running.iter().filter(|(name, _)| name.host == host);
        let pids = of_host.filter_map(|(_, process)| Pid::from_raw(process.program().pid() as i32));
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
        self.running.values_mut().for_each(Process::start);
    }

    /// Returns the end of each program's log, for a failure message.
    pub(super) fn logs(&self) -> String {
        self.running
            .values()
            .map(|process| process.end_of_log(25))
            .collect()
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
