//! Builds the commands, times and offsets that the unit tests share.

use bytes::{Bytes, BytesMut};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use redoubt_resp::stream::encode_command;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

pub(crate) fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

pub(crate) fn offset(n: u64) -> Offset {
    Offset::new(n)
}

/// Returns the head of the command whose arguments are the words of `line`.
pub(crate) fn head(line: &str) -> RequestHead {
    let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let arg_count = args.len();
    RequestHead::new(args, arg_count)
}

/// Encodes the command whose arguments are the words of `line`.
pub(crate) fn encoded(line: &str) -> Vec<u8> {
    command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

pub(crate) fn command(args: &[&[u8]]) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode_command(args, &mut out);
    out.to_vec()
}

/// Returns an entry of the reply to `COMMAND`. Spaces separate its `flags`, and `first_key` is the position of its first key.
pub(crate) fn entry(name: &str, flags: &str, first_key: i64, subcommands: &[Value]) -> Value {
    let mut fields = first_fields(name, flags);
    fields.extend([first_key, first_key, 1].map(Value::Int));
    fields.resize(9, Value::Array(Vec::new()));
    fields.push(Value::Array(subcommands.to_vec()));
    Value::Array(fields)
}

/// Returns an entry of the reply to `COMMAND`. Semicolons separate the parts of `line`: the name and the arity; the flags; the first key,
/// the last key and the step; and the two halves of a key specification. Later parts may be missing.
pub(crate) fn described(line: &str, subcommands: &[&str]) -> Value {
    let word = |word: &str| {
        word.parse()
            .map_or(Value::Bulk(word.to_owned().into()), Value::Int)
    };
    let words = |text: &str| Vec::from_iter(text.split_whitespace().map(word));
    let parts = Vec::from_iter(line.split(';').chain([""; 4]).map(str::trim));
    let half = |name: &str, kind: &str, fields: &str| {
        let half = vec![
            word("type"),
            word(kind),
            word("spec"),
            Value::Array(words(fields)),
        ];
        [word(name), Value::Array(half)]
    };
    let specification = parts[3].split_once(' ').map(|(kind, _)| {
        let find = if parts[4].is_empty() { "unknown" } else { "keynum" };
        Value::Array(
            [
                half("begin_search", kind, parts[3]),
                half("find_keys", find, parts[4]),
            ]
            .concat(),
        )
    });
    let subcommands = subcommands.iter().map(|line| described(line, &[])).collect();
    let mut fields = words(parts[0]);
    fields.push(Value::Array(words(parts[1])));
    fields.extend(words(if parts[2].is_empty() { "0 0 0" } else { parts[2] }));
    fields.extend([vec![], vec![], Vec::from_iter(specification), subcommands].map(Value::Array));
    Value::Array(fields)
}

/// Returns a shortened entry of the reply to `COMMAND`. The entry has no fields after the flags.
pub(crate) fn short_entry(name: &str, flags: &str) -> Value {
    Value::Array(first_fields(name, flags))
}

fn first_fields(name: &str, flags: &str) -> Vec<Value> {
    let flag = |flag: &str| Value::Simple(flag.to_owned().into());
    let flags = Value::Array(flags.split_whitespace().map(flag).collect());
    vec![Value::Bulk(name.to_owned().into()), Value::Int(-1), flags]
}
