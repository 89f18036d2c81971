//! Plans the repair of a journal node whose copy of a named journal has failed. A failed copy stays closed until the node restarts.

use super::processes::restart;
use super::{Planner, plan_step};
use crate::observed::{Member, Roster};
use crate::outage::Outage;
use crate::step::{Change, Plan, Request};

/// A node with a failed copy.
struct FailedCopy<'a> {
    node: &'a Member,
    outage: &'a Outage,
    why: String,
}

impl Planner<'_> {
    pub(super) fn repair_copies(&self, roster: &Roster) -> Option<Plan> {
        if self.wait_for_voters(roster, None).is_some() {
            return None;
        }
        // Consider a node only if no journal needs it. A journal that has applied the last membership change can work without the node. A
        // journal that has not applied the change is *lagging*, and may still need the node. The exception is a lagging journal whose copy
        // on this node has already failed.
        let unneeded_nodes = roster.voters().filter(|node| {
            let mut lagging = roster.lagging_journals.keys();
            lagging.all(|name| node.failed_copies.contains_key(name))
        });
        let failed_copies = unneeded_nodes.filter_map(|node| {
            let (journal, problem) = node.failed_copies.first_key_value()?;
            let outage = self.memory.closed_copy_outages.get(&node.peer.address)?;
            let why = format!("its copy of the journal {journal} has failed: {problem}");
            Some(FailedCopy { node, outage, why })
        });
        let failed_copies: Vec<_> = failed_copies.collect();
        self.restart_least_recent(roster, &failed_copies).or_else(|| {
            let failed = failed_copies.iter();
            self.first_not_postponed(failed.filter_map(|failed| self.update_or_remove(roster, failed)))
        })
    }

    /// Restarts the node that was restarted least recently. Two operators cause only one restart: they choose the same node if they have
    /// seen the same restarts, and the node's host ignores a second request to restart the same process.
    fn restart_least_recent(&self, roster: &Roster, failed_copies: &[FailedCopy<'_>]) -> Option<Plan> {
        let hosted = failed_copies
            .iter()
            .filter_map(|failed| Some((failed, self.observed.process_of(failed.node)?)));
        let (FailedCopy { outage, why, .. }, process) =
            hosted.min_by_key(|(failed, _)| failed.outage.restarted_at)?;
        // With fewer than three voters, each restart interrupts all journals. So in that case, wait longer before repeating a restart.
        let may_repeat = roster.voters().count() >= 3 || outage.is_restart_due(self.file.replace_after);
        if !outage.is_restart_due(self.file.hung_after) || (outage.restarted_at.is_some() && !may_repeat) {
            return None;
        }
        // If the restart is long overdue, the cause may be that the failed journal stores the operators' lease. Then no operator can hold
        // the lease, so the restart must be allowed without the lease.
        let is_long_overdue = outage.is_restart_due(self.file.hung_after.saturating_mul(2));
        let plan = restart(process, why);
        Some(if is_long_overdue {
            self.without_lease(plan)
        } else {
            plan
        })
    }

    /// Updates the node's settings, or removes the node if the members file no longer lists it. This is the last resort when a restart has
    /// not helped, or no host can restart the node.
    fn update_or_remove(
        &self,
        roster: &Roster,
        FailedCopy { node, outage, why }: &FailedCopy<'_>,
    ) -> Option<Plan> {
        if !outage.has_outlasted_restart(self.file.hung_after)
            && outage.duration_with_quorum < self.file.replace_after
        {
            return None;
        }
        let intact_voters = roster.voters().filter(|voter| voter.failed_copies.is_empty());
        match self.file.entry(node) {
            Some(listed) => self.update(listed, self.observed.process(listed)?),
            None => (2 * intact_voters.count() > roster.voters().count())
                .then(|| plan_step(Request::Change(Change::Remove(node.peer.clone())), why)),
        }
    }
}
