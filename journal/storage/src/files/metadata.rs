//! Defines a key-value store for data that can be rebuilt: summaries of sealed editlogs, and checkpoints of the state machine.
//!
//! An implementation MUST return either nothing or a value that was once stored under the key. It SHOULD keep the newest value, but MAY
//! lose anything at any time, especially in a crash. Callers check every value. Losing or corrupting the whole store costs a rescan but no
//! data, so consensus must not depend on anything here.

use crate::mutex::lock;
use redoubt_env::files::if_found;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, RwLock};

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// A store of rebuildable data.
pub trait Metadata: Send + Sync {
    /// Returns the value under `key`.
    ///
    /// # Errors
    /// When the store can't be read. The caller then rebuilds the value.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Stores `value` under `key`.
    ///
    /// # Errors
    /// When the store can't be written. The caller then continues without the value.
    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()>;

    /// Removes `key` if it exists.
    ///
    /// # Errors
    /// When the store can't be written. The caller then continues.
    fn remove(&self, key: &[u8]) -> io::Result<()>;

    /// Returns the last key from `from` to `to`, inclusive, with its value.
    ///
    /// # Errors
    /// When the store can't be read. The caller then rebuilds the value.
    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>>;

    /// Passes all changes to the operating system. It does not guarantee durability.
    ///
    /// # Errors
    /// When the store can't be written.
    fn flush(&self) -> io::Result<()>;

    /// Gives a store that has fallen back to memory a chance to use its disk again. Such a store SHOULD try the disk here. This is called
    /// periodically, on a thread that may block.
    fn revive(&self) {}

    /// Whether [`Metadata::revive`] may have something to do. An idle log stops calling `revive` once this returns false.
    fn needs_revival(&self) -> bool {
        true
    }
}

/// Returns the store that keeps its data at `dir`: sled, or a simulator's replacement.
pub fn metadata_at(dir: &Path) -> Arc<dyn Metadata> {
    redoubt_env::simulation::database_at(dir).unwrap_or_else(|| Arc::new(SledMetadata::new(dir)) as _)
}

/// Removes the keys from `from` to `to`, inclusive. A failure only wastes space, so it is just logged.
pub(crate) fn remove_between(metadata: &dyn Metadata, from: &[u8], to: &[u8]) {
    let remove_all = || {
        let mut to = to.to_vec();
        while let Some((key, _)) = metadata.last_between(from, &to)? {
            metadata.remove(&key)?;
            to = key;
        }
        io::Result::Ok(())
    };
    if let Err(error) = remove_all() {
        tracing::warn!(%error, "can't write the metadata cache: obsolete entries stay on disk");
    }
}

/// An in-memory store, for tests and as a fallback. Every restart loses its contents.
#[derive(Debug, Default)]
pub struct MapMetadata(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl MapMetadata {
    fn map(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Vec<u8>>> {
        lock(&self.0)
    }

    /// Returns all entries in key order.
    pub fn all(&self) -> Vec<KeyValue> {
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

/// The size limit of sled's page cache, in bytes.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// A sled database in its own directory. This store falls back to memory while sled is unusable.
///
/// sled writes to the disk even when it only opens a database, and it stops permanently after a failed write. So this store keeps values in
/// memory if the disk is full or another process has the database open. The values move to sled once the database opens again
/// ([`Metadata::revive`]). No error or panic in sled ends the log's threads.
#[derive(Debug)]
pub struct SledMetadata {
    dir: PathBuf,
    /// Opens sled at the first use. By then the log's directory is locked.
    opened: Once,
    /// `None` while sled is unusable.
    db: RwLock<Option<sled::Db>>,
    /// A database that has failed. Dropping it may take long, or forever if one of its threads has panicked.
    failed: Mutex<Option<sled::Db>>,
    /// The values that were stored while sled was unusable.
    memory: MapMetadata,
    /// Allows one call of `revive` at a time, because many journals may share the store.
    reviving: Mutex<()>,
}

impl Drop for SledMetadata {
    fn drop(&mut self) {
        std::mem::forget(lock(&self.failed).take());
    }
}

impl SledMetadata {
    /// Returns the store at `dir`. A damaged store is removed and recreated when it opens, because its contents can be rebuilt.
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
        assert!(
            !redoubt_env::simulation::is_active(),
            "a simulation must not open sled, which uses the real file system"
        );
        match Self::try_open(&self.dir) {
            Ok(db) => *self.db.write().unwrap_or_else(PoisonError::into_inner) = Some(db),
            Err(error) => {
                let dir = self.dir.display();
                tracing::warn!(%dir, %error, "can't open the metadata cache: the node rebuilds it from the log, and keeps it in memory for now");
            }
        }
    }

    fn try_open(dir: &Path) -> io::Result<sled::Db> {
        let open = || {
            let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES);
            catch_sled_failure(|| config.open())
        };
        match open() {
            Err(e) if e.kind() != ErrorKind::InvalidData => return Err(e),
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "the metadata cache is damaged: the node rebuilds it from the log");
            }
            opened => return opened,
        }
        std::fs::remove_dir_all(dir)?;
        open()
    }

    /// Runs `on_sled`, or `on_memory` while sled is unusable. sled becomes unusable at its first error.
    fn with_sled_or_memory<T>(
        &self,
        on_sled: impl FnOnce(&sled::Db) -> sled::Result<T>,
        on_memory: impl FnOnce(&MapMetadata) -> io::Result<T>,
    ) -> io::Result<T> {
        self.opened.call_once(|| self.open());
        let done = {
            let db = self.db.read().unwrap_or_else(PoisonError::into_inner);
            db.as_ref().map(|db| catch_sled_failure(|| on_sled(db)))
        };
        let error = match done {
            Some(Ok(done)) => return Ok(done),
            Some(Err(error)) => error,
            None => return on_memory(&self.memory),
        };
        if let Some(db) = self.db.write().unwrap_or_else(PoisonError::into_inner).take() {
            tracing::warn!(%error, "the metadata cache on disk failed: the node keeps the metadata in memory for now");
            *lock(&self.failed) = Some(db);
        }
        on_memory(&self.memory)
    }
}

/// Calls sled, and turns its damage reports and panics into `InvalidData`. sled panics on some kinds of damage and on some failed writes.
fn catch_sled_failure<T>(call: impl FnOnce() -> sled::Result<T>) -> io::Result<T> {
    match std::panic::catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(sled::Error::Io(e))) => Err(e),
        Ok(Err(damage)) => Err(io::Error::new(ErrorKind::InvalidData, damage)),
        Err(_) => Err(io::Error::new(
            ErrorKind::InvalidData,
            "the metadata database (sled) panicked",
        )),
    }
}

impl Metadata for SledMetadata {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.with_sled_or_memory(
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
        self.with_sled_or_memory(|db| db.insert(key, value).map(drop), in_memory)
    }

    fn remove(&self, key: &[u8]) -> io::Result<()> {
        let in_memory = |memory: &MapMetadata| {
            // sled is unusable, so the key can't be removed from it. The key would then come back when sled opens again. Remove the whole
            // database to prevent that. For example, a summary is removed to force a rescan of its editlog, and a summary that came back
            // would prevent the rescan.
            if_found(std::fs::remove_dir_all(&self.dir))?;
            memory.remove(key)
        };
        self.with_sled_or_memory(|db| db.remove(key).map(drop), in_memory)
    }

    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>> {
        if from > to {
            return Ok(None);
        }
        let last = |db: &sled::Db| {
            let last = db.range(from..=to).next_back().transpose()?;
            Ok(last.map(|(k, v)| (k.to_vec(), v.to_vec())))
        };
        self.with_sled_or_memory(last, |memory| memory.last_between(from, to))
    }

    fn flush(&self) -> io::Result<()> {
        self.with_sled_or_memory(|db| db.flush().map(drop), Metadata::flush)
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
        // Dropping the failed database closes its files. It may panic again.
        drop(std::panic::catch_unwind(AssertUnwindSafe(|| drop(failed))));
        let Ok(db) = Self::try_open(&self.dir) else { return };
        let mut db_slot = self.db.write().unwrap_or_else(PoisonError::into_inner);
        let in_memory = std::mem::take(&mut *self.memory.map());
        for (key, value) in in_memory {
            // The contract of `Metadata` allows a store to lose values at any time, so the remaining values may be dropped if this insert
            // fails.
            if catch_sled_failure(|| db.insert(key, value)).is_err() {
                return;
            }
        }
        *db_slot = Some(db);
        tracing::info!("the metadata cache is stored on disk again");
    }
}
