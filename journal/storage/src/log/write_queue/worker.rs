//! Schedules the processing of the queue under [`Execution::Threads`](crate::Execution::Threads).
//!
//! A busy log keeps its worker thread, which waits for the next operation. So an append costs one wake-up and needs no timer. A log that is
//! not busy releases its thread at once. A timer later runs the worker again to write a mark and to update the file `end`. A mark is a
//! record that states that the log is durable up to that point. The file `end` stores the log's durable position.

use super::{Op, WriteQueue};
use crate::mutex::lock;
use redoubt_env::Env;
use redoubt_types::BootTime;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval between updates of the file `end`. Each update costs two syncs.
const UPDATE_END_FILE_EVERY: Duration = Duration::from_secs(1);
/// Appends wait behind an update, so a slow disk gets an interval of this many syncs.
const UPDATE_END_FILE_EVERY_SYNCS: u32 = 50;
/// The interval between sweeps, which evict old records from the cache. A record stays in the cache for between one and two intervals.
const SWEEP_EVERY: Duration = Duration::from_secs(10);

struct QueueWorker {
    core: Arc<WriteQueue>,
    env: Env,
    last_operation: BootTime,
    /// When the wait for the next sweep began, or `None` if there is no memory to free.
    unswept_since: Option<BootTime>,
}

impl WriteQueue {
    /// Lets workers process the queue from now on, until the storage is closed or abandoned.
    pub(crate) fn start_worker(self: &Arc<Self>, env: &Env) -> io::Result<()> {
        let mut worker = Some(QueueWorker {
            core: self.clone(),
            env: env.clone(),
            last_operation: env.now(),
            unswept_since: None,
        });
        self.jobs.write.assign(move || {
            let next = worker.as_mut()?.run_due_work();
            // The queue owns this job, and the job holds a reference to the queue. Break that cycle, or neither would be freed.
            if let Some(ended) = worker.take_if(|worker| worker.core.should_stop()) {
                ended.core.finish();
                return None;
            }
            next
        })?;
        self.jobs.write.wake();
        Ok(())
    }

    /// Frees the batch buffers, and the records that were cached before the last sweep. Returns whether any records remain.
    pub(crate) fn sweep(&self) -> bool {
        if let Some(io) = lock(&self.io).as_mut() {
            io.writer.shrink();
        }
        lock(&self.queue).ops.shrink_to_fit();
        lock(&self.shared).cache.sweep()
    }

    /// Makes the calling background thread sleep for `duration`. Returns `false` at once if the storage is closed or abandoned meanwhile.
    pub(crate) fn pause(&self, duration: Duration) -> bool {
        let is_running = |queue: &mut super::Queue| !queue.abandoned && !self.is_closed();
        self.ended.wait_while(&self.queue, duration, is_running).1
    }

    fn should_stop(&self) -> bool {
        self.has_ended() || lock(&self.io).is_none()
    }

    fn finish(&self) {
        lock(&self.io).take();
        self.closed.store(true, Ordering::SeqCst);
        // This call takes the queue's lock. So every concurrent `pause` call either sees that the storage is closed, or is already waiting
        // and gets the notification below.
        self.fail_if_closed();
        self.ended.notify_all();
    }

    fn wait_for_operation(&self, at_most: Duration) {
        let is_empty = |queue: &mut super::Queue| queue.ops.is_empty() && !queue.abandoned;
        drop(self.wake.wait_while(&self.queue, at_most, is_empty));
    }
}

impl QueueWorker {
    /// Does all work that is due. Returns the time until more work is due, assuming that no operation arrives.
    fn run_due_work(&mut self) -> Option<Duration> {
        let core = self.core.clone();
        while !core.has_ended() {
            // The mark is written once the log has been idle for `idle_after`. `Op::Committed` does not count as activity, because it
            // does not wake the worker at once and may already have waited in the queue for `idle_after`. If `Op::Committed` restarted the
            // idle time, the mark that records the commit would have to wait for a second `idle_after`.
            if core.process_batch_counting(|op| !matches!(op, Op::Committed { .. })) > 0 {
                self.last_operation = self.env.now();
                self.unswept_since.get_or_insert(self.last_operation);
            } else if self.time_until_idle().is_zero() {
                core.write_mark();
                // A commit that arrived meanwhile must not cause a second mark at once.
                self.last_operation = self.env.now();
            }
            let end_file_every =
                UPDATE_END_FILE_EVERY.max(lock(&core.sync_times).last() * UPDATE_END_FILE_EVERY_SYNCS);
            core.update_end_file(end_file_every);
            let next_sweep = self.sweep_if_due();
            if !lock(&core.queue).ops.is_empty() {
                continue;
            }
            let (due_in, is_busy) = match &lock(&core.io).as_ref()?.writer {
                _ if core.failed.borrow().is_some() => return None,
                writer if writer.wants_mark() => (self.time_until_idle(), writer.is_busy()),
                writer if writer.is_end_file_behind() => (writer.end_file_due_in(end_file_every), false),
                _ => return next_sweep,
            };
            if !is_busy {
                return Some(due_in);
            }
            core.wait_for_operation(due_in);
        }
        None
    }

    fn time_until_idle(&self) -> Duration {
        let idle_for = self.env.now().since(self.last_operation);
        self.core.options.idle_after.saturating_sub(idle_for)
    }

    /// Returns how soon the next sweep is due.
    fn sweep_if_due(&mut self) -> Option<Duration> {
        let now = self.env.now();
        if now.since(self.unswept_since?) >= SWEEP_EVERY {
            self.unswept_since = self.core.sweep().then_some(now);
            // The metadata store can fail only while the log is in use, so it is enough to check it here.
            if self.core.metadata_needs_revival() {
                self.core.jobs.reopen_metadata.wake();
            }
        }
        Some(SWEEP_EVERY.saturating_sub(now.since(self.unswept_since?)))
    }
}
