//! Divides a node's disk between the log and the bases (H4).
//!
//! Only a new base (an RDB snapshot) lets the node trim its log, but that base needs space first. So the log leaves space for the next
//! base, if the disk has that much. Compaction, which makes the new base, becomes due before the log would have to stop growing. The disk
//! is *short* when the free space is only a little larger than the space for the next base. For example, on a disk of 100 MB with a base of
//! 20 MB:
//!
//! ```text
//! free   written since the base
//! 60     10    fine: the next base needs 30 at most
//! 38     25    short: older bases and editlogs are removed despite retention, and compaction is due
//! 30     28    the log allocates no more spare editlogs, and data waits for the compaction
//! 12           other files took the space. No base fits, so the log may use the rest
//! ```

use super::quota::QuotaMeter;
use super::trend::DiskTrend;
use crate::admission::Command;
use crate::base::BaseStore;
use crate::catalog::{CatalogChange, DEFAULT_NUMBER};
use crate::raft::ProposeError;
use crate::raft::consensus::{Consensus, Raft};
use crate::raft::disk_state::Condition;
use crate::storage::{FreeSpace, NextBase, Storage};
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::{Base, BaseName, BootTime, Offset, Vitals};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

/// Compaction is due when fewer than this many editlogs would fit beside the next base.
const EARLY_EDITLOGS: u64 = 4;
/// A compaction whose only purpose is to free space must gain enough. The stream after the base must be at least `1 / GAIN_DIVISOR` of the
/// base's size.
const GAIN_DIVISOR: u64 = 8;
/// An allowance for the small files beside a base's RDB.
const BASE_OVERHEAD_BYTES: u64 = 1024 * 1024;

/// Records how much free space each journal of a process needs, by journal number. The journals share one disk, so all of them drop their
/// history when any journal is short of space. It also records for the verdict how full that disk is.
#[derive(Clone, Default)]
pub(crate) struct DiskNeeds(Arc<Mutex<Needs>>);

#[derive(Default)]
struct Needs {
    bytes: BTreeMap<u64, u64>,
    is_short: bool,
    /// The bytes that each journal would free by itself if the disk became short.
    reclaimable: BTreeMap<u64, u64>,
    is_full: bool,
    trend: DiskTrend,
}

impl DiskNeeds {
    fn needs(&self) -> MutexGuard<'_, Needs> {
        lock(&self.0)
    }

    /// Records a journal's need and the current `free` space.
    fn record_need(&self, number: u64, bytes: u64, free: u64) {
        let mut needs = self.needs();
        needs.bytes.insert(number, bytes);
        needs.is_short = needs.bytes.values().any(|bytes| free < *bytes);
    }

    /// Records the disk's free space. The trend counts reclaimable bytes as usable, so the usual growth between compactions predicts nothing.
    fn record_free_space(&self, now: BootTime, free: u64, editlog: u64) {
        let mut needs = self.needs();
        let usable = free.saturating_add(needs.reclaimable.values().sum());
        needs.is_full = free < editlog;
        needs.trend.record(now, usable);
    }

    /// Returns vitals that describe only the disk.
    pub(crate) fn vitals(&self) -> Vitals {
        let (needs, mut vitals) = (self.needs(), Vitals::default());
        (vitals.is_disk_full, vitals.disk_full_in) = (needs.is_full, needs.trend.full_in());
        vitals
    }

    /// Forgets a journal whose copy is closed.
    pub(crate) fn forget(&self, number: u64) {
        let mut needs = self.needs();
        needs.bytes.remove(&number);
        needs.reclaimable.remove(&number);
    }

    /// Whether any journal was short at the last check.
    pub(crate) fn is_short(&self) -> bool {
        self.needs().is_short
    }
}

/// Returns how many of a journal's `used` bytes compaction and trimming can free. The newest base stays. Stream beyond twice the threshold
/// for compaction counts as staying too, because it shows that compaction does not keep up.
fn reclaimable_bytes(used: u64, newest_base: u64, bytes_since_base: u64, compact_at_bytes: u64) -> u64 {
    let overdue = bytes_since_base.saturating_sub(compact_at_bytes.max(newest_base).saturating_mul(2));
    used.saturating_sub(newest_base + overdue)
}

fn shortage_threshold(next_base: NextBase, editlog: u64) -> u64 {
    next_base.at_most.saturating_add(EARLY_EDITLOGS * editlog)
}

/// The forecast of a node's disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskBudget {
    /// The space that is kept free for the next base.
    next_base: NextBase,
    /// Whether the free space is only a little larger than `next_base`, or the quota is nearly used up. The node then drops the history
    /// that it keeps for restores. Compaction is then due if the new base fits.
    pub(crate) is_short: bool,
    /// Whether the free space covers the next base's minimum size.
    fits: bool,
    /// The bases that seem abandoned. A base seems abandoned if three conditions hold: it has been complete for a while, this node hears
    /// from its leader, and another base didn't fit on the disk. A base that is still being uploaded to other nodes can meet the first two
    /// conditions. The third condition keeps such a base on the disk unless its space is needed.
    pub(crate) abandoned_bases: BTreeSet<BaseName>,
}

/// The known sizes of bases, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct BaseSizes {
    newest: u64,
    /// The last base that didn't fit.
    refused: u64,
    /// The bases that are being received. Their space is already allocated.
    incoming: u64,
}

impl DiskBudget {
    /// Returns the forecast for a node with `bytes_since_base` bytes of stream after its newest base, and `free` bytes on its disk.
    /// `compact_at_bytes` is the usual threshold for compaction.
    ///
    /// A dataset rarely grows by more than the bytes written, and most writes overwrite existing data. So the expected growth is capped.
    /// Without the cap, a node that has not compacted for a long time would reserve as much space as its log uses. It would then stop
    /// accepting data when a large disk is only half full.
    fn forecast(
        bases: BaseSizes,
        bytes_since_base: u64,
        free: u64,
        editlog: u64,
        compact_at_bytes: u64,
    ) -> DiskBudget {
        let growth = bytes_since_base
            .min(bases.newest.max(compact_at_bytes))
            .max(bases.newest / GAIN_DIVISOR);
        let at_least = bases.newest.max(bases.refused) + BASE_OVERHEAD_BYTES;
        let at_most = at_least.max(bases.newest + growth + BASE_OVERHEAD_BYTES);
        let next_base = NextBase {
            at_least: at_least.saturating_sub(bases.incoming),
            at_most: at_most.saturating_sub(bases.incoming),
        };
        DiskBudget {
            next_base,
            is_short: free < shortage_threshold(next_base, editlog),
            fits: free >= next_base.at_least,
            abandoned_bases: BTreeSet::new(),
        }
    }
}

/// Returns the `settled` bases that may be removed. A base is settled when it has been complete for a while. Removal needs two conditions.
/// First, another base was refused for lack of space. Second, this node hears of new commits, so it would know if a settled base had become
/// the journal's base.
fn abandoned_bases(settled: BTreeSet<BaseName>, refused: u64, hears_of_commits: bool) -> BTreeSet<BaseName> {
    match refused > 0 && hears_of_commits {
        true => settled,
        false => BTreeSet::new(),
    }
}

/// Decides which commands fit on the members' disks, and keeps space free for the next base.
pub(crate) struct DiskSpace {
    pub(crate) env: Env,
    pub(crate) editlog_bytes: u64,
    /// The usual threshold for compaction.
    pub(crate) compact_at_bytes: u64,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) storage: Storage,
    pub(crate) bases: BaseStore,
    pub(crate) quota: QuotaMeter,
    pub(crate) disk_needs: DiskNeeds,
    /// The latest forecast for this node's disk.
    pub(crate) budget: Mutex<DiskBudget>,
}

impl DiskSpace {
    pub(crate) async fn check_free_space(&self) -> std::io::Result<()> {
        let (editlog, compact_at_bytes) = (self.editlog_bytes, self.compact_at_bytes);
        let lacks_space = self.storage.is_refused();
        // A new base must not take space that a healthy log still needs. If the log is short of space already, the base may take all free
        // space, because the new base lets the node trim the log.
        let min_free_bytes = match lacks_space || lock(&self.budget).is_short {
            true => 0,
            false => 2 * editlog,
        };
        let base_space = self.bases.tidy(min_free_bytes, lacks_space).await?;
        let bases = BaseSizes {
            newest: self.consensus.state().admission.base().map_or(0, |b| b.bytes),
            refused: base_space.refused,
            incoming: base_space.coming,
        };
        let (bytes_since_base, free) = (self.since_base().0, base_space.volume.free);
        let forecast = |bases| DiskBudget::forecast(bases, bytes_since_base, free, editlog, compact_at_bytes);
        let budget = forecast(bases);
        self.storage.keep_space_for(budget.next_base);
        let hears_of_commits = self.consensus.leading().is_ok()
            || self
                .consensus
                .addresses()
                .has_recent_leader_contact(self.env.now());
        let abandoned_bases = abandoned_bases(base_space.settled, base_space.refused, hears_of_commits);
        // Ignore the refused base here. It may be too large ever to fit, and the other journals must not lose their history because of it.
        let usual = forecast(BaseSizes { refused: 0, ..bases });
        let need = shortage_threshold(usual.next_base, editlog);
        self.disk_needs.record_need(self.consensus.number, need, free);
        let is_short =
            budget.is_short || self.disk_needs.is_short() || self.quota.usage().is_short(bases.newest);
        *lock(&self.budget) = DiskBudget {
            abandoned_bases,
            is_short,
            ..budget
        };
        let number = self.consensus.number;
        let used = self.quota.bases_bytes() + bases.incoming + self.quota.usage().editlogs_bytes;
        let reclaimable = reclaimable_bytes(used, bases.newest, bytes_since_base, compact_at_bytes);
        self.disk_needs.needs().reclaimable.insert(number, reclaimable);
        // Only `default` checks its space while it is idle. Some file systems report no size at all.
        if number == DEFAULT_NUMBER && base_space.volume.total > 0 {
            self.disk_needs
                .record_free_space(self.env.now_for_monitoring(), free, editlog);
        }
        self.quota.measure_disk().await
    }

    /// Whether this leader should compact to free space, with `bytes_since_base` bytes of stream after the base. Compaction is due at once
    /// if data is waiting for space. Compaction is also due when a disk will soon lack space for a base, but only if the compaction would
    /// free enough space.
    pub(crate) fn should_compact_for_space(&self, bytes_since_base: u64) -> bool {
        let Ok((raft, term)) = self.consensus.leading() else {
            return false;
        };
        if self.admits_data(&raft, term).is_err() {
            return true;
        }
        let now = self.env.now();
        let base = self.consensus.state().admission.base().map_or(0, |b| b.bytes);
        let budget = lock(&self.budget);
        let is_nearly_full =
            (budget.is_short && budget.fits) || self.consensus.conditions.disks().is_any_low(now);
        is_nearly_full && bytes_since_base >= base / GAIN_DIVISOR
    }

    /// Returns the size of the stream after the base as two numbers: the bytes, and how many whole editlogs of this node those bytes would
    /// fill.
    pub(crate) fn since_base(&self) -> (u64, u64) {
        let (at, tail) = {
            let state = self.consensus.state();
            let at = state.admission.base().map_or(Offset::ZERO, Base::at);
            (at, state.admission.position().tail)
        };
        let bytes = tail.since(at).unwrap_or(0);
        (bytes, bytes / self.editlog_bytes.max(1))
    }

    /// The condition of this node's disk.
    pub(crate) fn condition(&self) -> Condition {
        match *self.storage.space().borrow() {
            FreeSpace::None => Condition::Full,
            FreeSpace::Low => Condition::Low,
            FreeSpace::Plenty if self.storage.is_slow() => Condition::Slow,
            FreeSpace::Plenty => Condition::Well,
        }
    }

    /// Checks that there is space for data, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when no majority has space, and [`ProposeError::OverQuota`] at the disk quota.
    pub(crate) fn admits_data(&self, raft: &Raft, term: u64) -> Result<(), ProposeError> {
        self.quota.usage().admits_data()?;
        let me = (self.consensus.identity().node.get(), self.condition());
        let now = self.env.now();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        let has_space = self
            .consensus
            .conditions
            .disks()
            .has_space(me, term, configs, now);
        has_space.then_some(()).ok_or(ProposeError::NoRoom)
    }

    /// Checks that there is space for `command`, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when there is none. An append also fails at the disk quota.
    pub(crate) fn admits_command(
        &self,
        command: &Command,
        raft: &Raft,
        term: u64,
    ) -> Result<(), ProposeError> {
        match command {
            Command::Append(entry) => {
                self.quota.usage().with_tail(entry.start).admits_data()?;
                self.admits_data(raft, term)
            }
            // Both commands free disk space.
            Command::Base(_) | Command::Catalog(CatalogChange::Delete(_)) => {
                let has_space = self.condition() < Condition::Full || self.storage.has_emergency_space(0);
                has_space.then_some(()).ok_or(ProposeError::NoRoom)
            }
            _ => self.admits_control_entry(raft),
        }
    }

    /// Checks that there is space for an entry that carries no bytes of the stream.
    pub(crate) fn admits_control_entry(&self, raft: &Raft) -> Result<(), ProposeError> {
        let own_condition = self.condition();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        let me = (self.consensus.identity().node.get(), own_condition);
        let has_space = own_condition != Condition::Full
            && self
                .consensus
                .conditions
                .disks()
                .accepts_control_entries(me, configs);
        has_space.then_some(()).ok_or(ProposeError::NoRoom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn mb(n: u64) -> u64 {
        n * 1024 * 1024
    }

    fn budget_in_mb(newest: u64, bytes_since_base: u64, free: u64) -> DiskBudget {
        let bases = BaseSizes {
            newest: mb(newest),
            ..BaseSizes::default()
        };
        DiskBudget::forecast(bases, mb(bytes_since_base), mb(free), mb(1), mb(4096))
    }

    #[test]
    fn a_growing_log_predicts_a_full_disk_only_if_compaction_is_overdue() {
        for (compact_at_bytes, is_predicted) in [(500, false), (10, true)] {
            let needs = DiskNeeds::default();
            for written in 0..300 {
                let reclaimable = reclaimable_bytes(written, 0, written, compact_at_bytes);
                needs.needs().reclaimable.insert(1, reclaimable);
                let now = BootTime::new(std::time::Duration::from_secs(written));
                needs.record_free_space(now, 600 - written, 1);
            }
            assert_eq!(needs.vitals().disk_full_in.is_some(), is_predicted);
        }
    }

    #[test]
    fn h04_a_small_journal_is_short_when_its_large_neighbour_is() {
        let needs = DiskNeeds::default();
        needs.record_need(1, 10_000, 20_000);
        assert!(!needs.is_short());
        needs.record_need(2, 5, 8000);
        assert!(needs.is_short());
        needs.forget(1);
        needs.record_need(2, 5, 8000);
        assert!(!needs.is_short());
    }

    #[test]
    fn h19_a_base_is_kept_during_its_upload_to_other_nodes() {
        let base = BaseName {
            at: redoubt_types::Offset::new(7),
            checksum: 1,
        };
        let settled = BTreeSet::from([base]);
        assert!(abandoned_bases(settled.clone(), 0, true).is_empty());
        assert!(
            abandoned_bases(settled.clone(), mb(1), false).is_empty(),
            "it may be the journal's by now"
        );
        assert_eq!(abandoned_bases(settled.clone(), mb(1), true), settled);
    }

    #[test]
    fn h04_the_next_base_has_space_before_the_log_takes_it() {
        // All written bytes may be new data.
        assert_eq!(budget_in_mb(10, 30, 500).next_base.at_most, mb(41));
        assert!(!budget_in_mb(10, 30, 46).is_short && budget_in_mb(10, 30, 44).is_short);
        assert!(
            budget_in_mb(94, 1, 50).is_short && !budget_in_mb(94, 1, 50).fits,
            "a fold would come to nothing"
        );
        assert!(budget_in_mb(94, 1, 100).is_short && budget_in_mb(94, 1, 100).fits);
        // After a long time without compaction, the space reserved for the next base stays capped. It does not grow to half of a large
        // disk.
        assert_eq!(budget_in_mb(0, 200_000, 9).next_base.at_most, mb(4097));
    }

    #[test]
    fn h04_the_budget_accounts_for_refused_and_incoming_bases() {
        let one = BaseSizes {
            newest: mb(10),
            ..BaseSizes::default()
        };
        let refused = BaseSizes {
            refused: mb(20),
            ..one
        };
        assert!(!DiskBudget::forecast(refused, 0, mb(15), mb(1), 0).fits);
        let coming = BaseSizes {
            incoming: mb(12),
            ..one
        };
        let budget = DiskBudget::forecast(coming, mb(2), mb(5), mb(1), mb(10));
        assert!(!budget.is_short, "{budget:?}");
    }
}
