//! Decides which bytes a link (the connection to one replica) may send, and when the link must close. This is the pure core of H15: it does
//! no I/O, runs no task and reads no clock.
//!
//! A link is bound to the replid in the reply to its PSYNC. The link sends bytes in order and without a gap, from the offset in that reply.
//! A replid ends where the next replid, its successor, begins. The link sends no byte at or past that end. It must close as soon as it
//! reaches that end, even if no byte was ever written under the successor.
//!
//! An example shows why. Suppose that replid Y began at offset N, but the link stayed open and fed a replica past N under the old replid X.
//! If that replica is promoted, it keeps X as its second replid, valid up to its own offset. The promoted server then claims that X
//! continued past N. It has never learned of Y, so it answers another replica's `PSYNC Y` with a full resync.
//!
//! If the link closes at N instead, the link's replica reconnects, asks `PSYNC X N+1` and gets `+CONTINUE Y`. That replica then has the
//! right offsets for both X and Y.

use bytes::Bytes;
use redoubt_env::planted;
use redoubt_types::{Lineage, LineageStep, Offset, ReplId};

/// The action to take on a link after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkAction {
    /// Continue with the next event.
    Continue,
    /// All bytes of the link's replid are sent, and the replid has a successor. Close the link.
    Ended(LineageStep),
    /// The link has reached its limit. Keep it open and send nothing more.
    Idle,
}

/// A contradiction between the journal and the link. The link must close and send nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PlanError {
    /// An entry does not begin where the last one ended.
    #[error("an entry begins at offset {start}, but the replica has received the stream up to {position}")]
    Gap {
        /// Where the entry begins.
        start: Offset,
        /// The link's position.
        position: Offset,
    },
    /// An entry has a replid that the link does not know. The replid was not in the lineage when PSYNC was answered, and no later lineage
    /// change announced it.
    #[error(
        "the entry at offset {start} was written under replid {replid}, which was not announced on this replica's link"
    )]
    UnknownReplid {
        /// Where the entry begins.
        start: Offset,
        /// The replid that it names.
        replid: ReplId,
    },
    /// A lineage change arrived after bytes that it should have preceded.
    #[error(
        "the replication id changes to {replid} at offset {from}, but the replica is already past that, at offset {position}"
    )]
    LateStep {
        /// The new replid.
        replid: ReplId,
        /// Where it begins.
        from: Offset,
        /// The link's position.
        position: Offset,
    },
}

/// The state of one link's stream.
#[derive(Clone, Debug)]
pub(crate) struct LinkPlan {
    /// The lineage as it was when PSYNC was answered. The link is bound to the last replid of this lineage.
    psync_lineage: Lineage,
    /// The replid's successor, once it is known. No byte at or after its `from` may be sent.
    successor: Option<LineageStep>,
    /// No byte at or after this offset may be sent, whatever the journal holds.
    limit: Option<Offset>,
    /// The end of the bytes that were handed to the link for sending.
    position: Offset,
}

impl LinkPlan {
    /// Creates the plan for a link under the newest replid of `psync_lineage`. The replica already has all bytes before `from`. With a
    /// `limit`, the link sends up to that offset and then idles.
    pub(crate) fn new(psync_lineage: Lineage, from: Offset, limit: Option<Offset>) -> Self {
        LinkPlan {
            psync_lineage,
            successor: None,
            limit,
            position: from,
        }
    }

    /// Returns the end of the bytes that were handed to the link for sending.
    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// Learns the whole lineage, which a node sends when a tail stream starts. This lineage may be newer than `psync_lineage`, because a
    /// promotion can happen after PSYNC was answered. A lagging node may send an older lineage, which changes nothing.
    ///
    /// # Errors
    /// [`PlanError::LateStep`] when the link has already sent bytes past the end of its replid.
    pub(crate) fn learn_lineage(&mut self, lineage: &Lineage) -> Result<LinkAction, PlanError> {
        let link_replid = self.psync_lineage.last().replid;
        match lineage.steps().skip_while(|s| s.replid != link_replid).nth(1) {
            Some(step) => self.learn_step(step),
            None => self.next_action(),
        }
    }

    /// Learns one lineage change. A step that is already in `psync_lineage` changes nothing.
    ///
    /// # Errors
    /// [`PlanError::LateStep`] when the link has already sent bytes past the end of its replid.
    pub(crate) fn learn_step(&mut self, step: &LineageStep) -> Result<LinkAction, PlanError> {
        if !planted::on("h15_link_outlives_replid") && !self.knows_replid(&step.replid) {
            // The link may learn of several steps that are not in `psync_lineage`. The link's replid ends at the lowest offset of those
            // steps. Offsets never decrease along a lineage, so a step that comes after the successor changes nothing.
            if self.successor.is_none_or(|s| step.from < s.from) {
                self.successor = Some(*step);
            }
        }
        self.next_action()
    }

    /// Returns the part of an entry that may be sent, which can be empty.
    ///
    /// # Errors
    /// When the entry does not begin at the link's position, or has an unknown replid. No part of it may then be sent.
    pub(crate) fn sendable_part(
        &mut self,
        start: Offset,
        mut bytes: Bytes,
        replid: ReplId,
    ) -> Result<Bytes, PlanError> {
        if start != self.position {
            return Err(PlanError::Gap {
                start,
                position: self.position,
            });
        }
        if let Some(end) = self.end() {
            let bytes_allowed = end.since(start).unwrap_or(0);
            bytes.truncate(bytes_allowed.min(bytes.len() as u64) as usize);
        }
        // Check after the truncation. Bytes past the end are not for this link, so their replid may be unknown.
        if !bytes.is_empty() && !self.knows_replid(&replid) && !planted::on("h15_link_outlives_replid") {
            return Err(PlanError::UnknownReplid { start, replid });
        }
        self.position = self.position.advance(bytes.len() as u64);
        Ok(bytes)
    }

    /// Returns what to do with the link now.
    ///
    /// # Errors
    /// [`PlanError::LateStep`] when the link has already sent bytes past the end of its replid.
    pub(crate) fn next_action(&self) -> Result<LinkAction, PlanError> {
        match self.successor {
            Some(step) if self.position > step.from => Err(PlanError::LateStep {
                replid: step.replid,
                from: step.from,
                position: self.position,
            }),
            Some(step) if self.position == step.from => Ok(LinkAction::Ended(step)),
            _ if self.limit.is_some_and(|limit| self.position >= limit) => Ok(LinkAction::Idle),
            _ => Ok(LinkAction::Continue),
        }
    }

    /// Returns the nearest offset at which the link stops, if one is known.
    fn end(&self) -> Option<Offset> {
        self.successor.map(|s| s.from).into_iter().chain(self.limit).min()
    }

    fn knows_replid(&self, replid: &ReplId) -> bool {
        self.psync_lineage.steps().any(|s| s.replid == *replid)
    }
}
