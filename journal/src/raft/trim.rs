//! What goes from a node's log once a base covers it.
//!
//! A node trims by itself, and only below a base that it holds and that its own log vouches for (H19): what other nodes hold may be gone
//! tomorrow. So the nodes' logs begin at different places, and whoever lacks entries that its leader has trimmed is given the state
//! that the leader's log begins behind (openraft's snapshot), and gets the base from whoever holds it.
//!
//! The log is cut at a file's first boundary between two transactions. Only whole files can be removed, and only the state between two
//! transactions can be saved (H3). With large values, every file begins inside a transaction.
//!
//! `h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold` dies without the question whether the base is held.

use super::bases::BaseDoubt;
use super::node::Node;
use crate::append::Seek;
use crate::base::Retention;
use redoubt_env::planted;
use redoubt_types::{Base, BaseName, Offset};

/// Whole bases that are newer than the journal's, kept beside it at most: one may be about to be committed.
const NEWER_MAX: usize = 2;

fn unread(e: &dyn std::fmt::Display) -> String {
    format!("nothing is trimmed, since the log can't be read: {e}")
}

impl Node {
    /// Removes old bases, and has the log begin later, as the retention allows.
    ///
    /// # Errors
    /// A sentence: why nothing is trimmed though it should be.
    pub(super) async fn trim_what_bases_cover(&self) -> Result<(), String> {
        let (base, position, beginning) = {
            let state = self.state();
            let base = state.admission.base().cloned();
            (base, state.admission.position(), state.beginning())
        };
        let Some(base) = base else { return Ok(()) };
        let held = self.bases().held().borrow().clone();
        let mut bases = Vec::new();
        for (base, judged) in self.judge_bases().await {
            match judged {
                Ok(()) => bases.push(base),
                // It may be good: what can't be read now can be later.
                Err(BaseDoubt::Unreadable(e)) => return Err(unread(&e)),
                // What came to nothing is no place to begin from, and goes.
                Err(_) => {}
            }
        }
        let (is_short, left_over) = {
            let board = self.conditions.board();
            (board.outlook.is_short, board.outlook.left_over.clone())
        };
        if bases.last() != Some(&base) {
            if planted::on("h19_trims_without_the_base") {
                bases.push(base.clone());
            } else if !is_short {
                return Ok(());
            }
            // Else what is here of the past may take the room that the journal's base needs: what an earlier one covers can go.
        }
        let damage = self.bases().damage().await.map_err(|e| e.to_string())?;
        let is_damaged = |of: &Base| damage.iter().any(|(name, _)| *name == of.name);
        let newest = match bases.last() {
            Some(newest) if *newest == base || !is_damaged(newest) => newest.clone(),
            _ => return Ok(()),
        };
        let bases_kept: Vec<_> = bases.iter().map(|b| b.name).collect();
        // The past goes before what is written now has to wait.
        let retention = match is_short && !is_damaged(&newest) {
            true => Retention::NEWEST,
            false => self.config().retention,
        };
        let kept = retention.keeps(beginning, position.tail, &bases, self.env().wall());
        // What is newer may be on its way to become the journal's; of what came to nothing, only the newest stay.
        let newer = held.iter().rev().filter(|b| b.at() > base.at());
        let is_stale = |(i, b): &(usize, &Base)| *i >= NEWER_MAX || left_over.contains(&b.name);
        let stale: Vec<_> = newer.enumerate().filter(is_stale).map(|(_, b)| b.name).collect();
        let journals = base.name;
        let keeps = move |name: BaseName| match name.at > journals.at {
            true => !stale.contains(&name),
            // The journal's may be on its way.
            false => name == journals || (name.at >= kept.from && bases_kept.contains(&name)),
        };
        let gone = self.bases().retain(keeps).await;
        let gone = gone.map_err(|e| format!("old bases can't be removed: {e}"))?;
        if !gone.is_empty() {
            tracing::info!(
                count = gone.len(),
                kept_from = kept.from.get(),
                "removed old bases"
            );
        }
        // Where nothing is written, there are leases that are renewed: their entries go, too.
        if kept.from < beginning || self.storage.starts().len() < 2 {
            return Ok(());
        }
        // The one that the log will begin with, and the newest: whoever needs what goes begins with one of them.
        let oldest = bases.iter().find(|b| b.at() == kept.from);
        for needed in oldest.into_iter().chain([&newest]) {
            if planted::on("h19_trims_without_the_base") {
                break;
            }
            if is_damaged(needed) {
                let name = needed.name;
                return Err(format!("nothing is trimmed, since base {name} is damaged here"));
            }
            let vouched = self.vouch_for(needed).await;
            vouched.map_err(|doubt| {
                let name = needed.name;
                format!("nothing is trimmed, since base {name} is not vouched for here: {doubt}")
            })?;
        }
        self.trim_to(kept.from).await
    }

    /// Has the log begin as late as it can with everything from `from` on still in it.
    async fn trim_to(&self, from: Offset) -> Result<(), String> {
        let first_kept = match self
            .index(Seek::Offset(from), 1)
            .await
            .map_err(|e| unread(&e))?
            .first()
        {
            Some(entry) => entry.log_index,
            None => self.state().next(),
        };
        let trimmed = self.storage.trimmed().map_or(0, |id| id.index + 1);
        let starts = self.storage.starts().into_iter().rev();
        for start in starts.filter(|start| *start <= first_kept && *start > trimmed) {
            let last = match planted::held("h04_cuts_only_where_a_file_begins") {
                true => start,
                false => first_kept,
            };
            let boundary = self.pages.first_boundary(&self.machine, start, last).await;
            // The file begins inside a transaction that is not finished yet.
            let Some(checkpoint) = boundary.map_err(|e| unread(&e))? else {
                continue;
            };
            let at = checkpoint.standing.tail;
            self.machine.prepare(checkpoint);
            let raft = self.raft().map_err(|e| e.to_string())?;
            raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
            tracing::info!(
                from = at.get(),
                "the log begins later: a base covers what was before"
            );
            return Ok(());
        }
        Ok(())
    }
}
