//! Provides the handle through which the rest of the node uses its storage.

use super::files::damage::Rot;
use super::files::editlog;
use super::files::metadata::{KeyValue, Metadata};
use super::files::slots::SLOT_PAYLOAD_BYTES_MAX;
use super::files::spares::{FreeSpace, NextBase};
use super::files::vote_and_identity::encode_identity;
use super::log::counters::DiskTally;
use super::log::file_reads::FileReads;
use super::log::reader::{Reader, records_or};
use super::log::write_queue::{Done, Op, WriteQueue};
use super::mutex::lock;
use super::record::error::{Failure, OpenError, ReadError};
use super::record::types::{
    Execution, Identity, LogId, LogRecord, Options, PAYLOAD_BYTES_MAX, Recovered, Vote,
};
use super::recovery::open;
use super::upkeep::background;
use super::upkeep::merge::Merging;
use super::upkeep::scrub::Checked;
use redoubt_env::Env;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// A node's log, vote and identity. Cheap to clone. When the last clone is dropped, work stops as in a crash.
///
/// ```text
/// append, save_vote, truncate_after, save_identity ─▶ one ordered queue ─▶ write ─▶ sync ─▶ done, in order
///     └─ readable at once (memory) ─▶ readable from the file once written
/// ```
///
/// The storage does not bound the queue. Submitters bound it by waiting for `done`.
#[derive(Clone)]
pub struct Storage {
    handle: Arc<Handle>,
}

struct Handle {
    core: Arc<WriteQueue>,
    reads: FileReads,
    env: Env,
}

/// The records that a read has collected so far.
struct PartialRead {
    records: Vec<LogRecord>,
    /// The payload bytes that still fit.
    bytes_left: u64,
}

impl PartialRead {
    /// Adds `part` if it fits or is the first part. Returns whether there is space for another part.
    fn add(&mut self, part: Vec<LogRecord>) -> bool {
        let bytes: u64 = part.iter().map(|r| r.payload.len() as u64).sum();
        if bytes > self.bytes_left && !self.records.is_empty() {
            return false;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.records.extend(part);
        self.bytes_left > 0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.core.abandon();
    }
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storage")
            .field("dir", &self.handle.core.dir)
            .finish_non_exhaustive()
    }
}

impl Storage {
    /// Formats the empty directory `dir` with a given node id. No other directory may ever have had that id (H6). Blocks.
    ///
    /// # Errors
    /// When the directory is not empty, or can't be written.
    pub fn format_as(
        env: &Env,
        dir: &Path,
        name: &str,
        node: redoubt_types::NodeId,
        options: Options,
    ) -> Result<(), OpenError> {
        open::format_as(env, dir, name, node, options)
    }

    /// Locks `dir`, formats it for the node `name` if it is empty, and recovers its contents. Blocks.
    ///
    /// # Errors
    /// When it is not safe to continue. The stored data is then left unchanged.
    pub fn open(
        env: &Env,
        dir: &Path,
        name: &str,
        options: Options,
        metadata: Arc<dyn Metadata>,
    ) -> Result<(Storage, Recovered), OpenError> {
        let summaries = Arc::downgrade(&metadata);
        let (core, recovered) = open::open(env, dir, name, options, metadata)?;
        let core = Arc::new(core);
        let shared = core.shared.clone();
        let reader = Reader::new(env.files().clone(), dir.to_owned(), shared, Some(summaries));
        let reads = if options.execution == Execution::Threads {
            // Preallocate the spare files before the first append. Otherwise a new log would start without reserved space.
            core.space
                .make_missing_spares()
                .map_err(OpenError::io("create spare editlogs in", dir))?;
            core.space.allow_waiting();
            let start = || {
                let reads = FileReads::queued(env, reader)?;
                background::start(&core, env)?;
                core.start_worker(env).map(|()| reads)
            };
            start().map_err(OpenError::io("start a thread for", dir))?
        } else {
            FileReads::Inline(Mutex::new(reader))
        };
        let env = env.clone();
        let handle = Arc::new(Handle { core, reads, env });
        Ok((Storage { handle }, recovered))
    }

    /// Rereads all files to find corruption, and records any corruption as if a reader had found it. A damaged copy of the vote or the
    /// identity is repaired at once. `on_progress` gets the size of each read and returns whether to continue.
    ///
    /// The call blocks. Do not use it with [`Execution::Manual`], where nothing would process the queue.
    pub fn check(&self, on_progress: &mut dyn FnMut(u64) -> bool) -> Checked {
        background::check(&self.handle.core, on_progress, || self.process_if_immediate())
    }

    /// Merges one series of adjacent small editlogs, if there is one. `on_progress` gets the size of each read and write, and returns
    /// whether to continue. Blocks.
    pub fn merge(&self, on_progress: &mut dyn FnMut(u64) -> bool) -> Merging {
        background::merge(&self.handle.core, on_progress)
    }

    /// Returns the counts of damage and repairs since the storage was opened.
    pub fn tally(&self) -> DiskTally {
        *lock(&self.handle.core.damage_counters)
    }

    /// Returns the total size of the log's files.
    ///
    /// # Errors
    /// When the files can't be listed or measured.
    pub fn bytes(&self) -> io::Result<u64> {
        editlog::bytes_in(&**self.handle.env.files(), &self.handle.core.dir)
    }

    /// Returns the durations of the syncs that made appended records durable.
    pub fn sync_durations(&self) -> Arc<redoubt_types::Histogram> {
        lock(&self.handle.core.sync_times).histogram.clone()
    }

    /// Returns how long each of the last syncs has taken at least.
    pub fn usual_sync_time(&self) -> std::time::Duration {
        lock(&self.handle.core.sync_times).usual()
    }

    /// Like [`Storage::usual_sync_time`], but a sync in progress counts with its duration so far.
    pub fn current_sync_time(&self) -> std::time::Duration {
        let times = lock(&self.handle.core.sync_times);
        times.usual().max(times.in_progress(self.handle.env.now()))
    }

    /// Returns the duration of the longest sync of the last few seconds, including one in progress.
    pub fn longest_sync_time(&self) -> std::time::Duration {
        lock(&self.handle.core.sync_times).longest(self.handle.env.now_for_monitoring())
    }

    /// Whether syncs have been slow for a while.
    pub fn is_slow(&self) -> bool {
        lock(&self.handle.core.sync_times).is_slow(self.handle.env.now())
    }

    /// Returns a receiver that reports how much free space the log has.
    pub fn space(&self) -> watch::Receiver<FreeSpace> {
        self.handle.core.space.free_space()
    }

    /// Whether the log still has `bytes` left for entries that will free disk space. This can be true even at [`FreeSpace::None`].
    pub fn has_emergency_space(&self, bytes: u64) -> bool {
        self.handle.core.space.has_emergency_space(bytes)
    }

    /// Whether the disk refused the log's last request for space.
    pub fn is_refused(&self) -> bool {
        self.handle.core.space.is_refused()
    }

    /// Says that the state which a trim stores has `bytes` of variable content. The log keeps space for it, so that a full disk can be
    /// trimmed.
    pub fn keep_space_for_state(&self, bytes: u64) {
        self.handle.core.space.reserve_for_state(bytes);
    }

    /// Sets how much space the next base (an RDB file of the whole dataset) will need. The log leaves that much free, if the disk has it.
    pub fn keep_space_for(&self, next_base: NextBase) {
        self.handle.core.space.reserve_for_next_base(next_base);
    }

    /// Prepares for closing. From now on, calls that wait for space on a full disk fail at once, so that they delay nothing else.
    pub fn hurry(&self) {
        self.handle.core.space.shut_down();
    }

    /// Returns a receiver whose value becomes `Some` when corruption is first found. The node repairs the corruption at its next start.
    pub fn rot(&self) -> watch::Receiver<Option<Rot>> {
        self.handle.core.rot.subscribe()
    }

    /// Appends `records`, which must follow the log's last record. They are readable on return, and durable once `done` is called.
    ///
    /// # Panics
    /// When the records do not follow the last one, which is a bug in the caller.
    pub fn append(&self, records: Vec<LogRecord>, done: Done) {
        if let Some(r) = records.iter().find(|r| r.payload.len() > PAYLOAD_BYTES_MAX) {
            let message = format!(
                "record {} is too large to store: {} bytes, more than {PAYLOAD_BYTES_MAX}",
                r.id.index,
                r.payload.len()
            );
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, message)));
        }
        self.handle.core.submit_with(|log| {
            let last_number = records.iter().map(|r| log.push(r.clone())).last().unwrap_or(0);
            Op::Append {
                records,
                last_number,
                done,
            }
        });
        self.process_if_immediate();
    }

    /// Saves the vote. `done` is called once both copies on disk hold it (H5) and all earlier operations are durable.
    pub fn save_vote(&self, vote: Vote, done: Done) {
        self.submit(Op::Vote(vote, done));
    }

    /// Removes every record after `last_kept`, or all records if it is `None`. Readers stop seeing them on return. The removal is durable
    /// once `done` is called.
    pub fn truncate_after(&self, last_kept: Option<u64>, done: Done) {
        let first_removed = last_kept.map_or(0, |i| i + 1);
        self.handle.core.submit_with(|log| {
            log.truncate(first_removed);
            Op::Truncate { first_removed, done }
        });
        self.process_if_immediate();
    }

    /// Trims the log so that it begins after the record `trimmed`. `state` is the state of the state machine at that record. From now on,
    /// [`Recovered::beginning`] returns `state`. If the log ends before `trimmed`, the log becomes empty, and its next record follows
    /// `trimmed`.
    ///
    /// When `done` is called, the trim is durable and readers no longer see the trimmed records. Their files are removed later.
    pub fn trim_through(&self, trimmed: LogId, state: Vec<u8>, done: Done) {
        self.submit(Op::Trim { trimmed, state, done });
    }

    /// Returns the last trimmed record.
    pub fn trimmed(&self) -> Option<LogId> {
        lock(&self.handle.core.shared).ids.before
    }

    /// Returns the index of the first record in each file. The log can be trimmed to begin at any of these indexes.
    pub fn starts(&self) -> Vec<u64> {
        let starts = lock(&self.handle.core.shared).file_starts();
        starts.into_iter().map(|(_, first)| first).collect()
    }

    /// Seals the editlog after the records that were submitted so far, although it is not full. No merge crosses such an *early roll*, so a
    /// trim up to it removes all earlier records from the disk. The roll waits while disk space is short.
    pub fn roll_early(&self) {
        self.submit(Op::RollEarly);
    }

    /// Rolls early before each later record for which `rule` returns `true`. The rule sees all records in order, and must not block.
    pub fn roll_before(&self, rule: impl FnMut(&LogRecord) -> bool + Send + 'static) {
        self.submit(Op::SetRollRule(Box::new(rule)));
    }

    /// Returns the index of the first record after the last early roll, even if that record does not exist yet. Without such a roll, returns
    /// the index at which the log begins.
    pub fn rolled_early_at(&self) -> u64 {
        lock(&self.handle.core.shared).rolled_early_at()
    }

    /// Removes the files of trimmed editlogs, as a worker does with [`Execution::Threads`]. Returns how many were removed. The call blocks.
    #[cfg(test)]
    pub(crate) fn remove_trimmed(&self) -> usize {
        background::remove_trimmed(&self.handle.core, &mut |_| true)
    }

    /// Notes that everything up to `committed` is committed. This causes no sync, because the value is written with the next batch, or when
    /// the log becomes idle. A restart may therefore find an older value, but never a newer one (H8).
    pub fn save_committed(&self, committed: LogId) {
        self.handle.core.submit_committed(committed.index + 1);
        self.process_if_immediate();
    }

    /// Stores `value` under `key` in the metadata. The value may be lost at any time, so the caller must be able to rebuild it from the
    /// log.
    pub fn keep(&self, key: Vec<u8>, value: Vec<u8>) {
        self.submit(Op::PutMetadata { key, value });
    }

    /// Removes `key` from the metadata.
    pub fn forget(&self, key: Vec<u8>) {
        self.submit(Op::RemoveMetadata { key });
    }

    /// Removes all metadata keys from `from` to `to`, inclusive. The removal is queued like a write, so the call does not block.
    pub fn forget_between(&self, from: Vec<u8>, to: Vec<u8>) {
        self.submit(Op::RemoveMetadataRange { from, to });
    }

    /// Returns the last metadata key in the inclusive range `from..=to`, with its value. The value may be out of date, so the caller must
    /// check it. The call blocks while it reads the disk.
    pub fn kept(&self, from: &[u8], to: &[u8]) -> Option<KeyValue> {
        self.handle.core.last_metadata(from, to)
    }

    /// Saves the identity, with the same guarantees as [`Storage::save_vote`].
    pub fn save_identity(&self, identity: Identity, done: Done) {
        let bytes = encode_identity(&identity).len();
        if bytes > SLOT_PAYLOAD_BYTES_MAX {
            let message = format!(
                "the node can't save its members, whose names and addresses need {bytes} bytes: the limit is {SLOT_PAYLOAD_BYTES_MAX}"
            );
            return done(Err(io::Error::new(io::ErrorKind::InvalidInput, message)));
        }
        self.submit(Op::Identity(Box::new(identity), done));
    }

    /// Closes the storage cleanly. When `done` is called, all submitted operations are durable and the directory is unlocked. Unless the
    /// disk is full, the log then ends with a mark. A mark is a record which states that the log before it is durable. Later operations
    /// fail.
    pub fn close(&self, done: Done) {
        self.hurry();
        self.submit(Op::Close(done));
    }

    /// Returns the records from `start` up to `end` (exclusive): at most `max_bytes` of payload, but at least one record if any exists. The
    /// result is empty if `start` is past the last record.
    ///
    /// # Errors
    /// When the first record can't be read.
    pub async fn read(&self, start: u64, end: u64, max_bytes: u64) -> Result<Vec<LogRecord>, ReadError> {
        let mut read = PartialRead {
            records: Vec::new(),
            bytes_left: max_bytes,
        };
        // The first part of the range may be in the files and the rest in the cache. The cache may also evict records while the files are
        // read. So look up the next record again in each iteration.
        loop {
            let next = read.records.last().map_or(start, |r| r.id.index + 1);
            let files_end = {
                let log = lock(&self.handle.core.shared);
                let end = end.min(log.ids.end);
                if next >= end {
                    return Ok(read.records);
                }
                let is_trimmed = log.ids.before.is_some_and(|before| next <= before.index);
                if is_trimmed || log.ids.get(next).is_none() {
                    return records_or(read.records, ReadError::NotFound { index: next });
                }
                if let Some(cached) = log.cache.get(next, end, read.bytes_left) {
                    read.add(cached);
                    return Ok(read.records);
                }
                // Read from the files only up to the first cached record, because cached records may not be in a file yet.
                log.cache.first_index().map_or(end, |from| end.min(from))
            };
            let part = match self.read_files(next, files_end, read.bytes_left).await {
                Ok(part) => part,
                Err(e) => return records_or(read.records, e),
            };
            let is_complete = part.last().is_some_and(|r| r.id.index + 1 == files_end);
            if !read.add(part) || !is_complete {
                return Ok(read.records);
            }
        }
    }

    async fn read_files(&self, start: u64, end: u64, bytes_max: u64) -> Result<Vec<LogRecord>, ReadError> {
        let read = self.handle.reads.read(start, end, bytes_max).await;
        let core = &self.handle.core;
        if let Err(ReadError::Damaged { index }) = &read
            && let Some(rot) = core.rot_at(*index)
        {
            core.record_rot(&rot);
        }
        read
    }

    /// Works like [`Storage::read`], but only from memory. Returns `None` if `start` is not cached.
    #[cfg(test)]
    pub(crate) fn read_cached(&self, start: u64, end: u64, max_bytes: u64) -> Option<Vec<LogRecord>> {
        let log = lock(&self.handle.core.shared);
        let end = end.min(log.ids.end);
        if start >= end {
            return Some(Vec::new());
        }
        log.cache.get(start, end, max_bytes)
    }

    /// Returns the last record's id, whether or not it is durable.
    pub fn last_log_id(&self) -> Option<LogId> {
        lock(&self.handle.core.shared).ids.last()
    }

    /// Returns the first record's index. If the whole log was trimmed, returns the index that the next record will get.
    pub fn first_index(&self) -> Option<u64> {
        let shared = lock(&self.handle.core.shared);
        let next_index = || shared.ids.before.map(|before| before.index + 1);
        shared.ids.first_index().or_else(next_index)
    }

    /// Returns the id of the record at `index`, without reading the disk.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        lock(&self.handle.core.shared).ids.get(index)
    }

    /// Returns a receiver that becomes `Some` when a write or sync fails. That is fatal: the process must end.
    pub fn failed(&self) -> watch::Receiver<Option<Failure>> {
        self.handle.core.failed.subscribe()
    }

    /// Processes one batch of submitted operations, for [`Execution::Manual`]. Returns the number of operations, or 0 if the queue was
    /// empty.
    pub fn turn(&self) -> usize {
        self.handle.core.process_batch()
    }

    /// Records how far an idle log is durable. The function writes and syncs a mark in the log, and also the file `end`. Use it with
    /// [`Execution::Immediate`] and [`Execution::Manual`], which have no timers to do this.
    pub fn idle(&self) {
        self.handle.core.write_mark();
        self.handle.core.update_end_file(Duration::ZERO);
    }

    /// Does one step of preallocating spare files, as a worker does with [`Execution::Threads`].
    #[cfg(test)]
    pub(crate) fn make_spare_step(&self) -> io::Result<bool> {
        self.handle.core.space.allocate_step()
    }

    #[cfg(test)]
    pub(crate) fn core(&self) -> &Arc<WriteQueue> {
        &self.handle.core
    }

    fn submit(&self, op: Op) {
        self.handle.core.submit(op);
        self.process_if_immediate();
    }

    fn process_if_immediate(&self) {
        if self.handle.core.options.execution == Execution::Immediate {
            while self.handle.core.process_batch() > 0 {}
        }
    }
}
