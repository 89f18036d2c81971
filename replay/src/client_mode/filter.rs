//! Decides which parts of the stream are not sent to the target server.
//!
//! This module filters by database, command and key prefix. The module `keys` finds a command's keys, and `partial` reduces a command to
//! the included keys. This module does no I/O.
//!
//! The replay stores its position on the target, together with the text of the [`Filter`]. The stored text lets the replay notice a change
//! of the filter. After such a change, the target still lacks the writes that the old filter excluded, and those writes can't be recovered.

pub(crate) mod partial;

use redoubt_types::Db;
use std::collections::BTreeSet;
use std::fmt;

/// The rules that exclude parts of the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The included databases. An empty set includes all.
    pub dbs: BTreeSet<Db>,
    /// The names of the excluded commands, in lower case.
    pub commands: BTreeSet<Vec<u8>>,
    /// The prefixes of the included keys. An empty set includes all.
    pub prefixes: BTreeSet<Vec<u8>>,
    /// Whether PUBLISH and SPUBLISH are applied.
    pub publish: bool,
}

impl Filter {
    /// Whether effects in `db` are applied.
    pub(crate) fn has_db(&self, db: Db) -> bool {
        self.dbs.is_empty() || self.dbs.contains(&db)
    }

    /// Whether the key of this name is included.
    pub(crate) fn has_key(&self, name: &[u8]) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Whether the command of this name is excluded.
    pub(crate) fn skips(&self, name: &[u8]) -> bool {
        let is_command = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
        if !self.publish && (is_command("PUBLISH") || is_command("SPUBLISH")) {
            return true;
        }
        !self.commands.is_empty() && self.commands.contains(&name.to_ascii_lowercase())
    }
}

/// Formats the rules that decide which data the target gets. The text has no spaces. It omits `publish`, because published messages are not
/// stored data.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.dbs.is_empty() && self.commands.is_empty() && self.prefixes.is_empty() {
            return f.write_str("none");
        }
        let dbs = self.dbs.iter().map(|db| format!("only-db:{db}"));
        let commands = self
            .commands
            .iter()
            .map(|name| format!("skip-command:{}", name.escape_ascii()));
        let prefixes = self
            .prefixes
            .iter()
            .map(|prefix| format!("only-prefix:{}", word(prefix)));
        f.write_str(&dbs.chain(commands).chain(prefixes).collect::<Vec<_>>().join(","))
    }
}

/// Escapes a name so that it has no spaces or commas. Different names stay different.
fn word(name: &[u8]) -> String {
    let is_safe = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b',' | b'%');
    let escaped = |byte: &u8| match is_safe(byte) {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02x}"),
    };
    name.iter().map(escaped).collect()
}

/// Parses the value of `--only-prefix`.
///
/// # Errors
/// When the value is empty, or has a `*`, `?` or `[` without a backslash before it. Such a pattern would silently match no key.
pub fn parse_prefix(text: &str) -> Result<String, String> {
    let mut prefix = String::new();
    for c in text.chars() {
        if matches!(c, '*' | '?' | '[') {
            if !prefix.ends_with('\\') {
                return Err(format!(
                    "a prefix is no pattern: write '{prefix}'. If the keys really have a {c}, write it as \\{c}"
                ));
            }
            prefix.pop();
        }
        prefix.push(c);
    }
    match prefix.is_empty() {
        true => Err("a prefix can't be empty".to_owned()),
        false => Ok(prefix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_no_pattern() {
        for pattern in ["user:*", "user:?", "user:[12]"] {
            assert!(parse_prefix(pattern).unwrap_err().contains("write 'user:'"));
        }
        assert_eq!(parse_prefix(r"a\*\?\[1]\b").unwrap(), r"a*?[1]\b");
    }

    #[test]
    fn the_filters_text_lists_its_rules() {
        assert_eq!(Filter::default().to_string(), "none");
        let filter = Filter {
            dbs: [Db::new(2), Db::new(0)].into(),
            commands: [b"flushall".to_vec()].into(),
            prefixes: [b"app:".to_vec(), "ü, %".as_bytes().to_vec()].into(),
            publish: true,
        };
        let all = "only-db:0,only-db:2,skip-command:flushall,only-prefix:app:,only-prefix:%c3%bc%2c%20%25";
        assert_eq!(filter.to_string(), all);
        assert!(filter.has_key(b"app:1") && !filter.has_key(b"ap") && Filter::default().has_key(b"ap"));
    }
}
