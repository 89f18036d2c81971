//! Makes spares, a step at a time: from new files, and from editlogs that the log no longer needs.

use super::Space;
use crate::segment::files::file;
use crate::segment::mutex::lock;
use redoubt_env::files::{Mode, is_no_room};
use std::io;

/// What is filled with zeros at once.
const FILL_BYTES: u64 = 1024 * 1024;

impl Space {
    /// Makes one spare, if one is missing, or fills one further. Returns whether there is more to do at once.
    ///
    /// # Errors
    /// What the operating system says but that there is no space, which is what [`Space::room`] is for.
    pub(crate) fn provide(&self) -> io::Result<bool> {
        let (used, is_missing, for_beginning, is_claimed) = {
            let state = lock(&self.state);
            let is_missing = state.spares.len() < self.wanted();
            (state.used, is_missing, state.for_beginning, state.is_claimed)
        };
        if is_claimed {
            return self.give_back(used);
        }
        if self.is_provided && !for_beginning {
            self.provide_for_beginning();
        }
        let is_done = match used {
            Some((number, zeros)) if is_missing && zeros >= self.segment_bytes => self.promote(number)?,
            _ if is_missing => self.make()?,
            _ => self.fill()?,
        };
        match used {
            // A disk that gives no more may still have one that only has to be made zeros.
            Some((number, zeros)) if !is_done && zeros < self.segment_bytes => self.erase(number, zeros),
            _ => Ok(is_done),
        }
    }

    /// Gives the disk back what is in hand but no spare yet. Returns whether there was any.
    fn give_back(&self, used: Option<(u32, u64)>) -> io::Result<bool> {
        let Some((number, _)) = used else { return Ok(false) };
        lock(&self.state).used = None;
        self.files.remove(&self.used_path(number))?;
        self.taken.notify_all();
        Ok(true)
    }

    /// Makes the file that was a segment zeros from `zeros` on, a part at a time. Returns whether there is more to do at once.
    fn erase(&self, number: u32, zeros: u64) -> io::Result<bool> {
        let path = self.used_path(number);
        let end = (zeros + FILL_BYTES).min(self.segment_bytes);
        let erase = || {
            let file = self.files.open(&path, Mode::Write)?;
            if file.len()? > self.segment_bytes {
                // One record was too large for a segment of the usual size.
                file.set_len(self.segment_bytes)?;
            }
            self.set_aside(&*file)?;
            file::write_zeros(&*file, zeros, end)?;
            file.sync_data()
        };
        match erase() {
            Ok(()) => {
                lock(&self.state).used = Some((number, end));
                Ok(true)
            }
            Err(e) => {
                lock(&self.state).used = None;
                self.files.remove(&path)?;
                Err(e)
            }
        }
    }

    /// Makes the file that was a segment, and is zeros, a spare.
    fn promote(&self, number: u32) -> io::Result<bool> {
        let renamed = self.files.rename(&self.used_path(number), &self.path(number));
        let named = renamed.and_then(|()| self.files.sync_dir(&self.dir));
        let mut state = lock(&self.state);
        state.used = None;
        named?;
        state.spares.insert(number, self.segment_bytes);
        // With all of them there is nothing that the disk could refuse.
        state.refused &= state.spares.len() < self.wanted();
        self.tell(&mut state);
        Ok(true)
    }

    /// Makes all spares that are missing, as far as the disk has room.
    ///
    /// # Errors
    /// As of [`Space::provide`].
    pub(crate) fn complete(&self) -> io::Result<()> {
        while lock(&self.state).spares.len() < self.wanted() && self.provide()? {}
        Ok(())
    }

    /// Whether a spare is missing that the disk may have room for.
    pub(crate) fn is_short(&self) -> bool {
        let state = lock(&self.state);
        state.spares.len() < self.wanted() && !state.refused && !state.is_claimed
    }

    /// Whether the log lacks anything that it asks of the disk. No event says that a disk has room again, so the provider polls then.
    pub(crate) fn lacks_anything(&self) -> bool {
        let state = lock(&self.state);
        state.spares.len() < self.wanted() || !state.for_beginning || state.is_claimed || state.is_starved
    }

    fn make(&self) -> io::Result<bool> {
        let number = lock(&self.state).number();
        let path = self.path(number);
        let made = match self
            .may_make()
            .and_then(|()| self.files.open(&path, Mode::CreateNew))
        {
            Ok(file) => self
                .set_aside(&*file)
                .and_then(|()| file.sync_data())
                .and_then(|()| self.files.sync_dir(&self.dir)),
            // Left by an earlier opening's last moment.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return Ok(true),
            Err(e) => Err(e),
        };
        let mut state = lock(&self.state);
        match made {
            Ok(()) => {
                state.spares.insert(number, 0);
                state.refused = false;
                self.tell(&mut state);
                Ok(true)
            }
            Err(e) => {
                // Whatever it was that the disk refused, it can't be relied on for more.
                state.refused = true;
                self.tell(&mut state);
                // What is half made may hold the last blocks there are.
                match self.files.remove(&path) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                    _ => {}
                }
                match is_no_room(e.kind()) {
                    true => Ok(false),
                    false => Err(e),
                }
            }
        }
    }

    /// Whether one more spare leaves enough for the next base.
    fn may_make(&self) -> io::Result<()> {
        let (next_base, is_claimed) = {
            let state = lock(&self.state);
            (state.next_base, state.is_claimed)
        };
        match !is_claimed && next_base.spares(self.segment_bytes, self.files.volume(&self.dir)?.free) {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// Fills the spare that comes next a little further, once the segment that is written to is half full.
    fn fill(&self) -> io::Result<bool> {
        let filling = lock(&self.filling);
        let (number, filled) = {
            let state = lock(&self.state);
            let next = state.spares.iter().max_by_key(|(_, filled)| **filled);
            let is_due = state.active_left <= self.segment_bytes / 2 && !state.has_large_batches;
            let Some((&number, &filled)) = next.filter(|_| is_due) else {
                return Ok(false);
            };
            (number, filled)
        };
        if filled >= self.segment_bytes {
            return Ok(false);
        }
        let file = self.files.open(&self.path(number), Mode::Write)?;
        let end = (filled + FILL_BYTES).min(self.segment_bytes);
        file::write_zeros(&*file, filled, end)?;
        lock(&self.state).spares.insert(number, end);
        drop(filling);
        file.sync_data()?;
        Ok(end < self.segment_bytes)
    }
}
