//! The ordered queue from submission to completion, and the one thread of control that works it off.
//!
//! Promises that answers come in the order of submission, each after everything before it is durable, and
//! that the first failed write or sync is the last: all later operations fail with it.

mod drive;
mod turn;

use super::duties::Duties;
use super::locate;
use super::state::Shared;
use super::sync_latency::SyncTimes;
use super::tally::DiskTally;
use super::writer::{Change, Writer};
use crate::segment::files::beginning::Beginning;
use crate::segment::files::damage::{Known, Rot};
use crate::segment::files::dir_lock::{Held, Hold};
use crate::segment::files::metadata::{KeyValue, Metadata};
use crate::segment::files::slots::Slots;
use crate::segment::files::spares::Space;
use crate::segment::files::summary;
use crate::segment::mutex::lock;
use crate::segment::record::error::Failure;
use crate::segment::record::format::SEGMENT_HEADER_BYTES;
use crate::segment::record::model::{Identity, LogId, LogRecord, Options, Vote};
use redoubt_env::Env;
use redoubt_env::files::Files;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// Called once, when what it was submitted with is durable or has failed. Must not block.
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
    /// Has the log begin behind a record.
    Begin {
        trimmed: LogId,
        state: Vec<u8>,
        done: Done,
    },
    Vote(Vote, Done),
    Identity(Box<Identity>, Done),
    Committed {
        end: u64,
    },
    /// Put into the metadata: it can be rebuilt.
    Keep {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Forget {
        key: Vec<u8>,
    },
    ForgetBetween {
        from: Vec<u8>,
        to: Vec<u8>,
    },
    /// Has the copies in the two-slot files compared, and hears of those that were mended.
    CheckSlots(Box<dyn FnOnce(Vec<&'static str>) + Send>),
    Close(Done),
}

#[derive(Default)]
struct Queue {
    ops: VecDeque<Op>,
    /// The last handle was dropped: nothing more is worked off, as in a crash.
    abandoned: bool,
}

/// What the working thread alone touches.
pub(crate) struct Io {
    pub(crate) writer: Writer,
    pub(crate) vote: Slots,
    pub(crate) identity: Slots,
    pub(crate) metadata: Arc<dyn Metadata>,
    /// Let go when the storage is closed; the last to go, so that whoever gets the directory then finds all else let go.
    pub(crate) hold: Hold,
}

/// The queue, its worker's state, and the log as it reads.
pub(crate) struct Core {
    queue: Mutex<Queue>,
    /// A busy log's thread waits here for the next operation.
    wake: Condvar,
    /// Background work pauses here.
    ended: Condvar,
    pub(crate) duties: Duties,
    io: Mutex<Option<Io>>,
    pub(crate) shared: Arc<Mutex<Shared>>,
    pub(crate) known: Arc<Known>,
    pub(crate) space: Arc<Space>,
    pub(crate) files: Arc<dyn Files>,
    pub(crate) held: Held,
    /// Held while editlogs are merged, or what was trimmed is removed.
    pub(crate) merging: Mutex<()>,
    /// No file of a segment before this one is left.
    pub(crate) removed_before: AtomicU32,
    pub(crate) sync_times: Arc<Mutex<SyncTimes>>,
    /// Nothing is written any more, and the directory may be another's.
    closed: AtomicBool,
    pub(crate) failed: watch::Sender<Option<Failure>>,
    /// The first damage that was found since the directory was opened.
    pub(crate) rot: watch::Sender<Option<Rot>>,
    pub(crate) tally: Mutex<DiskTally>,
    pub(crate) options: Options,
    pub(crate) dir: PathBuf,
    /// Weak: whoever closed the storage may open the metadata again.
    metadata: Weak<dyn Metadata>,
}

/// How long after a trim its files are removed.
const REMOVE_AFTER: Duration = Duration::from_millis(250);

impl Core {
    pub(crate) fn new(
        io: Io,
        shared: Arc<Mutex<Shared>>,
        known: Known,
        space: Arc<Space>,
        env: &Env,
        options: Options,
        dir: PathBuf,
    ) -> Self {
        let first_segment = lock(&shared).first_segment;
        Core {
            metadata: Arc::downgrade(&io.metadata),
            held: io.hold.handle(),
            merging: Mutex::default(),
            // What an opening leaves of earlier ones it removes itself.
            removed_before: AtomicU32::new(first_segment),
            sync_times: io.writer.sync_times(),
            queue: Mutex::default(),
            wake: Condvar::new(),
            ended: Condvar::new(),
            duties: Duties::new(env, space.provider().clone()),
            io: Mutex::new(Some(io)),
            shared,
            known: Arc::new(known),
            space,
            files: env.files().clone(),
            closed: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            rot: watch::Sender::new(None),
            tally: Mutex::default(),
            options,
            dir,
        }
    }

    /// The last of the keys from `from` to `to` in the metadata, and its value, if it can be read.
    pub(crate) fn kept(&self, from: &[u8], to: &[u8]) -> Option<KeyValue> {
        let kept = self.metadata.upgrade()?.last_between(from, to);
        kept.unwrap_or_else(|error| {
            tracing::warn!(%error, "the metadata can't be read: what it lacks is rebuilt");
            None
        })
    }

    /// As of [`Metadata::revive`].
    pub(crate) fn revive_metadata(&self) {
        if let Some(metadata) = self.metadata.upgrade() {
            metadata.revive();
        }
    }

    /// See [`Metadata::needs_revival`].
    pub(crate) fn metadata_needs_revival(&self) -> bool {
        self.metadata
            .upgrade()
            .is_some_and(|metadata| metadata.needs_revival())
    }

    /// Where the damage is that was met in reading `index`.
    pub(crate) fn rot_at(&self, index: u64) -> Option<Rot> {
        let (place, ..) = lock(&self.shared).find(index)?;
        let lies = locate::find(&self.shared, &self.dir, place.at.segment);
        let offset = place.at.offset.max(SEGMENT_HEADER_BYTES);
        Some(Rot::at(&lies, place.at.segment, offset))
    }

    /// Notes damage: the summary of its segment is forgotten, so that the next opening reads all of it, and repairs it.
    pub(crate) fn found(&self, rot: &Rot) {
        let noted = match (rot.segment, self.metadata.upgrade()) {
            (Some(segment), Some(metadata)) => metadata.remove(&summary::key(segment)),
            _ => Ok(()),
        };
        let (path, offset) = (rot.path.display(), rot.offset);
        match noted {
            Ok(()) => tracing::error!(%path, offset, "what was durable can't be read any more"),
            Err(error) => {
                tracing::error!(%path, offset, %error, "what was durable can't be read any more, and that can't be noted")
            }
        }
        lock(&self.tally).rot_met += 1;
        keep_first(&self.rot, rot.clone());
    }

    pub(crate) fn submit(&self, op: Op) {
        lock(&self.queue).ops.push_back(op);
        self.wake_writer();
        self.fail_if_closed();
    }

    /// Queues the committed end without waking the writer. Nothing states it before the next batch or mark anyway.
    pub(crate) fn submit_committed(&self, end: u64) {
        lock(&self.queue).ops.push_back(Op::Committed { end });
        self.duties.write.wake_lazily(self.options.idle_after);
        self.fail_if_closed();
    }

    /// Answers what comes after the end. The end is noted before the queue is looked through a last time: whatever was put
    /// in after that look finds it noted.
    fn fail_if_closed(&self) {
        if self.is_closed() {
            while self.turn() > 0 {}
        }
    }

    /// Submits what `make` makes of the log, so that operations are queued in the order in which they changed
    /// the log.
    pub(crate) fn submit_with(&self, make: impl FnOnce(&mut Shared) -> Op) {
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

    /// Stops the worker after what it is doing.
    pub(crate) fn abandon(&self) {
        self.space.ends();
        lock(&self.queue).abandoned = true;
        self.ended.notify_all();
        self.wake_writer();
    }

    /// Whether the storage was closed or abandoned.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed() || lock(&self.queue).abandoned
    }

    /// Wakes one thread at most: the writer either waits on `wake`, or has no thread.
    fn wake_writer(&self) {
        self.duties.write.wake();
        self.wake.notify_one();
    }

    /// Tells readers what `writer` has made durable, up to the record with `number`.
    fn written(&self, writer: &mut Writer, number: u64) {
        let changes = writer.take_changes();
        let has_rolled = changes
            .iter()
            .any(|change| matches!(change, Change::Opened { .. }));
        lock(&self.shared).written(changes, number, writer.durable(), self.options.cache_bytes);
        if has_rolled {
            self.duties.merge.wake_within(self.options.merge_every);
        }
    }

    /// Works off what is queued, one batch of it at most; returns the number of operations.
    pub(crate) fn turn(&self) -> usize {
        self.turn_counting(|_| true)
    }

    /// Like [`Core::turn`], but returns only the number of operations that `counts` accepts.
    fn turn_counting(&self, counts: impl Fn(&Op) -> bool) -> usize {
        let mut io = lock(&self.io);
        let ops = self.take_batch();
        let count = ops.iter().filter(|op| counts(op)).count();
        let answers = turn::work_off(self, &mut io, ops);
        // Answered without the lock: whoever is answered may submit again.
        drop(io);
        for (done, result) in answers {
            done(result.map_err(io::Error::from));
        }
        count
    }

    /// Marks the log durable up to its end, unless it is marked already.
    pub(crate) fn idle(&self) {
        self.unless_failed(|io| io.writer.mark());
    }

    /// Has the file beside the log say how far it is, if it says less and has for `at_least`. Under load too, and on a log that
    /// is never quiet because a lease is renewed: what was written since the file said so would be missed by nobody if its file
    /// were cut short.
    pub(crate) fn testify(&self, at_least: Duration) {
        self.unless_failed(|io| {
            match io.writer.wants_witness() && io.writer.testimony_due_in(at_least).is_zero() {
                true => io.writer.testify(),
                false => Ok(()),
            }
        });
    }

    fn unless_failed(&self, write: impl FnOnce(&mut Io) -> Result<(), Failure>) {
        if self.failed.borrow().is_some() {
            return;
        }
        let mut io = lock(&self.io);
        match io.as_mut().map(write) {
            Some(Err(failure)) if failure.is_for_want_of_room() && self.space.is_over() => {
                // It was to be closed anyway, and all that was answered is durable.
                tracing::warn!(%failure, "the log's end is not noted");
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
            // Left in the queue behind records, where `begin_meanwhile` finds it while they wait for room.
            let writes = |op: &Op| matches!(op, Op::Append { .. } | Op::Truncate { .. });
            if matches!(queue.ops.front(), Some(Op::Begin { .. })) && ops.iter().any(writes) {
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
        tracing::error!(%failure, "storage failed");
        keep_first(&self.failed, failure);
    }

    /// Has the log begin behind `trimmed`, in the segment `anew` or else in the file that holds the record behind it.
    fn begin_in(&self, anew: Option<u32>, trimmed: LogId, state: &[u8]) -> Result<(), Failure> {
        // As one change: no file may be merged over the place where the log is cut (`Merge::make` looks whether it was).
        let begun = self.held.change(|| {
            let segment = anew.unwrap_or_else(|| lock(&self.shared).start_before(trimmed.index + 1));
            let beginning = Beginning {
                segment,
                trimmed,
                state: state.to_vec(),
            };
            if !lock(&self.shared).can_begin_behind(trimmed) {
                let what = format!("{trimmed:?} is not a record of it");
                return Err(Failure::new("trim the log in", &self.dir)(io::Error::other(what)));
            }
            if !redoubt_env::planted::on("trimmed_without_a_beginning") {
                beginning.publish(&*self.files, &self.dir, &self.space)?;
            }
            lock(&self.shared).trim(segment, trimmed);
            self.duties.remove.wake_within(REMOVE_AFTER);
            Ok(())
        });
        begun.unwrap_or_else(|| Err(self.closed()))
    }

    /// Has the log begin later while its writer waits for room, which may be what that frees: else the one would wait for the other.
    ///
    /// Out of turn, so only behind what is durable: the record behind `trimmed` is in a file, and whatever is queued comes after it.
    pub(crate) fn begin_meanwhile(&self) {
        if !self.space.is_starved() {
            return;
        }
        let op = {
            let mut queue = lock(&self.queue);
            let shared = lock(&self.shared);
            // A place is known for the record itself, or behind it: so it is in a file, and not only submitted.
            let is_durable = |index| {
                let found = shared.find(index);
                found.is_some_and(|(place, end, _)| end != u64::MAX || place.first_index == index)
            };
            let can = |op: &Op| matches!(op, Op::Begin { trimmed, .. } if is_durable(trimmed.index + 1));
            let at = queue.ops.iter().position(can);
            at.and_then(|at| queue.ops.remove(at))
        };
        let Some(Op::Begin { trimmed, state, done }) = op else {
            return;
        };
        match self.begin_in(None, trimmed, &state) {
            Err(failure) if failure.is_for_want_of_room() => {
                lock(&self.queue)
                    .ops
                    .push_front(Op::Begin { trimmed, state, done });
                self.wake_writer();
                self.fail_if_closed();
            }
            begun => {
                if let Err(failure) = &begun {
                    self.fail(failure.clone());
                }
                done(begun.map_err(io::Error::from));
            }
        }
    }

    fn closed(&self) -> Failure {
        Failure {
            verb: "write to",
            path: self.dir.clone(),
            message: "the storage was closed".to_owned(),
            kind: io::ErrorKind::BrokenPipe,
        }
    }
}

/// Tells `value`, unless something was told before.
fn keep_first<T>(told: &watch::Sender<Option<T>>, value: T) {
    told.send_if_modified(|first| {
        let is_first = first.is_none();
        first.get_or_insert(value);
        is_first
    });
}
