//! Divides a node's disk between the log and the bases (H4).
//!
//! Only a new base (an RDB snapshot) lets the node trim its log, but that base needs space first. So the log leaves space for the next
//! base, if the disk has that much, and compaction becomes due before the log would have to stop. The disk is *short* when little more than
//! that space is free. For example, on a disk of 100 MB with a base of 20 MB:
//!
//! ```text
//! free   written since the base
//! 60     10    fine: the next base needs 30 at most
//! 38     25    short: older bases and editlogs are removed despite retention, and compaction is due
//! 30     28    the log allocates no more spare editlogs, and data waits for the compaction
//! 12           other files took the space. No base fits, so the log may use the rest
//! ```

use super::condition::{Condition, Conditions};
use super::config::{NodeConfig, ProposeError};
use super::consensus::{Consensus, Raft};
use super::usage::QuotaMeter;
use crate::append::Command;
use crate::base::BaseStore;
use crate::catalog::CatalogChange;
use crate::storage::{NextBase, Storage};
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Env;
use redoubt_types::{Base, BaseName, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Compaction is due when fewer than this many editlogs would fit beside the next base.
const EARLY_EDITLOGS: u64 = 4;
/// A compaction that only frees space is worthwhile once the stream after the base has `1 / GAINED_PART` of the base's size.
const GAINED_PART: u64 = 8;
/// An allowance for the small files beside a base's RDB.
const BESIDES_BYTES: u64 = 1024 * 1024;

/// Records how much free space each journal of a process needs, by journal number. The journals share one disk, so all of them drop their
/// history when any journal is short of space.
#[derive(Clone, Default)]
pub(crate) struct DiskNeeds(Arc<Mutex<Needs>>);

#[derive(Default)]
struct Needs {
    bytes: BTreeMap<u64, u64>,
    is_short: bool,
}

impl DiskNeeds {
    fn needs(&self) -> MutexGuard<'_, Needs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a journal's need and the current `free` space.
    fn note(&self, number: u64, bytes: u64, free: u64) {
        let mut needs = self.needs();
        needs.bytes.insert(number, bytes);
        needs.is_short = needs.bytes.values().any(|bytes| free < *bytes);
    }

    /// Forgets a journal whose copy is closed.
    pub(super) fn forget(&self, number: u64) {
        self.needs().bytes.remove(&number);
    }

    /// Whether any journal was short at the last check.
    pub(super) fn is_short(&self) -> bool {
        self.needs().is_short
    }
}

fn short_below(next_base: NextBase, editlog: u64) -> u64 {
    next_base.at_most.saturating_add(EARLY_EDITLOGS * editlog)
}

/// The forecast of a node's disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outlook {
    /// The space that is kept free for the next base.
    next_base: NextBase,
    /// Whether little more than `next_base` is free, or the quota is nearly used up. The node then drops the history for restores, and
    /// compaction is due if the new base fits.
    pub(super) is_short: bool,
    /// Whether the free space covers the next base's minimum size.
    fits: bool,
    /// The bases that seem abandoned: they have been complete for a while, this node hears from its leader, and another base didn't fit.
    /// Without that last condition, a base that is still being uploaded to other nodes would look the same.
    pub(super) left_over: BTreeSet<BaseName>,
}

/// The known sizes of bases, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Bases {
    newest: u64,
    /// The last base that didn't fit.
    refused: u64,
    /// The bases that are being received. Their space is already allocated.
    coming: u64,
}

impl Outlook {
    /// Returns the forecast for a node with `since` bytes of stream after its newest base, and `free` bytes on its disk. `folds_at` is the
    /// usual threshold for compaction.
    ///
    /// A dataset rarely grows by more than the bytes written, and most writes overwrite existing data. So the expected growth is capped.
    /// Otherwise a node that has long gone without compaction would stop at half of a large disk.
    fn of(bases: Bases, since: u64, free: u64, editlog: u64, folds_at: u64) -> Outlook {
        let growth = since
            .min(bases.newest.max(folds_at))
            .max(bases.newest / GAINED_PART);
        let at_least = bases.newest.max(bases.refused) + BESIDES_BYTES;
        let at_most = at_least.max(bases.newest + growth + BESIDES_BYTES);
        let next_base = NextBase {
            at_least: at_least.saturating_sub(bases.coming),
            at_most: at_most.saturating_sub(bases.coming),
        };
        Outlook {
            next_base,
            is_short: free < short_below(next_base, editlog),
            fits: free >= next_base.at_least,
            left_over: BTreeSet::new(),
        }
    }
}

/// Returns the `settled` bases that may be removed. Removal needs two conditions: another base was refused for lack of space, and this node
/// would know if a settled base had become the journal's base.
fn left_over(settled: BTreeSet<BaseName>, refused: u64, hears_of_commits: bool) -> BTreeSet<BaseName> {
    match refused > 0 && hears_of_commits {
        true => settled,
        false => BTreeSet::new(),
    }
}

/// Decides which commands fit on the members' disks, and keeps space free for the next base.
pub(super) struct DiskSpace {
    pub(super) env: Env,
    pub(super) config: Arc<NodeConfig>,
    pub(super) consensus: Arc<Consensus>,
    pub(super) storage: Storage,
    pub(super) bases: BaseStore,
    pub(super) quota: QuotaMeter,
    /// The disk conditions that followers have reported to this node as leader.
    pub(super) conditions: Conditions,
    pub(super) disk_needs: DiskNeeds,
}

impl DiskSpace {
    pub(super) async fn look_at_room(&self) -> std::io::Result<()> {
        let editlog = u64::from(self.config.storage.segment_bytes);
        let lacks_room = self.storage.is_refused();
        // A new base must not take space that a healthy log still needs. If the log is short of space already, the base may take
        // everything, because it lets the node trim the log.
        let leaves = match lacks_room || self.conditions.board().outlook.is_short {
            true => 0,
            false => 2 * editlog,
        };
        let shelf = self.bases.tidy(leaves, lacks_room).await?;
        let bases = Bases {
            newest: self.consensus.state().admission.base().map_or(0, |b| b.bytes),
            refused: shelf.refused,
            coming: shelf.coming,
        };
        let folds_at = self.config.fold_after.bytes;
        let (since, free) = (self.since_base().0, shelf.volume.free);
        let outlook = Outlook::of(bases, since, free, editlog, folds_at);
        self.storage.keep_room_for(outlook.next_base);
        let hears_of_commits =
            self.consensus.leading().is_ok() || self.consensus.book().is_led_since(self.env.now());
        let left_over = left_over(shelf.settled, shelf.refused, hears_of_commits);
        // Ignore the refused base here. It may be too large ever to fit, and the other journals must not lose their history because of it.
        let usual = Outlook::of(Bases { refused: 0, ..bases }, since, free, editlog, folds_at);
        self.disk_needs
            .note(self.consensus.number, short_below(usual.next_base, editlog), free);
        let is_short =
            outlook.is_short || self.disk_needs.is_short() || self.quota.usage().is_short(bases.newest);
        self.conditions.board().outlook = Outlook {
            left_over,
            is_short,
            ..outlook
        };
        self.quota.measure_disk().await
    }

    /// Whether this leader should compact to free space, with `since` bytes of stream after the base. Compaction is due at once if data is
    /// waiting for space. It is also due when a disk will soon lack space for a base, but only if there is enough to gain.
    pub(super) fn folds_for_room(&self, since: u64) -> bool {
        let Ok((raft, term)) = self.consensus.leading() else {
            return false;
        };
        if self.admits_data(&raft, term).is_err() {
            return true;
        }
        let now = self.env.now();
        let base = self.consensus.state().admission.base().map_or(0, |b| b.bytes);
        let board = self.conditions.board();
        let is_near = (board.outlook.is_short && board.outlook.fits) || board.is_any_low(now);
        is_near && since >= base / GAINED_PART
    }

    /// Returns the size of the stream after the base: in bytes, and as a multiple of this node's editlog size.
    pub(super) fn since_base(&self) -> (u64, u64) {
        let (at, tail) = {
            let state = self.consensus.state();
            let at = state.admission.base().map_or(Offset::ZERO, Base::at);
            (at, state.admission.position().tail)
        };
        let bytes = tail.since(at).unwrap_or(0);
        (bytes, bytes / u64::from(self.config.storage.segment_bytes).max(1))
    }

    /// The condition of this node's disk.
    pub(super) fn condition(&self) -> Condition {
        Condition::of(&self.storage)
    }

    /// Checks that there is space for data, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when no majority has space, and [`ProposeError::OverQuota`] at the disk quota.
    fn admits_data(&self, raft: &Raft, term: u64) -> Result<(), ProposeError> {
        self.quota.usage().admits_data()?;
        let me = (self.consensus.identity().node.get(), self.condition());
        let now = self.env.now();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        match self.conditions.board().has_room(me, term, configs, now) {
            true => Ok(()),
            false => Err(ProposeError::NoRoom),
        }
    }

    /// Checks that there is space for `command`, as far as this leader of `term` knows (H4).
    ///
    /// # Errors
    /// [`ProposeError::NoRoom`] when there is none. An append also fails at the disk quota.
    pub(super) fn admits_command(
        &self,
        command: &Command,
        raft: &Raft,
        term: u64,
    ) -> Result<(), ProposeError> {
        let mine = self.condition();
        let has_room = match command {
            Command::Append(entry) => {
                self.quota.usage().at(entry.start).admits_data()?;
                return self.admits_data(raft, term);
            }
            // Both commands free disk space.
            Command::Base(_) | Command::Catalog(CatalogChange::Delete(_)) => {
                mine < Condition::Full || self.storage.has_last_room(0)
            }
            _ if mine == Condition::Full => false,
            _ => {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let configs = metrics.membership_config.membership().get_joint_config();
                let me = (self.consensus.identity().node.get(), mine);
                self.conditions.board().takes_control(me, configs)
            }
        };
        has_room.then_some(()).ok_or(ProposeError::NoRoom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn mb(n: u64) -> u64 {
        n * 1024 * 1024
    }

    fn of(newest: u64, since: u64, free: u64) -> Outlook {
        let bases = Bases {
            newest: mb(newest),
            ..Bases::default()
        };
        Outlook::of(bases, mb(since), mb(free), mb(1), mb(4096))
    }

    #[test]
    fn h04_a_small_journal_is_short_when_its_large_neighbour_is() {
        let needs = DiskNeeds::default();
        needs.note(1, 10_000, 20_000);
        assert!(!needs.is_short());
        needs.note(2, 5, 8000);
        assert!(needs.is_short());
        needs.forget(1);
        needs.note(2, 5, 8000);
        assert!(!needs.is_short());
    }

    #[test]
    fn h19_a_base_that_still_goes_to_other_nodes_stays_however_long_that_takes() {
        let base = BaseName {
            at: redoubt_types::Offset::new(7),
            checksum: 1,
        };
        let settled = BTreeSet::from([base]);
        assert!(left_over(settled.clone(), 0, true).is_empty());
        assert!(
            left_over(settled.clone(), mb(1), false).is_empty(),
            "it may be the journal's by now"
        );
        assert_eq!(left_over(settled.clone(), mb(1), true), settled);
    }

    #[test]
    fn h04_the_next_base_has_room_before_the_log_takes_it() {
        // All written bytes may be new data.
        assert_eq!(of(10, 30, 500).next_base.at_most, mb(41));
        assert!(!of(10, 30, 46).is_short && of(10, 30, 44).is_short);
        assert!(
            of(94, 1, 50).is_short && !of(94, 1, 50).fits,
            "a fold would come to nothing"
        );
        assert!(of(94, 1, 100).is_short && of(94, 1, 100).fits);
        // A long time without compaction does not cost half of a large disk.
        assert_eq!(of(0, 200_000, 9).next_base.at_most, mb(4097));
    }

    #[test]
    fn h04_a_base_that_was_refused_tells_its_size_and_one_that_comes_has_its_room() {
        let one = Bases {
            newest: mb(10),
            ..Bases::default()
        };
        let refused = Bases {
            refused: mb(20),
            ..one
        };
        assert!(!Outlook::of(refused, 0, mb(15), mb(1), 0).fits);
        let coming = Bases {
            coming: mb(12),
            ..one
        };
        let outlook = Outlook::of(coming, mb(2), mb(5), mb(1), mb(10));
        assert!(!outlook.is_short, "{outlook:?}");
    }
}
