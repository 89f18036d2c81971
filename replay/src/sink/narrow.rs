//! Reduces a command to its effect on the keys that the filter includes.
//!
//! The included keys always hold the same data as on the master. A command with only included keys stays unchanged, and a command with only
//! excluded keys is dropped. A command with both is rewritten if its effect on the included keys is independent of the others. If an
//! included key's new value depends on an excluded key, no correct rewrite exists, and the replay stops before the command. This module is
//! pure.

use super::keys::Key;
use std::borrow::Cow;

/// What to send in place of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Narrowed<'a> {
    /// The command itself.
    Whole,
    /// Nothing.
    Nothing,
    /// This replacement command.
    Instead(Vec<Cow<'a, [u8]>>),
}

/// The error when an included key's new value depends on an excluded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Depends;

/// Reduces the command `args`, which names `keys`, to the keys that `has` includes. It relies on the command having succeeded on the
/// master, as every effect in the stream has.
///
/// # Errors
/// When an included key's new value depends on an excluded key.
pub(super) fn narrowed<'a>(
    args: &[&'a [u8]],
    keys: &[Key<'a>],
    has: impl Fn(&[u8]) -> bool,
) -> Result<Narrowed<'a>, Depends> {
    let within = keys.iter().filter(|key| has(key.name)).count();
    if within == keys.len() {
        return Ok(Narrowed::Whole);
    }
    if within == 0 {
        return Ok(Narrowed::Nothing);
    }
    let name = args[0].to_ascii_uppercase();
    let (first, first_is_in) = (args[1], has(args[1]));
    let instead: Vec<&[u8]> = match &*name {
        b"DEL" | b"UNLINK" => {
            let kept = args[1..].iter().copied().filter(|key| has(key));
            std::iter::once(args[0]).chain(kept).collect()
        }
        b"MSET" | b"MSETNX" => {
            let kept = args[1..].chunks(2).filter(|pair| has(pair[0]));
            std::iter::once(args[0]).chain(kept.flatten().copied()).collect()
        }
        b"MSETEX" => {
            let (pairs, options) = args[2..].split_at_checked(2 * keys.len()).ok_or(Depends)?;
            let kept = pairs
                .chunks(2)
                .filter(|pair| has(pair[0]))
                .flatten()
                .chain(options);
            let count = Cow::Owned(within.to_string().into_bytes());
            let kept = kept.map(|arg| Cow::Borrowed(*arg));
            return Ok(Narrowed::Instead(
                [Cow::Borrowed(args[0]), count].into_iter().chain(kept).collect(),
            ));
        }
        // Removing data from an included key does not depend on the excluded key. Adding a member that the command names does not either.
        b"RENAME" | b"RENAMENX" if first_is_in => vec![b"DEL", first],
        b"RPOPLPUSH" | b"BRPOPLPUSH" if first_is_in => vec![b"RPOP", first],
        b"LMOVE" | b"BLMOVE" if first_is_in => {
            let from_left = args.get(3).is_some_and(|end| end.eq_ignore_ascii_case(b"LEFT"));
            vec![if from_left { b"LPOP" } else { b"RPOP" }, first]
        }
        b"SMOVE" if first_is_in => [&[&b"SREM"[..], first], &args[3..]].concat(),
        b"SMOVE" => [&[&b"SADD"[..]], &args[2..]].concat(),
        _ if keys.iter().any(|key| key.is_written && has(key.name)) => return Err(Depends),
        _ => return Ok(Narrowed::Nothing),
    };
    Ok(Narrowed::Instead(
        instead.into_iter().map(Cow::Borrowed).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::super::keys::tests::keys;
    use super::*;

    /// Narrows `command` to the keys that begin with `in`.
    fn of(command: &str) -> Result<String, Depends> {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let keys = keys().named(&args).unwrap();
        let narrowed = narrowed(&args, &keys, |key| key.starts_with(b"in"))?;
        Ok(match narrowed {
            Narrowed::Whole => command.to_owned(),
            Narrowed::Nothing => String::new(),
            Narrowed::Instead(args) => String::from_utf8(args.join(&b' ')).unwrap(),
        })
    }

    #[test]
    fn what_happens_to_keys_that_are_in_is_all_that_is_left() {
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
            assert_eq!(of(command).as_deref(), Ok(expected), "{command}");
        }
    }

    #[test]
    fn what_depends_on_a_key_that_is_not_there_is_never_applied() {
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
            assert_eq!(of(command), Err(Depends), "{command}");
        }
    }
}
