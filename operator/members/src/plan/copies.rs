//! The rule for a journal node that keeps its copy of a named journal closed. Only a restart opens a copy that has failed.

use super::processes::restart;
use super::{Planner, take};
use crate::step::{Change, Plan, Request};
use crate::world::{Member, Roster};

impl Planner<'_> {
    pub(super) fn repair_copies(&self, roster: &Roster) -> Option<Plan> {
        let plans = roster
            .voters()
            .filter_map(|voter| self.repair_copies_of(roster, voter));
        self.first_due(plans)
    }

    fn repair_copies_of(&self, roster: &Roster, node: &Member) -> Option<Plan> {
        let (journal, trouble) = node.closed.first_key_value()?;
        let outage = self.memory.closed.get(&node.peer.address)?;
        let process = self.world.process_of(node)?;
        // No journal may need the node: each one is either complete, or does without it already.
        let is_needed = roster
            .unfinished
            .keys()
            .any(|name| !node.closed.contains_key(name));
        if is_needed
            || outage.with_quorum < self.file.hung_after
            || self.wait_for_voters(roster, None).is_some()
        {
            return None;
        }
        let why = format!("its copy of the journal {journal} is closed: {trouble}");
        let restart = outage
            .is_restart_due(self.file.hung_after)
            .then(|| restart(process, &why));
        let whole = roster.voters().filter(|voter| voter.closed.is_empty());
        if 2 * whole.count() <= roster.voters().count() {
            // The journal that lacks a quorum may be the one with the lease.
            return restart.map(|plan| self.without_lease(plan));
        }
        match self.file.entry(node) {
            Some(_) => restart,
            None => Some(take(Request::Change(Change::Remove(node.peer.clone())), why)),
        }
    }
}
