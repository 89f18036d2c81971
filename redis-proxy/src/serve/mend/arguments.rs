//! Reads the options of `BITFIELD`, `SET`, `SORT` and `XDELEX` as a server does. A command with a syntax error stays unchanged.

use crate::protocol::number::parse_number;
use crate::session::upstream::server_bugs::MendedFaults;
use bytes::Bytes;
use redoubt_resp::request::RequestHead;

/// The length of a digest for `IFDEQ` and `IFDNE`.
const DIGEST_BYTES: usize = 16;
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

/// Whether a `SET` with this head may have `IFDEQ` or `IFDNE`.
pub(super) fn may_name_digest(head: &RequestHead) -> bool {
    head.args.len() < head.arg_count || (3..head.arg_count).any(|at| is_digest_option(head, at))
}

/// Returns the arguments of a `SET` without `GET`, if it has `GET` and a malformed digest. The flag says whether it sets a missing key.
///
/// A server sends the key's old value before it checks the digest, and then sends an error too. It checks no digest for a missing key.
pub(super) fn set_without_get(command: &RequestHead) -> Option<(Vec<Bytes>, bool)> {
    const WITH_VALUE: &[&str] = &["ex", "px", "exat", "pxat", "ifeq", "ifne", "ifdeq", "ifdne"];
    let (args, mut at) = (&command.args, 3);
    let (mut kept, mut digest_at) = (args[..at].to_vec(), None);
    while at < args.len() {
        let len = 1 + usize::from(WITH_VALUE.iter().any(|option| command.is(at, option)));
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

/// Whether an `XDELEX` has `DELREF` before or after its ids, and the right number of ids.
pub(super) fn deletes_references(command: &RequestHead) -> bool {
    let (count, is_first) = (command.arg_count, command.is(2, "delref"));
    let at = 2 + usize::from(is_first);
    let has_ids = command.is(at, "ids") && parse_number(command.arg(at + 1)) == Some(count - 5);
    has_ids && (is_first || command.is(count - 1, "delref"))
}

/// Returns the position of the key that a `SORT` stores to, if a replica may get another result.
pub(super) fn unrepeatable_sort_target(command: &RequestHead, faults: MendedFaults) -> Option<usize> {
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
        faults.numeric_sort
    };
    target.filter(|_| at == args.len() && is_unrepeatable && !is_unsorted)
}
