//! Reads the options of the faulty commands as a server does. A command with a syntax error stays unchanged.

use crate::protocol::number::parse_number;
use crate::serve::inspect::options::is_option;
use crate::session::upstream::rewrites::Subject;
use crate::session::upstream::server_bugs::{Fault, ServerFaults};
use bytes::Bytes;
use redoubt_resp::request::RequestHead;

/// The length of a digest for `IFDEQ` and `IFDNE`.
const DIGEST_BYTES: usize = 16;
const COMPARISONS: &[&str] = &["ifeq", "ifne", "ifdeq", "ifdne"];
const EXPIRIES: &[&str] = &["ex", "px", "exat", "pxat"];
/// A number in Lua holds integers of up to this many bits exactly.
const LUA_INTEGER_BITS: u64 = 53;

/// Returns the arguments of a `BITFIELD` with an additional first operation, if all its writes can fail.
///
/// A server first grows the string for the furthest write, and then replicates the command only if a write succeeds. The additional
/// operation adds 0 at the furthest write, so it always succeeds and changes no bit.
pub(super) fn bitfield_with_certain_write(command: &RequestHead) -> Option<Vec<Bytes>> {
    let (args, mut at) = (&command.args, 2);
    let (mut can_fail, mut furthest) = (false, None);
    while at < args.len() {
        if command.is(at, "overflow") {
            can_fail = command.is(at + 1, "fail");
            (can_fail || command.is(at + 1, "wrap") || command.is(at + 1, "sat")).then_some(())?;
            at += 2;
            continue;
        }
        let end = field_end(args.get(at + 1)?, args.get(at + 2)?)?;
        if command.is(at, "get") {
            at += 3;
            continue;
        }
        let is_write = command.is(at, "set") || command.is(at, "incrby");
        parse_number::<i64>(args.get(at + 3)?).filter(|_| is_write && can_fail)?;
        furthest = furthest.max(Some((end, at)));
        at += 4;
    }
    let (_, at) = furthest?;
    let (kind, offset) = (args[at + 1].clone(), args[at + 2].clone());
    Some(
        [
            &args[..2],
            &["INCRBY".into(), kind, offset, "0".into()],
            &args[2..],
        ]
        .concat(),
    )
}

/// Returns the number of bits of a type such as `u8`.
fn width(kind: &[u8]) -> Option<u64> {
    let (bits, bits_max) = match kind {
        [b'i', bits @ ..] => (bits, 64),
        [b'u', bits @ ..] => (bits, 63),
        _ => return None,
    };
    parse_number(bits).filter(|bits| (1..=bits_max).contains(bits))
}

/// Returns the position of the first bit behind a field. An offset such as `#2` counts fields of that type.
fn field_end(kind: &[u8], offset: &[u8]) -> Option<u64> {
    let bits = width(kind)?;
    let start = match offset.strip_prefix(b"#") {
        Some(index) => parse_number::<u64>(index)?.checked_mul(bits)?,
        None => parse_number(offset)?,
    };
    start.checked_add(bits)
}

/// Whether a script can pass on every number in the reply to this valid `BITFIELD`.
pub(super) fn fit_lua_numbers(args: &[Bytes]) -> bool {
    let mut widths = args[2..].iter().filter_map(|arg| width(arg));
    widths.all(|bits| bits <= LUA_INTEGER_BITS)
}

fn is_digest_option(command: &RequestHead, at: usize) -> bool {
    command.is(at, "ifdeq") || command.is(at, "ifdne")
}

fn is_any(command: &RequestHead, at: usize, options: &[&str]) -> bool {
    options.iter().any(|option| is_option(command, at, option))
}

/// Whether a `SET` with this head may compare the key's value.
pub(super) fn may_compare(head: &RequestHead) -> bool {
    head.args.len() < head.arg_count || (3..head.arg_count).any(|at| is_any(head, at, COMPARISONS))
}

/// Whether a `SET` compares the key's value with the word `get`.
pub(super) fn compares_with_get(command: &RequestHead) -> bool {
    (4..command.args.len()).any(|at| is_option(command, at, "get") && is_any(command, at - 1, COMPARISONS))
}

/// Returns the arguments of a `SET` without `GET`, if it has `GET` and a malformed digest. The flag says whether it sets a missing key.
///
/// A server sends the key's old value before it checks the digest, and then sends an error too. It checks no digest for a missing key.
pub(super) fn set_without_get(command: &RequestHead) -> Option<(Vec<Bytes>, bool)> {
    let (args, mut at) = (&command.args, 3);
    let (mut kept, mut digest_at) = (
        args.get(..at)
            .filter(|_| args.len() == command.arg_count)?
            .to_vec(),
        None,
    );
    while at < args.len() {
        let len = 1 + usize::from(is_any(command, at, EXPIRIES) || is_any(command, at, COMPARISONS));
        if !command.is(at, "get") {
            kept.extend_from_slice(args.get(at..at + len)?);
        }
        // The last digest counts.
        if is_digest_option(command, at) {
            digest_at = Some(at);
        }
        at += len;
    }
    let at = digest_at.filter(|at| args[at + 1].len() != DIGEST_BYTES && kept.len() < args.len())?;
    Some((kept, command.is(at, "ifdne")))
}

/// Whether an `HSETEX` has several expiry times, or a key that the master takes for a condition.
pub(super) fn has_misread_hash_option(command: &RequestHead) -> bool {
    is_any(command, 1, &["nx", "xx", "fnx", "fxx"]) || repeats_expiry(command, 2)
}

/// Returns the positions of the keys of an `MSETEX` that has several expiry times.
pub(super) fn keys_with_repeated_expiry(command: &RequestHead) -> Option<Vec<usize>> {
    let options = 2 + 2 * parse_number::<usize>(command.arg(1))?.min(command.arg_count);
    repeats_expiry(command, options).then(|| (2..options).step_by(2).collect())
}

fn repeats_expiry(command: &RequestHead, first: usize) -> bool {
    let options = (first..command.args.len()).take_while(|at| !is_option(command, *at, "fields"));
    options.filter(|at| is_any(command, *at, EXPIRIES)).count() > 1
}

/// Returns the positions of the options of an `XTRIM` or `XADD`, and the position behind them.
fn trim_options(command: &RequestHead) -> (Vec<usize>, usize) {
    let (mut options, mut at) = (Vec::new(), 2);
    loop {
        let length = match () {
            () if is_any(command, at, &["nomkstream", "keepref", "delref", "acked"]) => 1,
            () if is_any(command, at, &["maxlen", "minid"]) => {
                2 + usize::from(is_any(command, at + 1, &["~", "="]))
            }
            () if is_option(command, at, "limit") && parse_number::<u64>(command.arg(at + 1)).is_some() => 2,
            () => return (options, at),
        };
        options.push(at);
        at += length;
    }
}

fn has_groups_option(command: &RequestHead, options: &[usize]) -> bool {
    options
        .iter()
        .any(|at| is_any(command, *at, &["acked", "delref"]))
}

/// Whether an `XTRIM` or `XADD` with this head may have `ACKED` or `DELREF`.
pub(super) fn may_trim_by_groups(head: &RequestHead) -> bool {
    let (options, end) = trim_options(head);
    has_groups_option(head, &options) || (end + 1 >= head.args.len() && head.args.len() < head.arg_count)
}

/// Returns the arguments of an exact trim, in place of an approximate one that depends on the consumer groups. Only the latter has a
/// `LIMIT`.
pub(super) fn exact_trim(command: &RequestHead) -> Option<Vec<Bytes>> {
    let (options, _) = trim_options(command);
    let is_rough =
        |at: &&usize| is_any(command, **at, &["maxlen", "minid"]) && is_option(command, **at + 1, "~");
    let sign = options
        .iter()
        .find(is_rough)
        .filter(|_| has_groups_option(command, &options))?
        + 1;
    let mut args = Vec::from_iter(command.args.iter().cloned().map(Some));
    args[sign] = Some("=".into());
    for at in options.into_iter().filter(|at| is_option(command, *at, "limit")) {
        args[at..at + 2].fill(None);
    }
    Some(args.into_iter().flatten().collect())
}

/// Returns the deliveries that an `XREADGROUP` reads again, if it has an id other than `>`.
pub(super) fn history_reads(command: &RequestHead) -> Option<Vec<Subject>> {
    let (args, mut at) = (&command.args, 1);
    let all = Bytes::from_static(b"0");
    let (mut reader, mut count) = (None, &all);
    while !is_option(command, at, "streams") {
        if is_option(command, at, "group") {
            reader = Some((args.get(at + 1)?, args.get(at + 2)?));
            at += 3;
        } else if is_option(command, at, "noack") {
            at += 1;
        } else {
            let value = args.get(at + 1)?;
            if is_option(command, at, "count") {
                count = value;
            }
            at += 2;
        }
    }
    let (group, consumer) = reader.filter(|_| args.len() == command.arg_count)?;
    let (keys, ids) = args[at + 1..].split_at((args.len() - at) / 2);
    let reads = keys.iter().zip(ids).filter(|(_, id)| *id != ">");
    let subject =
        |(key, id)| Subject::Deliveries(Box::new([key, group, consumer, id, count].map(Bytes::clone)));
    Some(Vec::from_iter(reads.map(subject))).filter(|subjects| !subjects.is_empty())
}

/// Returns the position of the key that a `SORT` stores to, if a replica may get another result.
pub(super) fn unrepeatable_sort_target(command: &RequestHead, faults: ServerFaults) -> Option<usize> {
    let (args, mut at) = (&command.args, 2);
    let (mut target, mut is_alpha, mut has_weights, mut is_unsorted) = (None, false, false, false);
    while at < args.len() {
        let is = |option| command.is(at, option);
        if is("by") {
            let is_pattern = args.get(at + 1)?.contains(&b'*');
            has_weights |= is_pattern;
            is_unsorted |= !is_pattern;
        }
        is_alpha |= is("alpha");
        target = is("store").then_some(at + 1).or(target);
        at += match () {
            () if is("asc") || is("desc") || is("alpha") => 1,
            () if is("by") || is("get") || is("store") => 2,
            () if is("limit") => 3,
            () => return None,
        };
    }
    // A numeric sort orders elements of equal weight by their names. With `ALPHA`, their order follows the process's hash tables.
    let is_unrepeatable = if is_alpha {
        has_weights
    } else {
        faults.has(Fault::NumericSort)
    };
    let is_faulty = (is_unrepeatable && !is_unsorted) || faults.has(Fault::OverdueMembers);
    target.filter(|_| at == command.arg_count && is_faulty)
}
