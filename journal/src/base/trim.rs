//! Removes the start of a node's log once a base (an RDB snapshot) covers it.
//!
//! Each node trims by itself, so the nodes' logs begin at different places. A node trims only below a base that it holds and has checked
//! against its own log, because other nodes could lose their copies of the base (H19). A follower may lack entries that its leader has
//! already trimmed. That follower receives the journal's state at the start of the leader's log (openraft's snapshot). It then fetches the
//! base from any node that holds the base.
//!
//! A trim chooses a file, and makes the log begin at that file's first boundary between two transactions. The earlier files are removed.
//! The chosen file stays on disk in full, because only whole files can be removed. The log must begin at such a boundary, because the
//! journal's state can be saved only between two transactions (H3). So the log can't always begin at a file's start: with large values,
//! every file begins inside a transaction.
//!
//! `h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold` fails without the check that the base is held.

use super::commit::{BaseCheckError, BaseChecker};
use crate::admission::Seek;
use crate::base::{BaseStore, Retention};
use crate::raft::consensus::Consensus;
use crate::raft::index_pages::Pages;
use crate::space::disk_state::Conditions;
use crate::storage::Storage;
use redoubt_env::simulation::{self, Fact};
use redoubt_env::{Env, planted};
use redoubt_types::{Base, BaseName, Offset};
use std::sync::Arc;

/// A node keeps at most this many complete bases that are newer than the journal's current base. Such a base may be committed soon.
const NEWER_BASES_MAX: usize = 2;

fn unreadable_log_message(e: &dyn std::fmt::Display) -> String {
    format!("old editlogs are not trimmed, because the log can't be read: {e}")
}

/// Removes the bases and the part of the log that retention no longer needs.
pub(crate) struct Trimmer {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) checker: Arc<BaseChecker>,
    pub(crate) conditions: Conditions,
    pub(crate) storage: Storage,
    pub(crate) pages: Arc<Pages>,
    pub(crate) bases: BaseStore,
    pub(crate) retention: Retention,
}

impl Trimmer {
    /// Removes old bases and trims the log, as far as retention allows.
    ///
    /// # Errors
    /// When trimming is due but not possible.
    pub(crate) async fn trim_below_bases(&self) -> Result<(), String> {
        let (base, position, beginning) = {
            let state = self.consensus.state();
            let base = state.admission.base().cloned();
            (base, state.admission.position(), state.beginning())
        };
        let Some(base) = base else { return Ok(()) };
        let held = self.bases.held().borrow().clone();
        let mut bases = Vec::new();
        for (base, checked) in self.checker.check_bases().await {
            match checked {
                Ok(()) => bases.push(base),
                // The base may be valid, and the log may be readable later.
                Err(BaseCheckError::Unreadable(e)) => return Err(unreadable_log_message(&e)),
                // A restore can't start from a base that the log doesn't confirm, so that base is removed.
                Err(_) => {}
            }
        }
        let budget = self.conditions.disks().disk_budget.clone();
        let (is_short, abandoned) = (budget.is_short, budget.abandoned_bases);
        if bases.last() != Some(&base) {
            if planted::on("h19_trims_without_the_base") {
                bases.push(base.clone());
            } else if !is_short {
                return Ok(());
            }
            // This node has no checked copy of the journal's current base, and space is short. Old history may occupy the space that the
            // current base needs. So trim up to an earlier base.
        }
        let damage = self.bases.damage().await.map_err(|e| e.to_string())?;
        let is_damaged = |candidate: &Base| damage.iter().any(|(name, _)| *name == candidate.name);
        let newest = match bases.last() {
            Some(newest) if *newest == base || !is_damaged(newest) => newest.clone(),
            _ => return Ok(()),
        };
        let bases_kept: Vec<_> = bases.iter().map(|b| b.name).collect();
        // When space is short, drop the history that is kept for restores, so that current writes do not have to wait.
        let retention = match is_short && !is_damaged(&newest) {
            true => Retention::NEWEST,
            false => self.retention,
        };
        let kept = retention.history_to_keep(beginning, position.tail, &bases, self.env.wall());
        // A newer base may soon become the journal's current base. But its upload may also have been abandoned, so keep only the newest few
        // of these bases.
        let newer = held.iter().rev().filter(|b| b.at() > base.at());
        let is_stale = |(i, b): &(usize, &Base)| *i >= NEWER_BASES_MAX || abandoned.contains(&b.name);
        let stale: Vec<_> = newer.enumerate().filter(is_stale).map(|(_, b)| b.name).collect();
        let current_base = base.name;
        let should_keep = move |name: BaseName| match name.at > current_base.at {
            true => !stale.contains(&name),
            // Keep the journal's base even if it is still being received.
            false => name == current_base || (name.at >= kept.from && bases_kept.contains(&name)),
        };
        let removed = self.bases.retain(should_keep).await;
        let removed = removed.map_err(|e| format!("old bases can't be removed: {e}"))?;
        if !removed.is_empty() {
            tracing::info!(
                count = removed.len(),
                kept_from = kept.from.get(),
                "removed old bases"
            );
        }
        // Continue even if `kept.from` equals the offset at which the log begins. The log of an idle journal still grows by lease renewals,
        // and these can be trimmed.
        if kept.from < beginning || self.storage.starts().len() < 2 {
            return Ok(());
        }
        // Check two bases: the base at the log's new beginning, and the newest base. After the trim, a reader that needed the removed
        // entries must start from one of these bases.
        let oldest = bases.iter().find(|b| b.at() == kept.from);
        for needed in oldest.into_iter().chain([&newest]) {
            if planted::on("h19_trims_without_the_base") {
                break;
            }
            if is_damaged(needed) {
                let name = needed.name;
                return Err(format!(
                    "old editlogs are not trimmed, because this node's copy of base {name} is damaged"
                ));
            }
            let vouched = self.checker.vouch_for(needed).await;
            vouched.map_err(|error| {
                let name = needed.name;
                format!("old editlogs are not trimmed, because base {name} can't be checked against this node's log: {error}")
            })?;
        }
        self.trim_to(kept.from).await
    }

    /// Trims as much of the log as possible while keeping everything from `from` on.
    async fn trim_to(&self, from: Offset) -> Result<(), String> {
        let entries = self.pages.read(Seek::Offset(from), 1).await;
        let first_kept = match entries.map_err(|e| unreadable_log_message(&e))?.first() {
            Some(entry) => entry.log_index,
            None => self.consensus.state().next_index(),
        };
        let trimmed = self.storage.trimmed().map_or(0, |id| id.index + 1);
        let starts = self.storage.starts().into_iter().rev();
        for start in starts.filter(|start| *start <= first_kept && *start > trimmed) {
            let last = match planted::held("h04_cuts_only_where_a_file_begins") {
                true => start,
                false => first_kept,
            };
            let boundary = self.pages.first_boundary(start, last).await;
            // Without a boundary, the file begins inside a transaction that is not finished yet. Try the previous file.
            let Some(checkpoint) = boundary.map_err(|e| unreadable_log_message(&e))? else {
                continue;
            };
            let at = checkpoint.admission_state.tail;
            simulation::observe(|| Fact::Trims { to: at });
            let raft = self.consensus.raft().map_err(|e| e.to_string())?;
            if !self.consensus.machine.prepare_snapshot(checkpoint) {
                // Raft has postponed an earlier trim. It does not resume that trim by itself if this node has stopped leading since. Raft
                // limits the index to its snapshot.
                return raft
                    .trigger()
                    .purge_log(u64::MAX)
                    .await
                    .map_err(|e| e.to_string());
            }
            raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
            tracing::info!(
                from = at.get(),
                "trimming the log: deleting old editlogs, whose data is in a base"
            );
            return Ok(());
        }
        Ok(())
    }
}
