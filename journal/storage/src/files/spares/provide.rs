//! Makes spares, one step at a time. A spare is a preallocated file that will become an editlog. It is either a new file, or a recycled
//! editlog that the log no longer needs.

use super::Space;
use crate::files::file;
use crate::mutex::lock;
use redoubt_env::files::{Mode, is_no_room};
use std::io;

/// How many bytes are filled with zeros at a time.
const FILL_BYTES: u64 = 1024 * 1024;

impl Space {
    /// Does one step: makes a missing spare, or fills more of a spare with zeros. Returns whether more work is ready.
    ///
    /// # Errors
    /// When a file operation fails. A lack of space is not an error here, because [`Space::room`] reports it.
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
            // Even a full disk may have an obsolete editlog that only needs zeroing.
            Some((number, zeros)) if !is_done && zeros < self.segment_bytes => self.erase(number, zeros),
            _ => Ok(is_done),
        }
    }

    /// Removes the editlog that is being recycled, to free its space. Returns whether there was one.
    fn give_back(&self, used: Option<(u32, u64)>) -> io::Result<bool> {
        let Some((number, _)) = used else { return Ok(false) };
        lock(&self.state).used = None;
        self.files.remove(&self.used_path(number))?;
        self.taken.notify_all();
        Ok(true)
    }

    /// Zeroes the next part of an obsolete editlog, from byte `zeros` on. Returns whether more work is ready.
    fn erase(&self, number: u32, zeros: u64) -> io::Result<bool> {
        let path = self.used_path(number);
        let end = (zeros + FILL_BYTES).min(self.segment_bytes);
        let erase = || {
            let file = self.files.open(&path, Mode::Write)?;
            if file.len()? > self.segment_bytes {
                // The editlog grew because one record was larger than the usual size.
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

    /// Turns a fully zeroed editlog into a spare.
    fn promote(&self, number: u32) -> io::Result<bool> {
        let renamed = self.files.rename(&self.used_path(number), &self.path(number));
        let named = renamed.and_then(|()| self.files.sync_dir(&self.dir));
        let mut state = lock(&self.state);
        state.used = None;
        named?;
        state.spares.insert(number, self.segment_bytes);
        // Once all spares exist, it no longer matters that the disk refused space earlier.
        state.refused &= state.spares.len() < self.wanted();
        self.tell(&mut state);
        Ok(true)
    }

    /// Makes all missing spares that fit on the disk.
    ///
    /// # Errors
    /// When [`Space::provide`] fails.
    pub(crate) fn complete(&self) -> io::Result<()> {
        while lock(&self.state).spares.len() < self.wanted() && self.provide()? {}
        Ok(())
    }

    /// Whether a spare is missing and the disk may have space for it.
    pub(crate) fn is_short(&self) -> bool {
        let state = lock(&self.state);
        state.spares.len() < self.wanted() && !state.refused && !state.is_claimed
    }

    /// Whether the log lacks any of the space that it wants. The background job then polls, because no event reports new free space.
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
            // The previous run created this file just before it ended.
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
                // After any kind of error, assume that the disk gives no more space.
                state.refused = true;
                self.tell(&mut state);
                // The unfinished spare may hold the disk's last free blocks.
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

    /// Checks that another spare leaves enough space for the next base, and that no essential call needs the space.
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

    /// Writes more zeros to the next spare, once the active editlog is half full.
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
