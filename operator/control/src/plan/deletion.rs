//! Plans the deletion of an instance. The order of the steps ensures that the last base, an exported RDB file, has every acknowledged
//! write.
//!
//! | | first | then | last |
//! |---|---|---|---|
//! | cells | remove the containers, which ends all writes | export the journal | delete the journal |
//! | plain servers | stop writes and export the master | remove the containers | forget the instance |

use super::inputs::{JOURNAL_GONE, Plan, PlanInputs};
use super::{failover, repair};
use crate::observed::{FoundJournal, JournalState, ObservedSite, SiteState};
use crate::record::Removal;
use crate::task::{LastBase, Target, Task};

const DELETION_REASON: &str = "the declaration says delete = true";

pub(super) fn plan(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    let record = inputs.record;
    let why = match record.removal {
        Some(Removal::Retired) => "the shard is retired",
        _ => DELETION_REASON,
    };
    let is_only_copy = record.holds_data && !record.sites.is_empty();
    match &inputs.observed.journal {
        JournalState::Unavailable(why) => {
            return plan.add_wait_reason(format!("can't read the state of its journal: {why}"));
        }
        JournalState::Found(journal) if journal.is_paired => {
            failover::plan(inputs, plan);
            repair::plan(inputs, plan);
            return plan.add_wait_reason(format!(
                "it is not deleted while it is paired with another region: run `redoubt mirror remove --journal {}` at the source. If that \
                 source is gone, first make this journal the source with `redoubt mirror promote`",
                record.instance.name
            ));
        }
        JournalState::Missing if is_only_copy => return plan.add_wait_reason(JOURNAL_GONE),
        JournalState::Unused if is_only_copy && record.base.is_none() => return export_server(inputs, plan),
        _ => {}
    }
    for (name, site) in &inputs.observed.sites {
        remove_from_site(inputs, name, site, why, plan);
    }
    let base = record.base.clone();
    match &inputs.observed.journal {
        _ if !plan.is_settled() => {}
        JournalState::Found(FoundJournal {
            writer: Some(cell), ..
        }) => plan.add_wait_reason(format!("the deletion waits until the cell {cell} stops serving")),
        // The restore has never written, so there is nothing to export.
        JournalState::Found(journal) if record.awaits_restore && journal.end.offset == 0 => {
            let base = LastBase {
                place: "none was made, because the journal is empty".to_owned(),
                end: Some(journal.end.clone()),
            };
            plan.add(Task::Delete { base: Some(base) }, why)
        }
        JournalState::Found(_) if base.is_none() => plan.add(Task::ExportJournal, why),
        _ => plan.add(Task::Delete { base }, why),
    }
}

fn export_server(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    match inputs.master.map(Target::from_observed) {
        Some(master) => plan.add(Task::ExportServer { master }, DELETION_REASON),
        None => {
            failover::plan(inputs, plan);
            repair::plan(inputs, plan);
        }
    }
}

/// Plans the removal of the instance's containers from one site.
pub(super) fn remove_from_site(
    inputs: &PlanInputs<'_>,
    name: &str,
    site: &ObservedSite,
    why: &str,
    plan: &mut Plan,
) {
    match (&site.state, inputs.record.sites.contains(name)) {
        (SiteState::Silent(error), true) => plan.add_wait_reason(format!(
            "can't remove the containers on {name}, which does not answer: {error}"
        )),
        _ if inputs.record.strangers.contains(name) => plan.add_wait_reason(format!(
            "the containers on {name} are not removed: they have data of unknown origin, which may be the real dataset"
        )),
        // Send the removal even if the site looks empty, because an earlier deployment may still be on its way to the site. The removal has
        // a newer token, so the site will refuse that deployment.
        (_, true) => plan.add(Task::Remove { site: name.into() }, why),
        (SiteState::Deployed(_), false) => plan.add_wait_reason(format!("{name} is removing its containers")),
        (_, false) => {}
    }
}
