//! Decides whether a server would execute the journal's commands in the same way as the server that wrote them (H17).
//!
//! If a command from its master fails, a stock replica skips the command and still advances its offset. A command fails if the replica's
//! version is too old to know it, if it selects a database that the replica lacks, or if it needs a module that the replica lacks. The
//! journal therefore records a description of each server that becomes master. A server that could skip a command is neither promoted nor
//! used for compaction.

use crate::info::{Flavor, ServerInfo};
use std::fmt;
use std::ops::Range;

/// A release's major, minor and patch number.
type Version = (u32, u32, u32);

/// The maximum length of a server's description. A journal node refuses a session record with a longer description.
const TEXT_BYTES_MAX: usize = 256;
/// The first RDB versions that only one of the two products reads.
const REDIS_RDB_SINCE: u32 = 12;
const VALKEY_RDB_SINCE: u32 = 80;
/// These modules are parts of a server's release, and write no data outside their keys.
pub const BUILT_IN_MODULES: &[&str] = &["vectorset", "lua"];
/// Each row has a product, the first release of a series that misreads some listpacks of other releases, and the release that mends it
/// (redis#16099, valkey#4819). These releases give an entry of 16,383 bytes a shorter backward length, and assume that form when they read.
const MISREADS_LISTPACKS: [(Flavor, Range<Version>); 3] = [
    (Flavor::Redis, (8, 8, 0)..(8, 8, 5)),
    (Flavor::Redis, (8, 10, 0)..(8, 10, 4)),
    (Flavor::Valkey, (9, 1, 0)..(9, 1, 3)),
];

/// A server's capabilities, as a session record describes them: `redis 7.4.1, 16 databases, module bf 20802`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCapabilities {
    flavor: Flavor,
    version: Version,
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

/// Returns the RDB version that a release writes, or `None` if the release is newer than every tested one.
fn tested_rdb_version(flavor: Flavor, (major, minor, _): Version) -> Option<u32> {
    include_str!("compatibility/releases.txt")
        .lines()
        .find_map(|line| {
            let row = line.strip_prefix(flavor_name(flavor))?;
            let mut numbers = row.split([' ', '.']).filter_map(|number| number.parse().ok());
            let (release, rdb_version) = ((numbers.next()?, numbers.next()?), numbers.next()?);
            ((major, minor) <= release).then_some(rdb_version)
        })
}

/// Whether Redoubt's tests run the release of `server`, or a later one. An untested release gets the most careful treatment.
pub fn is_tested(server: &ServerInfo) -> bool {
    tested_rdb_version(server.flavor, server.version).is_some()
}

/// Whether the server `old` can't take over once `new` has served. Both are descriptions such as `redis 7.4.1, 16 databases`. The result is
/// false if one of them names no version.
pub fn is_older(old: &str, new: &str) -> bool {
    let servers = ServerCapabilities::parse(old).zip(ServerCapabilities::parse(new));
    servers.is_some_and(|(old, new)| old.is_older_than(&new))
}

/// Returns a sentence for the user, if the server `new` would misread some values that the server `old` has stored (H24). The sentence
/// names the release that mends the fault. Both arguments are descriptions, as for [`is_older`].
pub fn misread_values(old: &str, new: &str) -> Option<String> {
    let (old, new) = ServerCapabilities::parse(old).zip(ServerCapabilities::parse(new))?;
    let mended = new.release_with_mended_listpacks()?;
    old.release_with_mended_listpacks().is_none().then(|| {
        format!(
            "A list or stream value of exactly 16,378 bytes from {} crashes {}, or keeps it from loading its data, and {} mends that",
            old.name(),
            new.name(),
            mended.name()
        )
    })
}

/// Whether two servers print the same rules of a user in the same words. Both arguments are descriptions, as for [`is_older`]. The result
/// is true if one of them names no version.
///
/// Redis 7.0 computes its own list of commands, Valkey 9.1.0 adds `alldbs`, and Valkey 9.1.2 drops `skip-sanitize-payload`.
pub fn lists_users_alike(one: &str, other: &str) -> bool {
    let has_common_words = |server: &ServerCapabilities| match server.flavor {
        _ if tested_rdb_version(server.flavor, server.version).is_none() => false,
        Flavor::Valkey => server.version < (9, 1, 0),
        Flavor::Redis | Flavor::Other => server.version >= (7, 2, 0),
    };
    let servers = ServerCapabilities::parse(one).zip(ServerCapabilities::parse(other));
    servers.is_none_or(|(one, other)| {
        one.name() == other.name() || (has_common_words(&one) && has_common_words(&other))
    })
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

    /// Returns the first later release that reads all listpacks, or `None` if this release does.
    fn release_with_mended_listpacks(&self) -> Option<ServerCapabilities> {
        let mut rows = MISREADS_LISTPACKS.into_iter();
        let (_, releases) = rows.find(|(flavor, it)| *flavor == self.flavor && it.contains(&self.version))?;
        Some(ServerCapabilities {
            version: releases.end,
            ..self.clone()
        })
    }

    /// Whether this server is known to refuse an RDB file of this version (H24).
    pub fn refuses_rdb(&self, version: u32) -> bool {
        let is_foreign = match self.flavor {
            Flavor::Redis => version >= VALKEY_RDB_SINCE,
            Flavor::Valkey => (REDIS_RDB_SINCE..VALKEY_RDB_SINCE).contains(&version),
            Flavor::Other => false,
        };
        is_foreign || tested_rdb_version(self.flavor, self.version).is_some_and(|own| version > own)
    }

    /// Whether this server may refuse an RDB file of this version that `writer` has written. Nothing is known about an untested release, so
    /// every later release may have another format.
    pub fn may_refuse_rdb_of(&self, writer: &ServerInfo, version: u32) -> bool {
        let is_earlier = (self.version.0, self.version.1) < (writer.version.0, writer.version.1);
        self.refuses_rdb(version) || (is_earlier && tested_rdb_version(self.flavor, self.version).is_none())
    }

    /// Returns a module that `master` lacks or has in an older version. A module may write its own data into each RDB, and a server exits
    /// when it meets data that none of its modules reads (H24).
    pub fn newer_module(&self, master: &ServerCapabilities) -> Option<String> {
        // The description of `master` may have had no room for its last modules.
        let own = ServerCapabilities::parse(&self.to_string())?.modules;
        let is_newer = |(name, version): &&(String, u64)| {
            !BUILT_IN_MODULES.contains(&&**name)
                && !master.modules.iter().any(|(n, v)| n == name && v >= version)
        };
        let (name, version) = own.iter().find(is_newer)?;
        Some(format!("{name} {version}"))
    }

    /// Whether this server's product or version could lack a command of `other`. It can't take over once `other` has served.
    pub(crate) fn is_older_than(&self, other: &ServerCapabilities) -> bool {
        if self.flavor == other.flavor {
            return self.version < other.version;
        }
        // Valkey forked from Redis 7.2. Each product understands a stream that the other product wrote with version 7.2 or older.
        let is_common = other.flavor != Flavor::Other && (other.version.0, other.version.1) <= (7, 2);
        let understands_stream = match self.flavor {
            Flavor::Redis => self.version >= (7, 2, 0),
            Flavor::Valkey => true,
            Flavor::Other => false,
        };
        !(is_common && understands_stream)
    }

    /// Returns the reason why this server could skip a command from the journal, or `None` if it would execute all commands. `last` is the
    /// server that last wrote to the journal.
    pub fn passes_over(&self, last: &ServerCapabilities) -> Option<String> {
        if self.is_older_than(last) {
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
    fn h24_an_extra_or_newer_module_could_write_data_that_the_master_cannot_read() {
        let with = |modules: &str| server(&format!("redis 8.2.3, 16 databases{modules}"));
        let newer = |own: &str, master: &str| with(own).newer_module(&with(master));
        assert_eq!(newer(", module bf 2", "").as_deref(), Some("bf 2"));
        assert_eq!(newer(", module bf 2", ", module bf 1").as_deref(), Some("bf 2"));
        assert_eq!(newer(", module bf 2", ", module bf 2, module search 1"), None);
        assert_eq!(newer(", module vectorset 1", ""), None);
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
    fn h24_a_server_refuses_the_rdb_versions_of_later_releases_and_of_the_other_product() {
        for (name, newest, refused) in [
            ("redis 7.0.15", 10, 11),
            ("redis 7.4.1", 12, 13),
            ("redis 8.4.0", 13, 14),
            ("redis 8.8.1", 14, 15),
            ("redis 8.10.0", 15, 80),
            ("valkey 7.2.5", 11, 12),
            ("valkey 8.1.8", 11, 80),
            ("valkey 9.1.2", 80, 81),
            ("valkey 9.2.0", 81, 12),
        ] {
            assert!(
                !server(name).refuses_rdb(newest) && server(name).refuses_rdb(refused),
                "{name}"
            );
        }
    }

    #[test]
    fn h24_an_untested_release_may_refuse_the_files_of_every_later_release() {
        let may_refuse = |own: &str, writer: &str, version| {
            let info = format!("run_id:{}\r\nredis_version:{writer}", "a".repeat(40));
            server(own).may_refuse_rdb_of(&crate::info::parse_server(info.as_bytes()).unwrap(), version)
        };
        assert!(may_refuse("redis 8.10.0", "8.12.0", 16));
        assert!(!may_refuse("redis 8.10.0", "8.10.3", 15));
        assert!(!may_refuse("redis 7.4.1", "8.2.3", 12));
    }

    #[test]
    fn h24_a_release_that_misreads_listpacks_is_named_with_its_mend() {
        for (old, new, mended) in [
            (
                "redis 7.0.15, 16 databases",
                "redis 8.8.0, 16 databases",
                "redis 8.8.5",
            ),
            ("redis 8.6.2", "redis 8.8.4", "redis 8.8.5"),
            ("redis 8.8.5", "redis 8.10.3", "redis 8.10.4"),
            ("redis 7.2.4", "valkey 9.1.0", "valkey 9.1.3"),
            ("valkey 9.0.3", "valkey 9.1.2", "valkey 9.1.3"),
        ] {
            let sentence = misread_values(old, new).unwrap();
            assert!(sentence.ends_with(&format!("{mended} mends that")), "{sentence}");
            assert_eq!(misread_values(old, mended), None);
            assert_eq!(misread_values(new, mended), None);
            assert_eq!(misread_values(new, new), None);
        }
        assert_eq!(misread_values("redis 8.8.0", "redis 8.10.0"), None);
        assert_eq!(misread_values("", "redis 8.8.0"), None);
    }

    #[test]
    fn only_some_releases_list_users_alike() {
        for (one, other, is_alike) in [
            ("redis 7.0.15, 16 databases", "redis 7.0.15, 32 databases", true),
            ("redis 7.2.4", "redis 8.8.0", true),
            ("redis 7.2.4", "valkey 9.0.3", true),
            ("", "valkey 9.1.0", true),
            ("redis 7.0.15", "redis 7.2.4", false),
            ("valkey 8.1.8", "valkey 9.1.0", false),
            ("valkey 9.1.1", "valkey 9.1.2", false),
            ("redis 8.8.0", "redis 99.0.0", false),
        ] {
            let both_ways = [lists_users_alike(one, other), lists_users_alike(other, one)];
            assert_eq!(both_ways, [is_alike; 2], "{one} and {other}");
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
