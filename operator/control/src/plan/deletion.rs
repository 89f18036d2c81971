//! Plans the deletion of an instance. The order of the steps ensures that the last base, an exported RDB file, has every acknowledged
//! write.
//!
//! | | first | then | last |
//! |---|---|---|---|
//! | cells | remove the containers, which ends all writes | export the journal | delete the journal |
//! | plain servers | stop writes and export the master | remove the containers | forget the instance |

use super::{JOURNAL_GONE, Plan, Situation, failover, repair};
use crate::observe::{Journal, SeenSite, SiteState};
use crate::task::{Target, Task};

const WHY: &str = "the declaration says delete = true";

pub(super) fn plan(now: &Situation<'_>, plan: &mut Plan) {
    let record = now.record;
    let is_only_copy = record.holds_data && !record.sites.is_empty();
    match &now.observed.journal {
        Journal::Unavailable(why) => return plan.wait(format!("its journal can't be asked: {why}")),
        Journal::Missing if is_only_copy => return plan.wait(JOURNAL_GONE),
        Journal::Unused if is_only_copy && record.base.is_none() => return export_server(now, plan),
        _ => {}
    }
    for (name, site) in &now.observed.sites {
        remove_from(now, name, site, WHY, plan);
    }
    match &now.observed.journal {
        _ if !plan.is_settled() => {}
        Journal::Found {
            writer: Some(cell), ..
        } => plan.wait(format!("the cell {cell} still serves")),
        Journal::Found { .. } if record.base.is_none() => plan.add(Task::ExportJournal, WHY),
        _ => plan.add(
            Task::Delete {
                base: record.base.clone(),
            },
            WHY,
        ),
    }
}

fn export_server(now: &Situation<'_>, plan: &mut Plan) {
    match now.master {
        Some(master) => plan.add(
            Task::ExportServer {
                master: Target::of(master),
            },
            WHY,
        ),
        None => {
            failover::plan(now, plan);
            repair::plan(now, plan);
        }
    }
}

/// Plans the removal of the instance's containers from one site.
pub(super) fn remove_from(now: &Situation<'_>, name: &str, site: &SeenSite, why: &str, plan: &mut Plan) {
    match (&site.state, now.record.sites.contains(name)) {
        (SiteState::Silent(error), true) => plan.wait(format!(
            "{name} has containers to remove, and does not answer: {error}"
        )),
        _ if now.record.strangers.contains(name) => plan.wait(format!(
            "{name} keeps its containers, since they have data of unknown origin"
        )),
        // Send the removal even if the site looks empty. The removal's newer token makes the site refuse a deployment that is still in
        // flight.
        (_, true) => plan.add(
            Task::Remove {
                site: name.to_owned(),
            },
            why,
        ),
        (SiteState::Has(_), false) => plan.wait(format!("{name} is removing its containers")),
        (_, false) => {}
    }
}
