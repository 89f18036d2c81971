//! Finds the keys among a command's arguments, using the target's reply to `COMMAND`.
//!
//! That reply holds key specifications since Redis 7.0. The specification of `SORT` locates only the first key, because the other keys can
//! be at any position, or are built from the sorted elements. So this module parses `SORT` itself.
//!
//! The module never returns only some of a command's keys. If the server does not describe a command, the result is "unknown keys", and
//! never "no keys". This module is pure.

use redoubt_resp::reply::Value;
use std::collections::BTreeMap;

/// A key that a command names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key<'a> {
    /// The key's name. If a pattern of `SORT` stands for many keys, this is the prefix that they share.
    pub(crate) name: &'a [u8],
    /// Whether the command may change it.
    pub(crate) is_written: bool,
}

/// Where keys begin among the arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
enum BeginSearch {
    At(usize),
    /// After this keyword. The search starts at this index, and runs backwards from the end if the index is negative.
    AfterKeyword(String, i64),
}

/// How to find the keys once their beginning is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FindKeys {
    /// The keys run up to index `last`. A negative `last` counts from the end of the arguments, and any other `last` counts from the first
    /// key. If `limit` is above 1, only the first 1/`limit` of the remaining arguments are considered. For example, a `limit` of 2 means
    /// the first half.
    Range { last: i64, step: usize, limit: i64 },
    /// An argument gives the number of keys.
    Counted {
        number: usize,
        first: usize,
        step: usize,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeySpec {
    begin: BeginSearch,
    find: FindKeys,
    is_written: bool,
}

/// The key specifications of the target's commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySpecs {
    /// The specifications by lower-case command name. A subcommand is named like `xgroup|create`. `None` means that the keys can't be
    /// determined from the arguments.
    commands: BTreeMap<String, Option<Vec<KeySpec>>>,
}

impl KeySpecs {
    /// Parses the reply to `COMMAND`.
    pub(crate) fn from_command_reply(reply: &Value) -> Self {
        let mut keys = KeySpecs::default();
        for command in reply.as_array().unwrap_or_default() {
            keys.add(command);
        }
        keys
    }

    fn add(&mut self, command: &Value) {
        let fields = command.as_array().unwrap_or_default();
        let array = |at: usize| fields.get(at).and_then(Value::as_array).unwrap_or_default();
        let subcommands = array(9);
        if !subcommands.is_empty() {
            return subcommands.iter().for_each(|c| self.add(c));
        }
        let Some(name) = fields.first().and_then(Value::as_str) else {
            return;
        };
        let specifications = array(8);
        // Servers before 7.0 have no key specifications, even for commands with keys.
        let has_specifications =
            fields.len() > 8 && (!specifications.is_empty() || !has_flag(array(2), "movablekeys"));
        let specs = specifications
            .iter()
            .filter(|spec| !is_not_a_key(spec))
            .map(parse_key_spec);
        let specs = has_specifications.then(|| specs.collect()).flatten();
        self.commands.insert(name.to_ascii_lowercase(), specs);
    }

    /// Returns the keys of the command `args`, or `None` if they are unknown.
    pub(crate) fn keys_of<'a>(&self, args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
        let name = std::str::from_utf8(args.first()?).ok()?.to_ascii_lowercase();
        if name == "sort" {
            return sort_keys(args);
        }
        let subcommand = || {
            let name = format!("{name}|{}", std::str::from_utf8(args.get(1)?).ok()?);
            self.commands.get(&name.to_ascii_lowercase())
        };
        let specs = self.commands.get(&name).or_else(subcommand)?.as_ref()?;
        let mut keys = Vec::new();
        for spec in specs {
            spec.find(args, &mut keys)?;
        }
        Some(keys)
    }
}

fn has_flag(flags: &[Value], name: &str) -> bool {
    let mut flags = flags.iter().filter_map(Value::as_str);
    flags.any(|flag| flag.eq_ignore_ascii_case(name))
}

fn flags(specification: &Value) -> &[Value] {
    let flags = specification.field("flags").and_then(Value::as_array);
    flags.unwrap_or_default()
}

/// Whether the specification describes an argument that is not a key, such as a channel.
fn is_not_a_key(specification: &Value) -> bool {
    has_flag(flags(specification), "not_key")
}

/// Parses a key specification. Returns `None` if the specification is not enough to find all the keys that it describes.
fn parse_key_spec(specification: &Value) -> Option<KeySpec> {
    let part = |name: &str| {
        let part = specification.field(name)?;
        Some((part.field("type")?.as_str()?, part.field("spec")?))
    };
    let number = |spec: &Value, name: &str| spec.field(name)?.as_int();
    let index = |spec: &Value, name: &str| usize::try_from(number(spec, name)?).ok();
    let flags = flags(specification);
    if has_flag(flags, "incomplete") {
        return None;
    }
    let begin = match part("begin_search")? {
        ("index", spec) => BeginSearch::At(index(spec, "index")?),
        ("keyword", spec) => {
            let word = spec.field("keyword")?.as_str()?;
            BeginSearch::AfterKeyword(word.to_owned(), number(spec, "startfrom")?)
        }
        _ => return None,
    };
    let find = match part("find_keys")? {
        ("range", spec) => FindKeys::Range {
            last: number(spec, "lastkey")?,
            step: index(spec, "keystep")?,
            limit: number(spec, "limit")?,
        },
        ("keynum", spec) => FindKeys::Counted {
            number: index(spec, "keynumidx")?,
            first: index(spec, "firstkey")?,
            step: index(spec, "keystep")?,
        },
        _ => return None,
    };
    let is_written = !has_flag(flags, "RO");
    Some(KeySpec {
        begin,
        find,
        is_written,
    })
}

impl KeySpec {
    /// Adds the keys that this specification locates. Returns `None` if the arguments are malformed.
    fn find<'a>(&self, args: &[&'a [u8]], out: &mut Vec<Key<'a>>) -> Option<()> {
        let count = i64::try_from(args.len()).ok()?;
        let begin = match &self.begin {
            BeginSearch::At(begin) => *begin,
            BeginSearch::AfterKeyword(word, from) => {
                let is_word = |at: &usize| args[*at].eq_ignore_ascii_case(word.as_bytes());
                let found = match usize::try_from(*from) {
                    Ok(from) => (from..args.len()).find(is_word),
                    Err(_) => {
                        let last = usize::try_from(count + from).ok()?;
                        (1..=last).rev().find(is_word)
                    }
                };
                // If the optional keyword is absent, this specification has no keys.
                let Some(found) = found else { return Some(()) };
                found + 1
            }
        };
        let (first, last, step) = match self.find {
            FindKeys::Range { last, step, limit } => {
                let first = i64::try_from(begin).ok()?;
                let last = match (last, limit) {
                    (0.., _) => first + last,
                    (_, 0 | 1) => count + last,
                    _ => first + (count - first) / limit + last,
                };
                (begin, last, step)
            }
            FindKeys::Counted { number, first, step } => {
                let keys = std::str::from_utf8(args.get(begin + number)?).ok()?;
                let keys: i64 = keys.parse().ok()?;
                let first = begin + first;
                let last = i64::try_from(first).ok()? + (keys - 1) * i64::try_from(step).ok()?;
                (first, last, step)
            }
        };
        let end = usize::try_from(last + 1).ok()?;
        let keys = args.get(first..end)?.iter().step_by(step.max(1));
        out.extend(keys.map(|name| Key {
            name,
            is_written: self.is_written,
        }));
        Some(())
    }
}

/// Returns the keys of `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE destination]`.
fn sort_keys<'a>(args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
    let key = |name: &'a [u8], is_written| Key { name, is_written };
    let mut keys = vec![key(args.get(1)?, false)];
    let (mut at, mut destination) = (2, None);
    while let Some(option) = args.get(at) {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is("BY") || is("GET") {
            // A pattern without a star names no key.
            let pattern = args.get(at + 1)?;
            let star = pattern.iter().position(|byte| *byte == b'*');
            keys.extend(star.map(|star| key(&pattern[..star], false)));
            at += 2;
        } else if is("STORE") {
            destination = Some(*args.get(at + 1)?);
            at += 2;
        } else {
            at += if is("LIMIT") { 3 } else { 1 };
        }
    }
    keys.extend(destination.map(|name| key(name, true)));
    Some(keys)
}

#[cfg(test)]
pub(crate) mod tests;
