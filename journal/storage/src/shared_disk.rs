//! Shares files and metadata among a node's named journals, so that an idle journal needs no file descriptor and no metadata store of its
//! own.

mod files;
mod handles;
#[cfg(test)]
mod tests;

use super::files::metadata::{self, KeyValue, Metadata, metadata_at};
use super::record::error::OpenError;
use super::recovery::open::lock_dir;
use files::SharedFiles;
use redoubt_env::Env;
use redoubt_env::files::Files;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks for unused files. A file is closed after it was unused for one to two intervals.
const CLOSE_UNUSED_EVERY: Duration = Duration::from_secs(3);

/// The directory of the named journals. Cheap to clone. The directory stays locked until all clones are dropped, and all values that
/// `files` or `metadata` returned are dropped too.
#[derive(Clone)]
pub struct SharedDisk {
    dir: PathBuf,
    /// This field is dropped before `files`, which holds the directory's lock.
    store: Arc<dyn Metadata>,
    files: Arc<SharedFiles>,
}

impl SharedDisk {
    /// Creates `journals_dir` if it is missing, and locks it. Blocks.
    ///
    /// # Errors
    /// When the directory can't be created, or another process has locked it.
    pub fn open(env: &Env, journals_dir: &Path) -> Result<SharedDisk, OpenError> {
        let dir_lock = lock_dir(&**env.files(), journals_dir)?;
        let files = SharedFiles::new(env, dir_lock, CLOSE_UNUSED_EVERY)
            .map_err(OpenError::io("start a thread for", journals_dir))?;
        Ok(SharedDisk {
            dir: journals_dir.to_owned(),
            store: metadata_at(&journals_dir.join("metadata")),
            files: Arc::new(files),
        })
    }

    /// Returns the file system for every named journal. It closes unused files, and its directory locks apply only within this process.
    pub fn files(&self) -> Arc<dyn Files> {
        self.files.clone()
    }

    /// Returns the metadata of journal `number`. The metadata of all named journals is in one store, which is opened when it is first used.
    pub fn metadata(&self, number: u64) -> Arc<dyn Metadata> {
        let disk = self.clone();
        Arc::new(JournalMetadata { disk, number })
    }

    /// Removes the metadata of journal `number`. Blocks.
    pub fn forget(&self, number: u64) {
        metadata::remove_between(&*self.store, &prefix(number, KEYS), &prefix(number, AFTER_KEYS));
    }
}

impl std::fmt::Debug for SharedDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedDisk")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

/// The byte between a journal's number and each of its keys.
const KEYS: u8 = 0;
/// A separator that sorts after all keys of a journal, however long they are.
const AFTER_KEYS: u8 = 1;
const PREFIX_BYTES: usize = 9;

fn prefix(number: u64, last: u8) -> [u8; PREFIX_BYTES] {
    let mut prefix = [last; PREFIX_BYTES];
    prefix[..8].copy_from_slice(&number.to_be_bytes());
    prefix
}

/// One journal's part of the store.
struct JournalMetadata {
    disk: SharedDisk,
    number: u64,
}

impl JournalMetadata {
    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&prefix(self.number, KEYS), key].concat()
    }
}

impl Metadata for JournalMetadata {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.disk.store.get(&self.key(key))
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.disk.store.put(&self.key(key), value)
    }

    fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.disk.store.remove(&self.key(key))
    }

    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>> {
        let last = self.disk.store.last_between(&self.key(from), &self.key(to))?;
        Ok(last.and_then(|(key, value)| Some((key.get(PREFIX_BYTES..)?.to_vec(), value))))
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.store.flush()
    }

    fn revive(&self) {
        self.disk.store.revive();
    }

    fn needs_revival(&self) -> bool {
        self.disk.store.needs_revival()
    }
}
