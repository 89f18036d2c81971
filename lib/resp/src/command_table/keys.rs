//! Finds the keys among a command's arguments.
//!
//! A server describes a command's keys twice. The *fixed range* gives a first key, a last key and a step. The *key specifications* exist
//! since Redis 7.0, and also cover the keys that follow a keyword or a count.

use super::has_flag;
use crate::number::parse_unsigned;
use crate::reply::Value;
use bytes::Bytes;
use std::ops::Range;

/// A key that a command names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key<'a> {
    /// The key's name. If a pattern of `SORT` stands for many keys, this is the prefix that they share.
    pub name: &'a [u8],
    /// Whether the command may change it.
    pub is_written: bool,
}

/// The positions of one command's keys.
///
/// The *leading* keys are those of the fixed range, or else of the first specification. After `STREAMS`, only the first key is a leading
/// key. They give the command's slot in cluster mode. So they may include an argument that is hashed like a key, such as a shard channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPositions {
    /// Each specification, and whether its keys are written. `None` if the arguments don't determine all keys.
    all: Option<Vec<(KeySpec, bool)>>,
    leading: Option<KeySpec>,
    is_fixed_and_exact: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeySpec {
    begin: BeginSearch,
    find: FindKeys,
    /// The distance between two keys.
    step: usize,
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
    Range { last: i64, limit: i64 },
    /// An argument gives the number of keys.
    Counted { number: usize, first: usize },
}

impl KeyPositions {
    /// Parses the `fields` of a command's entry.
    pub(super) fn parse(fields: &[Value], has_movable_keys: bool) -> Self {
        let specs = fields.get(8).and_then(Value::as_array).unwrap_or_default();
        let has = |spec: &Value, flag| {
            let flags = spec.field("flags").and_then(Value::as_array);
            has_flag(flags.unwrap_or_default(), flag)
        };
        let parse = |spec| (!has(spec, "incomplete")).then_some((KeySpec::parse(spec)?, !has(spec, "RO")));
        let all: Option<_> = specs
            .iter()
            .filter(|spec| !has(spec, "not_key"))
            .map(parse)
            .collect();
        let is_inexact = |spec| has(spec, "not_key") || has(spec, "incomplete");
        let fixed = KeySpec::fixed_range(fields);
        KeyPositions {
            // Servers before 7.0 have no key specifications, even for commands with keys.
            all: all.filter(|_| fields.len() > 8 && !(specs.is_empty() && has_movable_keys)),
            is_fixed_and_exact: fixed.is_some() && !specs.iter().any(is_inexact),
            leading: fixed.or_else(|| KeySpec::leading(specs.first()?)),
        }
    }

    /// Whether the command can have leading keys.
    pub fn has_leading(&self) -> bool {
        self.leading.is_some()
    }

    /// Whether the command has a fixed range, and no specification omits keys or includes an argument that is not a key.
    pub fn is_fixed_and_exact(&self) -> bool {
        self.is_fixed_and_exact
    }

    /// Whether an argument gives the number of keys, and the command has no other keys.
    pub fn is_counted(&self) -> bool {
        matches!(self.all.as_deref(), Some([(spec, _)]) if matches!(spec.find, FindKeys::Counted { .. }))
    }

    /// Returns the leading keys among `args`, which are the first of `arg_count` arguments. A malformed command may have none.
    pub fn leading(&self, args: &[Bytes], arg_count: usize) -> Vec<Bytes> {
        let find = |spec: &KeySpec| {
            let Range { start, end } = spec.locate(args, arg_count)?;
            let keys = args.iter().take(end).skip(start);
            Some(keys.step_by(spec.step).cloned().collect())
        };
        self.leading.as_ref().and_then(find).unwrap_or_default()
    }

    /// Returns the first leading key. `args` begins after the command's name. Takes no argument after that key from `args`.
    pub fn first<'a>(&self, mut args: impl Iterator<Item = &'a [u8]>) -> Option<&'a [u8]> {
        let spec = self.leading.as_ref()?;
        match (&spec.begin, spec.find) {
            (BeginSearch::At(at), FindKeys::Counted { first, .. }) => args.nth((at + first).checked_sub(1)?),
            (BeginSearch::At(at), FindKeys::Range { .. }) => args.nth(at.checked_sub(1)?),
            (BeginSearch::AfterKeyword(word, from), _) => args
                .skip(usize::try_from(from - 1).ok()?)
                .skip_while(|arg| !arg.eq_ignore_ascii_case(word.as_bytes()))
                .nth(1),
        }
    }

    /// Returns all keys. Returns `None` if they are unknown, or if the arguments are malformed.
    pub(super) fn all<'a>(&self, args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
        let mut keys = Vec::new();
        for &(ref spec, is_written) in self.all.as_ref()? {
            let names = args.get(spec.locate(args, args.len())?)?.iter();
            keys.extend(names.step_by(spec.step).map(|name| Key { name, is_written }));
        }
        Some(keys)
    }
}

/// Returns the type and the fields of one half of a key specification.
fn half<'a>(spec: &'a Value, name: &str) -> Option<(&'a str, &'a Value)> {
    let half = spec.field(name)?;
    Some((half.field("type")?.as_str()?, half.field("spec")?))
}

fn number<T: TryFrom<i64>>(fields: &Value, name: &str) -> Option<T> {
    fields.field(name)?.as_int()?.try_into().ok()
}

impl BeginSearch {
    fn parse(spec: &Value) -> Option<Self> {
        match half(spec, "begin_search")? {
            ("index", fields) => number(fields, "index").map(BeginSearch::At),
            ("keyword", fields) => {
                let word = fields.field("keyword")?.as_str()?.to_owned();
                Some(BeginSearch::AfterKeyword(word, number(fields, "startfrom")?))
            }
            _ => None,
        }
    }
}

impl KeySpec {
    /// Parses a key specification. Returns `None` if one of its halves has an unknown type.
    fn parse(spec: &Value) -> Option<Self> {
        let (kind, fields) = half(spec, "find_keys")?;
        let find = match kind {
            "range" => FindKeys::Range {
                last: number(fields, "lastkey")?,
                limit: number(fields, "limit")?,
            },
            "keynum" => FindKeys::Counted {
                number: number(fields, "keynumidx")?,
                first: number(fields, "firstkey")?,
            },
            _ => return None,
        };
        let (begin, step) = (
            BeginSearch::parse(spec)?,
            number::<usize>(fields, "keystep")?.max(1),
        );
        Some(KeySpec { begin, find, step })
    }

    fn range(begin: BeginSearch, last: i64, step: usize) -> Self {
        let find = FindKeys::Range { last, limit: 0 };
        KeySpec { begin, find, step }
    }

    /// Parses the fixed range in the `fields` of a command's entry.
    fn fixed_range(fields: &[Value]) -> Option<Self> {
        let [first, last, step] = [3, 4, 5].map(|at| fields.get(at).and_then(Value::as_int));
        let (first, last) = (first.filter(|first| *first > 0)?, last?);
        let last = if last < 0 { last } else { (last - first).max(0) };
        let begin = BeginSearch::At(first.try_into().ok()?);
        Some(Self::range(begin, last, step?.max(1).try_into().ok()?))
    }

    /// Returns the leading keys of a command that has no fixed range. `spec` is its first specification.
    fn leading(spec: &Value) -> Option<Self> {
        match BeginSearch::parse(spec)? {
            // Any other keyword may be optional.
            BeginSearch::AfterKeyword(word, _) if word != "STREAMS" => None,
            begin @ BeginSearch::AfterKeyword(..) => Some(Self::range(begin, 0, 1)),
            begin @ BeginSearch::At(_) => Self::parse(spec).or(Some(Self::range(begin, 0, 1))),
        }
    }

    /// Returns the indexes from the first key to the last, in a command that has `arg_count` arguments and begins with `args`. If the
    /// arguments are malformed, the result is `None` or lies outside the command.
    fn locate(&self, args: &[impl AsRef<[u8]>], arg_count: usize) -> Option<Range<usize>> {
        let count = i64::try_from(arg_count).ok()?;
        let begin = match &self.begin {
            BeginSearch::At(begin) => *begin,
            BeginSearch::AfterKeyword(word, from) => {
                let is_word = |at: &usize| {
                    let arg = args.get(*at);
                    arg.is_some_and(|arg| arg.as_ref().eq_ignore_ascii_case(word.as_bytes()))
                };
                let found = match usize::try_from(*from) {
                    Ok(from) => (from..args.len()).find(is_word),
                    Err(_) => (1..=usize::try_from(count + from).ok()?).rev().find(is_word),
                };
                // If the optional keyword is absent, this specification has no keys.
                let Some(found) = found else { return Some(0..0) };
                found + 1
            }
        };
        let start = i64::try_from(begin).ok()?;
        let (first, last) = match self.find {
            FindKeys::Range { last: last @ 0.., .. } => (begin, start + last),
            FindKeys::Range { last, limit } => (begin, start + (count - start) / limit.max(1) + last),
            FindKeys::Counted { number, first } => {
                let keys = u32::try_from(parse_unsigned(args.get(begin + number)?.as_ref())?).ok()?;
                let distance = (i64::from(keys) - 1) * i64::try_from(self.step).ok()?;
                (begin + first, i64::try_from(begin + first).ok()? + distance)
            }
        };
        Some(first..usize::try_from(last + 1).ok()?)
    }
}

/// Returns the keys of `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE destination]`.
///
/// The server's specification locates only the first key. The other keys can be at any position, or are built from the sorted elements.
pub(super) fn sort_keys<'a>(args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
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
