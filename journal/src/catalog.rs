//! The catalog lists the named journals, which are all journals except `default`. The log of `default` stores the catalog's changes.
//!
//! Two log entries create a journal. `Create` makes every node format an empty copy, which generates a node id (H6). `Seed` then names
//! those node ids as the first voters. Only a journal's first `Seed` counts, so a journal never begins as two Raft groups.
//!
//! The catalog is a pure function of the log. A node's catalog may be out of date, and a restart may even return it to an older state. That
//! is harmless, because a catalog never mistakes a journal that it has not seen yet for a deleted journal. Journal numbers only increase,
//! and the catalog knows the highest number that it has assigned. If that number is 5, an unlisted journal 3 was deleted, and an unlisted
//! journal 6 has not been seen yet.

#[cfg(test)]
mod tests;
mod wire;

pub(crate) use wire::{member_from_wire, member_to_wire, seed_from_wire};

use crate::storage::ClusterMembershipSeed;
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_types::{JournalName, Quota};
use std::collections::BTreeMap;

/// The number of the journal `default`.
pub(crate) const DEFAULT_NUMBER: u64 = 0;

/// The directory, within a data directory, that holds the copies of named journals.
pub(crate) const JOURNALS: &str = "journals";

/// The name of a copy's directory: `NAME.NUMBER`.
pub(crate) fn copy_dir(name: &JournalName, number: u64) -> String {
    format!("{name}.{number}")
}

/// The inverse of [`copy_dir`].
pub(crate) fn parse_copy_dir(dir: &str) -> Option<(JournalName, u64)> {
    let (name, number) = dir.split_once('.')?;
    let (name, number) = (JournalName::parse(name).ok()?, number.parse().ok()?);
    (!name.is_default() && number != DEFAULT_NUMBER && copy_dir(&name, number) == dir)
        .then_some((name, number))
}

/// A named journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogEntry {
    /// Its name.
    pub name: JournalName,
    /// Its limits.
    pub quota: Quota,
    /// The first membership of its Raft group.
    pub seed: Option<ClusterMembershipSeed>,
}

/// A change of the catalog. All variants except `Create` identify their journal by its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogChange {
    /// Adds a journal, unless the name is taken or the catalog is full.
    Create(JournalName, Quota),
    /// Sets a journal's seed, unless it has one.
    Seed(u64, ClusterMembershipSeed),
    /// Replaces a journal's quota.
    SetQuota(u64, Quota),
    /// Removes a journal.
    Delete(u64),
}

/// The named journals, by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    journals: BTreeMap<u64, CatalogEntry>,
    /// The highest journal number that has been assigned.
    created: u64,
    default_quota: Quota,
}

impl Catalog {
    /// Applies the log's next change. Returns whether it took effect.
    pub fn apply(&mut self, change: &CatalogChange) -> bool {
        match change {
            CatalogChange::Create(name, quota) => {
                if self.number_of(name).is_some() || self.journals.len() >= JOURNALS_MAX {
                    return false;
                }
                self.created += 1;
                let entry = CatalogEntry {
                    name: name.clone(),
                    quota: *quota,
                    seed: None,
                };
                self.journals.insert(self.created, entry);
            }
            CatalogChange::Seed(number, seed) => match self.journals.get_mut(number) {
                Some(entry) if entry.seed.is_none() => entry.seed = Some(seed.clone()),
                _ => return false,
            },
            CatalogChange::SetQuota(DEFAULT_NUMBER, quota) => self.default_quota = *quota,
            CatalogChange::SetQuota(number, quota) => match self.journals.get_mut(number) {
                Some(entry) => entry.quota = *quota,
                None => return false,
            },
            CatalogChange::Delete(number) => return self.journals.remove(number).is_some(),
        }
        true
    }

    /// The named journals.
    pub fn journals(&self) -> &BTreeMap<u64, CatalogEntry> {
        &self.journals
    }

    /// The number of the journal `name`, if it exists.
    pub fn number_of(&self, name: &JournalName) -> Option<u64> {
        let named = self.journals.iter().find(|(_, entry)| entry.name == *name);
        named
            .map(|(number, _)| *number)
            .or(name.is_default().then_some(DEFAULT_NUMBER))
    }

    /// A journal's quota, if the journal exists.
    pub fn quota(&self, number: u64) -> Option<Quota> {
        match number {
            DEFAULT_NUMBER => Some(self.default_quota),
            _ => self.journals.get(&number).map(|entry| entry.quota),
        }
    }

    /// Whether the journal was created and then deleted. A node may remove its copy of a journal only if this returns true.
    pub fn is_deleted(&self, number: u64) -> bool {
        (1..=self.created).contains(&number) && !self.journals.contains_key(&number)
    }

    /// Whether the catalog is in its initial state. An older Redoubt version that has no catalog can read the checkpoint only in that
    /// state.
    pub fn is_unused(&self) -> bool {
        *self == Catalog::default()
    }
}
