//! Edits the first bytes of some replies while they pass, also inside the reply to an `EXEC`. This module is pure.

use super::cursors::CursorTag;
use crate::protocol::number::parse_number;
use crate::protocol::resp_version::Protocol;
use crate::protocol::script_sha::Sha;
use bytes::BytesMut;
use redoubt_resp::reply::{FrameEnd, ReplyScanner};
use std::collections::VecDeque;

/// Every edit ends within this many bytes of its reply.
const PREFIX_BYTES: usize = 48;

/// A change of a reply's first bytes. It leaves other kinds of reply unchanged, such as an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    TagCursor(CursorTag),
    /// Removes the first element of an array. That element is an integer.
    DropFirstElement,
    /// Replaces `+OK` with the null of this RESP version.
    OkToNull(Protocol),
    /// Replaces the name of a script.
    NameScript(Sha),
}

impl Edit {
    /// Returns the edited first bytes of a reply, or `None` if they stay unchanged.
    fn apply(self, prefix: &[u8]) -> Option<Vec<u8>> {
        match self {
            Edit::TagCursor(tag) => tag.add_to(prefix),
            Edit::DropFirstElement => {
                let mut lines = prefix.strip_prefix(b"*")?.splitn(3, |b| *b == b'\n');
                let count = parse_number::<u64>(lines.next()?.strip_suffix(b"\r")?)?;
                let header = format!("*{}\r\n", count.checked_sub(1)?);
                Some([header.as_bytes(), lines.nth(1)?].concat())
            }
            Edit::NameScript(name) => prefix
                .starts_with(b"$40\r\n")
                .then(|| [b"$40\r\n", &name[..], b"\r\n"].concat()),
            Edit::OkToNull(_) if prefix != b"+OK\r\n" => None,
            Edit::OkToNull(Protocol::Resp2) => Some(b"$-1\r\n".to_vec()),
            Edit::OkToNull(Protocol::Resp3) => Some(b"_\r\n".to_vec()),
        }
    }
}

/// A filter that edits a connection's replies. It holds back at most [`PREFIX_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct PrefixEditor {
    incoming: Option<IncomingReply>,
}

impl PrefixEditor {
    /// Copies `bytes` to the empty buffer `out`, and updates the ends of the `frames` in them. `answered` is the number of earlier replies.
    /// `at_boundary` says whether `bytes` begin a frame. `begin` gets a reply's number and type, and returns its edits.
    pub(crate) fn edit(
        &mut self,
        bytes: &[u8],
        frames: &mut [FrameEnd],
        (mut answered, begin): (u64, impl Fn(u64, u8) -> Option<IncomingReply>),
        mut at_boundary: bool,
        out: &mut BytesMut,
    ) {
        let mut start = 0;
        for frame in frames {
            self.pass(
                &bytes[start..frame.end],
                at_boundary.then_some(|kind| begin(answered + 1, kind)),
                out,
            );
            (start, at_boundary, self.incoming) = (frame.end, true, None);
            answered += u64::from(!frame.is_push());
            frame.end = out.len();
        }
        self.pass(
            &bytes[start..],
            at_boundary.then_some(|kind| begin(answered + 1, kind)),
            out,
        );
    }

    /// Copies a piece of one frame. `begin` is set if the piece begins that frame.
    fn pass(
        &mut self,
        piece: &[u8],
        begin: Option<impl Fn(u8) -> Option<IncomingReply>>,
        out: &mut BytesMut,
    ) {
        if let Some((begin, kind)) = begin.zip(piece.first().filter(|kind| **kind != b'>')) {
            self.incoming = begin(*kind);
        }
        match &mut self.incoming {
            Some(reply) => reply.pass(piece, out),
            None => out.extend_from_slice(piece),
        }
        self.incoming.take_if(|reply| reply.edits.is_empty());
    }
}

/// The progress through a reply with edits. Outside a transaction, a reply counts as the only element of an array without a header.
#[derive(Debug)]
pub(crate) struct IncomingReply {
    is_in_header: bool,
    /// Finds the ends of the elements.
    scanner: ReplyScanner,
    /// The position of the incoming element.
    position: usize,
    /// The edits that are still to come, with the positions of their elements.
    edits: VecDeque<(usize, Edit)>,
    /// The first bytes of the incoming element, if it has an edit.
    prefix: Vec<u8>,
}

impl IncomingReply {
    pub(super) fn new(is_exec: bool, edits: VecDeque<(usize, Edit)>) -> Self {
        IncomingReply {
            is_in_header: is_exec,
            scanner: ReplyScanner::new(),
            position: 0,
            edits,
            prefix: Vec::new(),
        }
    }

    fn pass(&mut self, mut bytes: &[u8], out: &mut BytesMut) {
        if self.is_in_header {
            let line_end = bytes.iter().position(|b| *b == b'\n');
            let (header, rest) = bytes.split_at(line_end.map_or(bytes.len(), |at| at + 1));
            out.extend_from_slice(header);
            (self.is_in_header, bytes) = (line_end.is_none(), rest);
        }
        while !bytes.is_empty()
            && let Some(&(position, edit)) = self.edits.front()
        {
            // The connection's own scanner has accepted these bytes.
            let element = self.scanner.next_frame(bytes).ok().flatten();
            let (mut piece, rest) = bytes.split_at(element.map_or(bytes.len(), |element| element.end));
            if position == self.position {
                let (first, more) = piece.split_at(piece.len().min(PREFIX_BYTES - self.prefix.len()));
                self.prefix.extend_from_slice(first);
                piece = more;
                if element.is_some() || self.prefix.len() == PREFIX_BYTES {
                    let prefix = std::mem::take(&mut self.prefix);
                    out.extend_from_slice(&edit.apply(&prefix).unwrap_or(prefix));
                    self.edits.pop_front();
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
