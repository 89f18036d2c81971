//! Injects faults into the cluster during the search for dirty reads. The seed determines each fault.

use super::shared_state::SharedState;
use redoubt_tests::{DevCluster, Random, exec};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(60);

/// A kind of fault. The master and the proxy are those of the serving cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Two nodes are suspended while the master keeps writing. Then those nodes, the master and the proxy are killed.
    Disaster,
    /// Two nodes are suspended while the master keeps writing. Then only the master is killed.
    MasterAhead,
    /// One or two journal nodes are killed.
    NodesKilled,
    /// One or two journal nodes are suspended.
    NodesPaused,
    /// The master is killed.
    MasterKilled,
    /// The proxy is killed.
    ProxyKilled,
    /// The proxy is suspended, possibly for longer than its lease.
    ProxyPaused,
    /// The master is suspended.
    MasterPaused,
    /// The master reaches `maxmemory` while two nodes are suspended, and stays there after they continue.
    MemoryFull,
    /// The standby's replay is suspended, so its server falls behind and does not notice.
    StandbyBehind,
    /// The standby's server, proxy or replay is killed.
    StandbyKilled,
}

/// The first faults of every run. `Disaster` comes first, because it reveals at once whether a client has read data that was not yet
/// durable.
const FIRST_FAULTS: [Fault; 4] = [
    Fault::Disaster,
    Fault::NodesPaused,
    Fault::StandbyBehind,
    Fault::MemoryFull,
];
const LATER_FAULTS: [Fault; 15] = [
    Fault::Disaster,
    Fault::MasterAhead,
    Fault::NodesKilled,
    Fault::NodesKilled,
    Fault::NodesPaused,
    Fault::NodesPaused,
    Fault::NodesPaused,
    Fault::MasterKilled,
    Fault::MasterKilled,
    Fault::ProxyKilled,
    Fault::ProxyPaused,
    Fault::MasterPaused,
    Fault::MemoryFull,
    Fault::StandbyBehind,
    Fault::StandbyKilled,
];

/// Chooses faults, and counts the faults chosen so far.
pub struct Chaos {
    rng: Random,
    has_standby: bool,
    counts_by_kind: BTreeMap<Fault, u64>,
    count: u64,
}

impl Chaos {
    /// Starts with no faults.
    pub fn new(rng: Random, has_standby: bool) -> Chaos {
        Chaos {
            rng,
            has_standby,
            counts_by_kind: BTreeMap::new(),
            count: 0,
        }
    }

    /// Returns the number of faults so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the number of faults of each kind.
    pub fn counts_by_kind(&self) -> &BTreeMap<Fault, u64> {
        &self.counts_by_kind
    }

    /// Chooses the next fault.
    pub fn next(&mut self) -> Fault {
        let is_possible =
            |fault: &Fault| self.has_standby || !matches!(fault, Fault::StandbyBehind | Fault::StandbyKilled);
        let fixed_fault = FIRST_FAULTS.get(self.count as usize).copied().filter(is_possible);
        let later_faults = Vec::from_iter(LATER_FAULTS.into_iter().filter(is_possible));
        let fault = fixed_fault.unwrap_or_else(|| self.rng.pick(&later_faults));
        self.count += 1;
        *self.counts_by_kind.entry(fault).or_default() += 1;
        fault
    }

    /// Injects a fault, and afterwards resumes any process that the fault suspended. The supervisor restarts any process that the fault
    /// killed.
    pub async fn inject(&mut self, fault: Fault, cluster: &DevCluster, state: &SharedState) {
        let writer = cluster.describe(DESCRIBE_TIMEOUT).await.writer.holder_name;
        let (serving, standby) = if writer == "proxy-2" { (2, 1) } else { (1, 2) };
        let (master, proxy) = (format!("master-{serving}"), format!("proxy-{serving}"));
        match fault {
            Fault::Disaster | Fault::MasterAhead => {
                let (leader, other) = self.leader_and_another(cluster).await;
                for node in [&leader, &other] {
                    cluster.signal(node, Signal::STOP);
                }
                self.rng.pause(200, 1500).await;
                if fault == Fault::Disaster {
                    let all = [&*master, &*proxy, &*leader, &*other];
                    cluster.kill_all(&all).await;
                } else {
                    let killed = cluster.kill(&master);
                    for node in [&leader, &other] {
                        cluster.signal(node, Signal::CONT);
                    }
                    cluster.wait_for_restart(&master, killed).await;
                }
            }
            Fault::NodesKilled => {
                let nodes = self.nodes();
                let nodes: Vec<&str> = nodes.iter().map(|node| &**node).collect();
                cluster.kill_all(&nodes).await;
            }
            Fault::NodesPaused => {
                let nodes = self.nodes();
                self.suspend_for_a_while(cluster, &nodes, 2500).await;
            }
            Fault::MasterKilled => cluster.kill_all(&[&*master]).await,
            Fault::ProxyKilled => cluster.kill_all(&[&*proxy]).await,
            Fault::ProxyPaused => self.suspend_for_a_while(cluster, &[proxy], 4000).await,
            Fault::MasterPaused => self.suspend_for_a_while(cluster, &[master], 2000).await,
            Fault::MemoryFull => {
                let _full = state.memory.write().await;
                let (leader, other) = self.leader_and_another(cluster).await;
                let mut master = cluster.connect(&master).await;
                for (signal, limit) in [(Signal::STOP, 1), (Signal::CONT, 0)] {
                    for node in [&leader, &other] {
                        cluster.signal(node, signal);
                    }
                    self.rng.pause(200, 600).await;
                    exec(&mut master, ("CONFIG", "SET", "maxmemory", limit)).await;
                    self.rng.pause(0, 300).await;
                }
            }
            Fault::StandbyBehind => {
                let replay = format!("replay-{standby}");
                self.suspend_for_a_while(cluster, &[replay], 2000).await;
            }
            Fault::StandbyKilled => {
                let name = format!("{}-{standby}", self.rng.pick(&["master", "proxy", "replay"]));
                cluster.kill_all(&[&*name]).await;
            }
        }
    }

    async fn suspend_for_a_while(&mut self, cluster: &DevCluster, names: &[String], ms_max: u64) {
        for name in names {
            cluster.signal(name, Signal::STOP);
        }
        self.rng.pause(200, ms_max).await;
        for name in names {
            cluster.signal(name, Signal::CONT);
        }
    }

    /// Picks one or two nodes.
    fn nodes(&mut self) -> Vec<String> {
        let first = self.rng.below(3);
        (0..=self.rng.below(2))
            .map(|n| format!("journal-{}", 1 + (first + n) % 3))
            .collect()
    }

    async fn leader_and_another(&mut self, cluster: &DevCluster) -> (String, String) {
        let leader = cluster.leader().await;
        let nodes = ["journal-1", "journal-2", "journal-3"];
        let others: Vec<&str> = nodes.into_iter().filter(|name| *name != leader).collect();
        let other = self.rng.pick(&others).to_owned();
        (leader, other)
    }
}
