//! Decides what to do for one instance. The plan is a pure function of the declaration, the operator's record and the observed state.
//!
//! A plan lists the tasks that are safe now, the most urgent first. The caller begins each of these tasks, unless the task must wait for a
//! running task ([`Task::waits_for`]). Then the caller observes the instance and plans again.
//!
//! Invariants:
//! - A copy of the data is removed in only two cases. Either all remaining containers are healthy and the master serves, unless the instance
//!   is a mirror, or all data is kept elsewhere. A read replica is no such copy: it is never promoted, and no task for another container
//!   waits until it is healthy.
//! - An instance that may hold data never gets a new journal, because a new journal would empty the instance's servers.
//! - After a recovery of the journal, no server is stopped until every cell has joined the recovered journal.
//! - A master with a write that the stream does not reproduce is neither restarted nor handed over (H36).
//! - A journal is deleted only when a final base (an exported RDB file) holds all data up to the journal's tail.
//! - A new instance gets no container until its restore is complete, or until it is the mirror that it is declared to be.
//! - A plain server (one without a journal) that has lost its data is never promoted while another server may have that data.

mod changes;
mod deletion;
mod failover;
mod inputs;
mod placement;
mod read_replicas;
mod repair;
mod rollout;
#[cfg(test)]
mod tests;

pub(crate) use changes::{Change, Interruption, changes};
pub(crate) use inputs::Plan;

use crate::declaration::Declaration;
use crate::observed::{JournalState, ObservedInstance};
use crate::record::Record;
use crate::task::Task;
use inputs::{JOURNAL_GONE, PlanInputs};

/// Returns the plan for one instance. The caller must first pass `declaration` and `observed` to [`Record::update_from`].
pub(crate) fn plan(declaration: &Declaration, record: &Record, observed: &ObservedInstance) -> Plan {
    let inputs = PlanInputs {
        declaration,
        delays: declaration.delays,
        record,
        observed,
        wanted_counts: placement::place(declaration, record, observed),
        master: record.serving_master(observed),
    };
    let mut plan = Plan::default();
    if record.instance.pause {
        plan.add_wait_reason("it is paused: to resume, remove `pause` from its declaration");
        // Cells fail over without the operator, and this task only records their takeover.
        if record.instance.journal {
            failover::plan(&inputs, &mut plan);
        }
        return plan;
    }
    if record.has_former_cells(observed) {
        plan.add_wait_reason(JOURNAL_REPLACED);
        failover::plan(&inputs, &mut plan);
        repair::plan(&inputs, &mut plan);
        return plan;
    }
    if record.is_deleting() {
        deletion::plan(&inputs, &mut plan);
        return plan;
    }
    let declared = declaration.of(&record.instance);
    match declared.as_ref().map(|declared| record.refusal(declared, observed)) {
        None => plan.add_wait_reason("it is missing from the declaration and keeps running: to remove it, declare it with delete = true"),
        Some(Some(why)) => plan.add_wait_reason(format!("{why}, so its earlier declaration stays in effect")),
        Some(None) => {}
    }
    match &observed.journal {
        // The final base is exported and all sites are removed, so a deletion has reached its last step. The journal is missing because the
        // operator has deleted it, but did not receive the response to that request.
        JournalState::Missing if record.base.is_some() && record.sites.is_empty() => {
            let base = record.base.clone();
            let why = "the deletion can't be cancelled, because the instance's journal is already deleted";
            plan.add(Task::Delete { base }, why);
            return plan;
        }
        JournalState::Missing if record.holds_data => {
            // Plan nothing, not even a restart: the servers' memory may hold the last copy of the data.
            plan.add_wait_reason(JOURNAL_GONE);
            return plan;
        }
        JournalState::Missing => plan.add(Task::CreateJournal, "the instance is new"),
        JournalState::Unavailable(why) => {
            plan.add_wait_reason(format!("can't read the state of its journal: {why}"))
        }
        JournalState::Found(journal) if journal.is_fenced => plan.add_wait_reason(
            "it is fenced, because the other region has replaced it: run `redoubt mirror rejoin`",
        ),
        JournalState::Found(_) | JournalState::Unused => {}
    }
    if record.awaits_restore {
        plan_restore(&inputs, &mut plan);
        return plan;
    }
    if awaits_pairing(record, observed) {
        plan_quota(&inputs, &mut plan);
        plan.add_wait_reason(format!(
            "it gets its cells once it is a mirror: run `redoubt mirror add --journal {} --to {}` with the source's --endpoints",
            record.instance.name,
            observed.endpoints.join(",")
        ));
        return plan;
    }
    if let Some(fault) = &observed.fault {
        plan.add_wait_reason(format!("the master {} reports that {}", fault.cell, fault.text));
    }
    failover::plan(&inputs, &mut plan);
    repair::plan(&inputs, &mut plan);
    if declared.is_some() {
        plan_quota(&inputs, &mut plan);
        match observed.has_unique_master() {
            true => plan.add_wait_reason(UNIQUE_MASTER),
            false => rollout::plan(&inputs, &mut plan),
        }
        read_replicas::plan(&inputs, &mut plan);
    }
    plan
}

/// Whether a cell would begin an empty dataset in a journal that should become a mirror.
fn awaits_pairing(record: &Record, observed: &ObservedInstance) -> bool {
    let is_unused = matches!(&observed.journal, JournalState::Found(journal) if !journal.is_mirror && journal.end.offset == 0);
    record.instance.mirror && record.sites.is_empty() && is_unused
}

fn plan_restore(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    // The quotas come first, so that a restore can't fill the disks that all journals share.
    if !plan_quota(inputs, plan) {
        return;
    }
    match (inputs.record.instance.restore.clone(), &inputs.observed.journal) {
        (Some(source), JournalState::Found(_)) => plan.add(Task::Restore { source }, "the instance is new"),
        (Some(_), _) => {}
        (None, _) => plan.add_wait_reason(
            "its restore is unfinished: put `restore` back in its declaration, or delete the instance",
        ),
    }
}

/// Returns whether the journal has the declared quotas.
fn plan_quota(inputs: &PlanInputs<'_>, plan: &mut Plan) -> bool {
    let (instance, held) = (&inputs.record.instance, inputs.observed.quota);
    match held.map(|quota| instance.quota_over(quota)) {
        Some(wanted) if held != Some(wanted) => {
            plan.add(
                Task::SetQuota(wanted),
                "the journal's quotas differ from the declaration",
            );
        }
        None if instance.disk_quota.or(instance.rate_quota).is_some() => {
            plan.add_wait_reason("the nodes have not reported the journal's quotas yet")
        }
        _ => return true,
    }
    false
}

const JOURNAL_REPLACED: &str = "its journal was replaced (new cluster id), and its servers may hold writes that the journal lacks: save their data, then end \
                                the processes of each cell that has not joined the new journal";
const UNIQUE_MASTER: &str = "the master may have the only copy of a write, so it is neither restarted nor replaced: follow the remedy in \
                             `redoubt status`";
