//! Makes spares, one step at a time. A spare is a preallocated file that will become an editlog. It is either a new file, or a recycled
//! editlog that the log no longer needs.

use super::{FreeSpace, MARKS_BYTES, Space};
use crate::files::editlog;
use crate::mutex::lock;
use redoubt_env::files::{Mode, is_out_of_space, remove_if_present};
use std::io;

/// How many bytes are filled with zeros at a time.
const FILL_BYTES: u64 = 1024 * 1024;

impl Space {
    /// Does one step: makes a missing spare, or fills more of a spare with zeros. Returns whether more work is ready.
    ///
    /// # Errors
    /// When a file operation fails. A lack of space is not an error here, because [`Space::free_space`] reports it.
    pub(crate) fn allocate_step(&self) -> io::Result<bool> {
        let state = lock(&self.state);
        let is_missing = state.spares.len() < self.spares_wanted();
        let (used, lacks_beginning_spare, is_claimed) =
            (state.recycling, state.lacks_beginning_spare(), state.is_claimed);
        drop(state);
        if is_claimed {
            return self.remove_recycled(used);
        }
        if self.has_provider_thread && lacks_beginning_spare {
            self.provide_for_beginning();
        }
        let has_progressed = match used {
            Some((number, zeros)) if is_missing && zeros >= self.editlog_bytes => {
                self.recycled_to_spare(number)?
            }
            _ if is_missing => self.make_spare()?,
            // An obsolete editlog goes first, because it may hold deleted values.
            Some((_, zeros)) if zeros < self.editlog_bytes => false,
            _ => self.zero_next_spare()?,
        };
        match used {
            // If the disk is too full for a new spare, an obsolete editlog may still become a spare. It only needs to be zeroed.
            Some((number, zeros)) if !has_progressed && zeros < self.editlog_bytes => {
                self.zero_recycled(number, zeros)
            }
            _ => Ok(has_progressed),
        }
    }

    /// Removes the editlog that is being recycled, to free its space. Returns whether there was one.
    fn remove_recycled(&self, used: Option<(u32, u64)>) -> io::Result<bool> {
        let Some((number, _)) = used else { return Ok(false) };
        lock(&self.state).recycling = None;
        self.files.remove(&self.used_path(number))?;
        self.space_freed.notify_all();
        Ok(true)
    }

    /// Zeroes the next part of an obsolete editlog, from byte `zeros` on. Returns whether more work is ready.
    fn zero_recycled(&self, number: u32, zeros: u64) -> io::Result<bool> {
        let path = self.used_path(number);
        let end = (zeros + FILL_BYTES).min(self.editlog_bytes);
        let (is_refused, has_large_batches) = {
            let state = lock(&self.state);
            (state.refused, state.has_large_batches)
        };
        let zero_recycled = || -> io::Result<bool> {
            let file = self.files.open(&path, Mode::Write)?;
            let len = file.len()?;
            // Large batches gain nothing from zeros, and a short file would need many zeros for few records. But a full disk may not return
            // the space of a removed file.
            if zeros == 0 && !is_refused && (has_large_batches || len < self.editlog_bytes / 2) {
                return Ok(false);
            }
            if len > self.editlog_bytes {
                // The editlog grew because one record was larger than the usual size.
                file.set_len(self.editlog_bytes)?;
            }
            self.preallocate(&*file)?;
            editlog::write_zeros(&*file, zeros, end)?;
            file.sync_data().map(|()| true)
        };
        match zero_recycled() {
            Ok(true) => {
                lock(&self.state).recycling = Some((number, end));
                Ok(true)
            }
            not_zeroed => {
                lock(&self.state).recycling = None;
                self.files.remove(&path)?;
                not_zeroed.map(|_| true)
            }
        }
    }

    /// Turns a fully zeroed editlog into a spare.
    fn recycled_to_spare(&self, number: u32) -> io::Result<bool> {
        let renamed = self.files.rename(&self.used_path(number), &self.path(number));
        let named = renamed.and_then(|()| self.files.sync_dir(&self.dir));
        let mut state = lock(&self.state);
        state.recycling = None;
        named?;
        state.spares.insert(number, self.editlog_bytes);
        // Once all spares exist, it no longer matters that the disk refused space earlier.
        state.refused &= state.spares.len() < self.spares_wanted();
        self.publish_free_space(&mut state);
        Ok(true)
    }

    /// Makes all missing spares that fit on the disk.
    ///
    /// # Errors
    /// When [`Space::allocate_step`] fails.
    pub(crate) fn make_missing_spares(&self) -> io::Result<()> {
        while lock(&self.state).spares.len() < self.spares_wanted() && self.allocate_step()? {}
        Ok(())
    }

    /// Whether a spare is missing and the disk may have space for it.
    pub(crate) fn is_spare_missing(&self) -> bool {
        let state = lock(&self.state);
        state.spares.len() < self.spares_wanted() && !state.refused && !state.is_claimed
    }

    /// Whether the log lacks any of the space that it wants. The background job then polls, because no event reports new free space.
    pub(crate) fn needs_more_space(&self) -> bool {
        let state = lock(&self.state);
        state.spares.len() < self.spares_wanted()
            || state.lacks_beginning_spare()
            || state.is_claimed
            || state.is_starved
    }

    /// Whether the disk has space for an editlog beside the spares and the next base.
    pub(crate) fn fits_another_editlog(&self) -> bool {
        // Without a thread that makes spares, the free space is never `Plenty`.
        if self.has_provider_thread && *self.free_space.borrow() != FreeSpace::Plenty {
            return false;
        }
        let next_base = lock(&self.state).next_base.at_most;
        let needed = next_base.saturating_add(2 * (self.editlog_bytes + MARKS_BYTES));
        // Some file systems report no size.
        let volume = self.files.volume(&self.dir);
        volume.is_ok_and(|volume| volume.total == 0 || volume.free >= needed)
    }

    fn make_spare(&self) -> io::Result<bool> {
        let number = lock(&self.state).allocate_number();
        let path = self.path(number);
        let made = match self
            .check_space_for_spare()
            .and_then(|()| self.files.open(&path, Mode::CreateNew))
        {
            Ok(file) => self
                .preallocate(&*file)
                .and_then(|()| file.sync_data())
                .and_then(|()| self.files.sync_dir(&self.dir)),
            // The previous run of the node created this file just before that run ended.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return Ok(true),
            Err(e) => Err(e),
        };
        let mut state = lock(&self.state);
        match made {
            Ok(()) => {
                state.spares.insert(number, 0);
                state.refused = false;
                self.publish_free_space(&mut state);
                Ok(true)
            }
            Err(e) => {
                // After any kind of error, assume that the disk has no more free space.
                state.refused = true;
                self.publish_free_space(&mut state);
                // Remove the unfinished spare, because it may occupy the disk's last free blocks.
                remove_if_present(&*self.files, &path)?;
                match is_out_of_space(e.kind()) {
                    true => Ok(false),
                    false => Err(e),
                }
            }
        }
    }

    /// Checks that another spare leaves enough space for the next base. Also fails while an essential call (a file operation that the log
    /// can't do without) waits for space, because all free space then goes to that call.
    fn check_space_for_spare(&self) -> io::Result<()> {
        let (next_base, is_claimed) = {
            let state = lock(&self.state);
            (state.next_base, state.is_claimed)
        };
        match !is_claimed
            && next_base.leaves_space_for(self.editlog_bytes, self.files.volume(&self.dir)?.free)
        {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    /// Writes more zeros to the next spare, once the active editlog is half full.
    fn zero_next_spare(&self) -> io::Result<bool> {
        let filling = lock(&self.filling);
        let (number, filled) = {
            let state = lock(&self.state);
            let next = state.spares.iter().max_by_key(|(_, filled)| **filled);
            let is_due = state.active_left <= self.editlog_bytes / 2 && !state.has_large_batches;
            let Some((&number, &filled)) = next.filter(|_| is_due) else {
                return Ok(false);
            };
            (number, filled)
        };
        if filled >= self.editlog_bytes {
            return Ok(false);
        }
        let file = self.files.open(&self.path(number), Mode::Write)?;
        let end = (filled + FILL_BYTES).min(self.editlog_bytes);
        editlog::write_zeros(&*file, filled, end)?;
        lock(&self.state).spares.insert(number, end);
        drop(filling);
        file.sync_data()?;
        Ok(end < self.editlog_bytes)
    }
}
