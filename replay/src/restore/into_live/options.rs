//! Defines what the user asks for, and decides which keys that includes. This module is pure.

use crate::client_mode::endpoint::Endpoint;
use crate::client_mode::filter::Filter;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::{Db, Setting};
use std::collections::BTreeSet;

/// The marker key, which names the dataset that is being restored.
pub const MARKER_KEY: &[u8] = b"redoubt:restoring";
/// The database of the marker key, and of the commands that have no key.
pub(super) const FIRST_DB: Db = Db::new(0);

pub(super) fn is_marker(db: Db, name: &[u8]) -> bool {
    db == FIRST_DB && name == MARKER_KEY
}

/// The treatment of the server's existing keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// The server must have no keys.
    Refuse,
    /// Existing keys stay.
    Keep,
    /// A restored key replaces a key of the same name. All other keys stay.
    Replace,
}

/// Returns the command that gives a server a kept user or parameter.
pub type SettingCommand = fn(&Setting) -> Vec<Vec<u8>>;

/// The target and options of a restore.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The server.
    pub into: Endpoint,
    /// The treatment of the server's existing keys.
    pub existing: Existing,
    /// The databases and key prefixes to restore.
    pub filter: Filter,
    /// The exact names of keys to restore, besides the keys with the filter's prefixes.
    pub keys: BTreeSet<Vec<u8>>,
    /// Whether the restore only lists its changes.
    pub is_dry_run: bool,
    /// Whether the target is checked for the merge of a saved file, instead of the restore of a moment.
    pub is_merge: bool,
    /// If this is set, the kept users and parameters are restored too.
    pub setting_command: Option<SettingCommand>,
}

/// The part of a dataset that the user wants.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    pub(super) filter: Filter,
    pub(super) keys: BTreeSet<Vec<u8>>,
}

impl Selection {
    pub(super) fn has_key(&self, db: Db, name: &[u8]) -> bool {
        let is_wanted = self.keys.contains(name) || (!self.is_by_name() && self.filter.has_key(name));
        is_wanted && self.filter.has_db(db) && !is_marker(db, name)
    }

    /// Whether every wanted key is named.
    pub(super) fn is_by_name(&self) -> bool {
        !self.keys.is_empty() && self.filter.prefixes.is_empty()
    }

    /// Libraries belong to no database and no key, so any filter excludes them.
    pub(super) fn has_libraries(&self) -> bool {
        self.keys.is_empty() && self.filter.dbs.is_empty() && self.filter.prefixes.is_empty()
    }

    /// Whether `slots` can hold a wanted key.
    pub(super) fn touches(&self, slots: &Slots) -> bool {
        !self.is_by_name() || self.keys.iter().any(|name| slots.contains(slot_of(name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_key_is_no_prefix() {
        let mut selection = Selection::default();
        assert!(selection.has_key(FIRST_DB, b"other") && selection.has_libraries());
        assert!(!selection.has_key(FIRST_DB, MARKER_KEY));
        selection.keys.insert(b"user:42".to_vec());
        assert!(selection.has_key(FIRST_DB, b"user:42") && !selection.has_key(FIRST_DB, b"user:420"));
        let own = Slots::from_iter([slot_of(b"user:42")]);
        let others = &Slots::all() - &own;
        assert!(selection.touches(&own) && !selection.touches(&others) && !selection.has_libraries());
        selection.filter.prefixes.insert(b"cart:".to_vec());
        selection.filter.dbs.insert(FIRST_DB);
        assert!(selection.has_key(FIRST_DB, b"cart:1") && selection.has_key(FIRST_DB, b"user:42"));
        assert!(selection.touches(&others) && !selection.has_key(Db::new(1), b"user:42"));
    }
}
