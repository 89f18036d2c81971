//! Tags the cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN` with their session. This module is pure.
//!
//! Each server process orders its keys differently, so a scan that continues in another process would miss keys. With the tag, such a scan
//! begins again. It then returns some keys twice, which a scan may always do.
//!
//! | bits of a cursor | content |
//! |---|---|
//! | 0 to 44 | The server's cursor. Newer servers put the slot into the lowest 14 bits |
//! | 45 to 52 | The tag, or 0 for none |
//! | 53 to 63 | 0, because some clients keep a cursor in a floating-point number |
//!
//! A server ignores the tag's bits. So a tagged cursor that the proxy can't see, as in a script's arguments, works within its session.

use crate::protocol::number::parse_number;
use bytes::BytesMut;
use redoubt_resp::reply::{FrameEnd, ReplyScanner};
use redoubt_resp::request::RequestHead;
use redoubt_types::Epoch;
use std::collections::VecDeque;

const TAG_SHIFT: u32 = 45;
const TAG_MAX: u64 = 255;
/// The cursor ends within this many bytes of a scan's reply.
const PREFIX_BYTES: usize = 32;

/// Returns the position of the cursor among the arguments, if the command is a scan.
pub(crate) fn cursor_position(head: &RequestHead) -> Option<usize> {
    match () {
        () if head.is(0, "scan") => Some(1),
        () if head.is(0, "hscan") || head.is(0, "sscan") || head.is(0, "zscan") => Some(2),
        () => None,
    }
}

/// The tag of one session's cursors.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorTag(u64);

impl CursorTag {
    /// Two epochs get the same tag only if they are a multiple of [`TAG_MAX`] apart.
    pub(crate) fn of(epoch: Epoch) -> Self {
        CursorTag(epoch.get() % TAG_MAX + 1)
    }

    /// Returns the server's cursor for a client's cursor, or `None` if the client's has no tag.
    pub(crate) fn remove_from(self, cursor: &[u8]) -> Option<u64> {
        let cursor = parse_number::<u64>(cursor)?;
        match cursor >> TAG_SHIFT {
            tag if tag == self.0 => Some(cursor - (tag << TAG_SHIFT)),
            1..=TAG_MAX => Some(0),
            _ => None,
        }
    }

    /// Returns the first bytes of a scan's reply with a tagged cursor, or `None` if they stay unchanged.
    fn add_to(self, prefix: &[u8]) -> Option<Vec<u8>> {
        let mut lines = prefix.strip_prefix(b"*2\r\n$")?.splitn(3, |b| *b == b'\n');
        let cursor = parse_number::<u64>(lines.nth(1)?.strip_suffix(b"\r")?)?;
        let rest = lines.next().filter(|_| cursor != 0 && cursor >> TAG_SHIFT == 0)?;
        let tagged = (cursor | (self.0 << TAG_SHIFT)).to_string();
        let start = format!("*2\r\n${}\r\n{tagged}\r\n", tagged.len());
        Some([start.as_bytes(), rest].concat())
    }
}

/// A reply that contains cursors.
#[derive(Debug)]
pub(crate) struct ScanReply {
    /// The reply's number on its connection, counted from 1.
    pub(crate) number: u64,
    /// For the reply to an `EXEC`, the rising positions of the scans in the transaction.
    pub(crate) queued: Option<Vec<usize>>,
}

/// A filter that tags the cursors in a connection's replies. It holds back at most [`PREFIX_BYTES`].
#[derive(Debug)]
pub(crate) struct CursorTagger {
    tag: CursorTag,
    awaited: VecDeque<ScanReply>,
    incoming: Option<IncomingReply>,
}

impl CursorTagger {
    pub(crate) fn new(tag: CursorTag) -> Self {
        CursorTagger {
            tag,
            awaited: VecDeque::new(),
            incoming: None,
        }
    }

    /// Marks replies for tagging. Their numbers must grow.
    pub(crate) fn expect(&mut self, replies: Vec<ScanReply>) {
        self.awaited.extend(replies);
    }

    /// Whether a cursor may still come. If not, bytes may bypass the filter.
    pub(crate) fn is_waiting(&self) -> bool {
        self.incoming.is_some() || !self.awaited.is_empty()
    }

    /// Copies `bytes` to the empty buffer `out`, and updates the ends of the `frames` in them. `answered` is the number of earlier replies.
    /// `at_boundary` says whether `bytes` begin a frame.
    pub(crate) fn tag(
        &mut self,
        bytes: &[u8],
        frames: &mut [FrameEnd],
        mut answered: u64,
        mut at_boundary: bool,
        out: &mut BytesMut,
    ) {
        let mut start = 0;
        for frame in frames {
            self.pass(&bytes[start..frame.end], answered + 1, at_boundary, out);
            (start, at_boundary, self.incoming) = (frame.end, true, None);
            answered += u64::from(!frame.is_push());
            self.take_awaited(answered);
            frame.end = out.len();
        }
        self.pass(&bytes[start..], answered + 1, at_boundary, out);
    }

    fn take_awaited(&mut self, number: u64) -> Option<ScanReply> {
        self.awaited.front().filter(|reply| reply.number <= number)?;
        self.awaited.pop_front()
    }

    /// Copies a piece of one frame, which is a push or the reply with this number.
    fn pass(&mut self, piece: &[u8], number: u64, begins_frame: bool, out: &mut BytesMut) {
        if begins_frame && piece.starts_with(b"*") {
            self.incoming = self.take_awaited(number).map(IncomingReply::new);
        }
        match &mut self.incoming {
            Some(reply) => reply.pass(piece, self.tag, out),
            None => out.extend_from_slice(piece),
        }
        self.incoming.take_if(|reply| reply.scans.is_empty());
    }
}

/// The progress through a reply with cursors. Outside a transaction, a scan's reply counts as the only element of an array without a header.
#[derive(Debug)]
struct IncomingReply {
    is_in_header: bool,
    /// Finds the ends of the elements.
    scanner: ReplyScanner,
    /// The position of the incoming element.
    position: usize,
    /// The positions of the elements whose cursors are still to come.
    scans: VecDeque<usize>,
    /// The first bytes of the incoming element, if it is a scan's reply.
    prefix: Vec<u8>,
}

impl IncomingReply {
    fn new(reply: ScanReply) -> Self {
        IncomingReply {
            is_in_header: reply.queued.is_some(),
            scanner: ReplyScanner::new(),
            position: 0,
            scans: reply.queued.unwrap_or_else(|| vec![0]).into(),
            prefix: Vec::new(),
        }
    }

    fn pass(&mut self, mut bytes: &[u8], tag: CursorTag, out: &mut BytesMut) {
        if self.is_in_header {
            let line_end = bytes.iter().position(|b| *b == b'\n');
            let (header, rest) = bytes.split_at(line_end.map_or(bytes.len(), |at| at + 1));
            out.extend_from_slice(header);
            (self.is_in_header, bytes) = (line_end.is_none(), rest);
        }
        while !bytes.is_empty() && !self.scans.is_empty() {
            // The connection's own scanner has accepted these bytes.
            let element = self.scanner.next_frame(bytes).ok().flatten();
            let (mut piece, rest) = bytes.split_at(element.map_or(bytes.len(), |element| element.end));
            if self.scans.front() == Some(&self.position) {
                let (first, more) = piece.split_at(piece.len().min(PREFIX_BYTES - self.prefix.len()));
                self.prefix.extend_from_slice(first);
                piece = more;
                if element.is_some() || self.prefix.len() == PREFIX_BYTES {
                    let prefix = std::mem::take(&mut self.prefix);
                    out.extend_from_slice(&tag.add_to(&prefix).unwrap_or(prefix));
                    self.scans.pop_front();
                }
            }
            out.extend_from_slice(piece);
            self.position += usize::from(element.is_some());
            bytes = rest;
        }
        out.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests;
