//! Defines the changes that the proxy makes to a reply. This module does no I/O.
//!
//! An edit of a reply's first bytes happens while the reply passes ([`super::prefixes`]). Any other edit needs the whole reply, which the
//! [`Redactor`] collects.

use super::clients::Query;
use super::prefixes::{Edit, IncomingReply};
use super::server_info::{Redacted, edit_elements, redact_by_content};
use crate::session::upstream::protected_connections::Peers;
use bytes::{BufMut, BytesMut};
use redoubt_resp::reply::FrameEnd;
use redoubt_types::limits::REDACTED_BYTES_MAX;

/// Sometimes the proxy does not know the position of the reply to redact. It then examines the content of this many replies. The number is
/// larger than the number of messages that usually arrive before that reply. It is still kept small, because a client may read a stored
/// value that looks like such a reply, and the proxy would redact that value by mistake.
pub(super) const REPLIES_TO_EXAMINE: u32 = 64;

/// The change of one reply.
#[derive(Clone, Debug)]
pub(crate) enum ReplyEdit {
    Prefix(Edit),
    Redact(Redacted),
    /// Applies a command about clients to the proxy's clients.
    Clients(Query),
    /// Changes the replies inside the reply to `EXEC`. Each edit has the position of its command, in rising order.
    Exec(Vec<(usize, ReplyEdit)>),
}

impl ReplyEdit {
    pub(crate) fn needs_whole_reply(&self) -> bool {
        match self {
            ReplyEdit::Prefix(_) => false,
            ReplyEdit::Redact(_) | ReplyEdit::Clients(_) => true,
            ReplyEdit::Exec(queued) => queued.iter().any(|(_, edit)| edit.needs_whole_reply()),
        }
    }

    /// Begins the edits of first bytes, for a reply of the type `kind`.
    pub(crate) fn begin(&self, kind: u8) -> Option<IncomingReply> {
        let prefix = |(at, edit): &(usize, ReplyEdit)| match edit {
            ReplyEdit::Prefix(edit) => Some((*at, *edit)),
            _ => None,
        };
        match self {
            ReplyEdit::Prefix(edit) => Some(IncomingReply::new(false, [(0, *edit)].into())),
            ReplyEdit::Exec(queued) if kind == b'*' => Some(IncomingReply::new(
                true,
                queued.iter().filter_map(prefix).collect(),
            )),
            _ => None,
        }
    }

    /// Returns the whole `frame` with the other edits, or `None` if it stays unchanged.
    pub(super) fn show(&self, frame: &[u8], peers: &Peers) -> Option<Vec<u8>> {
        match self {
            ReplyEdit::Prefix(_) => None,
            ReplyEdit::Redact(redacted) => redacted.show(frame, peers),
            ReplyEdit::Clients(query) => {
                let shown = Redacted::ClientList.show(frame, peers);
                query.finish(shown.as_deref().unwrap_or(frame), peers).or(shown)
            }
            ReplyEdit::Exec(queued) => {
                let edits = queued.iter().map(|(at, edit)| (*at, edit));
                edit_elements(frame, edits, |edit, reply| edit.show(reply, peers))
            }
        }
    }
}

/// A filter that makes the edits which need a whole reply.
#[derive(Debug, Default)]
pub(crate) struct Redactor {
    /// How many more replies are examined by their content.
    replies_to_examine: u32,
    /// The bytes received so far of a reply that may need an edit.
    partial_reply: BytesMut,
    /// Whether the reply that is being received is too large to examine. Such a reply passes unchanged.
    is_too_large: bool,
}

impl Redactor {
    /// Expects a reply whose position is unknown, so that it must be recognised by its content.
    pub(crate) fn expect_any(&mut self) {
        self.replies_to_examine = REPLIES_TO_EXAMINE;
    }

    /// Whether such a reply may still come.
    pub(crate) fn examines(&self) -> bool {
        self.replies_to_examine > 0
    }

    /// Edits `bytes`, appends the result to `out`, and updates the ends of the `frames` in them. `answered` is the number of replies before
    /// these frames. `edit_of` returns the edit of the reply with a given number.
    pub(crate) fn show<'a>(
        &mut self,
        bytes: &[u8],
        frames: &mut [FrameEnd],
        (mut answered, edit_of): (u64, impl Fn(u64) -> Option<&'a ReplyEdit>),
        peers: &Peers,
        out: &mut BytesMut,
    ) {
        let edit_of = |number| edit_of(number).filter(|edit| edit.needs_whole_reply());
        let (mut start, shown_from) = (0, out.len());
        for frame in frames {
            let edit = edit_of(answered + 1);
            self.buffer_or_pass(&bytes[start..frame.end], edit.is_some(), out);
            start = frame.end;
            let reply = std::mem::take(&mut self.partial_reply);
            let mut shown = None;
            if !frame.is_push() {
                answered += 1;
                self.is_too_large = false;
                shown = match edit {
                    Some(edit) => edit.show(&reply, peers),
                    None if self.examines() => redact_by_content(&reply, peers),
                    None => None,
                };
                // The awaited reply may be inside the reply to an `EXEC`, which comes after any number of `+QUEUED`.
                let counts = reply != b"+QUEUED\r\n"[..];
                self.replies_to_examine = self.replies_to_examine.saturating_sub(u32::from(counts));
            }
            out.extend_from_slice(shown.as_deref().unwrap_or(&reply));
            frame.end = out.len() - shown_from;
        }
        self.buffer_or_pass(&bytes[start..], edit_of(answered + 1).is_some(), out);
    }

    /// Buffers the bytes of a reply that may need an edit, and passes all others on.
    fn buffer_or_pass(&mut self, bytes: &[u8], has_edit: bool, out: &mut BytesMut) {
        if !(has_edit || self.examines()) || self.is_too_large {
            return out.extend_from_slice(bytes);
        }
        self.partial_reply.extend_from_slice(bytes);
        if self.partial_reply.len() > REDACTED_BYTES_MAX {
            self.is_too_large = true;
            out.put(std::mem::take(&mut self.partial_reply));
        }
    }
}
