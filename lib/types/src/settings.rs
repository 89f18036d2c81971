//! Defines the users and parameters that a journal keeps for its servers, because the replication stream carries neither (H32).

use std::fmt;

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

/// The users and parameters that clients have changed. All others follow each server's own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// How often the journal has stored its settings.
    pub revision: u64,
    /// Whether the journal keeps changes. If not, there are no entries.
    pub is_on: bool,
    /// One entry for each name, in the order of the last changes. The order matters, because a parameter can have two names.
    pub entries: Vec<Setting>,
}

impl Settings {
    /// The largest [`Settings::bytes`]. Two copies of a node's state must fit into the spare file that a trim uses on a full disk.
    pub const BYTES_MAX: usize = 160 * 1024;
    /// From this size on, the proxy refuses `ACL SETUSER`. The rest of the space is for changes in flight, and for parameters.
    pub const BYTES_FULL: usize = 128 * 1024;
    /// How many deletions of created users stay when the space is full. Only a server that has missed such a deletion needs it, because no
    /// restart brings the user back. If all of them stayed, short-lived users would fill the space for ever.
    const DELETIONS_MIN: usize = 256;
    /// The most bytes that the encoding adds to an entry.
    const ENTRY_OVERHEAD: usize = 16;

    /// Returns the entry of `name`.
    pub fn get(&self, name: &SettingName) -> Option<&Setting> {
        self.entries.iter().find(|entry| entry.name == *name)
    }

    /// Records a change.
    pub fn record(&mut self, mut change: Setting) {
        if change.name.is_user()
            && self
                .get(&change.name)
                .is_some_and(|earlier| earlier.value == change.value)
        {
            return;
        }
        if let Some(earlier) = self.forget(&change.name) {
            change.is_created = earlier.is_created;
        }
        self.entries.push(change);
        let expires = |entry: &Setting| entry.is_created && entry.value.is_none();
        while self.bytes() >= Self::BYTES_FULL
            && self.entries.iter().filter(|entry| expires(entry)).count() > Self::DELETIONS_MIN
            && let Some(oldest) = self.entries.iter().position(expires)
        {
            self.entries.remove(oldest);
        }
    }

    /// Removes the entry of `name`, and returns it.
    pub fn forget(&mut self, name: &SettingName) -> Option<Setting> {
        let position = self.entries.iter().position(|entry| entry.name == *name)?;
        Some(self.entries.remove(position))
    }

    /// Turns the settings on, and records all entries of `source`.
    pub fn import(&mut self, source: &Settings) {
        self.is_on = true;
        for entry in &source.entries {
            self.record(entry.clone());
        }
    }

    /// Returns an upper bound of the entries' stored size.
    pub fn bytes(&self) -> usize {
        let bytes = |entry: &Setting| {
            Self::ENTRY_OVERHEAD + entry.name.as_bytes().len() + entry.value.as_ref().map_or(0, Vec::len)
        };
        self.entries.iter().map(bytes).sum()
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

    #[test]
    fn short_lived_users_neither_fill_the_settings_nor_bring_a_configured_user_back() {
        let mut settings = Settings::default();
        settings.record(user("configured", None, false));
        for n in 0..1000 {
            settings.record(user(&format!("{n:200}"), Some("on"), true));
            settings.record(user(&format!("{n:200}"), None, false));
        }
        assert!((Settings::BYTES_FULL - 300..Settings::BYTES_FULL).contains(&settings.bytes()));
        assert_eq!(settings.entries[0], user("configured", None, false));
        assert_eq!(
            settings.entries.last(),
            Some(&user(&format!("{:200}", 999), None, true))
        );
    }
}
