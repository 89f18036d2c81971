//! The rules that act on processes and leave the membership alone.

use super::{Planner, on_host, on_process};
use crate::file::Listed;
use crate::step::{Plan, Verb};
use crate::world::{Process, Roster};
use crate::{Service, flags};
use redoubt_workload::Workload;

impl Planner<'_> {
    pub(super) fn seal(&self) -> Option<Plan> {
        let process = self
            .staying()
            .find(|p| p.container.has_data && !flags::is_sealed(&p.workload))?;
        let why = "it has data now, and must never start without it";
        Some(on_host(
            Verb::Seal,
            &process.host,
            flags::sealed(&process.workload),
            why,
        ))
    }

    /// Revives a process that has ended, or restarts one that hangs.
    pub(super) fn restart_failed(&self) -> Option<Plan> {
        let roster = self.world.report.roster.as_ref();
        let mut needed = self.staying().filter(|process| {
            roster.is_none_or(|roster| roster.unfinished.is_some() || !self.is_leftover(roster, process))
        });
        let plan = needed.find_map(|process| {
            let outage = self.outages.get(&process.address)?;
            let is_due = outage.is_restart_due(self.file.hung_after);
            let symptom = self.world.symptom(&process.address);
            if process.has_ended() && process.container.has_data && (is_due || outage.restarted_at.is_none())
            {
                return Some(on_process(Verb::Revive, process, symptom));
            }
            (process.is_running() && is_due)
                .then(|| restart(process, &format!("it runs, but does not work: {symptom}")))
        })?;
        Some(self.without_lease(plan))
    }

    /// A process that has ended gets new settings out of turn, since the old ones may be the cause.
    pub(super) fn correct_settings(&self) -> Option<Plan> {
        self.file.members.iter().find_map(|listed| {
            let process = self
                .world
                .process(listed)
                .filter(|p| p.has_ended() && flags::is_sealed(&p.workload))?;
            configure(process, flags::workload(self.world.service, listed))
        })
    }

    /// Updates one member. A member whose update has begun comes first, so bad settings never reach a second one.
    pub(super) fn roll_out_settings(&self) -> Option<Plan> {
        let members = self.file.members.iter();
        let mut placed: Vec<_> = members
            .filter_map(|listed| Some((listed, self.world.process(listed)?)))
            .collect();
        placed.sort_by_key(|(_, process)| !process.container.outdated);
        placed
            .into_iter()
            .find_map(|(listed, process)| self.update(listed, process))
    }

    pub(super) fn update(&self, listed: &Listed, process: &Process) -> Option<Plan> {
        let is_outdated = process.container.outdated && process.is_running();
        configure(process, flags::workload(self.world.service, listed))
            .or_else(|| is_outdated.then(|| restart(process, "it runs with its former settings")))
    }

    pub(super) fn discard_leftover(&self, roster: &Roster) -> Option<Plan> {
        // If no member runs on our hosts, the file may name a foreign cluster while ours is down.
        let is_ours = roster
            .members
            .iter()
            .any(|member| self.world.process_of(member).is_some());
        let process = self.staying().find(|process| {
            self.is_leftover(roster, process)
                && (is_ours || !process.container.has_data || self.world.answer(&process.address).is_some())
        })?;
        Some(on_process(Verb::Discard, process, "it is not a member"))
    }

    /// Whether the process is no member, and can't become one.
    fn is_leftover(&self, roster: &Roster, process: &Process) -> bool {
        let is_candidate = self.world.service == Service::Journal
            && self.file.members.iter().any(|listed| process.is(listed))
            && match self.world.answer(&process.address) {
                Some(answer) => answer.knows.is_empty(),
                None => !self.is_overdue(&process.address),
            };
        !is_candidate
            && !roster
                .members
                .iter()
                .any(|member| self.world.may_run(process, member))
    }

    fn staying(&self) -> impl Iterator<Item = &Process> {
        self.world.processes.iter().filter(|process| !process.removing)
    }
}

pub(super) fn configure(process: &Process, wanted: Workload) -> Option<Plan> {
    (process.workload != wanted && !process.removing).then(|| {
        on_host(
            Verb::Configure,
            &process.host,
            wanted,
            "its settings differ from the file",
        )
    })
}

fn restart(process: &Process, why: &str) -> Plan {
    let incarnation = process.container.incarnation.clone();
    on_process(Verb::Restart { incarnation }, process, why)
}
