//! Reads a user's rights from the reply to `ACL GETUSER`. The server still decides about every command, so this module only predicts.
//!
//! It ignores the user's selectors and the rules for a command's first argument. They only add rights.

use super::glob;
use redoubt_resp::reply::Value;

/// The rights that a user certainly has. The default has none.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    /// Rules such as `+@all -@dangerous +sort`. A later rule overrides an earlier one.
    commands: Vec<u8>,
    /// Rules such as `~app:* %R~shared:*`.
    keys: Vec<u8>,
}

impl Rights {
    pub(crate) fn of(user: &Value) -> Self {
        let text = |name| user.field(name).and_then(Value::as_bytes);
        // A selector may allow a command in a database in which the other rules allow nothing.
        let selectors = user.field("selectors").and_then(Value::as_array);
        if text("databases").is_some_and(|rule| rule != b"alldbs")
            && selectors.is_some_and(|it| !it.is_empty())
        {
            return Rights::default();
        }
        Rights {
            commands: text("commands").unwrap_or_default().to_vec(),
            keys: text("keys").unwrap_or_default().to_vec(),
        }
    }

    /// Whether the user may run the command or subcommand `name`, which is in these `categories`, such as `@write`.
    pub(crate) fn may_run(&self, name: &str, categories: &[String]) -> bool {
        let subjects = || {
            [name, name.split('|').next().unwrap_or(name), "@all"]
                .into_iter()
                .chain(categories.iter().map(String::as_str))
        };
        let last = words(&self.commands)
            .rfind(|rule| subjects().any(|subject| rule[1..].eq_ignore_ascii_case(subject.as_bytes())));
        last.is_some_and(|rule| rule[0] == b'+')
    }

    /// Whether the user may both read and write `key`, as it must for the key of a script.
    pub(crate) fn may_read_and_write(&self, key: &[u8]) -> bool {
        let mut patterns = words(&self.keys).filter_map(|rule| rule.strip_prefix(b"~"));
        patterns.any(|pattern| glob::matches(pattern, key))
    }
}

fn words(rules: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    rules.split(|byte| *byte == b' ').filter(|rule| !rule.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(commands: &str, keys: &str) -> Rights {
        let fields = ["commands", commands, "keys", keys].map(|text| Value::Bulk(text.to_owned().into()));
        Rights::of(&Value::Array(fields.into()))
    }

    #[test]
    fn the_last_rule_for_a_command_decides() {
        for (rules, is_allowed) in [
            ("+@all", true),
            ("+@all -@scripting", false),
            ("+@all -@scripting +eval -evalsha", true),
            ("-@all +eval -@slow", false),
            ("-@all +@slow -@write", true),
            ("-@all +eval|x +eval_ro", false),
            ("", false),
        ] {
            let categories = ["@slow", "@scripting"].map(String::from);
            assert_eq!(
                rights(rules, "").may_run("eval", &categories),
                is_allowed,
                "{rules}"
            );
        }
        assert!(!Rights::of(&Value::Null).may_run("eval", &[]));
    }

    #[test]
    fn a_key_needs_a_pattern_for_reads_and_writes() {
        let rights = rights("+@all", "%R~r* ~a:* %W~w*");
        assert!(rights.may_read_and_write(b"a:1"));
        assert!(
            ["r", "w", "a"]
                .iter()
                .all(|key| !rights.may_read_and_write(key.as_bytes()))
        );
    }
}
