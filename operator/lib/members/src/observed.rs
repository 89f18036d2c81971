//! Describes the observed state of the hosts and of the service, which is either the journal or etcd. The same types are used for both
//! services. This module does no I/O.

use crate::file::{ListedMember, MembersFile, socket};
use crate::{Service, flags};
use redoubt_workload::{Container, PollResult, PollResults, Status, Workload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// One observation. The hosts are asked before the service, so `report` is never older than `processes`.
#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub(crate) service: Service,
    /// Every site, and whether it answers.
    pub(crate) hosts: BTreeMap<String, bool>,
    pub(crate) processes: Vec<Process>,
    /// Whether any site runs a Redis instance. If so, a journal must have existed at some time.
    pub(crate) has_instances: bool,
    pub(crate) report: ServiceReport,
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

/// The members to query, as pairs of a peer address and a client address. An adapter (the code specific to the journal or to etcd) sends
/// the queries.
pub(crate) type Targets = BTreeSet<(String, String)>;

/// An adapter's observation of the service.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceReport {
    /// The responses, by peer address.
    pub(crate) responses: BTreeMap<String, MemberResponse>,
    /// The error for each process that did not respond, by peer address.
    pub(crate) errors: BTreeMap<String, String>,
    /// The peer addresses of the journal nodes whose disks were reverted. Such a node keeps running, but never works again.
    pub(crate) reverted: BTreeSet<String>,
    /// The clusters for which at least one journal node has confirmed a quorum. `roster` may be `None` even for such a cluster, because
    /// only the leader returns the roster (the confirmed membership).
    pub(crate) quorums: BTreeSet<String>,
    pub(crate) roster: Option<Roster>,
    /// A cluster that returned its roster, but is not the cluster that this operator manages.
    pub(crate) foreign: Option<String>,
}

/// A process's response about itself.
#[derive(Clone, Debug)]
pub(crate) struct MemberResponse {
    pub(crate) id: u64,
    /// The peer address that the process reports for itself.
    pub(crate) address: String,
    /// Its cluster, or `None` if it is a journal node that has neither been bootstrapped nor joined a cluster.
    pub(crate) cluster: Option<String>,
    /// For a journal node, the ids of the members according to that node's own log.
    pub(crate) known_members: Vec<u64>,
}

/// The membership, as a quorum has confirmed it.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub(crate) cluster: String,
    pub(crate) members: Vec<Member>,
    /// The journals that have not yet applied the last membership change, with the reasons. These journals may still need former members.
    pub(crate) lagging_journals: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) peer: Peer,
    /// The address for clients. For a member of etcd, it is `None` until the member has started for the first time.
    pub(crate) client: Option<String>,
    pub(crate) is_voter: bool,
    /// The health as the service reports it. [`Observation::health`] combines this with the host's report.
    pub(crate) health: Health,
    /// The named journals whose copy on this voter has failed, and why.
    pub(crate) failed_copies: BTreeMap<String, String>,
}

/// A member's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    /// The member's name. For a member of etcd, it is `None` until the member has started for the first time.
    pub(crate) name: Option<String>,
    pub(crate) address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// The member lags, or the observations disagree. The planner does not rely on such a member, and does not repair it.
    Uncertain,
    Down,
}

impl Observation {
    /// Builds an observation from the hosts' responses. The service's report is left empty.
    pub(crate) fn new(service: Service, site_reports: &PollResults) -> Observation {
        let (mut hosts, mut processes) = (BTreeMap::new(), Vec::new());
        let mut has_instances = false;
        for (host, site_report) in site_reports {
            hosts.insert(host.clone(), matches!(site_report, PollResult::Seen(_)));
            let deployed = site_report.workloads();
            has_instances |= deployed.iter().any(|item| item.workload.server().is_some());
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
        Observation {
            service,
            hosts,
            processes,
            has_instances,
            report: ServiceReport::default(),
        }
    }

    /// The member's host, if it has one and that host answers.
    pub(crate) fn reachable_host<'a>(&self, listed: &'a ListedMember) -> Option<&'a String> {
        let host = listed.host.as_ref()?;
        (self.hosts.get(host) == Some(&true)).then_some(host)
    }

    pub(crate) fn response_from(&self, address: &str) -> Option<&MemberResponse> {
        self.report.responses.get(address)
    }

    pub(crate) fn member_at(&self, address: &str) -> Option<&Member> {
        self.report.roster.as_ref()?.member_at(address)
    }

    /// Whether the process at `address` belongs to a different cluster than the roster.
    pub(crate) fn is_foreign(&self, address: &str) -> bool {
        let cluster = self
            .response_from(address)
            .and_then(|response| response.cluster.as_ref());
        cluster
            .zip(self.report.roster.as_ref())
            .is_some_and(|(cluster, roster)| *cluster != roster.cluster)
    }

    /// Returns the process that has the same host, name and address as `listed`, an entry of the members file.
    pub(crate) fn process(&self, listed: &ListedMember) -> Option<&Process> {
        self.processes
            .iter()
            .find(|process| process.matches_entry(listed))
    }

    /// Returns the process that runs a member. If the member's address has moved between hosts, two processes match, but only one can
    /// listen on that address. So this function prefers a running process, and then a process that has data.
    pub(crate) fn process_of(&self, member: &Member) -> Option<&Process> {
        let all = self.processes.iter();
        let candidates = all.filter(|process| self.may_run(process, member));
        candidates.max_by_key(|process| (process.is_running(), process.container.has_data))
    }

    /// Whether the process may hold this member's data.
    pub(crate) fn may_run(&self, process: &Process, member: &Member) -> bool {
        let peer = &member.peer;
        peer.may_have_name(&process.workload.name)
            && (process.address == peer.address
                || self
                    .response_from(&process.address)
                    .is_some_and(|response| response.id == peer.id))
    }

    /// Whether the process may hold the data of any member.
    pub(crate) fn may_run_any(&self, process: &Process, roster: &Roster) -> bool {
        roster.members.iter().any(|member| self.may_run(process, member))
    }

    pub(crate) fn health(&self, member: &Member) -> Health {
        let process = self.process_of(member);
        let is_responding = self.response_from(&member.peer.address).is_some();
        match member.health {
            _ if self.has_lost_its_data(member) => Health::Down,
            // A process can keep running for a while after its files are deleted.
            _ if process.is_some_and(|process| !process.container.has_data) => Health::Down,
            Health::Healthy if !is_responding || process.is_some_and(|process| !process.is_running()) => {
                Health::Uncertain
            }
            health => health,
        }
    }

    /// Whether the member has lost its data, and so can never return to the cluster.
    pub(crate) fn has_lost_its_data(&self, member: &Member) -> bool {
        match self.response_from(&member.peer.address) {
            Some(response) => response.id != member.peer.id,
            None => self
                .process_of(member)
                .is_some_and(|process| !process.container.has_data && flags::is_sealed(&process.workload)),
        }
    }

    /// Whether a member that is down may only be slow. A start, a repair or a first copy looks like a hang until it is done. So only an
    /// ended process, or the member's own answer, proves that more time won't help.
    pub(crate) fn may_be_slow(&self, member: &Member) -> bool {
        let address = &member.peer.address;
        self.process_of(member)
            .is_some_and(|process| !process.has_ended())
            && !self.report.reverted.contains(address)
            && self
                .response_from(address)
                .is_none_or(|response| response.cluster.is_some())
    }

    /// Returns the best available explanation of why the process at `address` does not work.
    pub(crate) fn failure_reason(&self, address: &str) -> &str {
        let process = self.processes.iter().find(|process| process.address == address);
        let status = process.map(|process| &process.container.status);
        match (status, self.report.errors.get(address)) {
            (Some(Status::Ended(why) | Status::Pending(why)), _) | (_, Some(why)) => why,
            _ if self.response_from(address).is_none() => "it does not answer",
            _ => "it has not caught up with a leader",
        }
    }
}

impl ServiceReport {
    pub(crate) fn has_quorum(&self) -> bool {
        !self.quorums.is_empty()
    }

    /// Returns the address and the cluster of each response that names a cluster.
    pub(crate) fn clusters(&self) -> impl Iterator<Item = (&String, &String)> {
        let responses = self.responses.iter();
        responses.filter_map(|(address, response)| Some((address, response.cluster.as_ref()?)))
    }
}

impl Process {
    pub(crate) fn matches_entry(&self, listed: &ListedMember) -> bool {
        self.has_host_and_name_of(listed) && self.address == listed.address
    }

    pub(crate) fn has_host_and_name_of(&self, listed: &ListedMember) -> bool {
        listed.host.as_ref() == Some(&self.host) && self.workload.name == listed.name
    }

    /// Whether this process does not match the entry `listed`, but occupies a name or port that the entry needs.
    pub(crate) fn obstructs(&self, listed: &ListedMember) -> bool {
        !self.matches_entry(listed)
            && (self.has_host_and_name_of(listed)
                || listed.uses_address(&self.address)
                || listed.uses_address(&self.client))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.container.status == Status::Running
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.container.status, Status::Ended(_))
    }
}

impl ListedMember {
    /// Whether this entry describes `member`. If the entry has no host, the operator does not run that member and did not choose its name.
    /// In that case only the addresses are compared.
    pub(crate) fn describes(&self, member: &Member) -> bool {
        self.address == member.peer.address && (self.host.is_none() || member.peer.may_have_name(&self.name))
    }

    pub(crate) fn uses_address(&self, address: &str) -> bool {
        [socket(&self.address), socket(&self.client)].contains(&socket(address))
    }
}

impl MembersFile {
    pub(crate) fn entry(&self, member: &Member) -> Option<&ListedMember> {
        self.members.iter().find(|listed| listed.describes(member))
    }
}

impl Roster {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter)
    }

    pub(crate) fn member_at(&self, address: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.peer.address == address)
    }
}

impl Peer {
    fn may_have_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|own_name| own_name == name)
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
