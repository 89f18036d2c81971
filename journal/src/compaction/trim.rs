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
//! In a quiet journal, `early_roll` ends the files in time, so that deleted values leave the disk.
//!
//! `h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold` fails without the check that the base is held.

mod early_roll;
mod hold;
mod newer_bases;

pub(crate) use early_roll::roll_by_age;
pub(crate) use hold::TrimHold;

use crate::admission::Seek;
use crate::base::BaseStore;
use crate::base::commit::{BaseCheckError, BaseChecker};
use crate::compaction::Retention;
use crate::compaction::ages::Ages;
use crate::raft::consensus::Consensus;
use crate::raft::index_pages::Pages;
use crate::space::budget::DiskSpace;
use crate::storage::Storage;
use newer_bases::NewerBases;
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use redoubt_env::{Env, planted};
use redoubt_types::{Base, BaseName, Offset, RegionRole};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

fn unreadable_log_message(e: &dyn std::fmt::Display) -> String {
    format!("old editlogs are not trimmed, because the log can't be read: {e}")
}

/// Removes the bases and the part of the log that retention no longer needs.
pub(crate) struct Trimmer {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) checker: Arc<BaseChecker>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) storage: Storage,
    pub(crate) pages: Arc<Pages>,
    pub(crate) bases: BaseStore,
    pub(crate) retention: Retention,
    pub(crate) ages: Arc<Mutex<Ages>>,
    /// The last result of [`Trimmer::first_entry_after`], with its offset. Each round asks again, and an old entry is costly to find.
    pub(crate) first_kept: Mutex<Option<(Offset, u64)>>,
    pub(crate) hold: Mutex<TrimHold>,
}

impl Trimmer {
    /// Lets time pass for the bases' ages. Call it in each round.
    pub(crate) fn record_time(&self) {
        let (writer, tail) = {
            let admission = &self.consensus.state().admission;
            let renewed = admission.writer().map(|writer| writer.renewed_wall);
            (
                admission.region().captured.max(renewed.unwrap_or_default()),
                admission.position().tail,
            )
        };
        lock(&self.ages).record(
            (self.env.wall(), self.env.now()),
            writer,
            tail,
            self.retention.effective_age(),
        );
    }

    /// Removes old bases and trims the log, as far as retention allows.
    ///
    /// # Errors
    /// When trimming is due but not possible.
    pub(crate) async fn trim_below_bases(&self) -> Result<(), String> {
        let (base, position, beginning, region) = {
            let state = self.consensus.state();
            let base = state.admission.base().cloned();
            (
                base,
                state.admission.position(),
                state.beginning(),
                state.admission.region().clone(),
            )
        };
        // Such a journal may have the only copy of some writes (R7).
        let keeps_all = matches!(region.role, RegionRole::Fenced | RegionRole::Joining)
            && !planted::on("r07_trims_unmirrored_writes");
        let Some(base) = base.filter(|_| !keeps_all) else {
            return Ok(());
        };
        let is_short = lock(&self.space.budget).is_short;
        if lock(&self.hold).is_on(self.env.now(), self.retention.age, is_short) {
            return Ok(());
        }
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
        let budget = lock(&self.space.budget).clone();
        let (is_short, abandoned) = (budget.is_short, budget.abandoned_bases);
        // If this node has no checked copy of the journal's current base, it trims up to an earlier base. A slow node may never hold the
        // current base of a busy journal, and old history may occupy the space that the current base needs.
        if bases.contains(&base) || planted::on("h19_trims_without_the_base") {
            // Another base at the same offset has lost a race with the current base.
            bases.retain(|earlier| earlier.at() < base.at());
            bases.push(base.clone());
        }
        let damage = self.bases.damage().await.map_err(|e| e.to_string())?;
        let is_damaged = |candidate: &Base| damage.iter().any(|(name, _)| *name == candidate.name);
        let newest = match bases.last() {
            Some(newest) if *newest == base || !is_damaged(newest) => newest.clone(),
            _ => return Ok(()),
        };
        // When space is short, drop the history that is kept for restores, so that current writes do not have to wait.
        let retention = match is_short && !is_damaged(&newest) {
            true => Retention::NEWEST,
            false => self.retention,
        };
        self.record_time();
        let age_of = |base: &Base| lock(&self.ages).of(base);
        let log = (beginning, position.tail);
        let mirror_tail = lock(&self.consensus.link).mirror_tail(&region);
        let kept_from = match mirror_tail.filter(|_| !planted::on("r07_trims_unmirrored_writes")) {
            Some(mirror_tail) => retention.history_with_mirror(log, &bases, age_of, mirror_tail),
            None => retention.history_to_keep(log, &bases, age_of),
        };
        bases.retain(|b| b.at() >= kept_from);
        let being_read = self.bases.being_read();
        let needless =
            retention.needless_bases(&bases, position.tail, age_of, |name| being_read.contains(&name));
        bases.retain(|b| !needless.contains(&b.name));
        let bases_kept: Vec<_> = bases.iter().map(|b| b.name).collect();
        let mut limit = self.newer_bases();
        let newer = held
            .iter()
            .rev()
            .filter(|b| b.at() > base.at() && Some(*b) != region.wanted_base.as_ref());
        let is_stale = |b: &&Base| !limit.keeps(b.replid, b.at()) || abandoned.contains(&b.name);
        let stale: Vec<_> = newer.filter(is_stale).map(|b| b.name).collect();
        let current_base = base.name;
        let should_keep = move |name: BaseName| match name.at > current_base.at {
            true => !stale.contains(&name),
            // Keep the journal's base even if it is still being received.
            false => name == current_base || bases_kept.contains(&name),
        };
        let removed = self.bases.retain(should_keep).await;
        let removed = removed.map_err(|e| format!("old bases can't be removed: {e}"))?;
        if !removed.is_empty() {
            tracing::debug!(
                count = removed.len(),
                kept_from = kept_from.get(),
                "removed old bases"
            );
        }
        // Continue even if `kept_from` equals the offset at which the log begins. The log of an idle journal still grows by lease renewals,
        // and these can be trimmed.
        if kept_from < beginning {
            return Ok(());
        }
        let (starts, first_kept) = self.trim_points(kept_from).await?;
        if starts.is_empty() {
            // No entry follows the base, so none has ended the editlog that holds the last writes.
            let is_stream_expired =
                kept_from == position.pending_end && age_of(&newest) >= self.retention.effective_age();
            if is_stream_expired
                && beginning < kept_from
                && self.storage.rolled_early_at() <= self.first_index()
            {
                self.storage.roll_early();
            }
            return Ok(());
        }
        // Check two bases: the base at the log's new beginning, and the newest base. After the trim, a reader that needed the removed
        // entries must start from one of these bases.
        let oldest = bases.iter().find(|b| b.at() == kept_from);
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
        simulation::delay_at("a trim is delayed after its checks").await;
        self.trim_to(&starts, first_kept).await
    }

    fn newer_bases(&self) -> NewerBases {
        let own = &self.consensus.state().admission;
        let lineage = own.lineage().filter(|_| own.region().rejoins > 0);
        NewerBases::new(lineage.map(|lineage| (lineage.clone(), own.position().tail)))
    }

    /// Returns the index of the first record that is not trimmed.
    fn first_index(&self) -> u64 {
        self.storage.trimmed().map_or(0, |id| id.index + 1)
    }

    /// Returns the index of the entry that holds the first byte after `from`. Without such an entry, returns the index of the next entry.
    async fn first_entry_after(&self, from: Offset) -> Result<u64, String> {
        let (cached, stream_index) = (*lock(&self.first_kept), self.consensus.state().stream_index());
        if let Some((_, index)) = cached.filter(|(offset, index)| *offset == from && *index >= stream_index) {
            return Ok(index);
        }
        let entries = self.pages.read(Seek::Offset(from), 1).await;
        let entries = entries.map_err(|e| unreadable_log_message(&e))?;
        let Some(entry) = entries.first() else {
            return Ok(self.consensus.state().next_index());
        };
        *lock(&self.first_kept) = Some((from, entry.log_index));
        Ok(entry.log_index)
    }

    /// Returns the first indexes of the files in which the log could begin and still hold everything from `from` on, in ascending order.
    /// Also returns the index of the first entry that must stay.
    async fn trim_points(&self, from: Offset) -> Result<(BTreeSet<u64>, u64), String> {
        let mut starts = BTreeSet::from_iter(self.storage.starts());
        // The file after an early roll may have no record yet.
        starts.insert(self.storage.rolled_early_at());
        let first_index = self.first_index();
        starts.retain(|start| *start > first_index);
        if starts.is_empty() {
            return Ok((starts, first_index));
        }
        let first_kept = self.first_entry_after(from).await?;
        starts.retain(|start| *start <= first_kept);
        Ok((starts, first_kept))
    }

    /// Trims the log up to the last of `starts` that has a boundary between two transactions, at `first_kept` or before.
    async fn trim_to(&self, starts: &BTreeSet<u64>, first_kept: u64) -> Result<(), String> {
        for &start in starts.iter().rev() {
            let last = match planted::held("h04_cuts_only_where_a_file_begins") {
                true => start,
                false => first_kept,
            };
            let boundary = self.pages.first_boundary(start, last).await;
            // Without a boundary, the file begins inside a transaction that is not finished yet. Try the previous file.
            let Some(checkpoint) = boundary.map_err(|e| unreadable_log_message(&e))? else {
                continue;
            };
            // A trim inside a stream that a reset has abandoned removes nothing of the current stream.
            let is_in_stream = self.consensus.state().is_in_stream(&checkpoint);
            let at = match is_in_stream {
                true => checkpoint.admission_state.tail,
                false => self.consensus.state().beginning(),
            };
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
