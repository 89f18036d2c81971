//! Simulates a file system in memory, with power cuts and I/O errors. It replaces [`crate::files::RealFiles`] in tests.
//!
//! It guarantees no more than POSIX does:
//!
//! - Synced data survives a power cut.
//! - Any part of the unsynced writes may survive, down to single bytes, regardless of their order or file.
//! - Any creation, rename or removal may be lost until its directory is synced.
//! - A call that fails may still take effect.
//!
//! It is deterministic: the same calls and seeds leave the same bytes.

mod calls;
mod disk;
mod faults;
mod inode;
#[cfg(test)]
mod tests;

use disk::Disk;
use faults::Faults;
pub use faults::{Call, Fault};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// A simulated file system. Clones share it.
#[derive(Clone)]
pub struct SimFiles(Arc<Shared>);

struct Shared {
    sim: Mutex<SimState>,
    /// Signals that a sync has begun to wait, or that a waiting sync may continue.
    changed: Condvar,
}

#[derive(Default)]
struct SimState {
    disk: Disk,
    faults: Faults,
    /// The number of power cuts and kills so far. Files and locks that were opened at a lower number are invalid.
    generation: u64,
    sync_is_noop: bool,
    is_crowded: bool,
    /// Maps the number of each `HeldSyncs` guard to the number of the first sync that it blocks.
    holds: BTreeMap<u64, u64>,
    next_hold: u64,
    /// The number of blocked syncs.
    blocked_syncs: usize,
}

impl SimState {
    fn is_held(&self, sync: u64) -> bool {
        self.holds.values().any(|first| *first <= sync)
    }
}

/// A guard that blocks syncs until it is dropped. See [`SimFiles::hold_syncs`].
pub struct HeldSyncs {
    files: SimFiles,
    number: u64,
}

impl HeldSyncs {
    /// Waits until `count` syncs are blocked at the same time.
    pub fn wait_for(&self, count: usize) {
        let mut sim = self.files.sim();
        while sim.blocked_syncs < count {
            let woken = self.files.0.changed.wait(sim);
            sim = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Drop for HeldSyncs {
    fn drop(&mut self) {
        self.files.sim().holds.remove(&self.number);
        self.files.0.changed.notify_all();
    }
}

impl SimFiles {
    /// Creates an empty file system. `seed` decides the effects of failed calls.
    pub fn new(seed: u64) -> Self {
        let sim = SimState {
            faults: Faults::new(seed),
            ..SimState::default()
        };
        SimFiles(Arc::new(Shared {
            sim: Mutex::new(sim),
            changed: Condvar::new(),
        }))
    }

    /// Creates an empty file system whose `sync_data` does nothing and returns `Ok`, like the planted bug `no_fdatasync`. Use it to prove
    /// that a test notices missing syncs.
    pub fn with_noop_sync(seed: u64) -> Self {
        let files = Self::new(seed);
        files.sim().sync_is_noop = true;
        files
    }

    fn sim(&self) -> MutexGuard<'_, SimState> {
        self.0.sim.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cuts the power and restores it. All open files and locks become invalid.
    ///
    /// `seed` decides for each file which unsynced writes survive: none, all, the first few, some 512-byte sectors, or some ranges of
    /// bytes. A sector may survive in any state that it has had since the last sync. `seed` also decides which unsynced creations, renames
    /// and removals survive. If one such change is lost, all later changes of the same name are lost too.
    pub fn power_cut(&self, seed: u64) {
        let mut sim = self.sim();
        sim.disk.power_cut(seed);
        self.next_generation(sim);
    }

    /// Simulates a killed process. All open files and locks become invalid. The page cache survives, so nothing is lost and nothing is
    /// synced.
    ///
    /// This method also ends the failures that [`SimFiles::power_off_after`] causes. A test can therefore simulate a kill in the middle of
    /// a call: the test makes that call fail with `power_off_after`, and then calls this method.
    pub fn kill(&self) {
        let mut sim = self.sim();
        sim.disk.kill();
        self.next_generation(sim);
    }

    fn next_generation(&self, mut sim: MutexGuard<'_, SimState>) {
        sim.generation += 1;
        sim.faults.power_on();
        self.0.changed.notify_all();
    }

    /// Allows `calls` more modifying calls, and cuts the power during the next one. That call and all later calls return an error. A later
    /// [`SimFiles::power_cut`] or [`SimFiles::kill`] decides which data survives.
    pub fn power_off_after(&self, calls: u64) {
        self.sim().faults.power_off_after(calls);
    }

    /// Whether the power has failed.
    pub fn is_off(&self) -> bool {
        self.sim().faults.is_off()
    }

    /// Makes one future call of this kind fail. `nth` is 1 for the next such call, 2 for the call after it, and so on.
    ///
    /// A failed write stores a random prefix of its bytes. After a failed sync, the writes that were unsynced at that time stay unsynced,
    /// even if a later sync succeeds. Reads still return those writes. Any other failed call may or may not take effect.
    pub fn fail_nth(&self, call: Call, nth: u64, fault: Fault) {
        self.sim().faults.fail_nth(Some(call), nth, fault);
    }

    /// Makes one future call fail, whatever its kind. `nth` is 1 for the next call.
    pub fn fail_nth_of_all(&self, nth: u64, fault: Fault) {
        self.sim().faults.fail_nth(None, nth, fault);
    }

    /// Returns the number of calls of this kind so far.
    pub fn calls(&self, call: Call) -> u64 {
        self.sim().faults.calls(Some(call))
    }

    /// Returns the number of all calls so far.
    pub fn all_calls(&self) -> u64 {
        self.sim().faults.calls(None)
    }

    /// Returns the calls that failed because of an injected fault.
    pub fn failed_calls(&self) -> Vec<Call> {
        self.sim().faults.failed.iter().map(|(call, _)| *call).collect()
    }

    /// Returns the calls that failed because of an injected fault, each with its fault.
    pub fn failures(&self) -> Vec<(Call, Fault)> {
        self.sim().faults.failed.clone()
    }

    /// Sets the disk's size in bytes. `None`, the default, is unlimited.
    ///
    /// A file occupies space while it has a name or is open: whole blocks of 4096 bytes, including holes, plus one block for its inode. A
    /// call that needs more space fails with `ENOSPC`. Before a write fails, it writes the bytes that fit. A failed allocation takes all
    /// the free space and does not give it back, as on ext4.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.sim().disk.capacity = bytes;
    }

    /// Makes half of all creations and renames fail with `ENOSPC` while no block is free, as if the directory had to grow.
    pub fn set_crowded(&self, is_crowded: bool) {
        self.sim().is_crowded = is_crowded;
    }

    /// Returns the bytes that all files occupy, as [`SimFiles::set_capacity`] counts them.
    pub fn used_space(&self) -> u64 {
        self.sim().disk.used_space()
    }

    /// Simulates a slow disk. The `nth` `sync_data` from now (1 is the next) and all later ones block until the returned guard is dropped.
    /// A power cut or a kill makes them fail.
    #[must_use = "dropping it makes the disk fast again"]
    pub fn hold_syncs(&self, nth: u64) -> HeldSyncs {
        let mut sim = self.sim();
        let (number, first) = (sim.next_hold, sim.faults.calls(Some(Call::Sync)) + nth);
        sim.next_hold += 1;
        sim.holds.insert(number, first);
        HeldSyncs {
            files: self.clone(),
            number,
        }
    }

    /// Durably flips one bit of a file, to simulate corruption.
    ///
    /// # Panics
    /// When the file has no such byte.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) {
        let mut bytes = self.contents(path).unwrap_or_default();
        match bytes.get_mut(byte as usize) {
            Some(b) => *b ^= 1 << (bit % 8),
            None => panic!("{} has no byte {byte}", path.display()),
        }
        self.put(path, &bytes);
    }

    /// Returns the free bytes, rounded down to whole blocks.
    pub fn free_space(&self) -> u64 {
        self.sim().disk.free_space()
    }

    /// Returns a file's current contents, or `None` if the file does not exist.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        self.sim().disk.contents(path)
    }

    /// Durably sets a file's contents to `bytes`.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        self.sim().disk.put(path, bytes);
    }

    /// Durably removes a file, as an administrator might by mistake.
    pub fn lose(&self, path: &Path) {
        self.sim().disk.lose(path);
    }

    /// Returns the sorted paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.sim().disk.paths()
    }
}

impl std::fmt::Debug for SimFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimFiles")
    }
}
