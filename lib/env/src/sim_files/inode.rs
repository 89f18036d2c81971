//! Tracks one file's bytes on disk and in memory, and decides which unsynced bytes survive a power cut.

use super::faults::Random;
use std::collections::BTreeMap;

/// The unit that a disk usually writes atomically.
const SECTOR_BYTES: u64 = 512;
/// The unit that a file system allocates.
pub(super) const BLOCK_BYTES: u64 = 4096;

#[derive(Default)]
pub(super) struct Inode {
    durable: Vec<u8>,
    current: Vec<u8>,
    unsynced: Vec<Change>,
    /// The number of earlier changes that are no longer in `unsynced`.
    settled_changes: u64,
    /// The number of preallocated bytes.
    preallocated: u64,
    /// Whether a sync has failed. `current` may then differ from `durable` although `unsynced` is empty.
    has_failed_sync: bool,
    /// The number of open handles.
    pub(super) handles: u32,
}

enum Change {
    Write { pos: u64, bytes: Vec<u8> },
    Len(u64),
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Change::Write { pos, bytes } => write(to, *pos, bytes),
            Change::Len(len) => to.resize(*len as usize, 0),
        }
    }
}

fn write(to: &mut Vec<u8>, pos: u64, bytes: &[u8]) {
    let (from, end) = (pos as usize, pos as usize + bytes.len());
    if to.len() < end {
        to.resize(end, 0);
    }
    to[from..end].copy_from_slice(bytes);
}

impl Inode {
    /// Durably replaces the contents with `bytes`.
    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.settled_changes += self.unsynced.len() as u64;
        self.unsynced.clear();
        self.durable = bytes.to_vec();
        self.current = bytes.to_vec();
    }

    pub(super) fn contents(&self) -> &[u8] {
        &self.current
    }

    /// Returns the bytes that the file occupies: whole blocks, including holes, plus one block for the inode.
    pub(super) fn space(&self) -> u64 {
        space_for_len(self.preallocated.max(self.current.len() as u64))
    }

    /// Preallocates `len` bytes. In this simulation the preallocation is durable at once, although no real file system guarantees that.
    pub(super) fn allocate(&mut self, len: u64) {
        self.preallocated = self.preallocated.max(len);
    }

    pub(super) fn write(&mut self, pos: u64, bytes: Vec<u8>) {
        self.change(Change::Write { pos, bytes });
    }

    /// Sets the length. If `len` is at most the current length, this also frees the preallocated space after the new end. A larger `len`
    /// keeps all preallocated space.
    pub(super) fn set_len(&mut self, len: u64) {
        if len <= self.current.len() as u64 {
            self.preallocated = self.preallocated.min(len);
        }
        self.change(Change::Len(len));
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }

    /// Returns the number of changes so far.
    pub(super) const fn change_count(&self) -> u64 {
        self.settled_changes + self.unsynced.len() as u64
    }

    /// Makes the oldest changes durable. `changes` says how many, counted from the file's creation.
    pub(super) fn sync(&mut self, changes: u64) {
        let count = changes.saturating_sub(self.settled_changes) as usize;
        for change in self.unsynced.drain(..count) {
            change.apply(&mut self.durable);
        }
        self.settled_changes += count as u64;
    }

    /// Simulates a failed sync on Linux. Linux marks all dirty pages as clean, although only some of them have reached the disk. The other
    /// pages are never written, but reads still return all written data.
    pub(super) fn fail_sync(&mut self, random: &mut Random) {
        let changes = std::mem::take(&mut self.unsynced);
        self.settled_changes += changes.len() as u64;
        self.keep_random_changes(&changes, random);
        self.has_failed_sync = true;
    }

    /// Drops the cached pages of a synced file, if the range is the whole file. Later reads then lack the bytes that a failed sync has lost.
    pub(super) fn forget(&mut self, pos: u64, len: u64) {
        let is_whole = pos == 0 && (len == 0 || len >= self.current.len() as u64);
        if is_whole && self.unsynced.is_empty() && std::mem::take(&mut self.has_failed_sync) {
            self.current = self.durable.clone();
        }
    }

    pub(super) fn power_cut(&mut self, random: &mut Random) {
        // As in a failed sync, only some of the unsynced writes reach the disk. In addition, the contents in memory are lost.
        self.fail_sync(random);
        self.current = self.durable.clone();
        self.handles = 0;
    }

    /// Decides which parts of `changes` have reached the disk without a successful sync. `changes` must list all unsynced changes.
    fn keep_random_changes(&mut self, changes: &[Change], random: &mut Random) {
        if changes.is_empty() {
            return;
        }
        let first = match random.below(8) {
            0 => 0,
            1 => changes.len(),
            2 => random.below(changes.len() as u64 + 1) as usize,
            // Keep half of the sectors, most of them, or few of them.
            3 => return self.keep_sectors(changes, random, 1, 2),
            4 => return self.keep_sectors(changes, random, 15, 16),
            5 => return self.keep_sectors(changes, random, 1, 16),
            _ => return self.keep_runs(changes, random),
        };
        changes[..first].iter().for_each(|c| c.apply(&mut self.durable));
    }

    /// Keeps the writes to each sector with probability `numerator / denominator`. A kept sector gets the contents that it had after a
    /// randomly chosen write. When a page reaches the disk, it contains all writes that were made to it so far. So a write never survives
    /// without the earlier writes to the same sector.
    fn keep_sectors(&mut self, changes: &[Change], random: &mut Random, numerator: u64, denominator: u64) {
        let mut sectors: BTreeMap<u64, Vec<(u64, &[u8])>> = BTreeMap::new();
        for change in changes {
            match change {
                Change::Len(_) if random.below(denominator) < numerator => change.apply(&mut self.durable),
                Change::Len(_) => {}
                Change::Write { pos, bytes } => {
                    let mut at = *pos;
                    let end = at + bytes.len() as u64;
                    while at < end {
                        let stop = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
                        let piece = &bytes[(at - pos) as usize..(stop - pos) as usize];
                        sectors.entry(at / SECTOR_BYTES).or_default().push((at, piece));
                        at = stop;
                    }
                }
            }
        }
        for writes in sectors.values() {
            if random.below(denominator) < numerator {
                let kept = 1 + random.below(writes.len() as u64) as usize;
                writes[..kept]
                    .iter()
                    .for_each(|(at, piece)| write(&mut self.durable, *at, piece));
            }
        }
        self.keep_len(random);
    }

    /// Keeps random byte ranges of each write, regardless of which earlier writes survive.
    fn keep_runs(&mut self, changes: &[Change], random: &mut Random) {
        for change in changes {
            let Change::Write { pos, bytes } = change else {
                if random.below(2) == 0 {
                    change.apply(&mut self.durable);
                }
                continue;
            };
            let mut at = 0;
            while at < bytes.len() {
                let end = at + 1 + random.below((bytes.len() - at) as u64) as usize;
                if random.below(2) == 0 {
                    write(&mut self.durable, pos + at as u64, &bytes[at..end]);
                }
                at = end;
            }
        }
        self.keep_len(random);
    }

    /// Randomly keeps the file's new length, which may reach the disk before the data does.
    fn keep_len(&mut self, random: &mut Random) {
        if self.durable.len() < self.current.len() && random.below(2) == 0 {
            self.durable.resize(self.current.len(), 0);
        }
    }
}

/// Returns the bytes that a file of length `len` occupies.
pub(super) const fn space_for_len(len: u64) -> u64 {
    BLOCK_BYTES * (1 + len.div_ceil(BLOCK_BYTES))
}
