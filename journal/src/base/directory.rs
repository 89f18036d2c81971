//! Stores the bases of a data directory under `bases/`. A base is an RDB file with the whole dataset at one offset. All calls block.
//!
//! ```text
//! AT-CHECKSUM.part   an incomplete RDB; a transfer resumes after its last whole chunk
//! AT-CHECKSUM.rdb    a complete RDB
//! AT-CHECKSUM.sums   the manifest and a checksum of each chunk; written last, and required for the base to count as held
//! ```
//!
//! A base must never take the space that the log needs. The space for an RDB is allocated before its first byte arrives, and an RDB that
//! doesn't fit takes no space. An abandoned transfer is removed after a while, or at once if the log lacks space
//! ([`BaseDirectory::remove_abandoned`]).
//!
//! Storing a base has four steps: write and sync `part`, compare its checksum, rename it to `rdb`, and publish `sums`. After a crash at any
//! step, the transfer resumes or restarts. Data that no checksum confirms is removed and never served.

mod error;
mod part;

pub(crate) use error::{PutError, ReadBaseError};
pub(super) use part::PartialBase;

use super::checksums;
use bytes::Bytes;
use error::put_error;
use redoubt_env::files::{
    Files, Mode, Volume, if_found, is_out_of_space, read_small, remove_if_present, set_aside,
};
use redoubt_env::planted;
use redoubt_journal_storage::BASES;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use redoubt_types::{Base, BaseName, Offset, payload_crc};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

/// The maximum number of incomplete RDBs. A failed compaction may leave one behind.
const PARTIAL_BASES_MAX: usize = 2;
/// An abandoned transfer is removed after this many calls of [`BaseDirectory::remove_abandoned`]. That is ten minutes, at one call a
/// second.
const ABANDONED_AFTER_CALLS: u32 = 600;
/// A complete base counts as settled after this many calls of `remove_abandoned`. By then the journal has had enough time to make it the
/// current base.
const SETTLED_AFTER_CALLS: u32 = 60;
/// The maximum size of a `sums` file, which is enough for an RDB of 16 TiB.
const SUMS_BYTES_MAX: usize = 256 * 1024 * 1024 + 64 * 1024;

/// A complete base on this node's disk.
struct StoredBase {
    base: Base,
    sums: Vec<u32>,
    /// The position in the RDB of each chunk that was found to be damaged.
    damage: BTreeSet<u64>,
}

impl StoredBase {
    fn new(base: Base, sums: Vec<u32>) -> Self {
        StoredBase {
            base,
            sums,
            damage: BTreeSet::new(),
        }
    }

    /// Returns the length of the chunk that begins at `at`.
    fn chunk_bytes(&self, at: u64) -> u64 {
        (self.base.bytes - at).min(BASE_CHUNK_BYTES as u64)
    }

    /// Whether `chunk` has the length and checksum that were recorded for the chunk at `at`.
    fn chunk_matches(&self, at: u64, chunk: &[u8]) -> bool {
        let sum = self.sums.get((at / BASE_CHUNK_BYTES as u64) as usize);
        chunk.len() as u64 == self.chunk_bytes(at) && sum == Some(&payload_crc(chunk))
    }
}

/// A report on the disk space for bases.
#[derive(Clone, Debug)]
pub(crate) struct BaseSpaceReport {
    /// The size of the last RDB that didn't fit. Storing a base resets it to 0.
    pub refused: u64,
    /// The bases that have been complete for at least a minute.
    pub settled: BTreeSet<BaseName>,
    /// The total size of the RDBs that are being received. Their space is already allocated.
    pub coming: u64,
    /// The volume that holds the bases.
    pub volume: Volume,
}

/// The directory of bases.
pub(super) struct BaseDirectory {
    files: Arc<dyn Files>,
    dir: PathBuf,
    held: BTreeMap<BaseName, StoredBase>,
    /// The size of each RDB that is being received, and a token that lives as long as its transfer.
    transfers: BTreeMap<BaseName, (u64, Weak<()>)>,
    /// For each base that is not being received, the number of successive `remove_abandoned` calls that found no transfer of that base.
    idle_calls: BTreeMap<BaseName, u32>,
    /// The number of bytes that must stay free on the volume after a new RDB is stored.
    min_free_bytes: u64,
    /// The size of the last RDB that didn't fit. Storing a base resets it to 0.
    refused_bytes: u64,
}

fn stem(name: BaseName) -> String {
    format!("{:020}-{:016x}", name.at.get(), name.checksum)
}

/// Splits a file name into the base's name and the extension.
fn parse_file_name(file: &str) -> Option<(BaseName, &str)> {
    let (stem, extension) = file.split_once('.')?;
    let (at, checksum) = stem.split_once('-')?;
    let name = BaseName {
        at: Offset::new(at.parse().ok()?),
        checksum: u64::from_str_radix(checksum, 16).ok()?,
    };
    (self::stem(name) == stem).then_some((name, extension))
}

impl BaseDirectory {
    /// Opens the directory. Removes the files that are neither part of a complete base nor resumable.
    ///
    /// # Errors
    /// When the directory can't be created, read or cleaned.
    pub(super) fn open(files: Arc<dyn Files>, data: &Path) -> io::Result<Self> {
        files.create_dir(&data.join(BASES))?;
        let mut directory = BaseDirectory::empty(files, data);
        let mut rest = Vec::new();
        for file in directory.files.list(&directory.dir)? {
            match parse_file_name(&file) {
                Some((name, "sums")) => match directory.load(name)? {
                    Some(held) => drop(directory.held.insert(name, held)),
                    None => rest.push(file),
                },
                Some((_, "rdb" | "part")) => {}
                // Remove our own leftovers, but leave files with foreign names alone.
                Some(_) => rest.push(file),
                None => tracing::warn!(file, "ignoring an unknown file in the directory of bases"),
            }
        }
        for file in directory.files.list(&directory.dir)? {
            if let Some((name, "rdb")) = parse_file_name(&file)
                && !directory.held.contains_key(&name)
            {
                // The RDB has no valid `sums`, for example after a crash just before `sums` was published. Rename it to `part`, so that a
                // transfer can resume.
                let (rdb, part) = (directory.path(name, "rdb"), directory.path(name, "part"));
                match directory.files.rename(&rdb, &part) {
                    Err(e) if is_out_of_space(e.kind()) => directory.files.remove(&rdb)?,
                    renamed => renamed?,
                }
            }
        }
        for file in rest {
            directory.files.remove(&directory.dir.join(file))?;
        }
        directory.files.sync_dir(&directory.dir)?;
        Ok(directory)
    }

    fn empty(files: Arc<dyn Files>, data: &Path) -> Self {
        BaseDirectory {
            files,
            dir: data.join(BASES),
            held: BTreeMap::new(),
            transfers: BTreeMap::new(),
            idle_calls: BTreeMap::new(),
            min_free_bytes: 0,
            refused_bytes: 0,
        }
    }

    /// Returns the bases that `open` would find, and changes nothing.
    ///
    /// # Errors
    /// When the directory can't be read.
    pub(super) fn peek(files: Arc<dyn Files>, data: &Path) -> io::Result<Vec<Base>> {
        let directory = BaseDirectory::empty(files, data);
        let names = match directory.names_with("sums") {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            names => names?,
        };
        let mut held = Vec::new();
        for name in names {
            held.extend(directory.load(name)?.map(|held| held.base));
        }
        Ok(held)
    }

    fn path(&self, name: BaseName, extension: &str) -> PathBuf {
        self.dir.join(format!("{}.{extension}", stem(name)))
    }

    /// Loads a base from its `sums` file. Returns `None` if that file is damaged, or the RDB is missing or has the wrong length.
    fn load(&self, name: BaseName) -> io::Result<Option<StoredBase>> {
        let bytes = read_small(&*self.files, &self.path(name, "sums"), SUMS_BYTES_MAX)?;
        let Some((base, sums)) = checksums::decode(&bytes).filter(|(base, _)| base.name == name) else {
            tracing::error!(base = %name, "the base's checksum file is damaged: this node fetches the base again");
            return Ok(None);
        };
        let len = match self.files.open(&self.path(name, "rdb"), Mode::Read) {
            Ok(file) => file.len()?,
            Err(e) if e.kind() == ErrorKind::NotFound => 0,
            Err(e) => return Err(e),
        };
        if len != base.bytes {
            tracing::error!(base = %name, len, expected = base.bytes, "the base's RDB file is missing or has the wrong size: this node fetches the base again");
            return Ok(None);
        }
        Ok(Some(StoredBase::new(base, sums)))
    }

    /// Returns the complete bases, oldest first.
    pub(super) fn held(&self) -> Vec<Base> {
        self.held.values().map(|h| h.base.clone()).collect()
    }

    /// Starts or resumes receiving `base`. Returns `None` if it is already held.
    pub(super) fn begin(&mut self, base: &Base) -> Result<Option<PartialBase>, PutError> {
        if self.held.get(&base.name).is_some_and(|h| h.base == *base) {
            return Ok(None);
        }
        if self.held.contains_key(&base.name) {
            let why = "this node already holds a base with this name and different metadata".to_owned();
            return Err(PutError::Bad { name: base.name, why });
        }
        // Allow one transfer per file. Otherwise the first transfer could publish the base while the second is still writing to it.
        if self.is_being_received(base.name) {
            return Err(PutError::Busy(base.name));
        }
        let opened = self.open_part(base);
        let part = opened.map_err(|e| self.record_failure(base, put_error(base.name, e)))?;
        let token = Arc::downgrade(&part.token);
        self.transfers.insert(base.name, (base.bytes, token));
        Ok(Some(part))
    }

    /// Records that `base` could not be stored, and returns `error`. If the cause was a lack of space, this also removes the base's files.
    pub(super) fn record_failure(&mut self, base: &Base, error: PutError) -> PutError {
        if matches!(error, PutError::NoRoom(_)) {
            self.refused_bytes = base.bytes;
            if let Err(e) = self.remove(base.name) {
                tracing::warn!(base = %base.name, "can't remove a partly received base after the disk filled up: {e}");
            }
        }
        error
    }

    /// Whether a transfer of this base is running.
    fn is_being_received(&self, name: BaseName) -> bool {
        self.transfers
            .get(&name)
            .is_some_and(|(_, token)| token.strong_count() > 0)
    }

    /// Removes the files of abandoned transfers after ten minutes, or at once if the log lacks space. Call this once a second.
    ///
    /// The call also sets a limit: from now on, a new RDB is accepted only if it leaves `min_free_bytes` bytes free.
    pub(super) fn remove_abandoned(
        &mut self,
        min_free_bytes: u64,
        log_lacks_space: bool,
    ) -> io::Result<BaseSpaceReport> {
        self.min_free_bytes = min_free_bytes;
        let parts = self.names_with("part")?.into_iter();
        let parts = parts.filter(|name| !self.is_being_received(*name));
        let idle: BTreeSet<BaseName> = parts.chain(self.held.keys().copied()).collect();
        self.idle_calls.retain(|name, _| idle.contains(name));
        for name in idle {
            let times = self.idle_calls.entry(name).or_default();
            *times = times.saturating_add(1);
            let is_abandoned = *times > ABANDONED_AFTER_CALLS || (log_lacks_space && *times > 1);
            if is_abandoned && !self.held.contains_key(&name) {
                tracing::info!(base = %name, "removed a partly received base, because its transfer was abandoned");
                // The log can't wait for space that is freed in steps.
                match log_lacks_space {
                    true => self.files.remove(&self.path(name, "part"))?,
                    false => self.files.remove_large(&self.path(name, "part"))?,
                }
            }
        }
        let settled = self
            .idle_calls
            .iter()
            .filter(|(_, times)| **times > SETTLED_AFTER_CALLS);
        self.transfers.retain(|_, (_, token)| token.strong_count() > 0);
        Ok(BaseSpaceReport {
            coming: self.transfers.values().map(|(bytes, _)| bytes).sum(),
            refused: self.refused_bytes,
            settled: settled.map(|(name, _)| *name).collect(),
            volume: self.files.volume(&self.dir)?,
        })
    }

    /// Removes the incomplete RDBs under `data`, for a node that lacks the space to start.
    pub(super) fn remove_incomplete(files: &dyn Files, data: &Path) -> io::Result<()> {
        let dir = data.join(BASES);
        let parts = files.list(&dir)?.into_iter();
        for part in parts.filter(|f| parse_file_name(f).is_some_and(|(_, extension)| extension == "part")) {
            tracing::warn!(
                part,
                "removed a partly received base, to free the disk space that the node needs to start"
            );
            files.remove(&dir.join(part))?;
        }
        Ok(())
    }

    fn open_part(&self, base: &Base) -> io::Result<PartialBase> {
        let path = self.path(base.name, "part");
        let file = match self.files.open(&path, Mode::Write) {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                self.remove_oldest_parts()?;
                self.files.open(&path, Mode::CreateNew)?
            }
            opened => opened?,
        };
        let missing = base.bytes.saturating_sub(file.taken()?);
        let volume = self.files.volume(&self.dir)?;
        if volume.total > 0 && volume.free < missing.saturating_add(self.min_free_bytes) {
            return Err(ErrorKind::StorageFull.into());
        }
        set_aside(&*self.files, &self.dir, &*file, base.bytes)?;
        PartialBase::open(base, file, path)
    }

    /// Returns the names of the bases that have a file with `extension`, oldest first.
    fn names_with(&self, extension: &str) -> io::Result<Vec<BaseName>> {
        let files = self.files.list(&self.dir)?;
        let parsed = files.iter().filter_map(|file| parse_file_name(file));
        Ok(parsed
            .filter(|(_, e)| *e == extension)
            .map(|(name, _)| name)
            .collect())
    }

    /// Removes the oldest incomplete RDBs, so that a new one does not raise their number above `PARTIAL_BASES_MAX`.
    fn remove_oldest_parts(&self) -> io::Result<()> {
        let parts = self.names_with("part")?;
        for name in &parts[..(parts.len() + 1).saturating_sub(PARTIAL_BASES_MAX)] {
            self.files.remove_large(&self.path(*name, "part"))?;
        }
        Ok(())
    }

    /// Verifies and publishes a received base. From now on it is held.
    pub(super) fn finish(&mut self, mut part: PartialBase) -> Result<(), PutError> {
        let name = part.base.name;
        let finished = part.write_rest().and_then(|()| {
            part.file.set_len(part.base.bytes)?;
            part.file.sync_data()
        });
        finished.map_err(|e| self.record_failure(&part.base, put_error(name, e)))?;
        let found = part.checksum.get();
        if found != name.checksum && !planted::on("h19_unverified_base") {
            // The data is wrong, so the next attempt must start from the beginning.
            self.files
                .remove_large(&part.path)
                .map_err(|e| put_error(name, e))?;
            if part.is_resumed {
                return Err(PutError::Again(name));
            }
            let why = format!("the received file has the wrong checksum {found:016x}");
            return Err(PutError::Bad { name, why });
        }
        part.file.forget(0, part.base.bytes);
        let published = self.publish(&part);
        published.map_err(|e| self.record_failure(&part.base, put_error(name, e)))?;
        self.refused_bytes = 0;
        let PartialBase { base, sums, .. } = part;
        self.held.insert(name, StoredBase::new(base, sums));
        Ok(())
    }

    fn publish(&self, part: &PartialBase) -> io::Result<()> {
        let (base, files) = (&part.base, &*self.files);
        files.rename(&part.path, &self.path(base.name, "rdb"))?;
        let (new, sums) = (self.path(base.name, "sums.new"), self.path(base.name, "sums"));
        remove_if_present(files, &new)?;
        let file = files.open(&new, Mode::CreateNew)?;
        file.write_at(&[IoSlice::new(&checksums::encode(base, &part.sums))], 0)?;
        file.sync_data()?;
        files.rename(&new, &sums)?;
        files.sync_dir(&self.dir)
    }

    /// Returns the bytes of a base from `from` to the end of that chunk. The result is empty at or past the base's end.
    pub(super) fn read(&mut self, name: BaseName, from: u64) -> Result<Bytes, ReadBaseError> {
        let path = self.path(name, "rdb");
        let held = self.held.get_mut(&name).ok_or(ReadBaseError::NotHeld(name))?;
        let io = |source| ReadBaseError::Io { name, source };
        if from >= held.base.bytes {
            return Ok(Bytes::new());
        }
        let begin = from - from % BASE_CHUNK_BYTES as u64;
        let len = held.chunk_bytes(begin);
        let file = self.files.open(&path, Mode::Read).map_err(io)?;
        let mut chunk = vec![0; len as usize];
        // A read error counts as damage too: a file system with its own checksums reports corruption that way.
        let read = file.read_at(&mut chunk, begin);
        if !matches!(read, Ok(n) if n == chunk.len()) || !held.chunk_matches(begin, &chunk) {
            held.damage.insert(begin);
            return Err(ReadBaseError::Damaged { name, at: begin });
        }
        file.forget(begin, len);
        Ok(Bytes::from(chunk).slice((from - begin) as usize..))
    }

    /// Returns the base and the position of each chunk that was found to be damaged.
    pub(super) fn damage(&self) -> Vec<(BaseName, u64)> {
        self.held
            .iter()
            .flat_map(|(name, held)| held.damage.iter().map(|at| (*name, *at)))
            .collect()
    }

    /// Replaces the damaged chunk at `at` with `chunk`, if `chunk` has the recorded checksum.
    pub(super) fn repair_chunk(&mut self, name: BaseName, at: u64, chunk: &[u8]) -> Result<(), PutError> {
        let path = self.path(name, "rdb");
        let Some(held) = self.held.get_mut(&name) else {
            return Ok(());
        };
        if !held.chunk_matches(at, chunk) {
            let why = format!("the chunk at byte {at} fails its checksum");
            return Err(PutError::Bad { name, why });
        }
        let write = || {
            let file = self.files.open(&path, Mode::Write)?;
            file.write_at(&[IoSlice::new(chunk)], at)?;
            file.sync_data()
        };
        write().map_err(|e| put_error(name, e))?;
        held.damage.remove(&at);
        Ok(())
    }

    /// Removes a base, complete or not.
    pub(super) fn remove(&mut self, name: BaseName) -> io::Result<()> {
        self.held.remove(&name);
        // Remove `sums` first: without it the base no longer counts as held.
        for extension in ["sums", "rdb", "part"] {
            if_found(self.files.remove_large(&self.path(name, extension)))?;
        }
        self.files.sync_dir(&self.dir)
    }

    /// Removes each complete or incomplete base for which `keep` returns false. Returns the names of the removed bases.
    pub(super) fn retain(&mut self, keep: impl Fn(BaseName) -> bool) -> io::Result<Vec<BaseName>> {
        let mut removed = Vec::new();
        for file in self.files.list(&self.dir)? {
            if let Some((name, _)) = parse_file_name(&file)
                && !keep(name)
                && !removed.contains(&name)
            {
                removed.push(name);
            }
        }
        for name in &removed {
            self.remove(*name)?;
        }
        Ok(removed)
    }

    /// The total size of the complete RDBs.
    pub(super) fn bytes(&self) -> u64 {
        self.held.values().map(|h| h.base.bytes).sum()
    }
}

#[cfg(test)]
pub(super) mod tests;
