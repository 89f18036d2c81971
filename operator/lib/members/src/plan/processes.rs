//! Holds the rules that act on processes and don't change the membership.

use super::{Planner, host_step, process_step};
use crate::file::ListedMember;
use crate::observed::{Process, Roster};
use crate::step::{HostAction, Plan};
use crate::{Service, flags};
use redoubt_workload::Workload;

impl Planner<'_> {
    pub(super) fn seal(&self) -> Option<Plan> {
        self.first_not_postponed(self.remaining_processes().filter_map(seal))
    }

    /// Revives a process that has ended, or restarts a process that hangs. Processes that have not been restarted yet come first.
    pub(super) fn restart_failed(&self) -> Option<Plan> {
        let roster = self.observed.report.roster.as_ref();
        let needed = self.remaining_processes().filter(|process| {
            roster.is_none_or(|roster| {
                !roster.lagging_journals.is_empty() || !self.is_leftover(roster, process)
            })
        });
        let mut down: Vec<_> = needed
            .filter_map(|process| Some((process, self.memory.down_outages.get(&process.address)?)))
            .collect();
        down.sort_by_key(|(_, outage)| outage.restarted_at);
        let plan = down.into_iter().find_map(|(process, outage)| {
            let is_due = outage.is_restart_due(self.file.hung_after);
            let symptom = self.observed.failure_reason(&process.address);
            if process.has_ended() && process.container.has_data && (is_due || outage.restarted_at.is_none())
            {
                return Some(process_step(HostAction::Revive, process, symptom));
            }
            (process.is_running() && is_due && !self.may_be_cut_off())
                .then(|| restart(process, &format!("it runs, but does not work: {symptom}")))
        })?;
        Some(self.without_lease(plan))
    }

    /// Whether the members may be healthy, and only unreachable from this operator.
    ///
    /// Without a roster (the confirmed list of members), a hung member looks the same as an unreachable member. If some node reports a
    /// quorum, the operator assumes that its own network is at fault. Otherwise the operator restarts one member as a trial. A member that
    /// was hung responds after the restart, and an unreachable member does not.
    fn may_be_cut_off(&self) -> bool {
        let report = &self.observed.report;
        report.roster.is_none() && (report.has_quorum() || self.memory.trial_restart.is_some())
    }

    /// Gives new settings to a process that does not work, since its old settings may be the cause. This does not wait for the normal
    /// rollout.
    pub(super) fn correct_settings(&self) -> Option<Plan> {
        self.first_not_postponed(self.listed().filter_map(|listed| {
            let process = self.observed.process(listed);
            let process = process.filter(|process| flags::is_sealed(&process.workload))?;
            (process.has_ended() || self.needs_more_than_a_restart(process))
                .then(|| self.update(listed, process))?
        }))
    }

    fn needs_more_than_a_restart(&self, process: &Process) -> bool {
        let outage = |process: &Process| self.memory.down_outages.get(&process.address);
        // If another member already has the new settings and is down, the new settings may be the cause.
        let is_down_with_new_settings = |listed: &ListedMember| {
            let other = self.observed.process(listed);
            let other = other.filter(|_| !process.matches_entry(listed));
            other.is_some_and(|other| outage(other).is_some() && self.update(listed, other).is_none())
        };
        let report = &self.observed.report;
        outage(process).is_some_and(|outage| outage.has_outlasted_restart(self.file.hung_after))
            && (report.roster.is_some()
                || !(report.has_quorum() || self.listed().any(is_down_with_new_settings)))
    }

    /// Updates the settings of one member. A member whose update has already begun is finished first, so bad settings never reach a second
    /// member.
    pub(super) fn roll_out_settings(&self) -> Option<Plan> {
        let members = self.listed();
        let mut hosted: Vec<_> = members
            .filter_map(|listed| Some((listed, self.observed.process(listed)?)))
            .collect();
        hosted.sort_by_key(|(_, process)| !process.container.outdated);
        hosted
            .into_iter()
            .find_map(|(listed, process)| self.update(listed, process))
    }

    pub(super) fn update(&self, listed: &ListedMember, process: &Process) -> Option<Plan> {
        let is_outdated = process.container.outdated && process.is_running();
        configure(process, flags::workload(self.observed.service, listed))
            .or_else(|| is_outdated.then(|| restart(process, "it runs with its former settings")))
    }

    pub(super) fn discard_leftover(&self, roster: &Roster) -> Option<Plan> {
        let processes = self.remaining_processes();
        self.first_not_postponed(processes.filter_map(|process| self.discard(roster, process)))
    }

    pub(super) fn discard(&self, roster: &Roster, process: &Process) -> Option<Plan> {
        // If no member of the roster runs on our hosts, the roster may belong to a foreign cluster that the members file names by mistake.
        // Our own cluster may then just be down, and its processes would look like leftovers. So in that case, keep the data of a process
        // that does not respond.
        let mut members = roster.members.iter();
        let is_own_cluster = members.any(|member| self.observed.process_of(member).is_some());
        let is_safe = is_own_cluster
            || !process.container.has_data
            || self.observed.response_from(&process.address).is_some();
        (is_safe && self.is_leftover(roster, process))
            .then(|| process_step(HostAction::Discard, process, "it is not a member"))
    }

    /// Whether the process is not a member, and can't become one.
    fn is_leftover(&self, roster: &Roster, process: &Process) -> bool {
        let is_candidate = self.observed.service == Service::Journal
            && self.listed().any(|listed| process.matches_entry(listed))
            && match self.observed.response_from(&process.address) {
                Some(response) => response.known_members.is_empty(),
                None => !self.is_overdue(&process.address),
            };
        !is_candidate && !self.observed.may_run_any(process, roster)
    }

    fn remaining_processes(&self) -> impl Iterator<Item = &Process> {
        self.processes().filter(|process| !process.removing)
    }
}

pub(super) fn seal(process: &Process) -> Option<Plan> {
    let why = "it has data now, so it must never start again with an empty directory";
    (process.container.has_data && !flags::is_sealed(&process.workload)).then(|| {
        let sealed = flags::sealed_workload(&process.workload);
        host_step(HostAction::Seal, &process.host, sealed, why)
    })
}

pub(super) fn configure(process: &Process, wanted: Workload) -> Option<Plan> {
    let why = "its settings differ from the members file";
    (process.workload != wanted && !process.removing)
        .then(|| host_step(HostAction::Configure, &process.host, wanted, why))
}

pub(super) fn restart(process: &Process, why: &str) -> Plan {
    let incarnation = process.container.incarnation.clone();
    process_step(HostAction::Restart { incarnation }, process, why)
}
