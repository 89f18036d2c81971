//! Holds a journal's settings with an index, so that a change costs the same with ten users and with ten thousand.
//!
//! Every node applies each [`SettingsEdit`] to its table. A standby has a table too, and asks a node for the [`SettingsUpdate`] since its
//! own revision.

use super::{Setting, SettingName, Settings};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most space for the deletions of created users. Only a server that has missed such a deletion needs it, because no restart brings
/// the user back. The nodes must agree on this number, so it is a part of the log's format.
const DELETIONS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// How many closings a table remembers. A standby that has missed more reads all settings.
const CLOSINGS_MAX: usize = 16 * 1024;

/// The changes of one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsEdit {
    /// The changed users and parameters, in the order of their changes.
    pub entries: Vec<Setting>,
    /// The users whose connections the master has closed. A user that is deleted and created again appears only here.
    pub closed_users: Vec<Vec<u8>>,
}

/// Brings a table from an earlier revision to `revision`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsUpdate {
    /// The journal's revision.
    pub revision: u64,
    /// Whether the journal keeps changes.
    pub is_on: bool,
    /// Whether `edit` holds all entries. The closed users are then unknown.
    pub is_whole: bool,
    /// The changes since the earlier revision.
    pub edit: SettingsEdit,
}

impl From<Settings> for SettingsUpdate {
    fn from(settings: Settings) -> Self {
        SettingsUpdate {
            revision: settings.revision,
            is_on: settings.is_on,
            is_whole: true,
            edit: SettingsEdit {
                entries: settings.entries,
                closed_users: Vec::new(),
            },
        }
    }
}

/// An entry's place in the order of changes: its revision, and a running number.
type Place = (u64, u64);

/// The content of [`Settings`], with the revision of each entry.
#[derive(Clone, Debug, Default)]
pub struct SettingsTable {
    revision: u64,
    is_on: bool,
    has_edits: bool,
    entries: BTreeMap<Place, Setting>,
    places: BTreeMap<SettingName, Place>,
    /// The deletions of created users.
    deletions: BTreeSet<Place>,
    closings: VecDeque<(u64, Vec<u8>)>,
    /// The table knows all changes after this revision.
    complete_after: u64,
    recorded: u64,
    bytes: usize,
    deletion_bytes: usize,
}

impl From<Settings> for SettingsTable {
    fn from(settings: Settings) -> Self {
        let mut table = SettingsTable::default();
        table.update(settings.into());
        table
    }
}

/// Two tables are equal if they would be stored alike.
impl PartialEq for SettingsTable {
    fn eq(&self, other: &Self) -> bool {
        let head = |table: &Self| (table.revision, table.is_on, table.has_edits);
        head(self) == head(other) && self.entries().eq(other.entries())
    }
}

impl Eq for SettingsTable {}

impl SettingsTable {
    /// How often the journal has stored its settings.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the journal keeps changes.
    pub const fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the table has ever had an edit. That decides a checkpoint's format.
    pub const fn has_edits(&self) -> bool {
        self.has_edits
    }

    /// Restores [`SettingsTable::has_edits`] from a checkpoint.
    #[must_use]
    pub const fn with_edits(mut self, has_edits: bool) -> Self {
        self.has_edits = has_edits;
        self
    }

    /// Returns the entry of `name`.
    pub fn get(&self, name: &SettingName) -> Option<&Setting> {
        self.entries.get(self.places.get(name)?)
    }

    /// Returns the entries in the order of their last changes.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Setting> + DoubleEndedIterator {
        self.entries.values()
    }

    /// Returns the same as [`Settings::bytes`].
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size without the deletions that expire. The limits for users apply to this size.
    pub const fn live_bytes(&self) -> usize {
        self.bytes - self.deletion_bytes
    }

    /// Returns all entries.
    pub fn to_settings(&self) -> Settings {
        Settings {
            revision: self.revision,
            is_on: self.is_on,
            entries: self.entries().cloned().collect(),
        }
    }

    /// Applies `edit` as the next revision.
    pub fn edit(&mut self, edit: SettingsEdit) {
        (self.revision, self.has_edits) = (self.revision + 1, true);
        self.record_all(edit);
    }

    /// Applies an update that was made for this table's revision, or that is whole.
    pub fn update(&mut self, update: SettingsUpdate) {
        if update.is_whole {
            *self = SettingsTable::default().with_edits(self.has_edits);
            self.complete_after = update.revision;
        }
        (self.revision, self.is_on) = (update.revision, update.is_on);
        self.record_all(update.edit);
    }

    /// Returns the update for a table that has `revision`.
    pub fn since(&self, revision: u64) -> SettingsUpdate {
        if revision < self.complete_after {
            return self.to_settings().into();
        }
        let entries = self.entries.range((revision, u64::MAX)..).map(|(_, entry)| entry);
        let closings = self.closings.iter().rev().take_while(|(at, _)| *at > revision);
        SettingsUpdate {
            revision: self.revision,
            is_on: self.is_on,
            is_whole: false,
            edit: SettingsEdit {
                entries: entries.cloned().collect(),
                closed_users: closings.map(|(_, user)| user.clone()).collect(),
            },
        }
    }

    fn record_all(&mut self, edit: SettingsEdit) {
        edit.entries.into_iter().for_each(|entry| self.record(entry));
        let revision = self.revision;
        self.closings
            .extend(edit.closed_users.into_iter().map(|user| (revision, user)));
        while self.closings.len() > CLOSINGS_MAX
            && let Some((at, _)) = self.closings.pop_front()
        {
            self.complete_after = self.complete_after.max(at);
        }
    }

    pub(super) fn record(&mut self, mut entry: Setting) {
        let earlier = self.places.get(&entry.name).copied();
        if let Some(earlier) = earlier.and_then(|place| self.remove(place)) {
            entry.is_created = earlier.is_created;
        }
        self.recorded += 1;
        let place = (self.revision, self.recorded);
        self.bytes += entry.bytes();
        if entry.is_created && entry.value.is_none() {
            self.deletions.insert(place);
            self.deletion_bytes += entry.bytes();
        }
        self.places.insert(entry.name.clone(), place);
        self.entries.insert(place, entry);
        while self.deletion_bytes > DELETIONS_BYTES_MAX
            && let Some(&oldest) = self.deletions.first()
        {
            self.remove(oldest);
            self.complete_after = self.complete_after.max(oldest.0);
        }
    }

    fn remove(&mut self, place: Place) -> Option<Setting> {
        let entry = self.entries.remove(&place)?;
        self.places.remove(&entry.name);
        self.bytes -= entry.bytes();
        if self.deletions.remove(&place) {
            self.deletion_bytes -= entry.bytes();
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(name: &str, rules: Option<&str>, is_created: bool) -> SettingsEdit {
        SettingsEdit {
            entries: vec![Setting {
                name: SettingName::User(name.into()),
                value: rules.map(Vec::from),
                is_created,
            }],
            closed_users: Vec::from_iter(rules.is_none().then(|| name.into())),
        }
    }

    #[test]
    fn an_update_holds_only_the_changes_and_makes_an_equal_table() {
        let mut table = SettingsTable::default();
        (0..1000).for_each(|n| table.edit(edit(&format!("user-{n}"), Some("on"), true)));
        let mut standby = table.clone();
        table.edit(edit("user-7", None, false));
        table.edit(edit("user-7", Some("off"), true));
        let update = table.since(standby.revision());
        assert_eq!(update.edit.entries, edit("user-7", Some("off"), true).entries);
        assert_eq!(update.edit.closed_users, [b"user-7"]);
        standby.update(update);
        assert_eq!((&standby, standby.bytes()), (&table, table.to_settings().bytes()));
        assert_eq!(table.since(table.revision()).edit, SettingsEdit::default());
        assert_eq!(table.since(u64::MAX).edit, SettingsEdit::default());
    }

    #[test]
    fn a_table_from_a_checkpoint_sends_everything_to_an_earlier_revision() {
        let mut table = SettingsTable::default();
        table.edit(edit("a", Some("on"), true));
        table.edit(edit("b", Some("on"), true));
        let restarted = SettingsTable::from(table.to_settings());
        assert_eq!(restarted.since(1), table.to_settings().into());
        assert_eq!(restarted.since(2).edit, SettingsEdit::default());
    }

    #[test]
    fn short_lived_users_neither_fill_the_settings_nor_bring_a_configured_user_back() {
        let mut table = SettingsTable::default();
        table.edit(edit("configured", None, false));
        let name = |n| format!("{n:2000}");
        for n in 0..2000 {
            table.edit(edit(&name(n), Some("on"), true));
            table.edit(edit(&name(n), None, false));
        }
        let kept = |name: &str| table.get(&SettingName::User(name.into())).is_some();
        assert!(kept("configured") && !kept(&name(0)) && kept(&name(1999)));
        assert!(table.live_bytes() < 100 && table.bytes() <= DELETIONS_BYTES_MAX + 100);
        assert!(table.since(2).is_whole, "a dropped deletion");
    }
}
