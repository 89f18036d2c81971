//! Decides what a tail may deliver. Here, *a tail* is a stream that reads the journal from an offset. *The journal's tail* is the offset
//! where the journal ends. The *chain* is a running checksum of all bytes before an offset. The *lineage* lists the journal's replids, each
//! with the offset from which it applies.
//!
//! A tail delivers nothing whose checksum, offset or chain is wrong. It delivers each lineage change once, before the bytes that follow the
//! change. The verifier keeps its position when the reader switches nodes. The new node's stream must exactly continue the delivered bytes.
//! Otherwise that node has another history, which is called a *fork*.
//!
//! This module is pure: it does no I/O and reads no clock.

use bytes::Bytes;
use redoubt_env::planted;
use redoubt_types::{Chain, Db, Epoch, Lineage, LineageStep, Offset, ReplId, Txid, WallTime, payload_crc};
use std::collections::VecDeque;

/// An event that a tail delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TailEvent {
    /// The next bytes of the stream.
    Entry(TailedEntry),
    /// The bytes from here on are written under another replid.
    Lineage(LineageStep),
    /// All bytes up to `tail` have been delivered, and there are no more for now.
    Mark {
        /// The journal's tail, as the node knows it.
        tail: Offset,
        /// The chain of the stream before `tail`.
        chain: Chain,
    },
    /// The last event of a tail that was opened without `follow`. All bytes up to the journal's confirmed end have been delivered.
    End,
}

/// Verified bytes: whole transactions, or a fragment of a large one. If a stored entry begins before the wanted offset, its first bytes are
/// cut off. Some fields describe the *untrimmed* entry, which is the whole entry as the journal stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailedEntry {
    /// Offset of the first byte of `bytes`.
    pub start: Offset,
    /// The bytes, never empty.
    pub bytes: Bytes,
    /// The chain of the stream up to the end of `bytes`.
    pub chain_end: Chain,
    /// The epoch that wrote them.
    pub epoch: Epoch,
    /// The replid under which they were written.
    pub replid: ReplId,
    /// The txid of the first transaction that ends in the untrimmed entry. If none ends there, the txid of the fragment's transaction.
    pub first_txid: Txid,
    /// The number of transactions that end in the untrimmed entry.
    pub groups: u32,
    /// The database selected before the untrimmed entry's first byte.
    pub db: Db,
    /// Whether the untrimmed entry's first byte begins a transaction.
    pub at_group_start: bool,
    /// Whether the entry began before the wanted offset, so that its first bytes were cut off.
    pub trimmed: bool,
    /// When the writer captured it.
    pub captured: WallTime,
}

/// An entry as a node sent it.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedEntry {
    pub(crate) start: Offset,
    pub(crate) chain: Chain,
    pub(crate) payload: Bytes,
    pub(crate) crc: u32,
    pub(crate) epoch: Epoch,
    pub(crate) replid: ReplId,
    pub(crate) first_txid: Txid,
    pub(crate) transactions: u32,
    pub(crate) db: Db,
    pub(crate) at_transaction_start: bool,
    pub(crate) captured: WallTime,
}

/// An item that is ready for delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verified {
    /// The lineage at the wanted offset. It is delivered once.
    Began(Lineage),
    Event(TailEvent),
}

/// Why a stream can't be trusted any further.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// The node's copy is damaged at the position, or the bytes were damaged in transit.
    Damaged(String),
    /// The node broke the protocol.
    Misbehaved(String),
    /// The node's history differs from the delivered bytes.
    Forked(String),
}

/// Whether a node has all the bytes that were already delivered, according to its mark. A *mark* is the node's message that it has no more
/// bytes for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkOutcome {
    /// The node has them.
    UpToDate,
    /// The node is behind, and can't serve for now.
    Behind,
}

/// Checks the messages of a tail's successive streams, and queues the verified events.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    /// The next byte that is wanted.
    position: Offset,
    /// Chain of the stream before `position`, once it is known.
    chain: Option<Chain>,
    /// The lineage as delivered so far.
    lineage: Option<Lineage>,
    /// The known lineage steps after `position`.
    future_steps: VecDeque<LineageStep>,
    out: VecDeque<Verified>,
    /// The journal's tail according to the current stream's start message. It is `None` until that message arrives.
    tail_at_start: Option<Offset>,
    /// True until the current stream's first entry or mark has been verified.
    is_first_comparison: bool,
}

impl Verifier {
    pub(crate) fn new(from: Offset) -> Self {
        Verifier {
            position: from,
            is_first_comparison: true,
            ..Verifier::default()
        }
    }

    /// Returns the offset of the next wanted byte.
    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// Returns the number of replids that were delivered.
    pub(crate) fn replids(&self) -> usize {
        self.lineage.as_ref().map_or(0, |lineage| lineage.steps().count())
    }

    /// Returns the chain of the stream before the position, once it is known.
    pub(crate) fn chain(&self) -> Option<Chain> {
        self.chain
    }

    /// Removes and returns the next item to deliver.
    pub(crate) fn pop(&mut self) -> Option<Verified> {
        self.out.pop_front()
    }

    /// Records that a new stream was opened at the position, on any node.
    pub(crate) fn on_stream_opened(&mut self) {
        self.tail_at_start = None;
        self.is_first_comparison = true;
    }

    /// Whether the position has reached the journal's tail, as the current stream's start message reported it.
    pub(crate) fn reached_tail(&self) -> bool {
        self.tail_at_start.is_some_and(|tail| self.position >= tail)
    }

    /// Verifies the first message of a stream.
    pub(crate) fn start(&mut self, node_lineage: &Lineage, tail: Offset) -> Result<(), Rejected> {
        if self.tail_at_start.replace(tail).is_some() {
            return Err(Rejected::Misbehaved(
                "bug: the node sent a second start message during one read of the journal".to_owned(),
            ));
        }
        match &self.lineage {
            None => {
                let steps = node_lineage.steps().copied();
                let (past, future_steps): (Vec<_>, Vec<_>) = steps.partition(|s| s.from <= self.position);
                let lineage = Lineage::from_steps(&past).ok_or_else(|| {
                    Rejected::Misbehaved(format!(
                        "the node's history of replication ids has no id at offset {}",
                        self.position
                    ))
                })?;
                self.future_steps = future_steps.into();
                self.out.push_back(Verified::Began(lineage.clone()));
                self.lineage = Some(lineage);
            }
            Some(lineage) => {
                // One lineage must be a prefix of the other: the node may know later steps, or be behind.
                let known: Vec<_> = lineage.steps().chain(&self.future_steps).copied().collect();
                if let Some((a, b)) = known.iter().zip(node_lineage.steps()).find(|(a, b)| a != b) {
                    return Err(Rejected::Forked(format!(
                        "the node's history of replication ids has {b:?} instead of {a:?}"
                    )));
                }
                for step in node_lineage.steps().skip(known.len()) {
                    if step.from < self.position {
                        return Err(Rejected::Forked(format!(
                            "the node reports a change of replication id ({step:?}) that is missing from the data read so far"
                        )));
                    }
                    self.future_steps.push_back(*step);
                }
            }
        }
        self.deliver_due_steps()
    }

    /// Verifies a lineage change that arrives at its place in the stream.
    pub(crate) fn step(&mut self, step: LineageStep) -> Result<(), Rejected> {
        let lineage = self.started_lineage()?;
        // The step is already delivered, or is queued because a start message named it.
        if lineage.steps().chain(&self.future_steps).any(|s| *s == step) {
            return Ok(());
        }
        if step.from < self.position || !self.future_steps.is_empty() {
            return Err(Rejected::Forked(format!(
                "the node reports a change of replication id ({step:?}) that is missing from the data read so far"
            )));
        }
        if step.from > self.position {
            let why = format!(
                "bug: the node sent the change of replication id {step:?} too early, at offset {}",
                self.position
            );
            return Err(Rejected::Misbehaved(why));
        }
        self.future_steps.push_back(step);
        self.deliver_due_steps()
    }

    /// Verifies an entry and queues it.
    pub(crate) fn entry(&mut self, e: ReceivedEntry) -> Result<(), Rejected> {
        let lineage = self.started_lineage()?;
        let checked = !planted::on("h07_bad_record_passed_on") && !planted::on("h07_unverified_reads");
        if checked && payload_crc(&e.payload) != e.crc {
            let why = format!("the entry at offset {} has a wrong checksum", e.start);
            return Err(Rejected::Damaged(why));
        }
        let end = e.start.get().checked_add(e.payload.len() as u64).map(Offset::new);
        // Only a stream's first entry may begin before the position.
        let overlap = self.position.since(e.start);
        let overlap = overlap.filter(|bytes| self.is_first_comparison || *bytes == 0);
        let Some((end, overlap)) = end.filter(|end| *end > self.position).zip(overlap) else {
            let (start, len, next) = (e.start, e.payload.len(), self.position);
            let why =
                format!("the node sent {len} bytes from offset {start}, but offset {next} was expected");
            return Err(Rejected::Misbehaved(why));
        };
        let trim = overlap as usize;
        let chain = e.chain.extend(&e.payload[..trim]);
        if checked {
            self.compare_chain(chain)?;
        }
        let last = lineage.last().replid;
        if last != e.replid {
            let why = format!(
                "the journal's entry at offset {} has the replication id {} instead of {last}",
                e.start, e.replid
            );
            return Err(Rejected::Damaged(why));
        }
        if let Some(step) = self.future_steps.front().filter(|step| step.from < end) {
            let why = format!(
                "the replication id changes in the middle of the entry at offset {} (the change: {step:?})",
                e.start
            );
            return Err(Rejected::Damaged(why));
        }
        let bytes = e.payload.slice(trim..);
        let chain_end = chain.extend(&bytes);
        self.out.push_back(Verified::Event(TailEvent::Entry(TailedEntry {
            start: self.position,
            bytes,
            chain_end,
            epoch: e.epoch,
            replid: e.replid,
            first_txid: e.first_txid,
            groups: e.transactions,
            db: e.db,
            at_group_start: e.at_transaction_start,
            trimmed: trim > 0,
            captured: e.captured,
        })));
        self.position = end;
        self.chain = Some(chain_end);
        self.is_first_comparison = false;
        self.deliver_due_steps()
    }

    /// Verifies a mark, and queues it unless the node is behind.
    pub(crate) fn mark(&mut self, tail: Offset, chain: Chain) -> Result<MarkOutcome, Rejected> {
        self.started_lineage()?;
        if tail < self.position {
            return Ok(MarkOutcome::Behind);
        }
        if tail > self.position {
            let why = format!(
                "bug: the node reports that the journal ends at offset {tail}, but has sent data only up to offset {}",
                self.position
            );
            return Err(Rejected::Misbehaved(why));
        }
        self.compare_chain(chain)?;
        self.chain = Some(chain);
        self.is_first_comparison = false;
        self.out
            .push_back(Verified::Event(TailEvent::Mark { tail, chain }));
        Ok(MarkOutcome::UpToDate)
    }

    fn started_lineage(&self) -> Result<&Lineage, Rejected> {
        match (&self.lineage, self.tail_at_start) {
            (Some(lineage), Some(_)) => Ok(lineage),
            _ => Err(Rejected::Misbehaved(
                "bug: the node sent journal data before its start message".to_owned(),
            )),
        }
    }

    /// Compares the node's chain at the position with the chain of the delivered bytes.
    fn compare_chain(&self, chain: Chain) -> Result<(), Rejected> {
        let Some(known) = self.chain.filter(|known| *known != chain) else {
            return Ok(());
        };
        let difference = format!(
            "the node's chain (the stream's checksum) before offset {} is {chain}, not {known}",
            self.position
        );
        // A mismatch at a stream's first comparison is a fork. A later mismatch is damage, because the node then contradicts the
        // bytes that it sent earlier.
        match self.is_first_comparison {
            true => Err(Rejected::Forked(difference)),
            false => Err(Rejected::Damaged(difference)),
        }
    }

    fn deliver_due_steps(&mut self) -> Result<(), Rejected> {
        let Some(lineage) = &mut self.lineage else {
            return Ok(());
        };
        while let Some(&step) = self.future_steps.front().filter(|s| s.from <= self.position) {
            self.future_steps.pop_front();
            lineage
                .push(step, step.from)
                .map_err(|e| Rejected::Misbehaved(e.to_string()))?;
            self.out.push_back(Verified::Event(TailEvent::Lineage(step)));
        }
        Ok(())
    }
}
