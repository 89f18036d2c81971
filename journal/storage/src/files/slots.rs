//! Stores a small value in a file with two slots. Each slot is a block with its own checksum.
//!
//! Once [`Slots::save`] has returned `Ok`, every later start reads that value, even if *one* of the blocks is damaged (H5). A crash during
//! a save leaves the old or the new value.
//!
//! Both slots hold the newest value before a save returns. If a save wrote only one slot, corruption of that slot would restore the
//! previous value. The node could then vote twice in a term.

use super::editlog;
use crate::record::error::{Failure, OpenError, from_failure};
use crate::record::format::{
    FORMAT_VERSION, HeaderError, check_block, get_u32, get_u64, put_u32, put_u64, seal_block,
};
use redoubt_env::files::{File, Files, Mode, is_unreadable, remove_if_present};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of a slot. No sector or block of up to 4 KiB holds both slots.
///
/// A larger page of the kernel's cache does. A save then writes the other slot's unchanged bytes too, which harms no sector that is written
/// whole. But one unreadable sector makes the whole page unreadable, and the node then refuses to start.
pub(crate) const SLOT_BYTES: usize = 4096;
/// The maximum size of a slot's payload.
pub(crate) const SLOT_PAYLOAD_BYTES_MAX: usize = SLOT_BYTES - PAYLOAD_AT - 4;

const PAYLOAD_AT: usize = 24;

/// Encodes one slot's block.
pub(crate) fn encode(magic: &[u8; 8], sequence: u64, payload: &[u8]) -> Vec<u8> {
    let mut b = vec![0; SLOT_BYTES];
    b[..8].copy_from_slice(magic);
    put_u32(&mut b, 8, FORMAT_VERSION);
    put_u32(&mut b, 12, payload.len() as u32);
    put_u64(&mut b, 16, sequence);
    b[PAYLOAD_AT..PAYLOAD_AT + payload.len()].copy_from_slice(payload);
    seal_block(&mut b);
    b
}

/// Decodes a slot's sequence number and payload.
pub(crate) fn decode(magic: &[u8; 8], block: &[u8]) -> Result<(u64, Vec<u8>), HeaderError> {
    check_block(block, SLOT_BYTES, magic)?;
    let end = PAYLOAD_AT + get_u32(block, 12) as usize;
    let payload = block[..SLOT_BYTES - 4]
        .get(PAYLOAD_AT..end)
        .ok_or(HeaderError::Damaged)?;
    Ok((get_u64(block, 16), payload.to_vec()))
}

/// An open two-slot file.
pub(crate) struct Slots {
    path: PathBuf,
    file: Arc<dyn File>,
    magic: [u8; 8],
    sequence: u64,
    /// The slot to write first. If only one slot is intact, this field names the other slot.
    first_to_write: usize,
    /// The value that both slots hold.
    payload: Vec<u8>,
}

impl Slots {
    /// Creates the file at `path` with `payload` in both slots. The file appears whole or not at all. If an earlier call crashed and left a
    /// temporary file, this call replaces that file. The caller syncs the directory.
    pub(crate) fn create(
        files: &dyn Files,
        path: &Path,
        magic: [u8; 8],
        payload: &[u8],
    ) -> Result<Self, OpenError> {
        let fresh = path.with_extension("new");
        let io = |verb| OpenError::io(verb, &fresh);
        remove_if_present(files, &fresh).map_err(io("remove"))?;
        let file = files.open(&fresh, Mode::CreateNew).map_err(io("create"))?;
        let block = encode(&magic, 1, payload);
        file.write_at(&[IoSlice::new(&block), IoSlice::new(&block)], 0)
            .map_err(io("write"))?;
        file.sync_data().map_err(io("sync"))?;
        files
            .rename(&fresh, path)
            .map_err(OpenError::io("rename", path))?;
        Ok(Slots {
            path: path.to_owned(),
            file,
            magic,
            sequence: 1,
            first_to_write: 0,
            payload: payload.to_vec(),
        })
    }

    /// Opens the file and returns the newest value. The slots differ after a crash during a save, or if one is damaged. In that case, this
    /// function stores the newest value in both slots before it returns, because the process will act on that value.
    pub(crate) fn load(files: &dyn Files, path: &Path, magic: [u8; 8]) -> Result<(Self, Vec<u8>), OpenError> {
        let io = |verb| OpenError::io(verb, path);
        let file = files.open(path, Mode::Write).map_err(io("open"))?;
        // A process that was killed during a save may have left the newest value in one slot, and only in the page cache. Sync that slot
        // before writing the other slot. Otherwise both slots would have unsynced writes, and a power cut could destroy both.
        if !redoubt_env::planted::on("h05_vote_copied_before_it_is_durable") {
            file.sync_and_forget().map_err(io("sync"))?;
        }
        let read = read(&*file, path, magic)?;
        let slots = Slots {
            path: path.to_owned(),
            file,
            magic,
            sequence: read.sequence,
            first_to_write: read.stale.unwrap_or(0),
            payload: read.payload,
        };
        if let Some(stale) = read.stale {
            let block = encode(&magic, read.sequence, &slots.payload);
            slots.write(stale, &block).map_err(from_failure)?;
        }
        let payload = slots.payload.clone();
        Ok((slots, payload))
    }

    /// Returns the newest value, and whether a slot is damaged. This function neither syncs nor repairs the file, so a crash could still
    /// undo the value. A caller that acts on the value MUST use [`Slots::load`].
    pub(crate) fn peek(files: &dyn Files, path: &Path, magic: [u8; 8]) -> Result<(Vec<u8>, bool), OpenError> {
        let file = editlog::open(files, path, Mode::Read)?;
        // After a failed sync, the cache may hold a value that `load` would not find.
        file.forget(0, 0);
        let read = read(&*file, path, magic)?;
        Ok((read.payload, read.damaged))
    }

    /// Saves `payload` in both slots. It syncs the first slot before it writes the second.
    ///
    /// # Errors
    /// When a write or sync fails, which is fatal.
    pub(crate) fn save(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.sequence += 1;
        self.payload = payload.to_vec();
        let block = encode(&self.magic, self.sequence, payload);
        if redoubt_env::planted::on("h05_vote_one_slot") {
            return self.write(self.sequence as usize % 2, &block);
        }
        self.write(self.first_to_write, &block)?;
        self.write(1 - self.first_to_write, &block)
    }

    /// Rereads both slots, and rewrites any that differs from the last saved value. Returns whether it rewrote a slot.
    ///
    /// # Errors
    /// When a write or sync fails, which is fatal.
    pub(crate) fn repair(&mut self) -> Result<bool, Failure> {
        let block = encode(&self.magic, self.sequence, &self.payload);
        let mut repaired = false;
        for slot in 0..2 {
            let mut found = vec![0; SLOT_BYTES];
            let read = self.file.read_at(&mut found, (slot * SLOT_BYTES) as u64);
            match read {
                Ok(SLOT_BYTES) if found == block => continue,
                Ok(_) => {}
                Err(e) if is_unreadable(&e) => {}
                Err(e) => return Err(Failure::new("read", &self.path)(e)),
            }
            self.write(slot, &block)?;
            repaired = true;
        }
        Ok(repaired)
    }

    fn write(&self, slot: usize, block: &[u8]) -> Result<(), Failure> {
        let at = (slot * SLOT_BYTES) as u64;
        self.file
            .write_at(&[IoSlice::new(block)], at)
            .map_err(Failure::new("write", &self.path))?;
        editlog::sync(&*self.file, &self.path)
    }
}

/// The contents of the two slots.
struct SlotContents {
    /// The sequence number of the newest value.
    sequence: u64,
    payload: Vec<u8>,
    /// The slot that lacks the newest value.
    stale: Option<usize>,
    /// Whether the stale slot is damaged, and not just older.
    damaged: bool,
}

fn read(file: &dyn File, path: &Path, magic: [u8; 8]) -> Result<SlotContents, OpenError> {
    let mut both = vec![0; 2 * SLOT_BYTES];
    // A slot that is unreadable or missing becomes zeros, and so counts as damaged.
    editlog::read_at_zeroing_unreadable(file, path, &mut both, 0).map_err(OpenError::io("read", path))?;
    let (a, b) = both.split_at(SLOT_BYTES);
    let (a, b) = (decode(&magic, a), decode(&magic, b));
    // A slot of a newer format version must not count as damage. Otherwise this function would return the other slot's value, which may be
    // outdated.
    for s in [&a, &b] {
        if let Err(HeaderError::Version(found)) = s {
            return Err(OpenError::version(path, *found));
        }
    }
    let damaged = a.is_err() || b.is_err();
    let ((sequence, payload), stale) = match (a, b) {
        (Ok(a), Ok(b)) if a == b => (a, None),
        (Ok(a), Ok(b)) if b.0 > a.0 => (b, Some(0)),
        (Ok(a), _) => (a, Some(1)),
        (_, Ok(b)) => (b, Some(0)),
        _ => return Err(OpenError::Slots { path: path.into() }),
    };
    Ok(SlotContents {
        sequence,
        payload,
        stale,
        damaged,
    })
}
