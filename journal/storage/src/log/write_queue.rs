//! Queues the storage's operations, and processes them in order on one thread at a time.
//!
//! Operations complete in the order of submission. An operation completes only after all earlier ones are durable. The first failed write
//! or sync is final: all later operations fail with the same error.

mod batch;
mod worker;

use super::background_jobs::BackgroundJobs;
use super::counters::DiskTally;
use super::locate;
use super::state::LogState;
use super::sync_latency::SyncTimes;
use super::writer::{Change, RollRule, Writer};
use crate::files::damage::Rot;
use crate::files::dir_lock::{DirLockHandle, DirLockOwner};
use crate::files::layout::EditlogLocation;
use crate::files::log_start::Beginning;
use crate::files::metadata::{self, KeyValue, Metadata};
use crate::files::patch::Patches;
use crate::files::slots::Slots;
use crate::files::spares::Space;
use crate::files::summary;
use crate::mutex::{Condvar, lock};
use crate::record::error::Failure;
use crate::record::format::EDITLOG_HEADER_BYTES;
use crate::record::types::{Identity, LogId, LogRecord, Options, Vote};
use redoubt_env::Env;
use redoubt_env::files::{File, Files};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// A callback that runs once, when its operation is durable or has failed. It must not block.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A submitted operation.
pub(crate) enum Op {
    Append {
        records: Vec<LogRecord>,
        last_number: u64,
        done: Done,
    },
    Truncate {
        first_removed: u64,
        done: Done,
    },
    /// Trims the log, so that it begins after the record `trimmed`.
    Trim {
        trimmed: LogId,
        state: Vec<u8>,
        done: Done,
    },
    RollEarly,
    SetRollRule(RollRule),
    Vote(Vote, Done),
    Identity(Box<Identity>, Done),
    Committed {
        end: u64,
    },
    /// Stores a value in the metadata. The value must be one that can be rebuilt if it is lost.
    PutMetadata {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    RemoveMetadata {
        key: Vec<u8>,
    },
    RemoveMetadataRange {
        from: Vec<u8>,
        to: Vec<u8>,
    },
    /// Checks the files that store their value twice, such as the vote file. The callback gets the names of the repaired files.
    CheckSlots(Box<dyn FnOnce(Vec<&'static str>) + Send>),
    Close(Done),
}

#[derive(Default)]
struct Queue {
    ops: VecDeque<Op>,
    /// Whether the last handle was dropped. No further operation is processed, as after a crash.
    abandoned: bool,
}

/// The state that only the writing thread uses.
pub(crate) struct WriterState {
    pub(crate) writer: Writer,
    pub(crate) vote: Slots,
    pub(crate) identity: Slots,
    pub(crate) metadata: Arc<dyn Metadata>,
    /// The directory's lock, held until the storage closes. This field drops last, so that the next owner finds all other resources free.
    pub(crate) dir_lock: DirLockOwner,
}

/// The queue, the writing thread's state, and the log's state for readers.
pub(crate) struct WriteQueue {
    queue: Mutex<Queue>,
    /// While the log is busy, the writing thread waits here for the next operation.
    wake: Condvar,
    /// Background jobs wait on this condition variable when they pause, so that they wake at once when the storage ends.
    ended: Condvar,
    pub(crate) jobs: BackgroundJobs,
    io: Mutex<Option<WriterState>>,
    pub(crate) shared: Arc<Mutex<LogState>>,
    /// The patches that recovery found. They do not change while the node runs.
    pub(crate) patches: Arc<Patches>,
    pub(crate) space: Arc<Space>,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) dir_lock: DirLockHandle,
    /// Held while editlogs are merged or trimmed files are removed.
    pub(crate) merging: Mutex<()>,
    /// The files of all editlogs before this number have been removed.
    pub(crate) removed_before: AtomicU32,
    pub(crate) sync_times: Arc<Mutex<SyncTimes>>,
    /// Whether writing has ended. The directory may then have another owner.
    closed: AtomicBool,
    pub(crate) failed: watch::Sender<Option<Failure>>,
    /// The first damage that was found since the directory was opened.
    pub(crate) rot: watch::Sender<Option<Rot>>,
    pub(crate) damage_counters: Mutex<DiskTally>,
    pub(crate) options: Options,
    pub(crate) dir: PathBuf,
    /// The metadata store. The reference is weak, so that the store can be reopened once the storage is closed.
    metadata: Weak<dyn Metadata>,
}

/// The delay between a trim and the removal of its files.
const REMOVE_AFTER: Duration = Duration::from_millis(250);

impl WriteQueue {
    pub(crate) fn new(
        io: WriterState,
        shared: Arc<Mutex<LogState>>,
        patches: Patches,
        space: Arc<Space>,
        env: &Env,
        options: Options,
        dir: PathBuf,
    ) -> Self {
        let first_editlog = lock(&shared).first_editlog;
        WriteQueue {
            metadata: Arc::downgrade(&io.metadata),
            dir_lock: io.dir_lock.handle(),
            merging: Mutex::default(),
            // Recovery has already removed the files of earlier editlogs.
            removed_before: AtomicU32::new(first_editlog),
            sync_times: io.writer.sync_times(),
            queue: Mutex::default(),
            wake: Condvar::new(),
            ended: Condvar::new(),
            jobs: BackgroundJobs::new(env, space.provider.clone()),
            io: Mutex::new(Some(io)),
            shared,
            patches: Arc::new(patches),
            space,
            files: env.files().clone(),
            closed: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            rot: watch::Sender::new(None),
            damage_counters: Mutex::default(),
            options,
            dir,
        }
    }

    /// Returns the last metadata entry whose key lies between `from` and `to`. Returns `None` if there is no such entry, or if the store
    /// can't be read.
    pub(crate) fn last_metadata(&self, from: &[u8], to: &[u8]) -> Option<KeyValue> {
        let last_metadata = self.metadata.upgrade()?.last_between(from, to);
        last_metadata.unwrap_or_else(|error| {
            tracing::warn!(%error, "can't read the metadata cache: the node rebuilds the missing entries from the log");
            None
        })
    }

    /// Removes the summaries of the editlogs before `first`.
    pub(crate) fn remove_summaries_before(&self, first: u32) {
        if let Some(store) = self.metadata.upgrade() {
            metadata::remove_between(&*store, &summary::key(0), &summary::key(first.saturating_sub(1)));
        }
    }

    /// Calls [`Metadata::revive`] if the store is still open.
    pub(crate) fn revive_metadata(&self) {
        if let Some(metadata) = self.metadata.upgrade() {
            metadata.revive();
        }
    }

    /// Whether the store is open and [`Metadata::needs_revival`] returns `true`.
    pub(crate) fn metadata_needs_revival(&self) -> bool {
        self.metadata
            .upgrade()
            .is_some_and(|metadata| metadata.needs_revival())
    }

    /// Returns the location of editlog or patch `number`.
    pub(crate) fn location(&self, number: u32) -> EditlogLocation {
        lock(&self.shared).layout.find(&self.dir, number)
    }

    /// Opens editlog or patch `number` at its current location.
    pub(crate) fn open_editlog(&self, number: u32) -> io::Result<Arc<dyn File>> {
        locate::open(&*self.files, &self.shared, &self.dir, number)
    }

    /// Whether a trim has removed editlog or patch `number` from the log. If so, a failed read of that file does not count as corruption.
    pub(crate) fn is_trimmed(&self, number: u32) -> bool {
        self.patches.editlog_of(number) < lock(&self.shared).first_editlog
    }

    /// Returns the location of the damage, after a read of the record at `index` has found damage.
    pub(crate) fn rot_at(&self, index: u64) -> Option<Rot> {
        let (place, ..) = lock(&self.shared).find(index)?;
        let location = self.location(place.at.editlog);
        let offset = place.at.offset.max(EDITLOG_HEADER_BYTES);
        Some(Rot::at(&location, place.at.editlog, offset))
    }

    /// Records corruption. Removes the editlog's summary, so that the next start scans the whole editlog and repairs it.
    pub(crate) fn record_rot(&self, rot: &Rot) {
        let removed = match (rot.segment, self.metadata.upgrade()) {
            (Some(editlog), Some(metadata)) => metadata.remove(&summary::key(editlog)),
            _ => Ok(()),
        };
        let (path, offset) = (rot.path.display(), rot.offset);
        match removed {
            Ok(()) => {
                tracing::error!(%path, offset, "stored data is damaged, and must be repaired from the other nodes. Check the disk")
            }
            Err(error) => {
                tracing::error!(%path, offset, %error, "stored data is damaged, and the next start may not notice and repair it. Check the disk")
            }
        }
        lock(&self.damage_counters).rot_met += 1;
        keep_first(&self.rot, rot.clone());
    }

    pub(crate) fn submit(&self, op: Op) {
        lock(&self.queue).ops.push_back(op);
        self.wake_writer();
        self.fail_if_closed();
    }

    /// Queues the index at which the committed records end, and does not wake the writer at once. The index reaches the disk only with the
    /// next batch or the next mark (see `write_mark`).
    pub(crate) fn submit_committed(&self, end: u64) {
        lock(&self.queue).ops.push_back(Op::Committed { end });
        self.jobs.write.wake_lazily(self.options.idle_after);
        self.fail_if_closed();
    }

    /// Fails the operations that arrive after the storage has closed.
    ///
    /// When the storage closes, it first sets the flag `closed`, and then drains the queue for the last time. So if an operation comes too
    /// late for that drain, the thread that submits it sees the flag here.
    fn fail_if_closed(&self) {
        if self.is_closed() {
            while self.process_batch() > 0 {}
        }
    }

    /// Calls `make`, which changes the log's state and returns an operation, and submits that operation. The queue stays locked during both
    /// steps, so operations are queued in the order in which they changed the log.
    pub(crate) fn submit_with(&self, make: impl FnOnce(&mut LogState) -> Op) {
        let mut queue = lock(&self.queue);
        let op = make(&mut lock(&self.shared));
        queue.ops.push_back(op);
        drop(queue);
        self.wake_writer();
        self.fail_if_closed();
    }

    /// Whether the storage was closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Stops the worker after its current step.
    pub(crate) fn abandon(&self) {
        self.space.shut_down();
        lock(&self.queue).abandoned = true;
        self.ended.notify_all();
        self.wake_writer();
    }

    /// Whether the storage was closed or abandoned.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed() || lock(&self.queue).abandoned
    }

    /// Wakes the writer. The writer of a busy log keeps its worker thread, and waits on the condition variable `wake`. The writer of any
    /// other log has no thread, so the job `jobs.write` must be scheduled on a worker thread. This function sends both signals. Only one
    /// case applies at a time, so at most one thread wakes.
    fn wake_writer(&self) {
        self.jobs.write.wake();
        self.wake.notify_one();
    }

    /// Makes the durable changes of `writer` visible to readers, up to the record with `number`.
    fn publish_written(&self, writer: &mut Writer, number: u64) {
        let changes = writer.take_changes();
        let has_rolled = changes.iter().any(|c| matches!(c, Change::Opened { .. }));
        lock(&self.shared).apply_written(changes, number, writer.durable(), self.options.cache_bytes);
        if has_rolled {
            self.jobs.merge.wake_within(self.options.merge_every);
        }
    }

    /// Processes at most one batch from the queue. Returns the number of operations.
    pub(crate) fn process_batch(&self) -> usize {
        self.process_batch_counting(|_| true)
    }

    /// Like [`WriteQueue::process_batch`], but returns only the number of operations that `counts` accepts.
    fn process_batch_counting(&self, counts: impl Fn(&Op) -> bool) -> usize {
        let mut io = lock(&self.io);
        let ops = self.take_batch();
        let count = ops.iter().filter(|op| counts(op)).count();
        let completions = batch::process_ops(self, &mut io, ops);
        // Run the callbacks without the lock, because a callback may submit again.
        drop(io);
        for (done, result) in completions {
            done(result.map_err(io::Error::from));
        }
        count
    }

    /// Writes a mark, unless the log already ends with a mark. A mark is a record that says that the log before it is durable.
    pub(crate) fn write_mark(&self) {
        self.unless_failed(|io| io.writer.write_mark());
    }

    /// Updates the file `end`, which records where the log ends. Does nothing if the file is up to date, or was saved less than `min_age`
    /// ago.
    ///
    /// The writer calls this function even while writes or lease renewals keep the log busy, because the file `end` must not fall far
    /// behind. Recovery uses that file to detect that damage has shortened an editlog. The loss of records after the saved position would
    /// go unnoticed.
    pub(crate) fn update_end_file(&self, min_age: Duration) {
        self.unless_failed(|io| {
            match io.writer.is_end_file_behind() && io.writer.end_file_due_in(min_age).is_zero() {
                true => io.writer.save_end_file(),
                false => Ok(()),
            }
        });
    }

    fn unless_failed(&self, write: impl FnOnce(&mut WriterState) -> Result<(), Failure>) {
        if self.failed.borrow().is_some() {
            return;
        }
        let mut io = lock(&self.io);
        match io.as_mut().map(write) {
            Some(Err(failure)) if failure.is_out_of_space() && self.space.is_shutting_down() => {
                // The storage is closing anyway, and every acknowledged operation is durable.
                tracing::warn!(%failure, "can't record the log's end at shutdown: no data is lost, but the next start reads more of the log");
                *io = None;
            }
            Some(Err(failure)) => self.fail(failure),
            _ => {}
        }
    }

    fn take_batch(&self) -> Vec<Op> {
        let mut queue = lock(&self.queue);
        let mut bytes = 0;
        let mut ops = Vec::new();
        while bytes < self.options.batch_bytes {
            // If this batch already writes records, leave a following trim in the queue. `trim_while_starved` can then run the trim while
            // those records wait for space.
            let writes = |op: &Op| matches!(op, Op::Append { .. } | Op::Truncate { .. } | Op::RollEarly);
            if matches!(queue.ops.front(), Some(Op::Trim { .. })) && ops.iter().any(writes) {
                break;
            }
            let Some(op) = queue.ops.pop_front() else { break };
            if let Op::Append { records, .. } = &op {
                bytes += records.iter().map(|r| r.payload.len() as u64).sum::<u64>();
            }
            ops.push(op);
        }
        ops
    }

    pub(crate) fn fail(&self, failure: Failure) {
        tracing::error!(%failure, "a disk operation failed: this node can't store the journal's writes any more");
        keep_first(&self.failed, failure);
    }

    /// Makes the log begin after the record `trimmed`. The log's first editlog is then `new_editlog`. If that is `None`, the log begins in
    /// the file that holds the record after `trimmed`.
    fn trim_log(&self, new_editlog: Option<u32>, trimmed: LogId, state: &[u8]) -> Result<(), Failure> {
        // Do all this under one lock. Otherwise a concurrent merge could create a file that holds editlogs from both before and after the
        // log's new beginning. `Merge::write_and_publish` checks whether the log was trimmed.
        let result = self.dir_lock.run_if_locked(|| {
            let editlog =
                new_editlog.unwrap_or_else(|| lock(&self.shared).file_start_before(trimmed.index + 1));
            let beginning = Beginning {
                editlog,
                trimmed,
                state: state.to_vec(),
            };
            if !lock(&self.shared).can_begin_after(trimmed) {
                let error = io::Error::other(format!("bug: the trim point {trimmed:?} is not in the log"));
                return Err(Failure::new("trim the log in", &self.dir)(error));
            }
            if !redoubt_env::planted::on("trimmed_without_a_beginning") {
                beginning.publish(&*self.files, &self.dir, &self.space)?;
            }
            lock(&self.shared).trim(editlog, trimmed);
            self.jobs.remove.wake_within(REMOVE_AFTER);
            Ok(())
        });
        result.unwrap_or_else(|| Err(self.closed()))
    }

    /// Runs a queued trim while the writer waits for space. Without this, the writer could wait for space that only the trim can free,
    /// while the trim waits for the writer.
    ///
    /// The trim runs before the operations that were queued earlier. So it may run only if the record after `trimmed` is already durable.
    /// All queued records then come after that record.
    pub(crate) fn trim_while_starved(&self) {
        if !self.space.is_starved() {
            return;
        }
        let op = {
            let mut queue = lock(&self.queue);
            let shared = lock(&self.shared);
            // `find` searches a list of file positions. The list has entries for only some records, and all those records are already
            // written. Records are written in order. So the record at `index` is written if the list has an entry for a later record (`end
            // != u64::MAX`) or for the record itself.
            let is_durable = |index| {
                let found = shared.find(index);
                found.is_some_and(|(place, end, _)| end != u64::MAX || place.first_index == index)
            };
            let can_run = |op: &Op| matches!(op, Op::Trim { trimmed, .. } if is_durable(trimmed.index + 1));
            let at = queue.ops.iter().position(can_run);
            at.and_then(|at| queue.ops.remove(at))
        };
        let Some(Op::Trim { trimmed, state, done }) = op else {
            return;
        };
        match self.trim_log(None, trimmed, &state) {
            Err(failure) if failure.is_out_of_space() => {
                lock(&self.queue)
                    .ops
                    .push_front(Op::Trim { trimmed, state, done });
                self.wake_writer();
                self.fail_if_closed();
            }
            result => {
                if let Err(failure) = &result {
                    self.fail(failure.clone());
                }
                done(result.map_err(io::Error::from));
            }
        }
    }

    fn closed(&self) -> Failure {
        let error = io::Error::new(
            io::ErrorKind::BrokenPipe,
            "the node has closed this journal's files",
        );
        Failure::new("write to", &self.dir)(error)
    }
}

/// Publishes `value`, unless the channel already has a value.
fn keep_first<T>(channel: &watch::Sender<Option<T>>, value: T) {
    channel.send_if_modified(|first| {
        let is_first = first.is_none();
        first.get_or_insert(value);
        is_first
    });
}
