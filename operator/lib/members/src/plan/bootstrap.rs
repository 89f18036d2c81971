//! Holds the rules for a service without a quorum. Such a service is either new or down.

use super::{Planner, host_step, plan_step, process_step};
use crate::file::ListedMember;
use crate::observed::Process;
use crate::step::{HostAction, Plan, Request};
use crate::{Service, flags};

const NEW_CLUSTER_REASON: &str = "no cluster answers, and no host has data";

impl Planner<'_> {
    /// Finishes an interrupted bootstrap. After such an interruption, some journal nodes are members but don't know it yet.
    pub(super) fn finish_bootstrap(&self) -> Option<Plan> {
        let responses = &self.observed.report.responses;
        let is_member = |id| match &self.observed.report.roster {
            Some(roster) => roster.voters().any(|voter| voter.peer.id == id),
            None => responses
                .values()
                .any(|response| response.known_members.contains(&id)),
        };
        let members = || responses.values().filter(|response| is_member(response.id));
        let skipped =
            members().find(|response| response.cluster.is_none() && !self.is_overdue(&response.address))?;
        let request = Request::Bootstrap {
            addresses: members().map(|response| response.address.clone()).collect(),
            cluster: Some(members().find_map(|response| response.cluster.clone())?),
        };
        let why = format!("the bootstrap has not reached {}", skipped.address);
        Some(self.without_lease(plan_step(request, why)))
    }

    pub(super) fn plan_without_quorum(&self) -> Plan {
        let plan = self
            .correct_settings()
            .or_else(|| self.evidence_of_cluster().map(Plan::Wait));
        self.without_lease(plan.unwrap_or_else(|| match self.observed.service {
            Service::Journal => self.create_journal(),
            Service::Etcd => self.create_etcd(),
        }))
    }

    /// Returns a reason to believe that a cluster may already exist. It checks all hosts, even those that the members file does not list,
    /// because an earlier version of that file may have placed members on them.
    fn evidence_of_cluster(&self) -> Option<String> {
        let observed = self.observed;
        if observed.report.has_quorum() {
            return Some("the cluster has a quorum, but its leader does not answer this operator".to_owned());
        }
        if observed.report.clusters().next().is_some() {
            let symptom = |listed: &ListedMember| {
                format!("{}: {}", listed.name, observed.failure_reason(&listed.address))
            };
            let symptoms = Vec::from_iter(self.listed().map(symptom)).join("; ");
            return Some(format!("the cluster has no quorum ({symptoms})"));
        }
        if let Some((host, _)) = observed.hosts.iter().find(|(_, is_responding)| !**is_responding) {
            return Some(format!(
                "no cluster answers, but the operator does not bootstrap a new one yet: {host} is silent and may have data"
            ));
        }
        let mut unmanaged = self.listed().filter(|listed| listed.host.is_none());
        let silent = unmanaged.find(|listed| observed.response_from(&listed.address).is_none())?;
        let why = observed.failure_reason(&silent.address);
        Some(format!(
            "{} has no host in the members file, does not answer, and may have data: {why}",
            silent.name
        ))
    }

    /// Whether the process may hold data of a cluster. A journal node formats its directory when it starts, so even an empty node has
    /// files. Only the node's response shows that it is empty.
    fn may_have_data(&self, process: &Process) -> bool {
        let response = self.observed.response_from(&process.address);
        let response = response.filter(|_| process.is_running());
        process.container.has_data && response.is_none_or(|response| response.cluster.is_some())
    }

    fn wait_for_data(&self) -> Option<Plan> {
        let process = self.processes().find(|process| self.may_have_data(process))?;
        let why = self.observed.failure_reason(&process.address);
        Some(Plan::Wait(format!(
            "no new cluster is bootstrapped, because {process} may have data: {why}"
        )))
    }

    fn create_journal(&self) -> Plan {
        self.listed()
            .find_map(|listed| self.prepare_node(listed))
            .or_else(|| self.wait_for_data())
            .or_else(|| self.listed().find_map(|listed| self.wait_for_node(listed)))
            .unwrap_or_else(|| {
                let addresses = self.listed().map(|listed| listed.address.clone()).collect();
                let cluster = None;
                plan_step(Request::Bootstrap { addresses, cluster }, NEW_CLUSTER_REASON)
            })
    }

    /// Starts or updates a listed node before the bootstrap. This is harmless even if a cluster exists, because an empty node only waits.
    fn prepare_node(&self, listed: &ListedMember) -> Option<Plan> {
        let host = listed.host.as_ref()?;
        let processes = || self.processes();
        // A node may still run at this address under a former name. Use that node for now, because it can't be discarded yet. The operator
        // needs its lease to discard a node, and the journal can't grant that lease without a quorum.
        if processes().any(|process| process.obstructs(listed) && !process.has_host_and_name_of(listed)) {
            return None;
        }
        // A node formats its directory before it tries to listen, so a node with a bad address seems to have data. Correcting the address
        // is safe: the node keeps its identity.
        let gets_new_address = |process: &Process| process.has_ended() && process.address != listed.address;
        match processes().find(|process| process.has_host_and_name_of(listed)) {
            Some(process) if self.may_have_data(process) && !gets_new_address(process) => None,
            Some(process) => self.update(listed, process),
            None => Some(host_step(
                HostAction::Start,
                host,
                flags::workload(Service::Journal, listed),
                "it is in the members file, and no existing cluster answers",
            )),
        }
    }

    /// Creates an etcd cluster with one member. The other members join later as learners, so each can be sealed before it votes. To *seal*
    /// a member means to give it flags with which it can't start without its data.
    fn create_etcd(&self) -> Plan {
        if let Some(wait) = self.wait_for_data() {
            return wait;
        }
        let first = &self.file.members[0];
        let is_founder = |process: &Process| {
            process.matches_entry(first)
                && flags::is_founding(&process.workload)
                && flags::sealed_workload(&process.workload) == flags::workload(Service::Etcd, first)
        };
        match (self.observed.processes.first(), &first.host) {
            (Some(process), _) if process.has_ended() && !process.removing && !is_founder(process) => {
                if flags::is_sealed(&process.workload) {
                    return process_step(HostAction::Discard, process, NEW_CLUSTER_REASON);
                }
                // Seal the member before discarding it. Otherwise the host's agent could still start the member, which would found a
                // cluster. The discard would then destroy that running cluster.
                let sealed = flags::sealed_workload(&process.workload);
                let why =
                    "it has no data, and would begin a new cluster if it started with its former settings";
                host_step(HostAction::Seal, &process.host, sealed, why)
            }
            (Some(process), _) => Plan::Wait(format!(
                "{process} is not ready: {}",
                self.observed.failure_reason(&process.address)
            )),
            (None, Some(host)) => {
                let workload = flags::founding_workload(first, self.nonce);
                host_step(HostAction::Found, host, workload, NEW_CLUSTER_REASON)
            }
            (None, None) => Plan::Wait(format!(
                "{} has no host in the members file, so the operator can't start it",
                first.name
            )),
        }
    }

    /// Returns a plan to wait if a new journal node is not yet ready to become a member.
    pub(super) fn wait_for_node(&self, listed: &ListedMember) -> Option<Plan> {
        let process = self.observed.process(listed);
        let is_starting = process.is_some_and(|p| p.removing || !p.is_running() || !p.container.has_data);
        let why = match self.observed.response_from(&listed.address) {
            None => self.observed.failure_reason(&listed.address),
            Some(_) if is_starting => "its host's agent has not confirmed yet that it runs",
            Some(response) if !response.known_members.is_empty() => {
                "it was a member before, and needs an empty data directory to join"
            }
            Some(_) => return None,
        };
        Some(Plan::Wait(format!("{} is not ready: {why}", listed.name)))
    }
}
