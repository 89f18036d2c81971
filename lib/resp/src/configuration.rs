//! Says how Redoubt treats each parameter and directive of a server. `configuration/parameters.txt` is the table.
//!
//! [`class_of`] looks a name up. [`Lines`] holds the values that must match on all servers of a journal.

mod lines;

pub use lines::{Difference, Lines, NewName, Renames};

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// An unlisted parameter stays local if its name has one of these words. Such a parameter describes a host, or holds a secret in the clear.
const LOCAL_WORDS: &str = "addr address announce appendonly auth bind cpulist dir host hostname ip masterauth masteruser pass passwd \
                           password path port primaryauth primaryuser rdma secret socket tls token zone";
/// An unlisted parameter also stays local if its name begins or ends with one of these texts.
const LOCAL_AFFIXES: &str = "file filename dirname unixsocket protected-mode locale oom-score proc-title propagation-error rdb-version";
/// The prefixes of the unlisted parameters that are Redoubt's own.
const OWN_PREFIXES: &str = "repl slave min-replicas min-slaves cluster-";

static TABLE: LazyLock<BTreeMap<&str, Parameter>> = LazyLock::new(|| {
    let (mut table, mut class) = (BTreeMap::new(), Class::Local);
    for line in include_str!("configuration/parameters.txt").lines() {
        match line {
            "[must-match]" => class = Class::MustMatch,
            "[kept]" => class = Class::Kept,
            "[own]" => class = Class::Own,
            "[local]" => class = Class::Local,
            _ if line.is_empty() || line.starts_with('#') => {}
            _ => {
                let (name, defaults) = line
                    .split_once('=')
                    .map_or((line, None), |(name, it)| (name, Some(it)));
                let parameter = Parameter {
                    class,
                    is_set_by_cells: name.starts_with('!'),
                    shapes_data: name.starts_with('*'),
                    defaults,
                };
                table.insert(name.trim_start_matches(['!', '*']), parameter);
            }
        }
    }
    table
});

/// Where the value of a parameter or directive comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The journal keeps the value, and gives it to every server.
    Kept,
    /// Only a restart changes the value, so every server's configuration must have it.
    MustMatch,
    /// Each server has a value of its own.
    Local,
    /// The parameter controls replication or cluster mode, which Redoubt manages.
    Own,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Where its value comes from.
    pub class: Class,
    /// Whether a cell has another value than the server's default, unless the journal keeps one.
    pub is_set_by_cells: bool,
    /// Whether the value decides how a write is stored. A scratch server needs such a value too.
    pub shapes_data: bool,
    defaults: Option<&'static str>,
}

impl Parameter {
    /// Returns the row of `name`, which must be in lower case. The parameters of modules and of later servers have none.
    pub fn listed(name: &str) -> Option<Parameter> {
        TABLE.get(name).copied()
    }

    /// Returns the value on a stock server. A local parameter, and an older name of another parameter, have none.
    pub fn default_value(&self, is_valkey: bool) -> Option<&'static str> {
        let defaults = self.defaults?;
        let (of_redis, of_valkey) = defaults.split_once('|').unwrap_or((defaults, defaults));
        Some(if is_valkey { of_valkey } else { of_redis })
    }
}

/// Returns the class of `name`, which must be in lower case. The words of an unlisted name decide its class.
pub fn class_of(name: &str) -> Class {
    // `CONFIG GET` would take other characters for a pattern.
    let is_local_word = |word: &str| {
        !word.bytes().all(|b| b.is_ascii_alphanumeric()) || LOCAL_WORDS.split(' ').any(|local| local == word)
    };
    let has_affix = |affix| name.starts_with(affix) || name.ends_with(affix);
    match Parameter::listed(name) {
        Some(parameter) => parameter.class,
        None if name.split(['-', '_', '.']).any(is_local_word) => Class::Local,
        None if LOCAL_AFFIXES.split(' ').any(has_affix) => Class::Local,
        None if OWN_PREFIXES.split(' ').any(|prefix| name.starts_with(prefix)) => Class::Own,
        None => Class::Kept,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_and_then_the_words_of_a_name_decide_its_class() {
        for (class, names) in [
            (Class::Kept, "maxmemory lua-time-limit user bf-error-rate"),
            (Class::MustMatch, "databases rename-command loadmodule"),
            (
                Class::Own,
                "repl-timeout min-slaves-to-write repl-of-a-later-server",
            ),
            (
                Class::Local,
                "bind io-threads include masterauth ldap.search_bind_passwd later-logfile max*",
            ),
        ] {
            for name in names.split(' ') {
                assert_eq!(class_of(name), class, "{name}");
            }
        }
    }

    #[test]
    fn a_default_depends_on_the_product() {
        let default = |name, is_valkey| Parameter::listed(name).unwrap().default_value(is_valkey);
        assert_eq!(default("lazyfree-lazy-expire", false), Some("no"));
        assert_eq!(default("lazyfree-lazy-expire", true), Some("yes"));
        assert_eq!(default("save", true), Some("3600 1 300 100 60 10000"));
        assert_eq!(default("lua-time-limit", false), None);
    }
}
