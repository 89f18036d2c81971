//! Defines the users and parameters that a journal keeps for its servers, because the replication stream carries neither (H32).

mod table;

use std::fmt;
pub use table::{SettingsEdit, SettingsTable, SettingsUpdate};

/// The name of one user or parameter of a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingName {
    /// An ACL user.
    User(Vec<u8>),
    /// A parameter of `CONFIG SET`, in lower case.
    Parameter(Vec<u8>),
}

impl SettingName {
    /// Returns the name as the server spells it.
    pub fn as_bytes(&self) -> &[u8] {
        let (SettingName::User(name) | SettingName::Parameter(name)) = self;
        name
    }

    /// Whether this is a user's name.
    pub fn is_user(&self) -> bool {
        matches!(self, SettingName::User(_))
    }
}

impl fmt::Display for SettingName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_user() { "user" } else { "parameter" };
        write!(f, "{kind} {}", self.as_bytes().escape_ascii())
    }
}

/// The state of one user or parameter after its last change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The user or parameter.
    pub name: SettingName,
    /// A parameter's value, or a user's rules as `ACL LIST` prints them. `None` for a deleted user.
    pub value: Option<Vec<u8>>,
    /// Whether the server lacked this name before its first change. Such a user is in no configuration file.
    pub is_created: bool,
}

impl Setting {
    /// Returns an upper bound of the entry's stored size.
    pub fn bytes(&self) -> usize {
        /// The most bytes that the encoding adds.
        const OVERHEAD: usize = 16;
        OVERHEAD + self.name.as_bytes().len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// The users and parameters that clients have changed. All others follow each server's own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// How often the journal has stored its settings.
    pub revision: u64,
    /// Whether the journal keeps changes. If not, there are no entries.
    pub is_on: bool,
    /// One entry for each name, in the order of the last changes. The order matters, because a parameter can have two names.
    pub entries: Vec<Setting>,
}

impl Settings {
    /// The largest [`Settings::bytes`]. A node's whole state must fit into one gRPC message.
    pub const BYTES_MAX: usize = 14 * 1024 * 1024;
    /// From this [`SettingsTable::live_bytes`] on, the proxy refuses new users. The rest of the space is for deletions, for parameters and
    /// for changes of existing users.
    pub const BYTES_FULL: usize = 8 * 1024 * 1024;

    /// Returns the entry of `name`.
    pub fn get(&self, name: &SettingName) -> Option<&Setting> {
        self.entries.iter().find(|entry| entry.name == *name)
    }

    /// Records a change. For many changes, use a [`SettingsTable`].
    pub fn record(&mut self, change: Setting) {
        self.record_all([change]);
    }

    /// A user that keeps its rules keeps its place, so that a repeated import changes nothing.
    fn record_all(&mut self, changes: impl IntoIterator<Item = Setting>) {
        let mut table = SettingsTable::from(std::mem::take(self));
        for change in changes {
            let earlier = table.get(&change.name).filter(|_| change.name.is_user());
            if earlier.is_none_or(|earlier| earlier.value != change.value) {
                table.record(change);
            }
        }
        *self = table.to_settings();
    }

    /// Removes the entry of `name`, and returns it.
    pub fn forget(&mut self, name: &SettingName) -> Option<Setting> {
        let position = self.entries.iter().position(|entry| entry.name == *name)?;
        Some(self.entries.remove(position))
    }

    /// Turns the settings on, and records all entries of `source`.
    pub fn import(&mut self, source: &Settings) {
        self.is_on = true;
        self.record_all(source.entries.iter().cloned());
    }

    /// Returns an upper bound of the entries' stored size.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(Setting::bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, rules: Option<&str>, is_created: bool) -> Setting {
        Setting {
            name: SettingName::User(name.into()),
            value: rules.map(Vec::from),
            is_created,
        }
    }

    #[test]
    fn the_newest_change_comes_last() {
        let mut settings = Settings::default();
        settings.record(user("a", Some("on"), true));
        settings.record(user("b", Some("on"), false));
        settings.record(user("a", Some("off"), false));
        assert_eq!(
            settings.entries,
            [user("b", Some("on"), false), user("a", Some("off"), true)]
        );
    }
}
