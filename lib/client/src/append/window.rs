//! Tracks the *window*: the unanswered entries of an append stream. Decides what to send next and what a response means.
//!
//! Every pushed byte is admitted exactly once and in order, however often streams break. This holds because a resent entry is the *same*
//! entry, with the same epoch, offset, chain and boundaries. Only an `Admitted` response advances `committed`. A refusal also reports the
//! journal's tail. That tail must not advance `committed`, because another writer may have written the bytes before it (H2).
//!
//! This module is pure: it does no I/O and reads no clock.

use crate::error::AppendError;
use crate::fault::NodeFault;
use crate::reason::Reason;
use crate::refusal::Refusal;
use bytes::Bytes;
use redoubt_env::planted;
use redoubt_types::{BootTime, Chain, Epoch, Offset, Position, ReplId, WallTime, payload_crc};
use std::collections::VecDeque;

/// Where an append stream begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendStart {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The lineage's last replid.
    pub replid: ReplId,
    /// The journal's pending end: the end of all admitted bytes, including the fragments of an incomplete transaction.
    pub start: Offset,
    /// The chain (the running checksum) of the stream before `start`.
    pub chain: Chain,
}

/// An admitted entry. All bytes before `end` are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The end of the entry.
    pub end: Offset,
    /// The journal's tail after it.
    pub tail: Offset,
    /// Whether the entry had been admitted before. Its bytes are then committed, but this response does not renew the lease.
    pub duplicate: bool,
    /// The time at which the client sent the attempt that got this response. The value may be earlier than the real time, but never later.
    pub sent_at: BootTime,
}

/// An entry that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutgoingEntry {
    pub(crate) id: u64,
    pub(crate) start: Offset,
    pub(crate) chain: Chain,
    pub(crate) payload: Bytes,
    pub(crate) crc: u32,
    pub(crate) captured: WallTime,
}

struct UnansweredEntry {
    entry: OutgoingEntry,
    end: Offset,
    chain_end: Chain,
    /// When the entry was passed to the current stream.
    sent_at: BootTime,
}

/// A node's decoded response to an append.
#[derive(Clone, Debug)]
pub(crate) enum AppendResponse {
    Admitted {
        id: u64,
        end: Offset,
        tail: Offset,
        duplicate: bool,
    },
    Refused {
        id: u64,
        refused: Refusal,
    },
}

/// Why the stream to one node ends.
#[derive(Debug)]
pub(crate) enum StreamEnd {
    /// Nothing is lost. All unanswered entries must be sent again on a new stream.
    Resend(Refusal),
    /// Like `Resend`, but the caller should first ask the quorum for the journal's position. That position may show that resending is
    /// useless: see [`Window::is_retry_useless`].
    CheckQuorum(Refusal),
    /// The append stream ends permanently.
    Final(AppendError),
    /// The node failed or broke the protocol, so its stream can't be trusted any more. All unanswered entries must be sent again.
    Fault(NodeFault),
}

impl StreamEnd {
    pub(crate) fn fault(why: impl Into<String>) -> Self {
        StreamEnd::Fault(NodeFault::new(why))
    }
}

/// The unanswered entries of one append stream, and the state of their retries.
#[derive(Default)]
pub(crate) struct Window {
    end: Offset,
    end_chain: Chain,
    committed: Offset,
    unanswered: VecDeque<UnansweredEntry>,
    /// How many of `unanswered` have been passed to the current stream.
    sent: usize,
    next_id: u64,
    /// Whether the first unanswered entry got a refusal that may be permanent. The entry is then sent alone until it is admitted, so that
    /// no other entry can cause its next refusal.
    probing: bool,
    /// How many times in a row the first entry got such a refusal while it was sent alone.
    probe_refusals: u32,
}

/// The stream ends when an entry that is sent alone is refused this many times in a row.
const PROBE_REFUSALS_MAX: u32 = 2;

impl Window {
    pub(crate) fn new(start: Offset, chain: Chain) -> Self {
        Window {
            end: start,
            end_chain: chain,
            committed: start,
            next_id: 1,
            ..Window::default()
        }
    }

    /// Adds the next bytes of the stream as one entry. The entry is never split or joined with another, even when it is resent.
    pub(crate) fn push(&mut self, payload: Bytes, captured: WallTime) {
        let (start, chain) = (self.end, self.end_chain);
        self.end = start.advance(payload.len() as u64);
        self.end_chain = chain.extend(&payload);
        let crc = payload_crc(&payload);
        let entry = OutgoingEntry {
            id: self.next_id,
            start,
            chain,
            payload,
            crc,
            captured,
        };
        self.next_id += 1;
        self.unanswered.push_back(UnansweredEntry {
            entry,
            end: self.end,
            chain_end: self.end_chain,
            sent_at: BootTime::default(),
        });
    }

    /// Records that a new stream is open, on which nothing has been sent yet.
    pub(crate) fn on_stream_opened(&mut self) {
        self.sent = 0;
    }

    /// Returns the next entry to send, if any. The caller MUST read `now` from the clock before it sends the entry. The writer uses this
    /// time to decide whether it may release replies (H14). A time before the real send is safe, but a time after it is not.
    pub(crate) fn next_to_send(&mut self, now: BootTime) -> Option<OutgoingEntry> {
        if self.probing && self.sent > 0 {
            return None;
        }
        let next = self.unanswered.get_mut(self.sent)?;
        next.sent_at = now;
        self.sent += 1;
        Some(next.entry.clone())
    }

    /// Whether an entry has not been passed to the current stream yet.
    pub(crate) fn has_unsent(&self) -> bool {
        self.sent < self.unanswered.len()
    }

    /// Returns when the first unanswered entry was sent.
    pub(crate) fn waiting_since(&self) -> Option<BootTime> {
        let first = self.unanswered.front()?;
        (self.sent > 0).then_some(first.sent_at)
    }

    /// Whether all entries have been admitted.
    pub(crate) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Returns the end of the bytes that are known to be committed.
    pub(crate) fn committed(&self) -> Offset {
        self.committed
    }

    /// Handles the next response of the current stream. Succeeds if the first unanswered entry is committed.
    pub(crate) fn on_response(&mut self, response: AppendResponse) -> Result<Appended, StreamEnd> {
        let (AppendResponse::Admitted { id, .. } | AppendResponse::Refused { id, .. }) = response;
        let first = match self.unanswered.front() {
            Some(first) if self.sent > 0 && first.entry.id == id => first,
            Some(first) => {
                let (expected, sent) = (first.entry.id, self.sent);
                let why =
                    format!("bug: the node answered append {id} instead of {expected} ({sent} pending)");
                return Err(StreamEnd::fault(why));
            }
            None => {
                let why = format!("bug: the node answered append {id}, but no append was pending");
                return Err(StreamEnd::fault(why));
            }
        };
        match response {
            AppendResponse::Admitted { end, .. } if end != first.end => {
                let why = format!(
                    "bug: the node accepted append request {id} up to offset {end} instead of {}",
                    first.end
                );
                Err(StreamEnd::fault(why))
            }
            AppendResponse::Admitted { tail, duplicate, .. } => self.on_admitted(tail, duplicate),
            AppendResponse::Refused { refused, .. } => self.on_refused(refused),
        }
    }

    fn on_admitted(&mut self, tail: Offset, duplicate: bool) -> Result<Appended, StreamEnd> {
        let Some(first) = self.unanswered.pop_front() else {
            let why = "bug: the node acknowledged an entry that was never sent";
            return Err(StreamEnd::fault(why));
        };
        self.sent -= 1;
        self.committed = first.end;
        self.probing = false;
        self.probe_refusals = 0;
        Ok(Appended {
            end: first.end,
            tail,
            duplicate,
            sent_at: first.sent_at,
        })
    }

    fn on_refused(&mut self, refused: Refusal) -> Result<Appended, StreamEnd> {
        match refused.reason {
            Reason::Fenced => return Err(StreamEnd::Final(AppendError::Fenced(refused.message))),
            // These conditions are temporary.
            Reason::NotReady | Reason::NoRoom => {
                self.probe_refusals = 0;
                return Err(StreamEnd::Resend(refused));
            }
            // These refusals concern the node, not the entry.
            Reason::NotLeader | Reason::NotBootstrapped | Reason::WrongCluster | Reason::UnknownJournal => {
                return Err(StreamEnd::Resend(refused));
            }
            _ => {}
        }
        if planted::on("h02_refusal_releases")
            && let (Some(first), Some(position)) = (self.unanswered.front(), refused.position)
            && position.tail >= first.end
        {
            return self.on_admitted(position.tail, true);
        }
        // Other entries may have caused the refusal, for example an earlier entry that was lost with the old stream. A refusal is about
        // this entry only if the entry was sent alone.
        if !self.probing {
            self.probing = true;
            self.probe_refusals = 0;
            return Err(StreamEnd::Resend(refused));
        }
        self.probe_refusals += 1;
        if self.probe_refusals < PROBE_REFUSALS_MAX {
            return Err(StreamEnd::Resend(refused));
        }
        if refused.reason == Reason::Mismatch {
            // A deposed leader that has not noticed yet may refuse an entry that the quorum would accept. So ask the quorum.
            self.probe_refusals = 0;
            return Err(StreamEnd::CheckQuorum(refused));
        }
        let Refusal { reason, message, .. } = refused;
        Err(StreamEnd::Final(AppendError::Refused { reason, message }))
    }

    /// Whether every retry will be refused, given the quorum's `position`. A retry can succeed only if the position is the start of the
    /// first unanswered entry, or the end of any unanswered entry.
    pub(crate) fn is_retry_useless(&self, position: &Position) -> bool {
        let at = (position.pending_end, position.pending_chain);
        self.unanswered.front().is_some_and(|first| {
            at != (first.entry.start, first.entry.chain)
                && !self.unanswered.iter().any(|e| at == (e.end, e.chain_end))
        })
    }
}
