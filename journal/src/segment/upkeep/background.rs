//! What is done behind the log's back, as long as it is open: reading all files again, making spares, merging.
//!
//! Each job runs when an event makes it due. It polls only while the disk refuses what it needs.

use super::merge::{Merge, Merging, Stopped};
use super::scrub::{Checked, Scrub};
use crate::segment::log::write_queue::{Core, Op};
use crate::segment::mutex::lock;
use crate::workers::Duty;
use redoubt_env::Env;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Gives the background duties their steps, and sets their first alarms.
pub(crate) fn start(core: &Arc<Core>, env: &Env) -> io::Result<()> {
    let (duties, options) = (&core.duties, &core.options);
    assign(core, &duties.remove, remove_step)?;
    assign(core, &duties.provide, provide_step)?;
    assign(core, &duties.merge, merge_steps(env.clone()))?;
    assign(core, &duties.scrub, scrub_step)?;
    assign(core, &duties.revive, revive_step)?;
    duties.provide.wake();
    duties.merge.wake_within(options.merge_every);
    duties
        .scrub
        .wake_within(first_scrub_after(options.scrub_every, env.random_bytes()));
    duties.revive.wake_within(REVIVE_EVERY);
    Ok(())
}

/// The step runs only until the storage ends, and does not keep it alive.
fn assign(
    core: &Arc<Core>,
    duty: &Duty,
    mut step: impl FnMut(&Core) -> Option<Duration> + Send + 'static,
) -> io::Result<()> {
    let core = Arc::downgrade(core);
    duty.assign(move || step(&*core.upgrade().filter(|core| !core.has_ended())?))
}

/// A random time in the second half of the period. A node opens all its journals at once, and they should not scrub at once.
fn first_scrub_after(every: Duration, random: [u8; 2]) -> Duration {
    every - every / (2 << u16::BITS) * u32::from(u16::from_le_bytes(random))
}

fn scrub(core: &Core) -> Scrub {
    Scrub {
        files: core.files.clone(),
        dir: core.dir.clone(),
        shared: core.shared.clone(),
        known: core.known.clone(),
    }
}

/// Waits for each bytes as long as they may take.
fn pace(core: &Core, bytes_per_second: u64) -> impl FnMut(u64) -> bool {
    let per_second = bytes_per_second.max(1) as f64;
    move |bytes| core.pause(Duration::from_secs_f64(bytes as f64 / per_second))
}

/// As of [`Storage::check`](crate::segment::Storage::check); `work` has what is queued worked off.
pub(crate) fn check(core: &Core, pace: &mut dyn FnMut(u64) -> bool, work: impl FnOnce()) -> Checked {
    let mut checked = Checked::default();
    scrub(core).run(&mut checked, &mut |bytes| !core.is_closed() && pace(bytes));
    // By the thread that writes them: else a copy that is being written would look damaged.
    let (answer, answered) = mpsc::channel();
    core.submit(Op::CheckSlots(Box::new(move |mended| drop(answer.send(mended)))));
    work();
    match answered.recv() {
        Ok(mended) => checked.mended = mended,
        Err(_) => checked
            .unchecked
            .push("the vote and the identity: the storage has ended".to_owned()),
    }
    {
        let mut tally = lock(&core.tally);
        tally.copies_mended += checked.mended.len() as u64;
        tally.passes += 1;
    }
    for name in &checked.mended {
        tracing::error!("one of the two copies in {name} was damaged, and was made again from the other");
    }
    for rot in &checked.rot {
        core.found(rot);
    }
    checked
}

/// How often a disk that refuses is asked again for spares.
const PROVIDE_EVERY: Duration = Duration::from_millis(250);
/// Pause between two steps of filling: so that the log's own syncs have the disk most of the time.
const FILL_EVERY: Duration = Duration::from_millis(20);

/// Takes one step towards the spares that the log should have.
fn provide_step(core: &Core) -> Option<Duration> {
    if core.space.is_starved() {
        core.duties.remove.wake();
    }
    match core.held.change(|| core.space.provide())? {
        Ok(_) if core.space.is_short() => Some(Duration::ZERO),
        Ok(true) => Some(FILL_EVERY),
        Ok(false) => core.space.lacks_anything().then_some(PROVIDE_EVERY),
        Err(error) => {
            tracing::warn!(%error, "no spare segment can be made");
            Some(PROVIDE_EVERY)
        }
    }
}

/// Reads all files again.
fn scrub_step(core: &Core) -> Option<Duration> {
    let checked = check(core, &mut pace(core, core.options.scrub_bytes_per_second), || {});
    for why in &checked.unchecked {
        tracing::warn!("could not be checked: {why}");
    }
    tracing::info!(
        bytes = checked.bytes,
        damaged = checked.rot.len(),
        "read all files again"
    );
    Some(core.options.scrub_every)
}

/// As of [`Storage::merge`](crate::segment::Storage::merge).
pub(crate) fn merge(core: &Core, pace: &mut dyn FnMut(u64) -> bool) -> Merging {
    let _one_at_a_time = lock(&core.merging);
    let mut merge = Merge {
        core,
        scrub: scrub(core),
        pace: &mut |bytes| !core.is_closed() && pace(bytes),
    };
    match merge.run() {
        Ok(merging) => merging,
        Err(Stopped::NotNow(why)) => Merging::NotNow(why),
        Err(Stopped::Rot(rot)) => {
            core.found(&rot);
            Merging::NotNow("what is to be merged is damaged".to_owned())
        }
        Err(Stopped::Failure(failure)) => {
            let why = failure.to_string();
            core.fail(failure);
            Merging::NotNow(why)
        }
    }
}

/// How many times longer the pause is after an attempt that came to nothing.
const MERGE_LATER: u32 = 6;

/// Each step merges one run of small editlogs.
fn merge_steps(env: Env) -> impl FnMut(&Core) -> Option<Duration> {
    let (mut last_attempt, mut pause, mut told) = (env.now(), Duration::ZERO, String::new());
    move |core| {
        // A roll does not shorten the pause.
        if let Some(left) = pause.checked_sub(env.now().since(last_attempt)) {
            return Some(left);
        }
        pause = core.options.merge_every;
        match merge(core, &mut pace(core, core.options.merge_bytes_per_second)) {
            Merging::Nothing => return None,
            Merging::Done { files, bytes } => tracing::info!(files, bytes, "merged editlogs into one"),
            Merging::NotNow(why) => {
                if why != told {
                    tracing::warn!("editlogs are not merged now: {why}");
                    told = why;
                }
                pause = pause.saturating_mul(MERGE_LATER);
            }
        }
        last_attempt = env.now();
        Some(pause)
    }
}

/// How often a disk that refuses is asked again to remove trimmed files.
const REMOVE_EVERY: Duration = Duration::from_millis(500);
/// Pause between two files: their blocks are given back while the log's own syncs wait.
const NEXT_FILE_AFTER: Duration = Duration::from_millis(20);

/// As of [`Storage::remove_trimmed`](crate::segment::Storage::remove_trimmed); `goes_on` is asked before each file.
pub(crate) fn remove_trimmed(core: &Core, goes_on: &mut dyn FnMut(u64) -> bool) -> usize {
    let first = lock(&core.shared).first_segment;
    if first <= core.removed_before.load(Ordering::SeqCst) {
        return 0;
    }
    let _one_at_a_time = lock(&core.merging);
    let mut merge = Merge {
        core,
        scrub: scrub(core),
        pace: goes_on,
    };
    match merge.remove_before(first) {
        Ok(Some(count)) => {
            core.removed_before.store(first, Ordering::SeqCst);
            count
        }
        Ok(None) => 0,
        // A file system that copies on write needs room even for that. Later, then.
        Err(failure) if failure.is_for_want_of_room() => {
            tracing::warn!(%failure, "editlogs that a base covers are left");
            0
        }
        Err(failure) => {
            core.fail(failure);
            0
        }
    }
}

/// Removes the files of what was trimmed.
fn remove_step(core: &Core) -> Option<Duration> {
    core.begin_meanwhile();
    let files = remove_trimmed(core, &mut |_| core.pause(NEXT_FILE_AFTER));
    if files > 0 {
        tracing::info!(files, "removed editlogs that a base covers");
    }
    let some_are_left = lock(&core.shared).first_segment > core.removed_before.load(Ordering::SeqCst);
    some_are_left.then_some(REMOVE_EVERY)
}

/// How often a store of metadata that could not be opened is tried again.
const REVIVE_EVERY: Duration = Duration::from_secs(10);

/// Has the metadata go back to its disk, if that takes it.
fn revive_step(core: &Core) -> Option<Duration> {
    core.revive_metadata();
    core.metadata_needs_revival().then_some(REVIVE_EVERY)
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
