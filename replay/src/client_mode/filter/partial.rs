//! Reduces a command to its effect on the keys that the filter includes.
//!
//! The included keys always hold the same data as on the master. A command that names only included keys stays unchanged, and a command
//! that names only excluded keys is dropped. A command that names both kinds is rewritten, if its effect on the included keys does not
//! depend on the excluded keys. If an included key's new value depends on an excluded key, no correct rewrite exists, and the replay stops
//! before the command. This module is pure.

use redoubt_resp::command_table::Key;
use std::borrow::Cow;

/// The replacement that is sent for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Narrowed<'a> {
    /// The command itself.
    Whole,
    /// Nothing.
    Nothing,
    /// This replacement command.
    Replacement(Vec<Cow<'a, [u8]>>),
}

/// The error when an included key's new value depends on an excluded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DependsOnExcludedKey;

/// Reduces the command `args` to its effect on the keys for which `is_included` returns true. `keys` lists all keys that the command names.
/// The command must have succeeded on the master, which is true of every command in the replication stream.
///
/// # Errors
/// When an included key's new value depends on an excluded key.
pub(crate) fn narrowed<'a>(
    args: &[&'a [u8]],
    keys: &[Key<'a>],
    is_included: impl Fn(&[u8]) -> bool,
) -> Result<Narrowed<'a>, DependsOnExcludedKey> {
    let included_count = keys.iter().filter(|key| is_included(key.name)).count();
    if included_count == keys.len() {
        return Ok(Narrowed::Whole);
    }
    if included_count == 0 {
        return Ok(Narrowed::Nothing);
    }
    let name = args[0].to_ascii_uppercase();
    let (first, first_is_included) = (args[1], is_included(args[1]));
    let replacement: Vec<&[u8]> = match &*name {
        b"DEL" | b"UNLINK" => {
            let kept = args[1..].iter().copied().filter(|key| is_included(key));
            std::iter::once(args[0]).chain(kept).collect()
        }
        b"MSET" | b"MSETNX" => {
            let kept = args[1..].chunks(2).filter(|pair| is_included(pair[0]));
            std::iter::once(args[0]).chain(kept.flatten().copied()).collect()
        }
        b"MSETEX" => {
            let (pairs, options) = args[2..]
                .split_at_checked(2 * keys.len())
                .ok_or(DependsOnExcludedKey)?;
            let kept = pairs
                .chunks(2)
                .filter(|pair| is_included(pair[0]))
                .flatten()
                .chain(options);
            let count = Cow::Owned(included_count.to_string().into_bytes());
            let kept = kept.map(|arg| Cow::Borrowed(*arg));
            return Ok(Narrowed::Replacement(
                [Cow::Borrowed(args[0]), count].into_iter().chain(kept).collect(),
            ));
        }
        // These commands move data between an included key and an excluded key. Removing the data from the included key does not depend on
        // the excluded key. SMOVE can also be rewritten when it adds to the included key, because the command names the member.
        b"RENAME" | b"RENAMENX" if first_is_included => vec![b"DEL", first],
        b"RPOPLPUSH" | b"BRPOPLPUSH" if first_is_included => vec![b"RPOP", first],
        b"LMOVE" | b"BLMOVE" if first_is_included => {
            let from_left = args.get(3).is_some_and(|end| end.eq_ignore_ascii_case(b"LEFT"));
            vec![if from_left { b"LPOP" } else { b"RPOP" }, first]
        }
        b"SMOVE" if first_is_included => [&[&b"SREM"[..], first], &args[3..]].concat(),
        b"SMOVE" => [&[&b"SADD"[..]], &args[2..]].concat(),
        _ if keys.iter().any(|key| key.is_written && is_included(key.name)) => {
            return Err(DependsOnExcludedKey);
        }
        _ => return Ok(Narrowed::Nothing),
    };
    Ok(Narrowed::Replacement(
        replacement.into_iter().map(Cow::Borrowed).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_mode::sample_commands::keys;

    /// Narrows `command` to the keys that begin with `in`.
    fn narrow_text(command: &str) -> Result<String, DependsOnExcludedKey> {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let keys = keys().keys_of(&args).unwrap();
        let narrowed = narrowed(&args, &keys, |key| key.starts_with(b"in"))?;
        Ok(match narrowed {
            Narrowed::Whole => command.to_owned(),
            Narrowed::Nothing => String::new(),
            Narrowed::Replacement(args) => String::from_utf8(args.join(&b' ')).unwrap(),
        })
    }

    #[test]
    fn a_command_keeps_only_its_effect_on_included_keys() {
        for (command, expected) in [
            ("SET in1 v", "SET in1 v"),
            ("SET out in1", ""),
            ("FLUSHALL", "FLUSHALL"),
            ("DEL out in1 in2 other", "DEL in1 in2"),
            ("MSET in1 out out in2 in3 3", "MSET in1 out in3 3"),
            ("MSETEX 3 in1 1 out 2 in2 3 PXAT 9", "MSETEX 2 in1 1 in2 3 PXAT 9"),
            ("RENAME in1 in2", "RENAME in1 in2"),
            ("RENAME in1 out", "DEL in1"),
            ("COPY in1 out", ""),
            ("LMOVE in1 out LEFT RIGHT", "LPOP in1"),
            ("lmove in1 out right left", "RPOP in1"),
            ("SMOVE in1 out m", "SREM in1 m"),
            ("SMOVE out in1 m", "SADD in1 m"),
            ("SUNIONSTORE out in1 in2", ""),
            ("SUNIONSTORE in1 in2 in3", "SUNIONSTORE in1 in2 in3"),
            ("SORT in1 BY in_* STORE in2", "SORT in1 BY in_* STORE in2"),
            ("SORT in1 BY w_* STORE out", ""),
        ] {
            assert_eq!(narrow_text(command).as_deref(), Ok(expected), "{command}");
        }
    }

    #[test]
    fn a_write_that_depends_on_an_excluded_key_is_refused() {
        for command in [
            "RENAME out in1",
            "COPY out in1 REPLACE",
            "LMOVE out in1 LEFT LEFT",
            "SUNIONSTORE in1 in2 out",
            "ZUNIONSTORE in1 2 out in2",
            "GEORADIUS out 1 2 3 km STORE in1",
            "SORT in1 BY w_* STORE in2",
            "SORT in1 GET i*x STORE in2",
        ] {
            assert_eq!(narrow_text(command), Err(DependsOnExcludedKey), "{command}");
        }
    }
}
