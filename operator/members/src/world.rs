//! Describes the observed state of the hosts and the service, with types that fit both the journal and etcd. This module is pure.

use crate::file::{Listed, MembersFile, socket};
use crate::step::Change;
use crate::{Service, flags};
use redoubt_workload::{Container, Kind, Sight, Sights, Status, Workload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One observation. The hosts are asked before the service, so `report` is never older than `processes`.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) service: Service,
    /// Every site, and whether it answers.
    pub(crate) hosts: BTreeMap<String, bool>,
    pub(crate) processes: Vec<Process>,
    /// Whether a site runs an instance, which shows that a journal has existed.
    pub(crate) has_instances: bool,
    pub(crate) report: Report,
}

/// A workload of the service on a host that answers. The process may have ended, and may not be a member.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) host: String,
    pub(crate) address: String,
    pub(crate) client: String,
    pub(crate) workload: Workload,
    pub(crate) container: Container,
    pub(crate) removing: bool,
}

/// The members that an adapter asks, as pairs of a peer address and a client address.
pub(crate) type Targets = BTreeSet<(String, String)>;

/// An adapter's observation of the service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// The responses, by peer address.
    pub(crate) answers: BTreeMap<String, Answer>,
    /// The error for each process that did not respond, by peer address.
    pub(crate) errors: BTreeMap<String, String>,
    /// The clusters for which some journal node has confirmed a quorum. Such a cluster may still have no roster here, because only its
    /// leader supplies the roster.
    pub(crate) quorums: BTreeSet<String>,
    pub(crate) roster: Option<Roster>,
    /// A cluster that returned its roster, but is not the cluster that this operator manages.
    pub(crate) foreign: Option<String>,
}

/// A process's response about itself.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) id: u64,
    /// The peer address that the process reports for itself.
    pub(crate) address: String,
    /// Its cluster, or `None` if it is a journal node that has neither been bootstrapped nor joined a cluster.
    pub(crate) cluster: Option<String>,
    /// The ids of the members in a journal node's own log.
    pub(crate) knows: Vec<u64>,
}

/// The membership, as a quorum has confirmed it.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub(crate) cluster: String,
    pub(crate) members: Vec<Member>,
    /// The journals that have not yet applied the last membership change, with the reasons. These journals may still need former members.
    pub(crate) unfinished: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) peer: Peer,
    /// The address for clients. For a member of etcd, it is `None` until the member has run.
    pub(crate) client: Option<String>,
    pub(crate) votes: bool,
    /// The health as the service reports it. [`World::health`] combines this with the host's report.
    pub(crate) health: Health,
    /// The named journals whose copy on this voter has failed, and why.
    pub(crate) closed: BTreeMap<String, String>,
}

/// A member's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    /// The member's name. For a member of etcd, it is `None` until the member has run.
    pub(crate) name: Option<String>,
    pub(crate) address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Well,
    /// The member lags, or the observations disagree. The planner neither relies on it nor repairs it.
    Doubtful,
    Down,
}

impl World {
    /// Builds an observation from the hosts' responses. The service's report is left empty.
    pub(crate) fn new(service: Service, sights: &Sights) -> World {
        let (mut hosts, mut processes) = (BTreeMap::new(), Vec::new());
        let mut has_instances = false;
        for (host, sight) in sights {
            hosts.insert(host.clone(), matches!(sight, Sight::Seen(_)));
            let Sight::Seen(deployed) = sight else { continue };
            has_instances |= deployed
                .iter()
                .any(|one| matches!(one.workload.kind, Kind::Cell(_) | Kind::Plain(_)));
            processes.extend(deployed.iter().filter_map(|deployed| {
                let (address, client) = flags::addresses(service, &deployed.workload)?;
                Some(Process {
                    host: host.clone(),
                    address: address.clone(),
                    client: client.clone(),
                    workload: deployed.workload.clone(),
                    container: deployed.containers.first()?.clone(),
                    removing: deployed.removing,
                })
            }));
        }
        World {
            service,
            hosts,
            processes,
            has_instances,
            report: Report::default(),
        }
    }

    /// The member's host, if it has one and that host answers.
    pub(crate) fn reachable_host<'a>(&self, listed: &'a Listed) -> Option<&'a String> {
        listed
            .host
            .as_ref()
            .filter(|host| self.hosts.get(*host) == Some(&true))
    }

    pub(crate) fn answer(&self, address: &str) -> Option<&Answer> {
        self.report.answers.get(address)
    }

    pub(crate) fn member_at(&self, address: &str) -> Option<&Member> {
        self.report.roster.as_ref()?.at(address)
    }

    /// Whether the process at `address` belongs to a different cluster than the roster.
    pub(crate) fn is_foreign(&self, address: &str) -> bool {
        let cluster = self.answer(address).and_then(|answer| answer.cluster.as_ref());
        cluster
            .zip(self.report.roster.as_ref())
            .is_some_and(|(cluster, roster)| *cluster != roster.cluster)
    }

    /// Returns the process with the host, name and address that the file lists.
    pub(crate) fn process(&self, listed: &Listed) -> Option<&Process> {
        self.processes.iter().find(|process| process.is(listed))
    }

    /// Returns the process that runs a member. If an address has moved between hosts, there are two candidates, and only one of them can
    /// listen.
    pub(crate) fn process_of(&self, member: &Member) -> Option<&Process> {
        let candidates = self
            .processes
            .iter()
            .filter(|process| self.may_run(process, member));
        candidates.max_by_key(|process| (process.is_running(), process.container.has_data))
    }

    /// Whether the process may hold this member's data.
    pub(crate) fn may_run(&self, process: &Process, member: &Member) -> bool {
        let peer = &member.peer;
        peer.may_be_called(&process.workload.name)
            && (process.address == peer.address
                || self
                    .answer(&process.address)
                    .is_some_and(|answer| answer.id == peer.id))
    }

    pub(crate) fn health(&self, member: &Member) -> Health {
        let process = self.process_of(member);
        let answers = self.answer(&member.peer.address).is_some();
        match member.health {
            _ if self.has_lost_its_data(member) => Health::Down,
            // A process can keep running for a while after its files are deleted.
            _ if process.is_some_and(|process| !process.container.has_data) => Health::Down,
            Health::Well if !answers || process.is_some_and(|process| !process.is_running()) => {
                Health::Doubtful
            }
            health => health,
        }
    }

    /// Whether the member can never return.
    pub(crate) fn has_lost_its_data(&self, member: &Member) -> bool {
        match self.answer(&member.peer.address) {
            Some(answer) => answer.id != member.peer.id,
            None => self
                .process_of(member)
                .is_some_and(|process| !process.container.has_data && flags::is_sealed(&process.workload)),
        }
    }

    /// Returns the best available explanation of why the process at `address` does not work.
    pub(crate) fn symptom(&self, address: &str) -> &str {
        let process = self.processes.iter().find(|process| process.address == address);
        match (
            process.map(|process| &process.container.status),
            self.report.errors.get(address),
        ) {
            (Some(Status::Ended(why) | Status::Pending(why)), _) | (_, Some(why)) => why,
            _ if self.answer(address).is_none() => "it does not answer",
            _ => "it has not caught up with a leader",
        }
    }
}

impl Report {
    pub(crate) fn has_quorum(&self) -> bool {
        !self.quorums.is_empty()
    }

    /// Returns the address and the cluster of each response that names a cluster.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = (&String, &String)> {
        let answers = self.answers.iter();
        answers.filter_map(|(address, answer)| Some((address, answer.cluster.as_ref()?)))
    }
}

impl Process {
    pub(crate) fn is(&self, listed: &Listed) -> bool {
        self.has_place_of(listed) && self.address == listed.address
    }

    pub(crate) fn has_place_of(&self, listed: &Listed) -> bool {
        listed.host.as_ref() == Some(&self.host) && self.workload.name == listed.name
    }

    /// Whether this process is not `listed`, but has a name or port that `listed` needs.
    pub(crate) fn obstructs(&self, listed: &Listed) -> bool {
        !self.is(listed)
            && (self.has_place_of(listed) || listed.uses(&self.address) || listed.uses(&self.client))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.container.status == Status::Running
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.container.status, Status::Ended(_))
    }
}

impl Listed {
    /// Whether this entry describes `member`. The operator does not choose the name of a member that it does not run, so only the address
    /// is compared for such a member.
    pub(crate) fn is(&self, member: &Member) -> bool {
        self.address == member.peer.address && (self.host.is_none() || member.peer.may_be_called(&self.name))
    }

    pub(crate) fn uses(&self, address: &str) -> bool {
        [socket(&self.address), socket(&self.client)].contains(&socket(address))
    }
}

impl MembersFile {
    pub(crate) fn entry(&self, member: &Member) -> Option<&Listed> {
        self.members.iter().find(|listed| listed.is(member))
    }
}

impl Roster {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes)
    }

    pub(crate) fn at(&self, address: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.peer.address == address)
    }

    /// Whether the change has taken effect.
    pub(crate) fn shows(&self, change: &Change) -> bool {
        match change {
            Change::Add { address, .. } => self.at(address).is_some(),
            Change::Promote(peer) => self.voters().any(|voter| voter.peer.id == peer.id),
            Change::Remove(peer) => self.members.iter().all(|member| member.peer.id != peer.id),
        }
    }
}

impl Peer {
    fn may_be_called(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|own| own == name)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_ref().unwrap_or(&self.address))
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.workload.name, self.host)
    }
}
