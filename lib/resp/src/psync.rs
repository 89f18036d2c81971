//! Implements both sides of PSYNC, the handshake in which a replica and a master agree where the stream continues.
//!
//! This module decides whether a replica may continue, and from which offset. A replid ends at the offset where the next replid begins. A
//! replica that asks with a replid and an offset beyond that end must never continue (H15). Every reply names the newest replid. The module
//! is pure: it does no I/O, reads no clock, and does not depend on where the stream is stored.

mod master;
mod replica;

pub use master::{Ack, HandshakeError, MasterHandshake, PsyncRequest, ReplicaAcks};
pub use replica::{Auth, HandshakeOutcome, MasterAnswerError, ReplicaHandshake, ReplicaIdentity};

use crate::stream::encode_command;
use bytes::{BufMut, BytesMut};
use redoubt_types::{Lineage, Offset, ReplId};

/// A replica's PSYNC request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncAsk {
    /// The replica has no history to continue from.
    Full,
    /// The replica holds the history `replid` up to `held`, and asked for the next byte.
    Partial {
        /// The replid under which the replica knows the history.
        replid: ReplId,
        /// The end of the replica's stream: `PSYNC replid 135` means 134.
        held: Offset,
    },
}

/// The reply to a PSYNC request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PsyncAnswer {
    /// The replica continues from its own offset.
    Continue {
        /// The newest replid, which the replica takes as its own.
        replid: ReplId,
        /// The offset after which the stream continues.
        from: Offset,
    },
    /// The replica gets a base (an RDB of the whole dataset), and the stream from the base's offset on.
    FullResync {
        /// The newest replid.
        replid: ReplId,
        /// The base's offset, after which the stream continues.
        at: Offset,
    },
}

/// Answers a replica, given a journal with the stream from `begin` to `tail` and a base at `base`, which lies between them.
///
/// `tail` MUST be confirmed by a quorum. Otherwise a replica that is ahead of a lagging tail would get a full resync (H8).
///
/// A replica holds the stream up to the offset `held`, and asks for the *next* byte. So a replica with the newest replid may continue if
/// `begin <= held <= tail`. With begin 100 and tail 200:
///
/// | held | replid | next byte | answer |
/// |---|---|---|---|
/// | 99 | newest | 100 is gone | full |
/// | 100 | newest | 101 is the first available | continue |
/// | 200 | newest | 201 is the next to be written | continue |
/// | 201 | newest | the replica has another history | full |
/// | 150 | ended at 150 | 151 is the successor's first | continue, with the newest replid |
/// | 151 | ended at 150 | the replica's byte 151 is not the journal's | full |
///
/// A full sync sends the base at `base` and the stream from there, even if older parts of the stream still exist.
pub fn answer(lineage: &Lineage, tail: Offset, begin: Offset, base: Offset, ask: &PsyncAsk) -> PsyncAnswer {
    let newest = lineage.last().replid;
    match ask {
        PsyncAsk::Partial { replid, held }
            if begin <= *held && lineage.end_of(replid, tail).is_some_and(|end| *held <= end) =>
        {
            PsyncAnswer::Continue {
                replid: newest,
                from: *held,
            }
        }
        _ => PsyncAnswer::FullResync {
            replid: newest,
            at: base,
        },
    }
}

impl PsyncAnswer {
    /// Appends the reply's line to `out`. Only the stream or the base may follow that line (H15). A replica that lacks the capability
    /// `psync2` can't adopt another replid, so it gets `+CONTINUE` without a replid. All supported servers have that capability.
    pub fn encode(&self, psync2: bool, out: &mut BytesMut) {
        match self {
            PsyncAnswer::Continue { .. } if !psync2 => out.put_slice(b"+CONTINUE\r\n"),
            PsyncAnswer::Continue { replid, .. } => {
                out.put_slice(format!("+CONTINUE {replid}\r\n").as_bytes())
            }
            PsyncAnswer::FullResync { replid, at } => {
                out.put_slice(format!("+FULLRESYNC {replid} {at}\r\n").as_bytes());
            }
        }
    }
}

/// Appends `REPLCONF ACK <offset>`, with which a replica reports its offset. The offset MUST NOT exceed the committed offset (H12).
pub fn ack_command(offset: Offset, out: &mut BytesMut) {
    encode_command(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()], out);
}

/// Appends `REPLCONF GETACK *`. On a replication link it is part of the stream and counts in its offset, so only the stream's master may
/// send it (H15).
pub fn getack(out: &mut BytesMut) {
    encode_command(&[b"REPLCONF", b"GETACK", b"*"], out);
}

#[cfg(test)]
mod tests;
