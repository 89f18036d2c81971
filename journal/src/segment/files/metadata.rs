//! A key-value store for what can be rebuilt: summaries of sealed segments, and checkpoints of what the log says.
//!
//! An implementation MUST return a value that was put under the key at some time, or none; callers check
//! what they get, so it SHOULD keep the newest but MAY lose anything at any time, a crash above all. Losing
//! or garbling all of it costs a rescan, never data: nothing that consensus rests on may be kept here.

use crate::segment::mutex::lock;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError, RwLock};

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// A store of rebuildable data.
pub trait Metadata: Send + Sync {
    /// The value under `key`.
    ///
    /// # Errors
    /// When the store can't be read; the caller rebuilds.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Puts `value` under `key`.
    ///
    /// # Errors
    /// When the store can't be written; the caller goes on without.
    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()>;

    /// Removes `key`, if it is there.
    ///
    /// # Errors
    /// When the store can't be written; the caller goes on.
    fn remove(&self, key: &[u8]) -> io::Result<()>;

    /// The last of the keys from `from` to `to`, both included, and its value.
    ///
    /// # Errors
    /// When the store can't be read; the caller rebuilds.
    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>>;

    /// Hands everything to the operating system. Not a promise of durability.
    ///
    /// # Errors
    /// When the store can't be written.
    fn flush(&self) -> io::Result<()>;

    /// Called from time to time, by a thread that may block: a store that does without its disk SHOULD try again to have it.
    fn revive(&self) {}

    /// Whether [`Metadata::revive`] may have something to do. An idle log stops calling it once this is false.
    fn needs_revival(&self) -> bool {
        true
    }
}

/// Removes the keys from `from` to `to`, both included. A failure only costs room, so it is logged.
pub(crate) fn forget_between(metadata: &dyn Metadata, from: &[u8], to: &[u8]) {
    let remove_all = || {
        let mut to = to.to_vec();
        while let Some((key, _)) = metadata.last_between(from, &to)? {
            metadata.remove(&key)?;
            to = key;
        }
        io::Result::Ok(())
    };
    if let Err(error) = remove_all() {
        tracing::warn!(%error, "the metadata can't be written: what it has too much takes room");
    }
}

/// A map in memory: the twin for tests, and a store that is always lost at a restart.
#[derive(Debug, Default)]
pub struct MapMetadata(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl MapMetadata {
    fn map(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Vec<u8>>> {
        lock(&self.0)
    }

    /// Everything in it, in the order of the keys.
    #[cfg(test)]
    pub(crate) fn all(&self) -> Vec<KeyValue> {
        let map = self.map();
        map.iter().map(|(k, v)| (k.clone(), v.clone())).collect()
    }
}

impl Metadata for MapMetadata {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.map().get(key).cloned())
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.map().insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.map().remove(key);
        Ok(())
    }

    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>> {
        if from > to {
            return Ok(None);
        }
        let map = self.map();
        let last = map.range(from.to_vec()..=to.to_vec()).next_back();
        Ok(last.map(|(k, v)| (k.clone(), v.clone())))
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn needs_revival(&self) -> bool {
        false
    }
}

/// Memory that sled's page cache may take, bytes.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// sled, in a directory of its own; and memory for as long as that can't be used.
///
/// sled writes when it opens, and a write that fails is its last. So on a full disk, or on one where another process has the
/// store, what is kept goes to memory, and to sled again once that opens ([`Metadata::revive`]). Nothing that sled does, nor a panic of
/// it, ends the log's threads.
#[derive(Debug)]
pub struct SledMetadata {
    dir: PathBuf,
    /// With the first use: by then whoever opens the log has locked its directory.
    opened: Once,
    /// `None` while it can't be used.
    db: RwLock<Option<sled::Db>>,
    /// It failed. Dropping it may take long, or for ever if one of its threads panicked.
    failed: Mutex<Option<sled::Db>>,
    /// What was put meanwhile.
    memory: MapMetadata,
    /// Held during a revival: many journals may share the store.
    reviving: Mutex<()>,
}

impl Drop for SledMetadata {
    fn drop(&mut self) {
        std::mem::forget(lock(&self.failed).take());
    }
}

impl SledMetadata {
    /// The store at `dir`. One that is damaged is removed and begun anew: nothing in it is needed.
    pub fn new(dir: &Path) -> Self {
        SledMetadata {
            dir: dir.to_owned(),
            opened: Once::new(),
            db: RwLock::default(),
            failed: Mutex::default(),
            memory: MapMetadata::default(),
            reviving: Mutex::default(),
        }
    }

    fn open(&self) {
        match Self::try_open(&self.dir) {
            Ok(db) => *self.db.write().unwrap_or_else(PoisonError::into_inner) = Some(db),
            Err(error) => {
                let dir = self.dir.display();
                tracing::warn!(%dir, %error, "the metadata can't be opened: what it holds is rebuilt, and kept in memory until it can be");
            }
        }
    }

    fn try_open(dir: &Path) -> io::Result<sled::Db> {
        let open = || {
            let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES);
            contained(|| config.open())
        };
        match open() {
            Err(e) if e.kind() != ErrorKind::InvalidData => return Err(e),
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "the metadata is damaged: it is rebuilt");
            }
            opened => return opened,
        }
        std::fs::remove_dir_all(dir)?;
        open()
    }

    /// What `of_sled` gives; or what `of_memory` does, while sled can't be used, which is so from its first error on.
    fn kept<T>(
        &self,
        of_sled: impl FnOnce(&sled::Db) -> sled::Result<T>,
        of_memory: impl FnOnce(&MapMetadata) -> io::Result<T>,
    ) -> io::Result<T> {
        self.opened.call_once(|| self.open());
        let done = {
            let db = self.db.read().unwrap_or_else(PoisonError::into_inner);
            db.as_ref().map(|db| contained(|| of_sled(db)))
        };
        let error = match done {
            Some(Ok(done)) => return Ok(done),
            Some(Err(error)) => error,
            None => return of_memory(&self.memory),
        };
        if let Some(db) = self.db.write().unwrap_or_else(PoisonError::into_inner).take() {
            tracing::warn!(%error, "the metadata can't be used: it is kept in memory until it can be");
            *lock(&self.failed) = Some(db);
        }
        of_memory(&self.memory)
    }
}

/// What a damaged store says becomes `InvalidData`: sled panics on some kinds of damage, and on some failed writes.
fn contained<T>(call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    match std::panic::catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(sled::Error::Io(e))) => Err(e),
        Ok(Err(damage)) => Err(io::Error::new(ErrorKind::InvalidData, damage)),
        Err(_) => Err(io::Error::new(ErrorKind::InvalidData, "sled panicked")),
    }
}

impl Metadata for SledMetadata {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.kept(
            |db| Ok(db.get(key)?.map(|v| v.to_vec())),
            |memory| memory.get(key),
        )
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let in_memory = |memory: &MapMetadata| {
            let mut map = memory.map();
            map.insert(key.to_vec(), value.to_vec());
            while map.len() > 1 && map.values().map(|v| v.len() as u64).sum::<u64>() > CACHE_BYTES {
                map.pop_first();
            }
            Ok(())
        };
        self.kept(|db| db.insert(key, value).map(drop), in_memory)
    }

    fn remove(&self, key: &[u8]) -> io::Result<()> {
        let in_memory = |memory: &MapMetadata| {
            // What is on the disk can't be changed, and must not come back: a summary is removed to have its segment read again.
            match std::fs::remove_dir_all(&self.dir) {
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
                _ => {}
            }
            memory.remove(key)
        };
        self.kept(|db| db.remove(key).map(drop), in_memory)
    }

    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>> {
        if from > to {
            return Ok(None);
        }
        let last = |db: &sled::Db| {
            let last = db.range(from..=to).next_back().transpose()?;
            Ok(last.map(|(k, v)| (k.to_vec(), v.to_vec())))
        };
        self.kept(last, |memory| memory.last_between(from, to))
    }

    fn flush(&self) -> io::Result<()> {
        self.kept(|db| db.flush().map(drop), Metadata::flush)
    }

    fn needs_revival(&self) -> bool {
        self.db.read().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    fn revive(&self) {
        let Ok(_alone) = self.reviving.try_lock() else {
            return;
        };
        self.opened.call_once(|| self.open());
        if !self.needs_revival() {
            return;
        }
        let failed = lock(&self.failed).take();
        // It lets go of its files. It may panic once more.
        drop(std::panic::catch_unwind(AssertUnwindSafe(|| drop(failed))));
        let Ok(db) = Self::try_open(&self.dir) else { return };
        let mut place = self.db.write().unwrap_or_else(PoisonError::into_inner);
        let kept = std::mem::take(&mut *self.memory.map());
        for (key, value) in kept {
            // It may be lost at any time, also here.
            if contained(|| db.insert(key, value)).is_err() {
                return;
            }
        }
        *place = Some(db);
        tracing::info!("the metadata is kept on the disk again");
    }
}
