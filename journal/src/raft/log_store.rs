//! Implements openraft's log storage on the editlogs. The storage worker writes the vote and the log in order, and openraft sees only the
//! completions.

use super::completion::wait_for_completion;
use super::restraint::Restraint;
use super::state_machine::StateMachine;
use super::types::{
    Entry, LogId, TypeConfig, Vote, entry_from_disk, entry_to_disk, log_id_from_disk, log_id_to_disk,
    new_vote, vote_to_disk,
};
use crate::storage::{Recovered, Storage};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use redoubt_types::limits::RAFT_BATCH_BYTES_MAX;
use redoubt_types::{ClusterId, NodeId};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

/// The log as openraft sees it; clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    /// Names this log in the facts for the simulator.
    copy: (ClusterId, NodeId),
    storage: Storage,
    vote: Arc<Mutex<Option<Vote>>>,
    committed: Option<LogId>,
    machine: StateMachine,
    restraint: Restraint,
}

impl LogStore {
    pub(crate) fn new(
        cluster: ClusterId,
        storage: Storage,
        recovered: &Recovered,
        machine: StateMachine,
        restraint: Restraint,
    ) -> Self {
        let copy = (cluster, recovered.identity.node);
        simulation::observe(|| Fact::Opened {
            copy,
            term: recovered.vote.map_or(0, |vote| vote.term),
            log_end: storage.last_log_id().map_or(0, |id| id.index + 1),
        });
        let vote = recovered.vote.map(|v| new_vote(v.term, v.node, v.committed));
        let committed = recovered.committed.as_ref().map(log_id_from_disk);
        LogStore {
            copy,
            storage,
            vote: Arc::new(Mutex::new(vote)),
            committed,
            machine,
            restraint,
        }
    }

    async fn read(&self, start: u64, end: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let records = self.storage.read(start, end, max_bytes).await;
        let records = records.map_err(io::Error::other)?;
        records.into_iter().map(entry_from_disk).collect()
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(n) => *n,
            Bound::Excluded(n) => n + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(n) => n + 1,
            Bound::Excluded(n) => *n,
            Bound::Unbounded => self.storage.last_log_id().map_or(0, |id| id.index + 1),
        };
        if start >= end {
            return Ok(Vec::new());
        }
        // openraft assumes that the result covers the whole range, so a damaged record must not shorten it. A state machine that continued
        // after the gap would diverge from its peers.
        let end = end.min(self.storage.last_log_id().map_or(0, |id| id.index + 1));
        let entries = self.read(start, end, u64::MAX).await?;
        let read_end = start + entries.len() as u64;
        if read_end < end {
            // Read the offending record alone to get its error.
            self.read(read_end, read_end + 1, u64::MAX).await?;
            return Err(io::Error::other(format!(
                "reading the log stopped at entry {read_end}, before the requested end {end} (damage or a bug)"
            )));
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(*lock(&self.vote))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, RAFT_BATCH_BYTES_MAX as u64).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_log_id = self.storage.last_log_id().as_ref().map(log_id_from_disk);
        Ok(LogState {
            last_purged_log_id: self.storage.trimmed().as_ref().map(log_id_from_disk),
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let on_disk = vote_to_disk(vote);
        let save = wait_for_completion(|done| self.storage.save_vote(on_disk, done));
        self.restraint.while_saving_vote(on_disk.term, save).await?;
        *lock(&self.vote) = Some(*vote);
        let (copy, term) = (self.copy, on_disk.term);
        simulation::observe(|| Fact::Voted { copy, term });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = &committed {
            self.storage.save_committed(log_id_to_disk(id));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // The stored commit index may be lower than the real one, but is never higher (H8). A leader later sends the real commit index to
        // the node.
        Ok(self.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = Vec::from_iter(entries.into_iter().map(|e| entry_to_disk(&e)));
        let (copy, log_end) = (self.copy, records.last().map(|record| record.id.index + 1));
        let on_synced = move |result: io::Result<()>| {
            if let (Ok(()), Some(log_end)) = (&result, log_end) {
                simulation::observe(|| Fact::Synced { copy, log_end });
            }
            callback.io_completed(result);
        };
        self.storage.append(records, Box::new(on_synced));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        simulation::reached("a log is truncated");
        let last_kept = last_log_id.map(|id| id.index);
        let (copy, log_end) = (self.copy, last_kept.map_or(0, |index| index + 1));
        simulation::observe(|| Fact::Truncates { copy, log_end });
        wait_for_completion(|done| self.storage.truncate_after(last_kept, done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        // openraft purges only entries that a snapshot covers, and a snapshot is built only for entries that a base covers
        // (`compaction/trim.rs`).
        self.machine.trim(log_id).await
    }
}
