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
    RequestHead { args, arg_count }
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

/// Returns a shortened entry of the reply to `COMMAND`. The entry has no fields after the flags.
pub(crate) fn short_entry(name: &str, flags: &str) -> Value {
    Value::Array(first_fields(name, flags))
}

fn first_fields(name: &str, flags: &str) -> Vec<Value> {
    let flag = |flag: &str| Value::Simple(flag.to_owned().into());
    let flags = Value::Array(flags.split_whitespace().map(flag).collect());
    vec![Value::Bulk(name.to_owned().into()), Value::Int(-1), flags]
}
