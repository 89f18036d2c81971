//! Simulates an instance that runs on three hosts (`east`) and in a Kubernetes cluster (`west`). Each step of the simulation takes one
//! second, in which a client makes one write.

use crate::declaration::{Declaration, parse};
use crate::observed::{
    FoundJournal, JournalEnd, JournalState, ObservedContainer, ObservedInstance, ObservedSite, RestoreState,
    Role, ServerState, ServiceFault, SiteState,
};
use crate::plan::{Plan, plan};
use crate::record::Record;
use redoubt_types::Quota;
use redoubt_workload::{Cell, Container, Deployed, Kind, Status, Workload};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    Up,
    Ended,
    Hung,
}

/// A container. Its name is its address too.
#[derive(Clone, Debug)]
pub(super) struct SimulatedContainer {
    pub(super) site: String,
    pub(super) kind: Kind,
    pub(super) is_read_replica: bool,
    pub(super) state: ProcessState,
    pub(super) start_number: u64,
    pub(super) follows: Option<String>,
    pub(super) offset: u64,
    pub(super) data: BTreeSet<u64>,
    pub(super) frozen: bool,
    /// The journal's cluster id when the cell started. The cell reports only to that cluster.
    cluster: u32,
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) declaration: Declaration,
    pub(super) record: Record,
    pub(super) workloads: BTreeMap<String, Workload>,
    pub(super) units: BTreeMap<String, SimulatedContainer>,
    pub(super) route: String,
    /// Sites whose agent is dead.
    pub(super) dead_agents: BTreeSet<String>,
    /// Sites that the operator can't reach, although all other components can.
    pub(super) hidden_from_operator: BTreeSet<String>,
    /// Sites that nobody can reach.
    pub(super) cut_off: BTreeSet<String>,
    /// Sites that can't hold a virtual IP.
    pub(super) unplugged: BTreeSet<String>,
    pub(super) leaves_addresses: bool,
    /// Containers that fail their readiness probe.
    pub(super) unready: BTreeSet<String>,
    /// The writes in the journal, or `None` if the journal does not exist.
    pub(super) journal: Option<BTreeSet<u64>>,
    /// The journal's cluster id. A recovery changes it.
    pub(super) cluster: u32,
    pub(super) has_quorum: bool,
    pub(super) is_paired: bool,
    pub(super) is_mirror: bool,
    pub(super) is_fenced: bool,
    pub(super) has_unique_master: bool,
    pub(super) writer: Option<String>,
    pub(super) released_by: Option<String>,
    /// The fault that a cell reports while it is the writer.
    pub(super) fault: Option<ServiceFault>,
    pub(super) base: Option<BTreeSet<u64>>,
    pub(super) is_deleted: bool,
    pub(super) quota: Quota,
    /// The version of the last master.
    data_version: Option<String>,
    /// The version that every container runs, whatever is declared.
    pub(super) forced_version: Option<&'static str>,
    pub(super) is_half_restored: bool,
    starts: u64,
    timers: BTreeMap<String, (String, u64)>,
}

fn declaration(journal: bool, drain: &str, keys: &str) -> Declaration {
    let text = format!(
        "replace-after = '100s'
        clusters.east = {{ hosts = {{ a1 = 'a1:1', a2 = 'a2:1', a3 = 'a3:1' }}, drain = [{drain}] }}
        clusters.west.kubernetes = {{ namespace = 'redoubt', image = 'redoubt' }}
        rules.east = {{ master = 'east', replicas = ['west'] }}
        rules.west = {{ master = 'west', replicas = ['east'] }}
        instances.orders = {{ journal = {journal}, allow-no-password = true, {keys} }}"
    );
    parse(text.as_bytes()).unwrap()
}

fn is_read_replica(name: &str, workload: &Workload) -> bool {
    workload.containers == 0 || name.starts_with("west-reads")
}

/// Returns the settings that a container starts with. They don't depend on the number of read replicas.
fn started_kind(workload: &Workload) -> Kind {
    let mut kind = workload.kind.clone();
    if let Kind::Cell(Cell { server, .. }) = &mut kind {
        server
            .config
            .retain(|line| !line.starts_with("redoubt-read-replicas"));
    }
    kind
}

impl World {
    /// Creates a world in which an instance of three containers is declared, but does not exist yet.
    pub(super) fn new(journal: bool) -> World {
        let declaration = declaration(journal, "", "rule = 'east', containers = 3");
        World {
            now: 0,
            record: Record::new(declaration.instances["orders"].clone()),
            declaration,
            workloads: BTreeMap::new(),
            units: BTreeMap::new(),
            route: String::new(),
            dead_agents: BTreeSet::new(),
            hidden_from_operator: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            unplugged: BTreeSet::new(),
            leaves_addresses: false,
            unready: BTreeSet::new(),
            journal: None,
            cluster: 0,
            has_quorum: true,
            is_paired: false,
            is_mirror: false,
            is_fenced: false,
            has_unique_master: false,
            writer: None,
            released_by: None,
            fault: None,
            base: None,
            is_deleted: false,
            quota: Quota::default(),
            data_version: None,
            forced_version: None,
            is_half_restored: false,
            starts: 0,
            timers: BTreeMap::new(),
        }
    }

    pub(super) fn declare(&mut self, drain: &str, keys: &str) {
        self.declaration = declaration(self.record.instance.journal, drain, keys);
    }

    pub(super) fn unit(&mut self, name: &str) -> &mut SimulatedContainer {
        self.units.get_mut(name).unwrap()
    }

    /// Starts or restarts a container. A restarted container keeps the data on its disk.
    pub(super) fn start(&mut self, name: &str, site: &str) {
        let data = self.units.remove(name).map(|old| old.data).unwrap_or_default();
        self.writer.take_if(|writer| writer == name);
        self.starts += 1;
        let unit = SimulatedContainer {
            site: site.to_owned(),
            kind: started_kind(&self.workloads[site]),
            is_read_replica: is_read_replica(name, &self.workloads[site]),
            state: ProcessState::Up,
            start_number: self.starts,
            follows: Some("nowhere".to_owned()),
            offset: 0,
            data,
            frozen: false,
            cluster: self.cluster,
        };
        self.units.insert(name.to_owned(), unit);
    }

    fn version(&self, unit: &SimulatedContainer) -> String {
        let (Kind::Cell(Cell { server, .. }) | Kind::Plain(server)) = &unit.kind else {
            unreachable!()
        };
        let declared = server
            .parse_options()
            .unwrap()
            .version
            .map(|version| version.to_string());
        self.forced_version
            .map(str::to_owned)
            .or(declared)
            .unwrap_or("redis 7.2.4".to_owned())
    }

    fn is_connected(&self, name: &str) -> bool {
        self.units.get(name).is_some_and(|unit| {
            unit.state == ProcessState::Up
                && unit.cluster == self.cluster
                && !self.cut_off.contains(&unit.site)
        })
    }

    /// The master that a plain server replicates from.
    fn replication_source(&self, name: &str) -> Option<&SimulatedContainer> {
        let master = self.units[name].follows.as_deref();
        let master = master.filter(|master| self.is_connected(master) && self.is_connected(name))?;
        Some(&self.units[master]).filter(|master| master.follows.is_none())
    }

    /// The container that takes the clients' writes.
    pub(super) fn serving(&self) -> Option<String> {
        if self.record.instance.journal {
            return self.writer.clone();
        }
        let name = &self.record.master.as_ref()?.container;
        (self.is_connected(name) && self.units[name].follows.is_none()).then(|| name.clone())
    }

    /// Advances the simulation by one second, and returns the new plan.
    pub(super) fn step(&mut self) -> Plan {
        self.now += 1;
        let (now, can_write) = (
            self.now,
            self.has_quorum && self.journal.is_some() && !self.is_mirror,
        );
        let mut cells = self.writer.iter().chain(self.units.keys());
        let can_serve = |name: &&String| self.is_connected(name) && !self.units[*name].is_read_replica;
        self.writer = cells.find(|name| can_write && can_serve(name)).cloned();
        if let Some(name) = self.serving().filter(|name| !self.units[name].frozen) {
            self.journal.as_mut().map(|journal| journal.insert(now));
            self.unit(&name).data.insert(now);
            self.unit(&name).offset += 1;
            self.data_version = Some(self.version(&self.units[&name]));
        }
        for name in Vec::from_iter(self.units.keys().cloned()) {
            if let Some(master) = self.replication_source(&name).cloned() {
                let unit = self.unit(&name);
                (unit.data, unit.offset) = (master.data, master.offset);
            }
        }
        self.plan()
    }

    /// Returns the plan for the current state. No time passes, so no cell takes over.
    pub(super) fn plan(&mut self) -> Plan {
        let observed = self.observe();
        self.record.update_from(&self.declaration, &observed);
        plan(&self.declaration, &self.record, &observed)
    }

    fn unchanged_for(&mut self, key: String, state: String) -> Duration {
        let same = self.timers.get(&key).filter(|(known, _)| *known == state);
        let since = same.map_or(self.now, |(_, since)| *since);
        self.timers.insert(key, (state, since));
        Duration::from_secs(self.now - since)
    }

    fn is_silent(&self, site: &str) -> bool {
        [&self.dead_agents, &self.hidden_from_operator, &self.cut_off]
            .iter()
            .any(|sites| sites.contains(site))
    }

    pub(super) fn journal_end(&self) -> Option<JournalEnd> {
        Some(JournalEnd {
            cluster: self.cluster.to_string(),
            offset: self.journal.as_ref()?.len() as u64,
        })
    }

    pub(super) fn observe(&mut self) -> ObservedInstance {
        let observe = |(name, unit): (&String, _)| self.observe_container(name, unit);
        let mut containers: Vec<_> = self.units.iter().map(observe).collect();
        for container in &mut containers {
            let state = format!(
                "{:?} {:?} {}",
                std::mem::discriminant(&container.role),
                container.report.address_problem,
                container.report.incarnation
            );
            container.unchanged_for = self.unchanged_for(container.name().to_owned(), state);
        }
        let mut sites = BTreeMap::new();
        for site in Vec::from_iter(self.declaration.sites.keys().cloned()) {
            let state = match self.workloads.get(&site) {
                _ if self.is_silent(&site) => SiteState::Silent("timeout".to_owned()),
                None => SiteState::Empty,
                Some(workload) => SiteState::Deployed(Box::new(Deployed {
                    workload: workload.clone(),
                    removing: false,
                    route: (site == "west").then(|| self.route.clone()),
                    containers: containers
                        .iter()
                        .filter(|container| container.site == site)
                        .map(|container| container.report.clone())
                        .collect(),
                })),
            };
            let unchanged_for = self.unchanged_for(format!("site {site}"), self.is_silent(&site).to_string());
            let observed = ObservedSite {
                unchanged_for,
                ..ObservedSite::new(state, 0)
            };
            sites.insert(site, observed);
        }
        let connected = self.units.keys().filter(|name| self.is_connected(name));
        let journal = match self.journal_end() {
            _ if !self.record.instance.journal => JournalState::Unused,
            _ if !self.has_quorum => JournalState::Unavailable("no quorum".to_owned()),
            Some(end) => JournalState::Found(FoundJournal {
                writer: self.writer.clone(),
                released_by: self.released_by.clone(),
                end,
                reporting_cells: connected.cloned().collect(),
                is_paired: self.is_paired,
                is_mirror: self.is_mirror,
                is_fenced: self.is_fenced,
                has_unique_master: self.has_unique_master,
            }),
            None => JournalState::Missing,
        };
        ObservedInstance {
            sites,
            containers,
            journal,
            fault: self
                .fault
                .clone()
                .filter(|fault| self.writer.as_ref() == Some(&fault.cell)),
            quota: Some(self.quota),
            restore: match self.data_version {
                Some(_) if self.record.instance.journal => RestoreState::Forbidden,
                _ if self.is_half_restored => RestoreState::Unfinished,
                _ => RestoreState::Allowed,
            },
            data_version: self.data_version.clone(),
            endpoints: Vec::new(),
            other_virtual_ips: BTreeMap::new(),
            watched_for: Duration::from_secs(self.now),
        }
    }

    fn observe_container(&self, name: &str, unit: &SimulatedContainer) -> ObservedContainer {
        let is_cell = self.record.instance.journal;
        let is_replying =
            !is_cell && self.is_connected(name) && !self.hidden_from_operator.contains(&unit.site);
        let probe = is_replying.then(|| ServerState {
            run_id: format!("{name} {}", unit.start_number),
            version: Some(self.version(unit)),
            master_address: unit.follows.clone(),
            hears_master: self.replication_source(name).is_some(),
            offset: unit.offset,
            keys: unit.data.len() as u64,
            is_loading: false,
            is_saving: false,
        });
        let role = match &probe {
            Some(probe) => probe.role(self.record.master_address()),
            None if is_cell && !(self.has_quorum && self.journal.is_some()) => {
                Role::Unready("unknown".to_owned())
            }
            None if self.writer.as_deref() == Some(name) => Role::Master,
            None if is_cell && self.is_connected(name) => Role::Replica { offset: 0 },
            None => Role::Silent("timeout".to_owned()),
        };
        let container = Container {
            name: name.to_owned(),
            incarnation: unit.start_number.to_string(),
            address: Some(name.to_owned()),
            status: match unit.state {
                ProcessState::Ended => Status::Ended("killed".to_owned()),
                _ => Status::Running,
            },
            outdated: unit.kind != started_kind(&self.workloads[&unit.site]),
            has_data: false,
            address_problem: self
                .unplugged
                .contains(&unit.site)
                .then(|| "10.0.0.1: no link".to_owned()),
            leaves_addresses: self.leaves_addresses,
            is_unready: self.unready.contains(name),
        };
        ObservedContainer {
            site: unit.site.clone(),
            report: container,
            is_reported: !self.is_silent(&unit.site),
            is_read_replica: is_read_replica(name, &self.workloads[&unit.site]),
            role,
            unchanged_for: Duration::ZERO,
            version: Some(self.version(unit)),
            probe,
        }
    }
}
