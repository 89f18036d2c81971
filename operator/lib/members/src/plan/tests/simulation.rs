//! Simulates the hosts and a service (the journal or etcd). The simulation panics when a step breaks an invariant.
//!
//! The tests describe a members file with one short word for each member. `a1` is the member `a` on the host `h1`, and `a1'` is the same
//! member with another port.

mod observe;

use crate::file::MembersFile;
use crate::memory::PlannerMemory;
use crate::observed::Peer;
use crate::step::{Change, HostAction, Plan, Request, Step};
use crate::{Service, flags};
use redoubt_workload::{Kind, Workload};
use std::collections::BTreeSet;

pub(super) const HOSTS: usize = 9;
/// Members have one setting, `x`. If `x` has this value, they do not start.
pub(super) const FAILS_TO_START: &str = "bad";
/// With this value of the setting `x`, members start but never answer.
pub(super) const NEVER_RESPONDS: &str = "mute";

pub(super) struct Simulation {
    pub(super) service: Service,
    pub(super) file: MembersFile,
    pub(super) memory: PlannerMemory,
    pub(super) servers: Vec<Server>,
    /// Hosts whose agent does not answer.
    pub(super) silent: BTreeSet<String>,
    /// Hosts where nothing answers.
    pub(super) cut_off: BTreeSet<String>,
    /// Hosts where the operator reaches only the agent.
    pub(super) firewalled: BTreeSet<String>,
    /// Hosts whose agent answers, but fails every step.
    pub(super) read_only: BTreeSet<String>,
    pub(super) has_instances: bool,
    /// The true membership. The flag says whether the member is a voter.
    pub(super) members: Vec<(Peer, bool)>,
    /// The seconds until the named journals (all journals other than `default`) have applied the last membership change.
    pub(super) catch_up_seconds: u32,
    /// The membership before a recovery.
    lost_members: Vec<(Peer, bool)>,
    cluster: u64,
    last_id: u64,
}

pub(super) struct Server {
    pub(super) host: String,
    pub(super) workload: Workload,
    /// The workload that the process was started with.
    pub(super) running: Option<Workload>,
    pub(super) hangs: bool,
    pub(super) lags: bool,
    /// The named journals whose copies are closed until the next start.
    pub(super) closed: BTreeSet<char>,
    pub(super) disk: Option<Disk>,
    incarnation: u64,
}

#[derive(Default)]
pub(super) struct Disk {
    id: u64,
    pub(super) cluster: Option<u64>,
    pub(super) known_members: Vec<u64>,
    pub(super) is_corrupt: bool,
    /// The named journals whose copies never open.
    pub(super) broken: BTreeSet<char>,
}

pub(super) fn file(service: Service, words: &str, setting: &str) -> Result<MembersFile, String> {
    let mut text = format!("hung-after = '5s'\nreplace-after = '20s'\nsettings.x = '{setting}'\n");
    for word in words.split_whitespace() {
        let (name, host, port) = (&word[..1], &word[1..2], word.len() - 1);
        text += &format!("[members.{name}]\nhost = 'h{host}'\naddress = 'h{host}:{port}'\n");
        if service == Service::Etcd {
            text += &format!("client = 'h{host}:1{port}'\n");
        }
    }
    MembersFile::parse(service, text.as_bytes())
}

impl Simulation {
    pub(super) fn new(service: Service, words: &str) -> Self {
        Simulation {
            service,
            file: file(service, words, "").unwrap(),
            memory: PlannerMemory::default(),
            servers: Vec::new(),
            silent: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            firewalled: BTreeSet::new(),
            read_only: BTreeSet::new(),
            has_instances: false,
            members: Vec::new(),
            lost_members: Vec::new(),
            catch_up_seconds: 0,
            cluster: 0,
            last_id: 0,
        }
    }

    /// Runs the operator without interruptions. Returns the steps that it took, and the last plan that contained no step.
    pub(super) fn run(&mut self, seconds: u32) -> (Vec<Step>, Plan) {
        let (mut steps, mut last) = (Vec::new(), Plan::Wait(String::new()));
        for _ in 0..seconds {
            match self.plan(self.observe_hosts()) {
                Plan::Settled => return (steps, Plan::Settled),
                Plan::Take { step, .. } => {
                    self.check_quorum_survives(&step);
                    self.perform(&step, usize::MAX);
                    steps.push(step);
                }
                plan => last = plan,
            }
            self.tick();
        }
        (steps, last)
    }

    /// Advances by one second: agents restart the processes that have ended, and the leader replicates.
    pub(super) fn tick(&mut self) {
        (0..self.servers.len()).for_each(|index| self.start(index));
        if !self.has_quorum(&self.voters()) {
            return;
        }
        self.catch_up_seconds = self.catch_up_seconds.saturating_sub(1);
        let ids: Vec<_> = self.members.iter().map(|(peer, _)| peer.id).collect();
        for index in 0..self.servers.len() {
            let is_responding = self.is_responding(&self.servers[index]);
            let server = &mut self.servers[index];
            let disk = server.disk.as_mut();
            let Some(disk) = disk.filter(|disk| is_responding && disk.cluster.is_some()) else {
                continue;
            };
            let member = self.members.iter_mut().find(|(peer, _)| peer.id == disk.id);
            match (member, self.service) {
                (Some(_), Service::Journal) => disk.known_members = ids.clone(),
                (Some((peer, _)), Service::Etcd) => peer.name = Some(server.workload.name.clone()),
                (None, Service::Etcd) => server.running = None,
                (None, Service::Journal) => {}
            }
        }
    }

    /// Asserts that a step keeps the quorum, given the state in which the step was planned. This check does not rely on the service to
    /// refuse an unsafe step.
    pub(super) fn check_quorum_survives(&self, step: &Step) {
        let voters = self.voters();
        let stopped = match &*step.request {
            Request::Change(change) => {
                let keeps_quorum = self.has_quorum(&self.voters_after(change));
                assert!(keeps_quorum, "{step} costs the quorum");
                let Change::Remove(peer) = change else { return };
                self.working_server(peer.id)
            }
            Request::Host {
                host,
                workload,
                verb: HostAction::Restart { .. },
            } => self.find(host, workload).map(|index| &self.servers[index]),
            _ => None,
        };
        let id = stopped.and_then(|server| Some(server.disk.as_ref()?.id));
        if id.is_some_and(|id| voters.contains(&id) && self.working_server(id).is_some()) {
            let all_work = voters.iter().all(|id| self.working_server(*id).is_some());
            assert!(all_work, "{step} while a voter is down");
            assert_eq!(self.catch_up_seconds, 0, "{step} while named journals are behind");
        }
    }

    /// Carries out a step, which may have been planned for an older state. `requests` is the number of requests that the step can send
    /// before it is interrupted.
    pub(super) fn perform(&mut self, step: &Step, requests: usize) {
        self.memory.record_attempt(self.service, step);
        let has_lease = self.service == Service::Etcd || self.has_quorum(&self.voters());
        match &*step.request {
            _ if requests == 0 || (step.needs_lease() && !has_lease) => {}
            Request::Host { host, workload, verb } => {
                let fails = [&self.silent, &self.cut_off, &self.read_only]
                    .iter()
                    .any(|hosts| hosts.contains(host));
                if !fails {
                    self.perform_on_host(host, workload, verb);
                }
                self.memory.record_outcome(step, !fails);
            }
            Request::Bootstrap { addresses, cluster } => {
                self.bootstrap(addresses, cluster.is_none(), requests)
            }
            Request::Change(change) => self.change(change, requests),
        }
    }

    fn perform_on_host(&mut self, host: &str, workload: &Workload, verb: &HostAction) {
        match (verb, self.find(host, workload)) {
            (HostAction::Discard, Some(index)) => {
                let id = self.servers.remove(index).disk.map(|disk| disk.id);
                let is_member = self.members.iter().any(|(peer, _)| Some(peer.id) == id);
                assert!(!is_member, "a member's data is discarded");
            }
            (HostAction::Restart { .. }, Some(index)) => {
                self.servers[index].running = None;
                self.start(index);
            }
            (HostAction::Revive, Some(index)) => self.start(index),
            (_, Some(index)) => self.servers[index].workload = workload.clone(),
            (HostAction::Discard | HostAction::Revive | HostAction::Restart { .. }, None) => {}
            (_, None) => {
                self.servers.push(Server {
                    host: host.to_owned(),
                    workload: workload.clone(),
                    running: None,
                    hangs: false,
                    lags: false,
                    closed: BTreeSet::new(),
                    disk: None,
                    incarnation: 0,
                });
                self.start(self.servers.len() - 1);
            }
        }
    }

    fn start(&mut self, index: usize) {
        let (server, id) = (&self.servers[index], self.last_id + 1);
        let (workload, address) = (server.workload.clone(), self.address(&server.workload));
        let settings = match &workload.kind {
            Kind::Node(node) => &node.settings,
            Kind::Etcd(etcd) => &etcd.settings,
            other => panic!("{other:?} is no member"),
        };
        let mut running = self.servers.iter().flat_map(|other| &other.running);
        let is_taken = running.any(|other| self.address(other) == address);
        if server.running.is_some()
            || is_taken
            || settings["x"] == FAILS_TO_START
            || server.disk.as_ref().is_some_and(|disk| disk.is_corrupt)
        {
            return;
        }
        self.last_id = id;
        if server.disk.is_none() {
            let (id, cluster) = match self.service {
                Service::Journal => (id, None),
                Service::Etcd if settings["initial-cluster-state"] == "new" => {
                    let name = Some(workload.name.clone());
                    self.create(vec![Peer { id, name, address }]);
                    (id, Some(self.cluster))
                }
                Service::Etcd => match self.id_for_empty_etcd(&address, &settings["initial-cluster"]) {
                    Some(id) => (id, Some(self.cluster)),
                    None => return,
                },
            };
            self.servers[index].disk = Some(Disk {
                id,
                cluster,
                ..Disk::default()
            });
        }
        let server = &mut self.servers[index];
        server.hangs = settings["x"] == NEVER_RESPONDS;
        server.closed = server.disk.as_ref().unwrap().broken.clone();
        (server.running, server.incarnation) = (Some(workload), id);
    }

    fn id_for_empty_etcd(&self, address: &str, initial_cluster: &str) -> Option<u64> {
        let pairs = initial_cluster.split(',');
        let urls: BTreeSet<_> = pairs.map(|pair| pair.split_once('=').unwrap().1).collect();
        let peers = || self.members.iter().map(|(peer, _)| peer);
        if urls != peers().map(|peer| peer.address.as_str()).collect()
            || peers().all(|peer| self.working_server(peer.id).is_none())
        {
            return None;
        }
        let id = peers().find(|peer| peer.address == address)?.id;
        assert!(!self.voters().contains(&id), "a voter rejoins without its data");
        Some(id)
    }

    fn create(&mut self, founders: Vec<Peer>) {
        assert!(!self.has_data(), "a second cluster is created");
        self.cluster += 1;
        self.members = founders.into_iter().map(|peer| (peer, true)).collect();
    }

    /// Simulates `redoubt recover`: the last member in the list becomes the only member of a new cluster.
    pub(super) fn recover(&mut self) {
        let survivor = self.members.last().unwrap().clone();
        self.cluster += 1;
        self.disk(survivor.0.id).unwrap().cluster = Some(self.cluster);
        self.lost_members = std::mem::replace(&mut self.members, vec![survivor]);
    }

    fn bootstrap(&mut self, addresses: &[String], is_new: bool, requests: usize) {
        let peer = |address: &String| {
            let mut answering = self.servers.iter().filter(|server| self.is_responding(server));
            let server =
                answering.find(|server| self.address(server.running.as_ref().unwrap()) == *address)?;
            Some(Peer {
                id: server.disk.as_ref()?.id,
                name: Some(server.workload.name.clone()),
                address: address.clone(),
            })
        };
        let Some(peers) = addresses.iter().map(peer).collect::<Option<Vec<_>>>() else {
            return;
        };
        if is_new {
            self.create(peers.clone());
        }
        let (voters, cluster) = (self.voters(), self.cluster);
        let founders = peers.iter().filter(|peer| voters.contains(&peer.id));
        for peer in founders.take(requests) {
            let disk = self.disk(peer.id).unwrap();
            (disk.cluster, disk.known_members) = (Some(cluster), voters.clone());
        }
    }

    fn change(&mut self, change: &Change, requests: usize) {
        let (before, after, cluster) = (self.voters(), self.voters_after(change), self.cluster);
        if !self.has_quorum(&before) || !self.has_quorum(&after) {
            return;
        }
        match change {
            Change::Add { address, .. } if self.members.iter().any(|(peer, _)| peer.address == *address) => {}
            Change::Add { name, address, id } => {
                if let Some(id) = id {
                    let Some(disk) = self.disk(*id) else { return };
                    disk.cluster = Some(cluster);
                }
                self.last_id += 1;
                let peer = Peer {
                    id: id.unwrap_or(self.last_id),
                    name: id.map(|_| name.clone()),
                    address: address.clone(),
                };
                self.members.extend((requests > 1).then_some((peer, false)));
            }
            Change::Promote(learner) => self
                .members
                .iter_mut()
                .for_each(|(peer, votes)| *votes |= peer.id == learner.id),
            Change::Remove(old) => self.members.retain(|(peer, _)| peer.id != old.id),
        }
        if self.service == Service::Journal && before != self.voters() {
            self.catch_up_seconds = 3;
        }
    }

    pub(super) fn has_data(&self) -> bool {
        self.disks().any(|disk| disk.cluster.is_some())
    }

    /// Whether a majority of the voters still have their disks, and at least one of those disks has a cluster id.
    pub(super) fn can_recover(&self) -> bool {
        let voters = self.voters();
        let is_intact = |disk: &&Disk| !disk.is_corrupt && voters.contains(&disk.id);
        let intact = || self.disks().filter(is_intact);
        2 * intact().count() > voters.len() && intact().any(|disk| disk.cluster.is_some())
    }

    pub(super) fn working_server(&self, id: u64) -> Option<&Server> {
        self.working_server_in(self.cluster, id)
    }

    fn working_server_in(&self, cluster: u64, id: u64) -> Option<&Server> {
        let is_member_disk = |disk: &Disk| disk.id == id && disk.cluster == Some(cluster);
        self.servers
            .iter()
            .find(|server| self.is_responding(server) && server.disk.as_ref().is_some_and(is_member_disk))
    }

    fn voters(&self) -> Vec<u64> {
        let voters = self.members.iter().filter(|(_, votes)| *votes);
        voters.map(|(peer, _)| peer.id).collect()
    }

    fn voters_after(&self, change: &Change) -> Vec<u64> {
        let mut voters = self.voters();
        match change {
            Change::Add { .. } => {}
            Change::Promote(peer) => voters.push(peer.id),
            Change::Remove(peer) => voters.retain(|id| *id != peer.id),
        }
        voters
    }

    fn has_quorum(&self, voters: &[u64]) -> bool {
        2 * voters.iter().filter_map(|id| self.working_server(*id)).count() > voters.len()
    }

    fn is_responding(&self, server: &Server) -> bool {
        server.running.is_some() && !server.hangs && !self.cut_off.contains(&server.host)
    }

    fn find(&self, host: &str, workload: &Workload) -> Option<usize> {
        self.servers
            .iter()
            .position(|server| server.host == host && server.workload.name == workload.name)
    }

    fn address(&self, workload: &Workload) -> String {
        flags::addresses(self.service, workload).unwrap().0.clone()
    }

    fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.servers.iter().flat_map(|server| &server.disk)
    }

    fn disk(&mut self, id: u64) -> Option<&mut Disk> {
        let mut disks = self.servers.iter_mut().flat_map(|server| &mut server.disk);
        disks.find(|disk| disk.id == id)
    }
}
