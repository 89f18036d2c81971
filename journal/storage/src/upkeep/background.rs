//! Runs the background work of an open log. It rereads files (scrubs), preallocates files (spares), merges editlogs and removes trimmed
//! files.
//!
//! Each job runs when an event makes it due. A job polls only while its disk operations fail.

use super::merge::{Merge, MergeError, Merging};
use super::scrub::{self, Checked};
use crate::log::write_queue::{Op, WriteQueue};
use crate::mutex::lock;
use crate::workers::RecurringJob;
use redoubt_env::{Env, blocking};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Assigns a step function to each background job, and schedules the first runs.
pub(crate) fn start(core: &Arc<WriteQueue>, env: &Env) -> io::Result<()> {
    let (jobs, options) = (&core.jobs, &core.options);
    assign(core, &jobs.remove, remove_step)?;
    assign(core, &jobs.make_spares, make_spare_step)?;
    assign(core, &jobs.merge, merge_steps(env.clone()))?;
    assign(core, &jobs.scrub, scrub_step)?;
    assign(core, &jobs.reopen_metadata, reopen_metadata_step)?;
    jobs.make_spares.wake();
    jobs.merge.wake_within(options.merge_every);
    jobs.scrub
        .wake_within(first_scrub_after(options.scrub_every, env.random_bytes()));
    jobs.reopen_metadata.wake_within(REOPEN_METADATA_EVERY);
    Ok(())
}

/// Assigns `step` to `job`. The job runs the step only until the storage ends. The job holds a weak reference, so it does not keep the
/// storage alive.
fn assign(
    core: &Arc<WriteQueue>,
    job: &RecurringJob,
    mut step: impl FnMut(&WriteQueue) -> Option<Duration> + Send + 'static,
) -> io::Result<()> {
    let core = Arc::downgrade(core);
    job.assign(move || step(&*core.upgrade().filter(|core| !core.has_ended())?))
}

/// Returns a random delay between half of `every` and `every`. A node opens all its journals at once, and they should not all scrub at the
/// same time.
fn first_scrub_after(every: Duration, random: [u8; 2]) -> Duration {
    every - every / (2 << u16::BITS) * u32::from(u16::from_le_bytes(random))
}

/// Returns a callback that pauses long enough to keep the rate at `bytes_per_second`.
fn throttle(core: &WriteQueue, bytes_per_second: u64) -> impl FnMut(u64) -> bool {
    let per_second = bytes_per_second.max(1) as f64;
    move |bytes| core.pause(Duration::from_secs_f64(bytes as f64 / per_second))
}

/// Implements [`Storage::check`](crate::Storage::check). This function submits an operation to the write queue, calls `work`, and waits for
/// the result. So `work` must process the queue, unless another thread does.
pub(crate) fn check(
    core: &WriteQueue,
    throttle: &mut dyn FnMut(u64) -> bool,
    work: impl FnOnce(),
) -> Checked {
    let mut checked = Checked::default();
    scrub::run(core, &mut checked, &mut |bytes| {
        !core.is_closed() && throttle(bytes)
    });
    // The vote and the identity are each stored as two copies. Let the thread that writes these copies check them. If any other thread
    // checked them, a copy that is being written would look damaged.
    let (sender, receiver) = mpsc::channel();
    core.submit(Op::CheckSlots(Box::new(move |mended| drop(sender.send(mended)))));
    work();
    match blocking::receive(&receiver) {
        Some(mended) => checked.mended = mended,
        None => checked.unchecked.push(
            "the files `vote` and `identity`, because the node shut the journal down, or its disk failed"
                .to_owned(),
        ),
    }
    {
        let mut counters = lock(&core.damage_counters);
        counters.copies_mended += checked.mended.len() as u64;
        counters.passes += 1;
    }
    for name in &checked.mended {
        tracing::error!("one of the two copies in {name} was damaged, and was restored from the other");
    }
    for rot in &checked.rot {
        core.record_rot(rot);
    }
    checked
}

/// The interval between attempts to make a spare file while the attempts fail.
const SPARE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two steps of zeroing a spare. It keeps the disk free for the log's syncs most of the time.
const FILL_EVERY: Duration = Duration::from_millis(20);

/// Does one step of making the log's spares.
fn make_spare_step(core: &WriteQueue) -> Option<Duration> {
    if core.space.is_starved() {
        core.jobs.remove.wake();
    }
    match core.dir_lock.run_if_locked(|| core.space.allocate_step())? {
        Ok(_) if core.space.is_spare_missing() => Some(Duration::ZERO),
        Ok(true) => Some(FILL_EVERY),
        Ok(false) => core.space.needs_more_space().then_some(SPARE_RETRY_INTERVAL),
        Err(error) => {
            tracing::warn!(%error, "can't create a spare editlog: the node tries again");
            Some(SPARE_RETRY_INTERVAL)
        }
    }
}

/// Rereads all files.
fn scrub_step(core: &WriteQueue) -> Option<Duration> {
    let mut throttle = throttle(core, core.options.scrub_bytes_per_second);
    let checked = check(core, &mut throttle, || {});
    for why in &checked.unchecked {
        tracing::warn!("the periodic disk check (scrub) is incomplete; not checked: {why}");
    }
    tracing::info!(
        bytes = checked.bytes,
        damaged = checked.rot.len(),
        "the periodic disk check (scrub) has finished"
    );
    Some(core.options.scrub_every)
}

/// Implements [`Storage::merge`](crate::Storage::merge).
pub(crate) fn merge(core: &WriteQueue, throttle: &mut dyn FnMut(u64) -> bool) -> Merging {
    let _one_at_a_time = lock(&core.merging);
    let on_progress = &mut |bytes| !core.is_closed() && throttle(bytes);
    let mut merge = Merge { core, on_progress };
    match merge.run() {
        Ok(merging) => merging,
        Err(MergeError::NotNow(why)) => Merging::NotNow(why),
        Err(MergeError::Rot(rot)) => {
            core.record_rot(&rot);
            Merging::NotNow("an editlog to be merged is damaged".to_owned())
        }
        Err(MergeError::Failure(failure)) => {
            let why = failure.to_string();
            core.fail(failure);
            Merging::NotNow(why)
        }
    }
}

/// After a failed merge, the pause before the next attempt is multiplied by this factor.
const MERGE_BACKOFF_FACTOR: u32 = 6;

/// Returns a step function that merges one series of adjacent small editlogs each time it runs.
fn merge_steps(env: Env) -> impl FnMut(&WriteQueue) -> Option<Duration> {
    let (mut last_attempt, mut pause, mut last_reason) = (env.now(), Duration::ZERO, String::new());
    move |core| {
        // A new editlog wakes this job, but must not shorten the pause.
        if let Some(left) = pause.checked_sub(env.now().since(last_attempt)) {
            return Some(left);
        }
        pause = core.options.merge_every;
        match merge(core, &mut throttle(core, core.options.merge_bytes_per_second)) {
            Merging::Nothing => return None,
            Merging::Done { files, bytes } => {
                redoubt_env::simulation::reached("editlogs are merged");
                tracing::info!(files, bytes, "merged editlogs into one");
            }
            Merging::NotNow(why) => {
                if why != last_reason {
                    tracing::warn!("the merge of editlogs is postponed: {why}");
                    last_reason = why;
                }
                pause = pause.saturating_mul(MERGE_BACKOFF_FACTOR);
            }
        }
        last_attempt = env.now();
        Some(pause)
    }
}

/// The interval between attempts to remove trimmed files while the attempts fail.
const REMOVE_EVERY: Duration = Duration::from_millis(500);
/// The pause between two removals, because the log's syncs wait while a file's blocks are freed.
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// Removes the files of trimmed editlogs, and returns their number. Before each file, `on_progress` says whether to continue.
pub(crate) fn remove_trimmed(core: &WriteQueue, on_progress: &mut dyn FnMut(u64) -> bool) -> usize {
    let first = lock(&core.shared).first_editlog;
    if first <= core.removed_before.load(Ordering::SeqCst) {
        return 0;
    }
    let _one_at_a_time = lock(&core.merging);
    let mut merge = Merge { core, on_progress };
    match merge.remove_before(first) {
        Ok(Some(count)) => {
            core.remove_summaries_before(first);
            core.removed_before.store(first, Ordering::SeqCst);
            count
        }
        Ok(None) => 0,
        // On a copy-on-write file system, even a removal needs space. Retry later.
        Err(failure) if failure.is_out_of_space() => {
            tracing::warn!(%failure, "can't remove trimmed editlogs while the disk is full: the node tries again");
            0
        }
        Err(failure) => {
            core.fail(failure);
            0
        }
    }
}

/// Removes the files of trimmed editlogs.
fn remove_step(core: &WriteQueue) -> Option<Duration> {
    core.trim_while_starved();
    let files = remove_trimmed(core, &mut |_| core.pause(REMOVAL_PAUSE));
    if files > 0 {
        tracing::info!(
            files,
            "removed old editlogs, whose writes are contained in a base"
        );
    }
    let some_are_left = lock(&core.shared).first_editlog > core.removed_before.load(Ordering::SeqCst);
    some_are_left.then_some(REMOVE_EVERY)
}

/// The interval between attempts to reopen the metadata store.
const REOPEN_METADATA_EVERY: Duration = Duration::from_secs(10);

/// Tries to move the metadata from memory back to its disk.
fn reopen_metadata_step(core: &WriteQueue) -> Option<Duration> {
    core.revive_metadata();
    core.metadata_needs_revival().then_some(REOPEN_METADATA_EVERY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_scrubs_are_spread_over_the_second_half_of_the_period() {
        let day = Duration::from_secs(24 * 3600);
        let hours = [0, 0x8000, u16::MAX].map(|r| first_scrub_after(day, r.to_le_bytes()).as_secs() / 3600);
        assert_eq!(hours, [24, 18, 12]);
        assert!(first_scrub_after(Duration::MAX, [255; 2]) > Duration::MAX / 2);
    }
}
