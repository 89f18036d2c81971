//! Finds what a saved server has changed since its fork. It holds the name and digest of every key, and no values.

use super::compare::State;
use super::error::GiveError;
use super::rdb_file::{Libraries, RdbFile};
use redoubt_shards::slot_of;
use redoubt_types::{Db, WallTime};
use std::collections::{BTreeMap, BTreeSet};

pub(super) type KeyId = (Db, Vec<u8>);

/// The differences between two datasets.
#[derive(Default)]
pub(super) struct Changes {
    /// The keys that the saved server has created or changed, with their states at the fork.
    pub(super) written: BTreeMap<KeyId, Option<State>>,
    /// The keys that it lacks, with their states at the fork.
    pub(super) deleted: BTreeMap<KeyId, State>,
    /// The changed keys that are conflicts, whatever their present values.
    pub(super) touched: BTreeSet<KeyId>,
    /// The slots in which it has keys.
    pub(super) occupied: BTreeSet<u16>,
    /// The number of keys that are in both datasets.
    shared: usize,
    pub(super) fork_libraries: Libraries,
    pub(super) saved_libraries: Libraries,
}

impl Changes {
    pub(super) async fn between(mut fork: RdbFile, mut saved: RdbFile) -> Result<Self, GiveError> {
        let mut changes = Changes::default();
        while let Some(keys) = fork.next_keys(|_, _| true)? {
            for key in keys {
                let state = key.state();
                changes.deleted.insert((key.db, key.name), state);
            }
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        while let Some(keys) = saved.next_keys(|_, _| true)? {
            for key in keys {
                changes.occupied.insert(slot_of(&key.name));
                let state = key.state();
                let id = (key.db, key.name);
                let earlier = changes.deleted.remove(&id);
                changes.shared += usize::from(earlier.is_some());
                if earlier != Some(state) {
                    changes.written.insert(id, earlier);
                }
            }
            tokio::task::yield_now().await;
        }
        (changes.fork_libraries, changes.saved_libraries) = (fork.libraries, saved.libraries);
        Ok(changes)
    }

    /// Whether the saved server lacks most of the fork's living keys.
    pub(super) fn look_unrelated(&self, now: WallTime) -> bool {
        self.deleted.values().filter_map(|state| state.at(now)).count() > self.shared
    }
}
