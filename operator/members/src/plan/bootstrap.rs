//! The rules for a service without a quorum. Such a service is either new or down.

use super::{Planner, on_host, on_process, take};
use crate::file::Listed;
use crate::step::{Plan, Request, Verb};
use crate::world::Process;
use crate::{Service, flags};

const IS_NEW: &str = "no cluster answers, and no host has data";

impl Planner<'_> {
    /// Finishes an interrupted bootstrap. After such an interruption, some journal nodes are members but don't know it yet.
    pub(super) fn finish_bootstrap(&self) -> Option<Plan> {
        let answers = &self.world.report.answers;
        let is_member = |id| match &self.world.report.roster {
            Some(roster) => roster.voters().any(|voter| voter.peer.id == id),
            None => answers.values().any(|answer| answer.knows.contains(&id)),
        };
        let members = || answers.values().filter(|answer| is_member(answer.id));
        let skipped =
            members().find(|answer| answer.cluster.is_none() && !self.is_overdue(&answer.address))?;
        let request = Request::Bootstrap {
            addresses: members().map(|answer| answer.address.clone()).collect(),
            cluster: Some(members().find_map(|answer| answer.cluster.clone())?),
        };
        Some(self.without_lease(take(
            request,
            format!("the bootstrap has not reached {}", skipped.address),
        )))
    }

    pub(super) fn without_quorum(&self) -> Plan {
        let plan = self
            .correct_settings()
            .or_else(|| self.sign_of_a_cluster().map(Plan::Wait));
        self.without_lease(plan.unwrap_or_else(|| match self.world.service {
            Service::Journal => self.create_journal(),
            Service::Etcd => self.create_etcd(),
        }))
    }

    /// Returns a reason to believe that a cluster may already exist. It checks all hosts, even those that the file does not list, since an
    /// earlier file may have put members there.
    fn sign_of_a_cluster(&self) -> Option<String> {
        let world = self.world;
        if world.report.has_quorum() {
            return Some("the cluster has a quorum, but its leader does not answer this operator".to_owned());
        }
        if world.report.clusters().next().is_some() {
            let symptoms = self
                .file
                .members
                .iter()
                .map(|listed| format!("{}: {}", listed.name, world.symptom(&listed.address)));
            return Some(format!(
                "the cluster has no quorum ({})",
                symptoms.collect::<Vec<_>>().join("; ")
            ));
        }
        if let Some((host, _)) = world.hosts.iter().find(|(_, answers)| !**answers) {
            return Some(format!(
                "no cluster answers, but {host} is silent and may have data"
            ));
        }
        let mut foreign = self.file.members.iter().filter(|listed| listed.host.is_none());
        let silent = foreign.find(|listed| world.answer(&listed.address).is_none())?;
        Some(format!(
            "{} has no host and may have data: {}",
            silent.name,
            world.symptom(&silent.address)
        ))
    }

    /// Whether the process may hold data of a cluster. A journal node formats its directory when it starts, so even an empty node has
    /// files. Only the node's response shows that it is empty.
    fn may_have_data(&self, process: &Process) -> bool {
        let answer = self
            .world
            .answer(&process.address)
            .filter(|_| process.is_running());
        process.container.has_data && answer.is_none_or(|answer| answer.cluster.is_some())
    }

    fn wait_for_data(&self) -> Option<Plan> {
        let process = self
            .world
            .processes
            .iter()
            .find(|process| self.may_have_data(process))?;
        Some(Plan::Wait(format!(
            "{process} may have data: {}",
            self.world.symptom(&process.address)
        )))
    }

    fn create_journal(&self) -> Plan {
        let members = || self.file.members.iter();
        members()
            .find_map(|listed| self.prepare_node(listed))
            .or_else(|| self.wait_for_data())
            .or_else(|| members().find_map(|listed| self.wait_for_node(listed)))
            .unwrap_or_else(|| {
                let addresses = members().map(|listed| listed.address.clone()).collect();
                take(
                    Request::Bootstrap {
                        addresses,
                        cluster: None,
                    },
                    IS_NEW,
                )
            })
    }

    /// Starts or updates a listed node before the bootstrap. This is harmless even if a cluster exists, because an empty node only waits.
    fn prepare_node(&self, listed: &Listed) -> Option<Plan> {
        let host = listed.host.as_ref()?;
        let processes = || self.world.processes.iter();
        // If a node still runs at this address under a former name, use that node for now, since discarding it needs the lease.
        if processes().any(|process| process.obstructs(listed) && !process.has_place_of(listed)) {
            return None;
        }
        // A node formats its directory before it tries to listen, so a node with a bad address seems to have data. Correcting the address
        // is safe: the node keeps its identity.
        let blames_address =
            |p: &Process| p.has_ended() && self.world.symptom(&p.address).contains(&p.address);
        match processes().find(|process| process.has_place_of(listed)) {
            Some(process) if self.may_have_data(process) && !blames_address(process) => None,
            Some(process) => self.update(listed, process),
            None => Some(on_host(
                Verb::Start,
                host,
                flags::workload(Service::Journal, listed),
                "it is listed, and no cluster answers",
            )),
        }
    }

    /// Creates an etcd cluster with one member. The other members join later as learners, so each is sealed before it votes. A sealed
    /// member can't start without its data.
    fn create_etcd(&self) -> Plan {
        if let Some(wait) = self.wait_for_data() {
            return wait;
        }
        let first = &self.file.members[0];
        let is_founder = |process: &Process| {
            process.is(first)
                && flags::is_founding(&process.workload)
                && flags::sealed(&process.workload) == flags::workload(Service::Etcd, first)
        };
        match (self.world.processes.first(), &first.host) {
            (Some(process), _) if process.has_ended() && !process.removing && !is_founder(process) => {
                if flags::is_sealed(&process.workload) {
                    return on_process(Verb::Discard, process, IS_NEW);
                }
                // Seal the member before discarding it. Otherwise its agent could still start it, and the discard would then destroy a
                // running cluster.
                on_host(
                    Verb::Seal,
                    &process.host,
                    flags::sealed(&process.workload),
                    "it has no data, and must not start with its former settings",
                )
            }
            (Some(process), _) => Plan::Wait(format!(
                "{process} is not ready: {}",
                self.world.symptom(&process.address)
            )),
            (None, Some(host)) => on_host(Verb::Found, host, flags::founding(first, self.nonce), IS_NEW),
            (None, None) => Plan::Wait(format!("{} has no host", first.name)),
        }
    }

    /// Returns a plan to wait if a new journal node is not yet ready to become a member.
    pub(super) fn wait_for_node(&self, listed: &Listed) -> Option<Plan> {
        let is_starting = self
            .world
            .process(listed)
            .is_some_and(|p| p.removing || !p.is_running() || !p.container.has_data);
        let why = match self.world.answer(&listed.address) {
            None => self.world.symptom(&listed.address),
            Some(_) if is_starting => "its host has yet to confirm that it runs",
            Some(answer) if !answer.knows.is_empty() => {
                "it was a member before, and needs an empty directory"
            }
            Some(_) => return None,
        };
        Some(Plan::Wait(format!("{} is not ready: {why}", listed.name)))
    }
}
