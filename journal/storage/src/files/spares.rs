//! Reserves disk space (H4). When the disk fills up, the node refuses new data long before the log becomes unable to write.
//!
//! Future editlogs are created in advance as *spares*: preallocated files of zeros. Writing to a spare normally needs no further space. The
//! exception is a copy-on-write file system such as btrfs or ZFS. There such a write can still run out of space, and then counts as an
//! ordinary failed write. A spare becomes an editlog when it gets a header.
//!
//! Free space is `Low` when spares can't be made, or when they are used faster than they are made. The node must then stop admitting data.
//! The remaining spares (the *reserve*) are left for *control entries*: elections, leases and other entries that keep the log working. Free
//! space is `None` when less than half of the reserve is left.
//!
//! A file that the log no longer needs is zeroed and becomes a spare. So if the log removes as many bytes as it writes, it neither
//! allocates nor frees space. The file is removed instead if the zeros would cost more than they save.
//!
//! The node can trim its log only after it has written a new *base*, a snapshot of the dataset that replaces the older entries (H4). This
//! module therefore makes no spare from the space that the next base needs ([`NextBase`]). The exception is a disk that has too little free
//! space for that base anyway.
//!
//! An *essential call* is a file operation without which the log can't continue (`retry_when_full.rs`). Such a call may still find no
//! space. Spares are then removed to free space, and no new spares are made until the call succeeds. The log can still be trimmed
//! meanwhile, because the file that records the log's beginning has its own small spare, [`BEGINNING_SPARE`].

mod allocate;

use super::editlog;
use crate::mutex::{Condvar, lock};
use crate::record::error::Failure;
use crate::record::types::{Execution, Options};
use crate::workers::RecurringJob;
use redoubt_env::Env;
use redoubt_env::files::{File, Files, Mode, is_out_of_space, set_aside};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const PREFIX: &str = "spare-";
const USED_PREFIX: &str = "used-";
/// The name of the spare for the file that records where the log begins. A trim uses this spare if the disk has no space for a new file.
const BEGINNING_SPARE: &str = "spare-beginning";
/// The size of `BEGINNING_SPARE`. If editlogs are smaller than this, the spare has the size of an editlog.
///
/// The spare becomes the file that records where the log begins. That file also holds two copies of the journal's state. Each copy takes
/// 100 KB if the state has a thousand events and the data that identifies retried appends.
const BEGINNING_SPARE_BYTES: u64 = 512 * 1024;
/// `BEGINNING_SPARE` has space for this much variable content of the state, and grows in such steps.
const STATE_STEP_BYTES: u64 = 128 * 1024;
/// How long a call that found no space waits before its retry.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The extra bytes that are preallocated for an editlog. They hold the marks, truncations and the seal that may follow the editlog's last
/// entry.
const MARKS_BYTES: u64 = 4096;
/// The maximum number of spares, regardless of the sizes of editlogs and the reserve.
const SPARES_MAX: u64 = 64;

/// How much space a log has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeSpace {
    /// The reserve is complete.
    #[default]
    Plenty,
    /// No more spares can be made in time. Data MUST NOT be admitted, so that the reserve is left for control entries.
    Low,
    /// Even a batch of control entries may not fit. Entries MUST NOT be appended.
    None,
}

/// An estimate of the space that the next base will need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NextBase {
    /// The minimum, in bytes. If less is free, the base can't fit anyway, and the log may use the space.
    pub at_least: u64,
    /// The maximum, in bytes. It is never below `at_least`.
    pub at_most: u64,
}

impl NextBase {
    /// Whether the log may take `bytes` more bytes of a disk that has `free` bytes left.
    const fn leaves_space_for(self, bytes: u64, free: u64) -> bool {
        free < self.at_least || free >= self.at_most.saturating_add(bytes)
    }
}

/// A file that can become an editlog.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    /// The number of bytes that are filled with zeros. The rest is only preallocated.
    pub(crate) filled: u64,
}

#[derive(Default)]
struct SpareState {
    /// The length of each spare, by its number.
    spares: BTreeMap<u32, u64>,
    /// The number of a former editlog that is being recycled, and how many of its bytes are zeroed.
    recycling: Option<(u32, u64)>,
    /// The next spare's number. No number is reused, because a file may still have its spare name after the writer has taken it.
    next: u32,
    /// Whether the last attempt to make a spare failed.
    refused: bool,
    /// Whether the disk has refused a request since the free space was last `Plenty`.
    was_full: bool,
    /// The free bytes in the active editlog.
    active_left: u64,
    has_large_batches: bool,
    next_base: NextBase,
    /// If the file `BEGINNING_SPARE` exists, the `extra_state_bytes` that it has space for.
    beginning_spare: Option<u64>,
    /// How much larger than usual the journal's state can be.
    extra_state_bytes: u64,
    /// Whether an essential call has found no space. All space that is free or can be freed goes to that call.
    is_claimed: bool,
    /// Whether an essential call is waiting for space.
    is_starved: bool,
    /// Whether an essential call may wait for space. This is false during the log's start and shutdown.
    may_wait: bool,
    is_shutting_down: bool,
}

impl SpareState {
    /// Whether the file `BEGINNING_SPARE` is missing or too small.
    fn lacks_beginning_spare(&self) -> bool {
        self.beginning_spare < Some(self.extra_state_bytes)
    }

    /// Returns an unused number for a spare.
    const fn allocate_number(&mut self) -> u32 {
        self.next += 1;
        self.next - 1
    }
}

/// A log's spares, and the space that they reserve.
pub(crate) struct Space {
    files: Arc<dyn Files>,
    dir: PathBuf,
    editlog_bytes: u64,
    reserve_bytes: u64,
    /// Whether a background thread makes spares.
    has_provider_thread: bool,
    /// This lock is held while a spare is filled or taken, so that no zeros are written to a spare that has become an editlog. Lock
    /// `filling` before `state`. Never hold `state` during I/O, because the writer locks `state` for every batch.
    filling: Mutex<()>,
    state: Mutex<SpareState>,
    /// A call that found no space waits here.
    space_freed: Condvar,
    /// The background job that is woken whenever [`Space::allocate_step`] has work.
    pub(crate) provider: RecurringJob,
    free_space: watch::Sender<FreeSpace>,
}

fn number_of(prefix: &str, name: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}

/// Removes one spare of the closed log in `dir`, to free its space. Returns `false` if no spare is left.
pub(crate) fn remove_one(files: &dyn Files, dir: &Path) -> Result<bool, Failure> {
    let names = files.list(dir).map_err(Failure::new("list", dir))?;
    let is_spare = |name: &&String| number_of(PREFIX, name).or(number_of(USED_PREFIX, name)).is_some();
    match names.iter().filter(is_spare).max() {
        Some(name) => editlog::remove(files, &dir.join(name)).map(|()| true),
        None => Ok(false),
    }
}

impl Space {
    /// Takes over the existing spares in `dir`.
    pub(crate) fn open(env: &Env, dir: &Path, options: &Options) -> io::Result<Space> {
        let files = env.files();
        let space = Space {
            files: files.clone(),
            dir: dir.to_owned(),
            editlog_bytes: options.editlog_bytes.into(),
            reserve_bytes: options.reserve_bytes,
            has_provider_thread: options.execution == Execution::Threads,
            filling: Mutex::default(),
            state: Mutex::default(),
            space_freed: Condvar::new(),
            provider: RecurringJob::new(env),
            free_space: watch::Sender::default(),
        };
        let mut found = BTreeMap::new();
        let names = files.list(dir)?;
        for number in names.iter().filter_map(|n| number_of(PREFIX, n)) {
            let file = files.open(&space.path(number), Mode::Write)?;
            // A restore from a backup may have dropped the preallocated blocks, or the editlog size may have changed.
            let fits = match file.taken()? > options.editlog_bytes as u64 + MARKS_BYTES {
                true => file.len().and_then(|len| file.set_len(len)),
                false => Ok(()),
            };
            let whole = fits
                .and_then(|()| space.preallocate(&*file))
                .and_then(|()| file.len());
            match whole {
                Ok(filled) if filled <= space.editlog_bytes => drop(found.insert(number, filled)),
                _ => files.remove(&space.path(number))?,
            }
        }
        let mut used: Vec<u32> = names.iter().filter_map(|n| number_of(USED_PREFIX, n)).collect();
        let highest = found.keys().chain(&used).max().copied();
        // It is unknown how much of the file was zeroed, so start again.
        let recycling = used.pop().map(|number| (number, 0));
        for number in used {
            files.remove(&space.used_path(number))?;
        }
        if space.has_provider_thread {
            // Make `BEGINNING_SPARE` now, before a trim can need it.
            space.provide_for_beginning();
        }
        {
            let mut state = lock(&space.state);
            state.next = highest.map_or(1, |number| number.saturating_add(1));
            state.spares = found;
            state.recycling = recycling;
        }
        Ok(space)
    }

    fn used_path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{USED_PREFIX}{number:010}"))
    }

    /// Returns a new path for an obsolete editlog, and the number to pass to [`Space::reuse`]. Returns `None` if no file can be recycled
    /// now.
    pub(crate) fn path_for_recycling(&self) -> Option<(u32, PathBuf)> {
        let mut state = lock(&self.state);
        if state.recycling.is_some() || state.is_claimed {
            return None;
        }
        let number = state.allocate_number();
        Some((number, self.used_path(number)))
    }

    /// Starts recycling the file that was moved to the path for `number`. The rename MUST be durable, and the file MUST have no reader,
    /// because the file is overwritten from now on. If a crash restored the old name, the overwritten file would be mistaken for an
    /// editlog.
    pub(crate) fn reuse(&self, number: u32) {
        lock(&self.state).recycling = Some((number, 0));
        self.space_freed.notify_all();
        self.provider.wake();
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{PREFIX}{number:010}"))
    }

    /// Returns the number of spares to keep: the next editlog, plus the reserve.
    fn spares_wanted(&self) -> usize {
        let reserve = self.reserve_bytes.div_ceil(self.editlog_bytes.max(1));
        (1 + reserve).min(SPARES_MAX) as usize
    }

    /// Takes the spare with the most zeros. The caller turns it into an editlog or removes it.
    pub(crate) fn take(&self) -> Option<Spare> {
        let _not_filled = lock(&self.filling);
        let mut state = lock(&self.state);
        let number = *state.spares.iter().max_by_key(|(_, filled)| **filled)?.0;
        let filled = state.spares.remove(&number)?;
        self.publish_free_space(&mut state);
        self.provider.wake();
        Some(Spare {
            path: self.path(number),
            filled,
        })
    }

    /// Notes that the active editlog has `left` free, preallocated bytes.
    pub(crate) fn set_active_free_bytes(&self, left: u64) {
        let mut state = lock(&self.state);
        let half = self.editlog_bytes / 2;
        if left <= half && state.active_left > half {
            self.provider.wake();
        }
        state.active_left = left;
        self.publish_free_space(&mut state);
    }

    /// Notes whether the writer's batches are large. While they are, spares are not filled with zeros.
    pub(crate) fn set_large_batches(&self, are_large: bool) {
        if std::mem::replace(&mut lock(&self.state).has_large_batches, are_large) && !are_large {
            self.provider.wake();
        }
    }

    /// Preallocates all the space that an editlog needs.
    pub(crate) fn preallocate(&self, editlog: &dyn File) -> io::Result<()> {
        let all = self.editlog_bytes + MARKS_BYTES;
        match set_aside(&*self.files, &self.dir, editlog, all) {
            // A file from an earlier version lacks the extra `MARKS_BYTES`, but can still be used.
            Err(e) if is_out_of_space(e.kind()) && editlog.taken()? >= self.editlog_bytes => Ok(()),
            done => done,
        }
    }

    /// Sets how much free space to leave for the next base.
    pub(crate) fn reserve_for_next_base(&self, next_base: NextBase) {
        lock(&self.state).next_base = next_base;
    }

    /// Makes the file `BEGINNING_SPARE` large enough for a state with `bytes` of variable content. The file never shrinks, because a trim
    /// stores an earlier state.
    pub(crate) fn reserve_for_state(&self, bytes: u64) {
        let extra = bytes
            .saturating_sub(STATE_STEP_BYTES)
            .next_multiple_of(STATE_STEP_BYTES);
        let mut state = lock(&self.state);
        if extra > state.extra_state_bytes {
            state.extra_state_bytes = extra;
            self.provider.wake();
        }
    }

    /// Takes the file `BEGINNING_SPARE`, if it exists.
    pub(crate) fn take_for_beginning(&self) -> Option<PathBuf> {
        let had_spare = lock(&self.state).beginning_spare.take().is_some();
        self.provider.wake();
        had_spare.then(|| self.dir.join(BEGINNING_SPARE))
    }

    /// Makes the file `BEGINNING_SPARE`, if there is space.
    fn provide_for_beginning(&self) {
        let path = self.dir.join(BEGINNING_SPARE);
        // The writer must not take the file while it grows.
        let (before, extra) = {
            let mut state = lock(&self.state);
            (state.beginning_spare.take(), state.extra_state_bytes)
        };
        let bytes = BEGINNING_SPARE_BYTES.min(self.editlog_bytes) + 2 * extra;
        let make = || {
            let file = match self.files.open(&path, Mode::Write) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    // Check the free space first. Otherwise every attempt on a full disk would create an empty file and remove it again.
                    if self.files.volume(&self.dir)?.free < 2 * bytes {
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                    self.files.open(&path, Mode::CreateNew)?
                }
                opened => opened?,
            };
            set_aside(&*self.files, &self.dir, &*file, bytes)?;
            file.sync_data()?;
            self.files.sync_dir(&self.dir)
        };
        match make() {
            Ok(()) => lock(&self.state).beginning_spare = Some(extra),
            Err(e) if before.is_some() && is_out_of_space(e.kind()) => {
                lock(&self.state).beginning_spare = before
            }
            // A later call makes the spare once there is more space.
            Err(_) => drop(self.files.remove(&path)),
        }
    }

    /// Whether the log has space for `bytes` more bytes of entries that free disk space, such as the entry that commits a new base. The log
    /// accepts no other entries once less than half of the reserve is left. Entries that free space are accepted until a quarter of the
    /// reserve is left.
    pub(crate) fn has_emergency_space(&self, bytes: u64) -> bool {
        let state = lock(&self.state);
        !state.is_starved && self.reserved_bytes(&state) >= self.reserve_bytes / 4 + bytes
    }

    fn reserved_bytes(&self, state: &SpareState) -> u64 {
        state.active_left + state.spares.len() as u64 * self.editlog_bytes
    }

    /// Whether an essential call is waiting for space.
    pub(crate) fn is_starved(&self) -> bool {
        lock(&self.state).is_starved
    }

    /// Whether the disk refused the log's last request for space.
    pub(crate) fn is_refused(&self) -> bool {
        let state = lock(&self.state);
        state.refused || state.is_starved
    }

    /// From now on, a call that finds no space may wait for space. See [`Space::free_or_wait_for_space`].
    pub(crate) fn allow_waiting(&self) {
        lock(&self.state).may_wait = true;
    }

    /// Ends all waits for space, because the log is shutting down.
    pub(crate) fn shut_down(&self) {
        let mut state = lock(&self.state);
        (state.may_wait, state.is_shutting_down) = (false, true);
        self.space_freed.notify_all();
    }

    /// Whether the log is shutting down.
    pub(crate) fn is_shutting_down(&self) -> bool {
        lock(&self.state).is_shutting_down
    }

    /// Removes a spare, to free space for a call that found none. If there is no spare, waits a moment for space to become free. Returns
    /// `true` if the call should retry, and `false` if it must fail.
    ///
    /// # Errors
    /// When the removal fails for a reason other than a lack of space.
    pub(crate) fn free_or_wait_for_space(&self) -> Result<bool, Failure> {
        // Claim the space first. Otherwise a new spare would take the space that the old one frees.
        lock(&self.state).is_claimed = true;
        if let Some(spare) = self.take() {
            match editlog::remove(&*self.files, &spare.path) {
                Ok(()) => {
                    tracing::warn!(
                        "the disk is full: removed a spare (preallocated, empty) editlog to free space for an essential write"
                    );
                    return Ok(true);
                }
                // On a copy-on-write file system, even a removal needs space.
                Err(failure) if failure.is_out_of_space() => {}
                Err(failure) => {
                    lock(&self.state).is_claimed = false;
                    return Err(failure);
                }
            }
        }
        let mut state = lock(&self.state);
        if !state.may_wait {
            state.is_claimed = false;
            return Ok(false);
        }
        redoubt_env::simulation::reached("a log waits for space");
        state.is_starved = true;
        self.provider.wake();
        self.publish_free_space(&mut state);
        let mut state = self.space_freed.wait(&self.state, state, RETRY_PAUSE);
        state.is_claimed = state.may_wait;
        Ok(state.may_wait)
    }

    /// Notes that the call that lacked space has finished.
    pub(crate) fn release_claim(&self) {
        let mut state = lock(&self.state);
        state.is_claimed = false;
        state.is_starved = false;
        self.provider.wake();
        self.publish_free_space(&mut state);
    }

    fn publish_free_space(&self, state: &mut SpareState) {
        let reserved_bytes = self.reserved_bytes(state);
        // One spare may be missing while its replacement is made.
        let complete = state.spares.len() + 1 >= self.spares_wanted();
        let free_space = if state.is_starved {
            FreeSpace::None
        } else if complete && !state.refused {
            FreeSpace::Plenty
        } else if reserved_bytes >= self.reserve_bytes / 2 {
            FreeSpace::Low
        } else {
            FreeSpace::None
        };
        let changed = self
            .free_space
            .send_if_modified(|r| std::mem::replace(r, free_space) != free_space);
        let was_full = state.was_full;
        state.was_full = free_space != FreeSpace::Plenty && (was_full || state.refused || state.is_starved);
        if changed {
            match free_space {
                FreeSpace::Plenty if was_full => tracing::info!("the disk has free space again"),
                FreeSpace::Plenty => {}
                _ if state.is_starved => {
                    tracing::error!(
                        "the disk is full, and the reserve is used up: all writes wait. Free disk space now"
                    );
                }
                _ if state.refused => {
                    let next_base = state.next_base.at_most;
                    tracing::error!(
                        in_hand = reserved_bytes,
                        next_base,
                        "room" = ?free_space,
                        "the disk is full: this node takes no new writes, and the remaining space is reserved for \
                             the next base. Free some disk space"
                    );
                }
                _ => {
                    tracing::debug!(in_hand = reserved_bytes, "room" = ?free_space, "spare editlogs are used faster than the node can preallocate them")
                }
            }
        }
    }

    /// Returns a receiver that reports each change of the log's free space.
    pub(crate) fn free_space(&self) -> watch::Receiver<FreeSpace> {
        self.free_space.subscribe()
    }
}
