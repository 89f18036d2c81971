//! Decides which of a peer's records may fill a gap in this node's log. This module does no I/O.
//!
//! Only one record can ever be committed at an index. A term and an index together also identify one
//! record, committed or not, since a leader writes one record per index. So a peer's record is accepted in two cases:
//!
//! - The peer knows that the record is committed.
//! - The records before and after the gap have the same term, and the peer's record has that term too.
//!
//! The record just before the gap must also be the same in both logs, which proves that all earlier records match. If that record differs,
//! the lost data included a truncation of this node's log. The repair then moves the start of the gap back to where both logs agree.
//!
//! The peer's record for an index inside the gap may have a higher term than a record that this node wrote after the lost records. For
//! example, this node lost index 10 and still has index 12 with term 4, while the peer has index 10 with term 5. Terms never decrease along
//! a log, so the record that this node lost at index 10 differs from the peer's record. If the peer's record is committed, the lost record
//! can never be committed, and neither can the records that followed it. The repair then treats this node's records from that index on as
//! truncated, and does not fetch the lost ones. An uncommitted record of the peer proves nothing, because an isolated leader has records
//! that no other node will ever have.

use crate::raft::types::{entry_from_wire, entry_to_disk};
use crate::storage::{EDITLOG_BYTES_MAX, FILLER_LEADER, Gap, LogId, LogRecord, PAYLOAD_BYTES_MAX};
use redoubt_env::planted;
use redoubt_proto::v1;

/// The reason why a gap can't be filled yet.
pub(super) const OTHER_GAP_FIRST: &str = "an earlier damaged part of the log must be repaired first";

/// The maximum size of the records in a lost file. The node can't have lost more than this.
const LOST_BYTES_MAX: u64 = EDITLOG_BYTES_MAX as u64 + PAYLOAD_BYTES_MAX as u64;

/// The progress of fetching one gap's records.
pub(super) struct GapFetch {
    pub(super) gap: Gap,
    /// The end of the leader's log. If the end of the gap is unknown, the fetch stops here.
    log_end: u64,
    pub(super) records: Vec<LogRecord>,
    /// The total payload size of `records`.
    bytes: u64,
    /// How many records at the start of `records` are proven to be the missing ones.
    proven: usize,
    /// The lowest index at which the peer's record has a higher term than some record that this node wrote after the lost records. If the
    /// peer's record is committed, the repair concludes that a later truncation removed this node's records from that index on (see
    /// [`Gap::is_later`]).
    later_term_at: Option<u64>,
}

/// The result of processing one response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FetchProgress {
    /// More records are needed.
    Incomplete,
    /// All records are here, and are proven to be the missing ones.
    Complete,
}

impl GapFetch {
    pub(super) fn new(gap: Gap, log_end: u64) -> Self {
        GapFetch {
            gap,
            log_end,
            records: Vec::new(),
            bytes: 0,
            proven: 0,
            later_term_at: None,
        }
    }

    pub(super) fn next_index(&self) -> u64 {
        self.gap.first_wanted() + self.records.len() as u64
    }

    pub(super) fn end(&self) -> u64 {
        self.gap.end_wanted(|| self.log_end)
    }

    fn last(&self) -> Option<LogId> {
        self.records.last().map(|r| r.id).or(self.gap.before())
    }

    /// Prepares to ask another peer. Drops the fetched records that are not yet proven to be the missing ones. Also forgets any truncation
    /// that the last peer's records suggested.
    pub(super) fn reset_for_next_peer(&mut self, gap: &Gap) {
        if self.proven == 0 {
            *self = GapFetch::new(*gap, self.log_end);
        }
        self.records.truncate(self.proven);
        self.bytes = self.records.iter().map(|r| r.payload.len() as u64).sum();
        self.gap = self.gap.removed_as(gap);
        self.later_term_at = None;
    }

    /// Processes the response of a peer that did not refuse. `id_at` returns the id of this node's record at an index.
    pub(super) fn accept_response(
        &mut self,
        response: v1::RaftFetchResponse,
        id_at: impl Fn(u64) -> Option<LogId>,
    ) -> Result<FetchProgress, String> {
        // If the preceding record matches, all earlier records match too.
        let before = response.before.map(|id| (id.term, id.index));
        let own_id = self.last().map(|id| (id.term, id.index));
        if own_id.is_some() && before != own_id && !planted::on("h07_repair_from_any_history") {
            let peer_id = response.before.or(response.last);
            return self
                .step_back(peer_id.map(|id| (id.term, id.index)), id_at)
                .map(|()| FetchProgress::Incomplete);
        }
        let (next, received_count) = (self.next_index(), response.entries.len());
        for (entry, index) in response.entries.into_iter().zip(next..self.end()) {
            let entry = entry_from_wire(entry).map_err(|e| e.to_string())?;
            let record = entry_to_disk(&entry);
            if record.id.index != index || self.last().is_some_and(|last| record.id.term < last.term) {
                return Err(format!(
                    "the repair can't use the other node's record, which is out of order (its id: {:?}; the previous record's id: {:?})",
                    record.id,
                    self.last()
                ));
            }
            if self.gap.is_later(record.id.term) {
                self.later_term_at = Some(index);
                self.gap = self.gap.removed_from(index);
                break;
            }
            self.bytes += record.payload.len() as u64;
            self.records.push(record);
            if self.gap.is_cut_short() && self.bytes >= LOST_BYTES_MAX {
                self.log_end = index + 1;
                break;
            }
        }
        let (first, end) = (self.gap.first_wanted(), self.end());
        let of_one_term = |term: u64| self.records.iter().all(|r| r.id.term == term);
        let by_term = self.gap.term().is_some_and(of_one_term) || planted::on("h07_repair_with_anything");
        self.proven = if by_term {
            self.records.len()
        } else {
            let below = response.committed_end.saturating_sub(first);
            self.proven.max(self.records.len().min(below as usize))
        };
        if self.next_index() < end {
            return match received_count {
                0 => Err(format!("the peer's log lacks record {next} and all later ones")),
                _ => Ok(FetchProgress::Incomplete),
            };
        }
        // A gap may need no records, for example if the lost data was only a truncation. The check below applies to such a gap too. The
        // peer's commit index must then prove that the record before the gap is committed. If `later_term_at` is set, the peer's record at
        // that index must be committed too, because only a committed record proves that this node's log was truncated there.
        let needed = end.max(self.later_term_at.map_or(0, |index| index + 1));
        if !by_term && response.committed_end < needed {
            return Err(format!(
                "the repair waits for records to be committed: the other node has committed {} records, and {needed} are needed",
                response.committed_end
            ));
        }
        Ok(FetchProgress::Complete)
    }

    /// Extends the gap backwards, because the peer's record `peer_id` (term and index) differs from this node's.
    fn step_back(
        &mut self,
        peer_id: Option<(u64, u64)>,
        id_at: impl Fn(u64) -> Option<LogId>,
    ) -> Result<(), String> {
        let own_last = self.last();
        let Some((term, index)) = peer_id.filter(|_| self.records.is_empty()) else {
            return Err(format!(
                "the logs differ: the other node's record has the Raft term and index {peer_id:?}, but this node's has the id {own_last:?}"
            ));
        };
        let ends_too_early = || format!("the peer's log ends too early, at (term, index) {peer_id:?}");
        if index + 1 > self.gap.first_wanted() {
            return Err(ends_too_early());
        }
        if !self.gap.may_step_back() {
            return Err(OTHER_GAP_FIRST.to_owned());
        }
        // If this node's record is missing too, it can't be compared with the peer's.
        let own_id = id_at(index).ok_or(OTHER_GAP_FIRST)?;
        if own_id.term == term && own_id.leader != FILLER_LEADER {
            return Err(ends_too_early());
        }
        let before = index.checked_sub(1).map(|i| id_at(i).ok_or(OTHER_GAP_FIRST));
        if self.gap.is_later(term) {
            self.later_term_at = Some(index);
        }
        self.gap = self.gap.stepped_back(index, term, before.transpose()?);
        Ok(())
    }
}
