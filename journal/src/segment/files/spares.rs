//! Room on the disk (H4): what the log has in hand, so that a full disk stops data long before it stops the log.
//!
//! The segments to come are made beforehand, as *spares*: files of zeros whose blocks are allotted, so that writing to them
//! takes nothing more from the disk (on a file system that writes over what is there; one that never does, such as btrfs or
//! ZFS, can still run out of space in them, and that is a failed write like any other). A spare becomes a segment by its
//! header. When no more spares can be made, or not as fast as they are used, the room is low: whoever admits data has to stop
//! then, and what is in hand is left for elections, leases and whatever else keeps the log alive. When that too comes to its
//! end, the room is none.
//!
//! A file that the log no longer needs is made zeros again and becomes a spare too: so a log that is rid of as much as it writes
//! takes nothing from the disk and gives nothing back.
//!
//! What frees the disk is the next base, which has to be written first (H4). So no spare is made of the room that it will need, as
//! far as there is that much ([`NextBase`]).
//!
//! A call that the log can't do without may still find no room (`patient.rs`). What is in hand makes way for it then, and nothing new is
//! made until it is through. The log can be trimmed meanwhile: the next beginning has a small spare of its own, [`FOR_BEGINNING`].

mod provide;

use super::file;
use crate::segment::mutex::lock;
use crate::segment::record::error::Failure;
use crate::segment::record::model::{Execution, Options};
use crate::workers::Duty;
use redoubt_env::Env;
use redoubt_env::files::{File, Files, Mode, is_no_room, set_aside};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const PREFIX: &str = "spare-";
const USED_PREFIX: &str = "used-";
/// What the log's next beginning is written into when the disk has no room for a file of its own.
const FOR_BEGINNING: &str = "spare-beginning";
/// Its bytes at most; less where segments are smaller. The state goes there twice: a thousand events, and what retries are known by, take 100 KB.
const FOR_BEGINNING_BYTES: u64 = 512 * 1024;
/// How long a call that found no room waits before it is made again.
const ASK_AGAIN: Duration = Duration::from_millis(250);
/// What is set aside for a segment beyond its length: marks, removals and a seal may follow its last record.
const MARKS_BYTES: u64 = 4096;
/// Spares at most, whatever the sizes of segments and reserve say.
const SPARES_MAX: u64 = 64;

/// How much room a log has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// As much as is ever kept in hand.
    #[default]
    Plenty,
    /// The disk gives no more: data MUST NOT be admitted, so that control entries have what is left.
    Low,
    /// Not even a batch of control entries is sure to fit: nothing MUST be appended.
    None,
}

/// How much room the next base will need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NextBase {
    /// Bytes at least. With less than that free there is nothing to be kept: the log may have it.
    pub at_least: u64,
    /// Bytes that it may come to; at least the former.
    pub at_most: u64,
}

impl NextBase {
    /// Whether `bytes` may be taken of what is free.
    const fn spares(self, bytes: u64, free: u64) -> bool {
        free < self.at_least || free >= self.at_most.saturating_add(bytes)
    }
}

/// A file that can become a segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Spare {
    pub(crate) path: PathBuf,
    /// So many bytes of it are zeros; the rest is allotted only.
    pub(crate) filled: u64,
}

#[derive(Default)]
struct State {
    /// By number, each with its length.
    spares: BTreeMap<u32, u64>,
    /// A file that was a segment, and how many bytes of it are zeros by now.
    used: Option<(u32, u64)>,
    /// Of the next spare. None is used twice: what the writer has taken may still have its old name.
    next: u32,
    /// The last attempt to make one failed.
    refused: bool,
    /// The disk has refused something since there was last plenty of room.
    was_full: bool,
    /// What is left of the segment that is written to, bytes.
    active_left: u64,
    has_large_batches: bool,
    next_base: NextBase,
    /// There is a spare for the next beginning.
    for_beginning: bool,
    /// A call that the log can't do without found no room: whatever is free, or can be, is for that call.
    is_claimed: bool,
    /// It waits for room.
    is_starved: bool,
    /// Whether such a call waits at all: not before the log runs by itself, and not once it is to end.
    waits: bool,
    is_over: bool,
}

impl State {
    /// A number that no spare had.
    const fn number(&mut self) -> u32 {
        self.next += 1;
        self.next - 1
    }
}

/// The spares of a log, and what room they make.
pub(crate) struct Space {
    files: Arc<dyn Files>,
    dir: PathBuf,
    segment_bytes: u64,
    reserve_bytes: u64,
    /// Whether a thread makes spares.
    is_provided: bool,
    /// Held while a spare is filled, and while one is taken: one that becomes a segment must not get one more zero. Taken before
    /// `state`, which is never held during I/O: the writer looks at it with every batch.
    filling: Mutex<()>,
    state: Mutex<State>,
    /// A call that found no room waits here.
    taken: Condvar,
    provider: Duty,
    room: watch::Sender<Room>,
}

fn number_of(prefix: &str, name: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}

impl Space {
    /// Takes over the spares that lie in `dir`.
    pub(crate) fn open(env: &Env, dir: &Path, options: &Options) -> io::Result<Space> {
        let files = env.files();
        let space = Space {
            files: files.clone(),
            dir: dir.to_owned(),
            segment_bytes: options.segment_bytes.into(),
            reserve_bytes: options.reserve_bytes,
            is_provided: options.execution == Execution::Threads,
            filling: Mutex::default(),
            state: Mutex::default(),
            taken: Condvar::new(),
            provider: Duty::new(env),
            room: watch::Sender::default(),
        };
        let mut found = BTreeMap::new();
        let names = files.list(dir)?;
        for number in names.iter().filter_map(|n| number_of(PREFIX, n)) {
            let file = files.open(&space.path(number), Mode::Write)?;
            // Its blocks may be gone with a restored copy, or the segments' size may be another one now.
            let fits = match file.taken()? > options.segment_bytes as u64 + MARKS_BYTES {
                true => file.len().and_then(|len| file.set_len(len)),
                false => Ok(()),
            };
            let whole = fits
                .and_then(|()| space.set_aside(&*file))
                .and_then(|()| file.len());
            match whole {
                Ok(filled) if filled <= space.segment_bytes => drop(found.insert(number, filled)),
                _ => files.remove(&space.path(number))?,
            }
        }
        let mut used: Vec<u32> = names.iter().filter_map(|n| number_of(USED_PREFIX, n)).collect();
        let highest = found.keys().chain(&used).max().copied();
        // How far it was made zeros is not known any more.
        let one = used.pop().map(|number| (number, 0));
        for number in used {
            files.remove(&space.used_path(number))?;
        }
        if space.is_provided {
            // Before anything may need it.
            space.provide_for_beginning();
        }
        {
            let mut state = lock(&space.state);
            state.next = highest.map_or(1, |number| number.saturating_add(1));
            state.spares = found;
            state.used = one;
        }
        Ok(space)
    }

    /// The duty that is woken whenever [`Space::provide`] gets something to do.
    pub(crate) const fn provider(&self) -> &Duty {
        &self.provider
    }

    fn used_path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{USED_PREFIX}{number:010}"))
    }

    /// Where a segment's file may be put that the log no longer needs, if that is of use; with the number for
    /// [`Space::reuse`].
    pub(crate) fn place_for_used(&self) -> Option<(u32, PathBuf)> {
        let mut state = lock(&self.state);
        if state.used.is_some() || state.is_claimed {
            return None;
        }
        let number = state.number();
        Some((number, self.used_path(number)))
    }

    /// A file was put there. It MUST have that name durably, and no reader: what it holds is overwritten from now on, and under
    /// its old name it would be taken for a segment.
    pub(crate) fn reuse(&self, number: u32) {
        lock(&self.state).used = Some((number, 0));
        self.taken.notify_all();
        self.provider.wake();
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{PREFIX}{number:010}"))
    }

    /// Spares that are kept: the next segment, and the reserve.
    fn wanted(&self) -> usize {
        let reserve = self.reserve_bytes.div_ceil(self.segment_bytes.max(1));
        (1 + reserve).min(SPARES_MAX) as usize
    }

    /// Takes a spare, the fullest of zeros; the caller makes it a segment, or removes it.
    pub(crate) fn take(&self) -> Option<Spare> {
        let _not_filled = lock(&self.filling);
        let mut state = lock(&self.state);
        let number = *state.spares.iter().max_by_key(|(_, filled)| **filled)?.0;
        let filled = state.spares.remove(&number)?;
        self.tell(&mut state);
        self.provider.wake();
        Some(Spare {
            path: self.path(number),
            filled,
        })
    }

    /// `left` bytes of the segment that is written to are still free, and allotted.
    pub(crate) fn active_has(&self, left: u64) {
        let mut state = lock(&self.state);
        let half = self.segment_bytes / 2;
        if left <= half && state.active_left > half {
            self.provider.wake();
        }
        state.active_left = left;
        self.tell(&mut state);
    }

    /// Spares are not filled with zeros while the writer's batches are large.
    pub(crate) fn batches_are_large(&self, are_large: bool) {
        if std::mem::replace(&mut lock(&self.state).has_large_batches, are_large) && !are_large {
            self.provider.wake();
        }
    }

    /// Has the disk set aside all that a segment needs.
    pub(crate) fn set_aside(&self, segment: &dyn File) -> io::Result<()> {
        let all = self.segment_bytes + MARKS_BYTES;
        match set_aside(&*self.files, &self.dir, segment, all) {
            // One of an earlier version has no more, and is as good.
            Err(e) if is_no_room(e.kind()) && segment.taken()? >= self.segment_bytes => Ok(()),
            done => done,
        }
    }

    /// The next base will need so much of the disk.
    pub(crate) fn keep_for(&self, next_base: NextBase) {
        lock(&self.state).next_base = next_base;
    }

    /// Takes the spare for the log's next beginning, if there is one.
    pub(crate) fn take_for_beginning(&self) -> Option<PathBuf> {
        let had = std::mem::take(&mut lock(&self.state).for_beginning);
        self.provider.wake();
        had.then(|| self.dir.join(FOR_BEGINNING))
    }

    /// Makes that spare, if there is room.
    fn provide_for_beginning(&self) {
        let path = self.dir.join(FOR_BEGINNING);
        let bytes = FOR_BEGINNING_BYTES.min(self.segment_bytes);
        let make = || {
            let file = match self.files.open(&path, Mode::Write) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    // Asked first: else a full disk would be given a name, and lose it again, with every look.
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
            Ok(()) => lock(&self.state).for_beginning = true,
            // Made once there is more room.
            Err(_) => drop(self.files.remove(&path)),
        }
    }

    /// Whether the log still has room for `bytes` of what gives the disk room, when it has none for anything else: half of what it had
    /// in hand when that began.
    pub(crate) fn has_last_room(&self, bytes: u64) -> bool {
        let state = lock(&self.state);
        !state.is_starved && self.in_hand(&state) >= self.reserve_bytes / 4 + bytes
    }

    fn in_hand(&self, state: &State) -> u64 {
        state.active_left + state.spares.len() as u64 * self.segment_bytes
    }

    /// Whether a call that the log can't do without waits for room.
    pub(crate) fn is_starved(&self) -> bool {
        lock(&self.state).is_starved
    }

    /// Whether the disk refused what the log asked for last.
    pub(crate) fn is_refused(&self) -> bool {
        let state = lock(&self.state);
        state.refused || state.is_starved
    }

    /// From here on a call that finds no room waits for it, as of [`Space::makes_way`].
    pub(crate) fn waits(&self) {
        lock(&self.state).waits = true;
    }

    /// Nothing waits for room any more: the log is to end.
    pub(crate) fn ends(&self) {
        let mut state = lock(&self.state);
        (state.waits, state.is_over) = (false, true);
        self.taken.notify_all();
    }

    /// Whether the log is to end.
    pub(crate) fn is_over(&self) -> bool {
        lock(&self.state).is_over
    }

    /// Has a spare make way for a call that found no room; without one it waits a moment, in which others may free some. `false`
    /// when the call has to fail.
    ///
    /// # Errors
    /// When the spare can't be removed, and that is not for want of room.
    pub(crate) fn makes_way(&self) -> Result<bool, Failure> {
        // First of all: else a new spare is made of the very room that the old one leaves.
        lock(&self.state).is_claimed = true;
        if let Some(spare) = self.take() {
            match file::remove(&*self.files, &spare.path) {
                Ok(()) => {
                    tracing::warn!(
                        "the disk is full: a spare segment makes way for what the log can't do without"
                    );
                    return Ok(true);
                }
                // Where writes are copied, even that takes room.
                Err(failure) if failure.is_for_want_of_room() => {}
                Err(failure) => {
                    lock(&self.state).is_claimed = false;
                    return Err(failure);
                }
            }
        }
        let mut state = lock(&self.state);
        if !state.waits {
            state.is_claimed = false;
            return Ok(false);
        }
        state.is_starved = true;
        self.provider.wake();
        self.tell(&mut state);
        let woken = self.taken.wait_timeout(state, ASK_AGAIN);
        let (mut state, _) = woken.unwrap_or_else(std::sync::PoisonError::into_inner);
        state.is_claimed = state.waits;
        Ok(state.waits)
    }

    /// The call is through.
    pub(crate) fn found_room(&self) {
        let mut state = lock(&self.state);
        state.is_claimed = false;
        state.is_starved = false;
        self.provider.wake();
        self.tell(&mut state);
    }

    fn tell(&self, state: &mut State) {
        let in_hand = self.in_hand(state);
        // One may be missing for the moment that it takes to make another.
        let complete = state.spares.len() + 1 >= self.wanted();
        let room = if state.is_starved {
            Room::None
        } else if complete && !state.refused {
            Room::Plenty
        } else if in_hand >= self.reserve_bytes / 2 {
            Room::Low
        } else {
            Room::None
        };
        let changed = self.room.send_if_modified(|r| std::mem::replace(r, room) != room);
        let was_full = state.was_full;
        state.was_full = room != Room::Plenty && (was_full || state.refused || state.is_starved);
        if changed {
            match room {
                Room::Plenty if was_full => tracing::info!("there is room on the disk again"),
                Room::Plenty => {}
                _ if state.is_starved => {
                    tracing::error!("the disk is full: nothing is written until there is room");
                }
                _ if state.refused => {
                    let next_base = state.next_base.at_most;
                    tracing::error!(
                        in_hand,
                        next_base,
                        ?room,
                        "the disk is full: no data is admitted. What is left is kept for the next base"
                    );
                }
                _ => tracing::debug!(in_hand, ?room, "spares are used faster than they are made"),
            }
        }
    }

    /// How much room there is.
    pub(crate) fn room(&self) -> watch::Receiver<Room> {
        self.room.subscribe()
    }
}
