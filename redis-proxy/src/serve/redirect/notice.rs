//! Recognizes the frames that send a client to another shard. This module is pure.

use redoubt_resp::reply::{Value, parse_frame};
use redoubt_shards::slot_of;

const MOVED: &[u8] = b"-MOVED ";
/// The start of a `sunsubscribe`, after the type byte of an array or a push.
const UNSUBSCRIBED: &[u8] = b"3\r\n$12\r\nsunsubscribe\r\n";
/// Each invalidation contains one of these: a push of RESP3, or a message of RESP2.
const INVALIDATIONS: [&[u8]; 2] = [b">2\r\n$10\r\ninvalidate\r\n", b"$20\r\n__redis__:invalidate\r\n"];
/// The length of the longer one.
pub(super) const INVALIDATION_BYTES_MAX: usize = INVALIDATIONS[1].len();

/// A frame that tells a client to look for the owner of a slot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Notice {
    Moved,
    /// The server sends a `sunsubscribe` when it loses the channel's slot. Its reply to `SUNSUBSCRIBE` looks the same.
    Unsubscribed,
}

/// Whether a frame that begins with `bytes` can be a notice. Every reply takes this test, and most fail it at their first or second byte.
pub(super) fn may_be_notice(bytes: &[u8]) -> bool {
    let agree = |bytes: &[u8], start: &[u8]| bytes.iter().zip(start).all(|(byte, wanted)| byte == wanted);
    match bytes {
        [b'-', ..] => agree(bytes, MOVED),
        [b'*' | b'>', rest @ ..] => agree(rest, UNSUBSCRIBED),
        _ => false,
    }
}

/// Returns the notice and its slot, if `frame` is a whole notice.
pub(super) fn parse_notice(frame: &[u8]) -> Option<(Notice, u16)> {
    if let Some(rest) = frame.strip_prefix(MOVED) {
        let slot = rest.strip_suffix(b"\r\n")?.split(|byte| *byte == b' ').next()?;
        return Some((Notice::Moved, str::from_utf8(slot).ok()?.parse().ok()?));
    }
    if !may_be_notice(frame) {
        return None;
    }
    let (value, _) = parse_frame(frame).ok()??;
    match value.as_array()? {
        [_, Value::Bulk(channel), Value::Int(_)] => Some((Notice::Unsubscribed, slot_of(channel))),
        _ => None,
    }
}

/// Whether `bytes` may contain an invalidation of a client's cache.
pub(super) fn has_invalidation(bytes: &[u8]) -> bool {
    let contains = |part: &&[u8]| bytes.windows(part.len()).any(|window| window == *part);
    INVALIDATIONS.iter().any(contains)
}
