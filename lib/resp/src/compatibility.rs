//! Decides whether a server would execute the journal's commands in the same way as the server that wrote them (H17).
//!
//! If a command from its master fails, a stock replica skips the command and still advances its offset. A command fails if the replica's
//! version is too old to know it, if it selects a database that the replica lacks, or if it needs a module that the replica lacks. The
//! journal therefore records a description of each server that becomes master. A server that could skip a command is neither promoted nor
//! used for compaction.

use crate::info::{Flavor, ServerInfo};
use std::fmt;

/// The maximum length of a server's description. A journal node refuses a session record with a longer description.
const TEXT_BYTES_MAX: usize = 256;

/// A server's capabilities, as a session record describes them: `redis 7.4.1, 16 databases, module bf 20802`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCapabilities {
    flavor: Flavor,
    version: (u32, u32, u32),
    /// `None` in older records, which lack this field.
    databases: Option<u64>,
    /// Names and versions, sorted by name.
    modules: Vec<(String, u64)>,
}

fn flavor_name(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::Redis => "redis",
        Flavor::Valkey => "valkey",
        Flavor::Other => "other",
    }
}

impl ServerCapabilities {
    /// Describes a server from its INFO, its number of databases, and its modules with their versions.
    pub fn new(server: &ServerInfo, databases: u64, mut modules: Vec<(String, u64)>) -> Self {
        modules.sort();
        ServerCapabilities {
            flavor: server.flavor,
            version: server.version,
            databases: Some(databases),
            modules,
        }
    }

    /// Returns the number of databases, if it is known.
    pub fn databases(&self) -> Option<u64> {
        self.databases
    }

    /// Parses the description in a record. Returns `None` if it has another form.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(", ");
        let (kind, version) = parts.next()?.split_once(' ')?;
        let flavors = [Flavor::Redis, Flavor::Valkey, Flavor::Other];
        let mut numbers = version.split('.').map(|n| n.parse().ok());
        let mut found = ServerCapabilities {
            flavor: flavors.into_iter().find(|f| flavor_name(*f) == kind)?,
            version: (numbers.next()??, numbers.next()??, numbers.next()??),
            databases: None,
            modules: Vec::new(),
        };
        for part in parts {
            if let Some(count) = part.strip_suffix(" databases") {
                found.databases = Some(count.parse().ok()?);
            } else {
                let (name, version) = part.strip_prefix("module ")?.rsplit_once(' ')?;
                found.modules.push((name.to_owned(), version.parse().ok()?));
            }
        }
        Some(found)
    }

    /// Returns the server's name and version.
    pub fn name(&self) -> String {
        let (major, minor, patch) = self.version;
        format!("{} {major}.{minor}.{patch}", flavor_name(self.flavor))
    }

    /// Whether this server is known to refuse an RDB file of this version (H24).
    pub fn refuses_rdb(&self, version: u32) -> bool {
        match (self.flavor, self.version.0, self.version.1) {
            (Flavor::Redis, 7, 0) => version > 10,
            (Flavor::Redis, 7, 2) | (Flavor::Valkey, 7 | 8, _) => version > 11,
            (Flavor::Redis, 7, 4) | (Flavor::Redis, 8, 0..=2) => version > 12,
            (Flavor::Redis, 8, 3..=6) => version > 13,
            (Flavor::Redis, 8, 8) => version > 14,
            // Valkey's own versions begin at 80.
            (Flavor::Valkey, 9.., _) => (12..80).contains(&version),
            _ => false,
        }
    }

    /// Returns the reason why this server could skip a command from the journal, or `None` if it would execute all commands. `last` is the
    /// server that last wrote to the journal.
    pub fn passes_over(&self, last: &ServerCapabilities) -> Option<String> {
        let older = if self.flavor == last.flavor {
            self.version < last.version
        } else {
            // Valkey forked from Redis 7.2. Each product understands a stream that the other product wrote with version 7.2 or older.
            let common = last.flavor != Flavor::Other && (last.version.0, last.version.1) <= (7, 2);
            let understands_stream = match self.flavor {
                Flavor::Redis => self.version >= (7, 2, 0),
                Flavor::Valkey => true,
                Flavor::Other => false,
            };
            !(common && understands_stream)
        };
        if older {
            let (own, last) = (self.name(), last.name());
            return Some(format!(
                "the server is {own}, and the journal was last written by {last}: the server would silently skip the commands that it \
                 does not know; use {last} or newer"
            ));
        }
        if let (Some(own), Some(want)) = (self.databases, last.databases)
            && own < want
        {
            return Some(format!(
                "the server has {own} databases, and the journal was last written by a server with {want}: add the line \
                 `databases {want}` to this server's configuration"
            ));
        }
        let has =
            |(name, version): &(String, u64)| self.modules.iter().any(|(n, v)| n == name && v >= version);
        // Compare modules only if both servers are the same product. One product may list a built-in feature as a module, while the other
        // does not.
        let same_flavor = self.flavor == last.flavor;
        let (name, version) = last.modules.iter().find(|m| same_flavor && !has(m))?;
        Some(format!(
            "the server does not have the module {name} {version} (or newer) that the journal was last written with: load the module, and \
             start the server without data"
        ))
    }
}

impl fmt::Display for ServerCapabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.name();
        if let Some(databases) = self.databases {
            text += &format!(", {databases} databases");
        }
        for (name, version) in &self.modules {
            let part = format!(", module {name} {version}");
            if text.len() + part.len() <= TEXT_BYTES_MAX && !name.contains(", ") {
                text += &part;
            }
        }
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(text: &str) -> ServerCapabilities {
        ServerCapabilities::parse(text).unwrap()
    }

    #[test]
    fn a_description_survives_a_round_trip() {
        for text in [
            "redis 7.0.15, 16 databases",
            "valkey 9.1.2, 4 databases, module lua 1",
            "redis 7.4.1, 16 databases, module bf 20802, module search 21005",
            // An older record, which has only the version.
            "redis 7.0.15",
        ] {
            assert_eq!(server(text).to_string(), text);
        }
        for invalid in [
            "",
            "redis",
            "redis 7",
            "redis 7.0.x",
            "disque 1.0.0",
            "redis 7.0.15, 16 cows",
        ] {
            assert_eq!(ServerCapabilities::parse(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn modules_that_do_not_fit_in_a_record_are_omitted() {
        let mut long = server("redis 7.4.1, 16 databases");
        long.modules = (0..40).map(|n| (format!("module-{n}"), 1)).collect();
        let text = long.to_string();
        assert!(text.len() <= TEXT_BYTES_MAX, "{text}");
        assert!(ServerCapabilities::parse(&text).unwrap().modules.len() > 5);
    }

    #[test]
    fn h17_an_older_server_could_skip_a_newer_servers_commands() {
        let fits = |own: &str, last: &str| server(own).passes_over(&server(last)).is_none();
        // 8.0.6 sends HSETEX where 8.0.2 sent HSET.
        for (newer, older) in [
            ("redis 8.0.6", "redis 8.0.2"),
            ("redis 7.2.0", "redis 7.0.15"),
            ("valkey 9.1.2", "valkey 8.1.8"),
            ("valkey 7.2.5", "redis 7.0.15"),
            ("valkey 9.1.2", "redis 7.2.4"),
        ] {
            assert!(fits(newer, older), "{newer} after {older}");
            assert!(fits(newer, newer));
            assert!(!fits(older, newer), "{older} after {newer}");
        }
        assert!(fits("redis 7.2.4", "valkey 7.2.5"));
        for (a, b) in [
            ("redis 8.2.3", "valkey 8.1.8"),
            ("valkey 9.1.2", "redis 7.4.1"),
            ("other 7.3.6", "redis 7.0.15"),
        ] {
            assert!(!fits(a, b) && !fits(b, a), "{a} and {b}");
        }
    }

    #[test]
    fn h17_a_server_needs_the_databases_and_modules_of_the_last_master() {
        let last = server("redis 7.4.1, 32 databases, module bf 20802");
        let skip_reason = |own: &str| server(own).passes_over(&last);
        let newer = "redis 7.4.1, 64 databases, module bf 20900, module search 1";
        assert_eq!(skip_reason(newer), None);
        for (own, reason) in [
            ("redis 7.4.1, 16 databases, module bf 20802", "`databases 32`"),
            ("redis 7.4.1, 32 databases", "bf 20802"),
            ("redis 7.4.1, 32 databases, module bf 20801", "bf 20802"),
        ] {
            assert!(skip_reason(own).unwrap().contains(reason), "{own}");
        }
    }
}
