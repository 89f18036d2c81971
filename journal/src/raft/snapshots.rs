//! Keeps the states that serve as Raft snapshots. This module is pure.
//!
//! A snapshot is the state at the log's beginning, and is small. A node that lacks the trimmed entries needs only this state and the base,
//! which it fetches separately.
//!
//! A trim has three steps: the node prepares a snapshot, Raft builds the snapshot, and Raft removes the entries that the snapshot covers.
//! Raft postpones the last step while a follower reads those entries. So several snapshots may wait for their trims.

use std::collections::BTreeMap;

/// Snapshots of the type `T`, by the index of their last entry.
#[derive(Debug)]
pub(super) struct Snapshots<T> {
    at_log_start: Option<(u64, T)>,
    /// The snapshots that Raft has built, and whose trims are still pending.
    built: BTreeMap<u64, T>,
    prepared: Option<(u64, T)>,
}

impl<T: Clone> Snapshots<T> {
    pub(super) fn new(at_log_start: Option<(u64, T)>) -> Self {
        Snapshots {
            at_log_start,
            built: BTreeMap::new(),
            prepared: None,
        }
    }

    pub(super) fn at_log_start(&self) -> Option<T> {
        self.at_log_start.clone().map(|(_, snapshot)| snapshot)
    }

    /// Returns the newest snapshot that Raft knows.
    pub(super) fn current(&self) -> Option<T> {
        self.built
            .values()
            .next_back()
            .cloned()
            .or_else(|| self.at_log_start())
    }

    fn is_newest(&self, index: u64) -> bool {
        let at_log_start = self.at_log_start.as_ref().map(|(index, _)| index);
        self.built.keys().next_back().or(at_log_start) < Some(&index)
    }

    /// Offers `snapshot` to the next build. Returns `false` if Raft already has this snapshot or a newer one.
    pub(super) fn prepare(&mut self, index: u64, snapshot: T) -> bool {
        self.prepared = Some((index, snapshot));
        self.is_newest(index)
    }

    /// Builds the prepared snapshot if it is the newest, and returns the current snapshot.
    pub(super) fn build(&mut self) -> Option<T> {
        let prepared = self.prepared.take().filter(|(index, _)| self.is_newest(*index));
        self.built.extend(prepared);
        self.current()
    }

    /// Returns the built snapshot whose last entry is `index`.
    pub(super) fn built_at(&self, index: u64) -> Option<T> {
        self.built.get(&index).cloned()
    }

    /// Records that the log now begins after `index`.
    pub(super) fn start_log_after(&mut self, index: u64, snapshot: T) {
        self.built.retain(|built, _| *built > index);
        self.at_log_start = Some((index, snapshot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_postponed_trim_finds_its_snapshot_after_later_builds() {
        let mut snapshots = Snapshots::new(None);
        for (index, is_newest, current) in [(20, true, 20), (10, false, 20), (30, true, 30)] {
            assert_eq!(snapshots.prepare(index, index), is_newest);
            assert_eq!(snapshots.build(), Some(current));
        }
        assert_eq!(snapshots.built_at(20), Some(20));
        snapshots.start_log_after(20, 20);
        assert_eq!(
            (snapshots.at_log_start(), snapshots.current()),
            (Some(20), Some(30))
        );
    }

    #[test]
    fn a_snapshot_from_the_leader_replaces_older_snapshots() {
        let mut snapshots = Snapshots::new(Some((5, 5)));
        snapshots.prepare(10, 10);
        snapshots.build();
        snapshots.prepare(20, 20);
        snapshots.start_log_after(30, 30);
        assert_eq!(snapshots.build(), Some(30));
    }
}
