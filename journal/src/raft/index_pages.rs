//! Rebuilds older parts of the index for readers that start at an old offset. The index maps offsets to log entries.
//!
//! A *page* is the part of the index between two checkpoints. A page is not stored on disk. It is rebuilt by replaying the log records
//! between those checkpoints. There are two reasons: the records must be read and verified anyway, and a stored page could disagree with
//! the records. A few pages stay in memory, so that readers at similar positions share them. The rest of the journal takes no memory,
//! however long it is.

use super::checkpoint::{Checkpoint, CheckpointEvery};
use super::state_machine::{JournalState, StateMachine};
use super::types::entry_from_disk;
use crate::admission::{EntryIndex, IndexEntry, Seek};
use crate::storage::{LogRecord, ReadError, Storage};
use crate::workers::{RecurringJob, TimeSlice};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::limits::RAFT_BATCH_BYTES_MAX;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The maximum number of pages in memory. [`CheckpointEvery`] sets how many entries one page covers. With small entries, the pages take 12
/// MiB in all.
const PAGES_MAX: usize = 8;
/// The longest time that a page stays in memory. A reader that still needs it rebuilds it.
const PAGES_EXPIRE_AFTER: Duration = Duration::from_secs(60);

/// The index between two checkpoints.
#[derive(Debug)]
struct Page {
    index: EntryIndex,
    /// The log index after its last entry.
    ends_at: u64,
    /// The [`JournalState::stream_index`] of its offsets.
    stream_index: u64,
}

impl Page {
    /// Copies the index of `state`, which covers all entries since the second-last checkpoint.
    fn from_state(state: &JournalState) -> Self {
        Page {
            index: state.index.clone(),
            ends_at: state.next_index(),
            stream_index: state.stream_index(),
        }
    }

    /// Returns up to `entries_max` entries from `seek` on. The list is empty if this page has no more. Returns `None` if `seek` lies in
    /// another page.
    fn read(&self, seek: Seek, entries_max: usize) -> Option<Vec<IndexEntry>> {
        let found = self.index.read(seek, entries_max)?;
        let is_in_page = match seek {
            Seek::Log(index) => index < self.ends_at,
            Seek::Offset(_) => !found.is_empty(),
        };
        is_in_page.then_some(found)
    }
}

/// Builds pages and caches the latest ones.
pub(crate) struct Pages {
    env: Env,
    storage: Storage,
    /// The live state, whose index has the newest entries.
    machine: StateMachine,
    checkpoint_every: CheckpointEvery,
    /// The cached pages, most recently used first.
    recent: Arc<Mutex<VecDeque<Arc<Page>>>>,
    /// Empties `recent`.
    expiry: RecurringJob,
    /// Allows one build at a time. Readers that need the same page wait for it.
    build_lock: tokio::sync::Mutex<()>,
}

impl Pages {
    pub(crate) fn new(env: Env, storage: Storage, machine: StateMachine, every: CheckpointEvery) -> Self {
        let recent = Arc::new(Mutex::new(VecDeque::new()));
        let (expiry, pages) = (RecurringJob::new(&env), recent.clone());
        let expire = move || {
            lock(&pages).clear();
            None
        };
        if let Err(error) = expiry.assign(expire) {
            tracing::warn!(%error, "can't start a thread: cached pages of the log's index stay in memory");
        }
        Pages {
            env,
            storage,
            machine,
            checkpoint_every: every,
            recent,
            expiry,
            build_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Returns up to `entries_max` admitted entries, starting at `seek`. Only entries of complete transactions are returned. The list is
    /// empty if the journal has no such entries at `seek` yet.
    ///
    /// # Errors
    /// When the index must be rebuilt from records that can't be read.
    pub(crate) async fn read(
        &self,
        mut seek: Seek,
        entries_max: usize,
    ) -> Result<Vec<IndexEntry>, ReadError> {
        loop {
            let end = {
                let state = self.machine.state();
                if let Some(found) = state.index.read(seek, entries_max) {
                    return Ok(found);
                }
                // The live index begins at a checkpoint, and no checkpoint is made inside a transaction. So no transaction is split between
                // a page and the live index.
                state.index.begins_at()
            };
            let page = self.find_or_build_page(seek, end).await?;
            match page.read(seek, entries_max) {
                Some(found) if !found.is_empty() => return Ok(found),
                // The rest of this page has only lease renewals, so continue with the next page.
                Some(_) => seek = Seek::Log(page.ends_at),
                None => return Err(ReadError::NotFound { index: page.ends_at }),
            }
        }
    }

    /// Whether a reset has abandoned the stream that began at `stream_index` (R6).
    fn is_abandoned(&self, stream_index: u64) -> bool {
        stream_index != self.machine.state().stream_index()
            && !redoubt_env::planted::on("r06_index_ignores_resets")
    }

    fn find(&self, seek: Seek) -> Option<Arc<Page>> {
        let mut recent = lock(&self.recent);
        recent.retain(|page| !self.is_abandoned(page.stream_index));
        let at = recent.iter().position(|p| p.read(seek, 1).is_some())?;
        let page = recent.remove(at)?;
        recent.push_front(page.clone());
        Some(page)
    }

    async fn find_or_build_page(&self, seek: Seek, end: u64) -> Result<Arc<Page>, ReadError> {
        if let Some(page) = self.find(seek) {
            return Ok(page);
        }
        let _one_at_a_time = self.build_lock.lock().await;
        if let Some(page) = self.find(seek) {
            return Ok(page);
        }
        let page = Arc::new(self.build_page(seek, end).await?);
        let mut recent = lock(&self.recent);
        recent.push_front(page.clone());
        recent.truncate(PAGES_MAX);
        self.expiry.wake_within(PAGES_EXPIRE_AFTER);
        Ok(page)
    }

    /// Returns the state at the newest checkpoint before `seek`, or at the log's beginning.
    fn state_before(&self, seek: Seek) -> Result<JournalState, ReadError> {
        let state_at =
            |checkpoint| JournalState::from_checkpoint(checkpoint, self.checkpoint_every, &self.env);
        let cluster = self.machine.state().admission.cluster();
        let checkpoint = cluster.and_then(|c| Checkpoint::before(&self.storage, seek, c));
        let start = self.machine.beginning();
        let found = checkpoint.as_ref().or(start.as_deref());
        if matches!(seek, Seek::Offset(_)) && self.is_abandoned(found.map_or(0, |it| it.region.stream_index))
        {
            let stream_index = self.machine.state().stream_index();
            return self.state_before(Seek::Log(stream_index));
        }
        if checkpoint.is_some() {
            return Ok(state_at(checkpoint));
        }
        let Some(trimmed) = self.storage.trimmed() else {
            return Ok(state_at(None));
        };
        // A trim may be about to move the log's beginning forward. If the trim removes the part that a reader needs, the reader finds out
        // at its next step.
        let beginning = start.filter(|b| {
            b.applied.index == trimmed.index
                && match seek {
                    Seek::Log(index) => index > trimmed.index,
                    Seek::Offset(offset) => offset >= b.admission_state.tail,
                }
        });
        let beginning = beginning.ok_or(ReadError::NotFound { index: trimmed.index })?;
        Ok(state_at(Some(Checkpoint::clone(&beginning))))
    }

    /// Applies `record` to `state`. An error names the log index `index`.
    fn replay(&self, state: &mut JournalState, record: LogRecord, index: u64) -> Result<(), ReadError> {
        let applied = entry_from_disk(record).and_then(|entry| state.apply(&entry, &self.env));
        applied.map(drop).map_err(|e| ReadError::Io {
            index,
            message: e.to_string(),
        })
    }

    /// Finds the first of the entries `from..=to` that does not begin inside a transaction, and returns the state before it. Returns `None`
    /// if there is no such entry.
    ///
    /// # Errors
    /// When the log can't be read up to there, or does not reach back to `from`.
    pub(crate) async fn first_boundary(&self, from: u64, to: u64) -> Result<Option<Checkpoint>, ReadError> {
        let mut state = self.state_before(Seek::Log(from))?;
        let mut slice = TimeSlice::new(&self.env);
        let mut records = VecDeque::new();
        loop {
            let next = state.next_index();
            if next >= from
                && let Some(checkpoint) = state.snapshot()
            {
                return Ok(Some(checkpoint));
            }
            if next >= to {
                return Ok(None);
            }
            if records.is_empty() {
                records.extend(self.storage.read(next, to, RAFT_BATCH_BYTES_MAX as u64).await?);
            }
            let record = records.pop_front().ok_or(ReadError::NotFound { index: next })?;
            slice.yield_if_used_up().await;
            self.replay(&mut state, record, next)?;
        }
    }

    /// Builds the page for `seek` by replaying the log from the preceding checkpoint, up to `end` at most. It also recreates the missing
    /// checkpoints that it passes.
    async fn build_page(&self, seek: Seek, end: u64) -> Result<Page, ReadError> {
        let mut state = self.state_before(seek)?;
        let mut slice = TimeSlice::new(&self.env);
        while state.next_index() < end {
            let next = state.next_index();
            let left = state.until_checkpoint();
            let end = end.min(next.saturating_add(left.entries));
            let bytes = left.bytes.min(RAFT_BATCH_BYTES_MAX as u64);
            for record in self.storage.read(next, end, bytes).await? {
                slice.yield_if_used_up().await;
                self.replay(&mut state, record, next)?;
                let Some(checkpoint) = state
                    .checkpoint()
                    .filter(|it| !self.is_abandoned(it.region.stream_index))
                else {
                    continue;
                };
                let page = Page::from_state(&state);
                if page.read(seek, 1).is_some() {
                    return Ok(page);
                }
                checkpoint.save(&self.storage);
            }
        }
        Ok(Page::from_state(&state))
    }
}
