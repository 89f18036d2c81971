//! Merges many small editlogs into a few larger files. The log's users notice nothing.
//!
//! Every restart that cuts off an interrupted write, and every change of the editlog size, leaves small files. Each small file keeps the
//! preallocated space of a full editlog. No merge crosses an early roll, because a trim could then no longer remove the older records alone.
//!
//! After any failure, every editlog still exists whole in some file. The originals are removed only after the merged file is durable, has
//! been read back and checked record by record, and has its final name.

use super::scrub::{self, CheckError};
use crate::files::damage::Rot;
use crate::files::editlog;
use crate::files::layout::{self, EditlogLocation};
use crate::files::log_start;
use crate::files::merged::{self, MEMBERS_MAX, Member, MergeTable};
use crate::files::spares::FreeSpace;
use crate::log::reader::ReadStop;
use crate::log::write_queue::WriteQueue;
use crate::mutex::lock;
use crate::record::error::{Failure, SYNC};
use crate::record::format::EDITLOG_HEADER_BYTES;
use crate::record::types::{Execution, Options};
use redoubt_env::files::{File, Mode, set_aside};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// How many bytes are copied at a time.
const COPY_BYTES: usize = 256 * 1024;
/// How many bytes are written between two syncs. The log's own syncs have to wait for these writes.
const SYNC_BYTES: u64 = 4 * 1024 * 1024;

/// A file that holds sealed editlogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SealedFile {
    first: u32,
    last: u32,
    bytes: u64,
}

impl SealedFile {
    const fn new(first: u32, last: u32, bytes: u64) -> Self {
        SealedFile { first, last, bytes }
    }
}

/// Chooses adjacent files to merge into one file. `sealed_files` must be in log order. Returns the numbers of the first and the last
/// editlog to merge.
///
/// The largest input may be at most two thirds of the total size. So a merged file is merged again only when its neighbours add at least
/// half of its size. For example, a file of 20 MiB needs 10 MiB of neighbours. This limits how often a byte is copied, as in a size-tiered
/// log-structured merge tree.
pub(crate) fn plan(sealed_files: &[SealedFile], options: &Options) -> Option<(u32, u32)> {
    let bytes_max = options.merge_bytes;
    (0..sealed_files.len()).find_map(|from| {
        let first = sealed_files[from].first;
        let (mut bytes, mut largest, mut found) = (0, 0, None);
        for (sealed_file, count) in sealed_files[from..].iter().zip(1..) {
            let members = u64::from(sealed_file.last) + 1 - u64::from(first);
            bytes += sealed_file.bytes;
            largest = largest.max(sealed_file.bytes);
            if largest > bytes_max / 2 || bytes > bytes_max || members > MEMBERS_MAX as u64 {
                break;
            }
            let enough = count >= options.merge_at_files || bytes >= bytes_max / 2;
            if count >= 2 && enough && 3 * largest <= 2 * bytes {
                found = Some((first, sealed_file.last));
            }
        }
        found
    })
}

/// The result of an attempt to merge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Merging {
    /// There is nothing to merge.
    Nothing,
    /// Several files became one.
    Done {
        /// The number of files that were replaced.
        files: usize,
        /// The length of the new file in bytes.
        bytes: u64,
    },
    /// Nothing was merged, for the given reason.
    NotNow(String),
}

/// The reason why a merge stopped.
pub(crate) enum MergeError {
    /// An input is corrupt.
    Rot(Rot),
    /// A write or sync failed, which is fatal.
    Failure(Failure),
    /// Any other reason that prevents the merge for now.
    NotNow(String),
}

impl From<Failure> for MergeError {
    /// A lack of space only postpones the merge, because nothing depends on the new file yet. A failed sync is always fatal.
    fn from(failure: Failure) -> Self {
        match failure.is_out_of_space() {
            true => MergeError::NotNow("the disk has no space to merge editlogs".to_owned()),
            false => MergeError::Failure(failure),
        }
    }
}

impl MergeError {
    fn trimmed() -> Self {
        MergeError::NotNow("the editlogs were trimmed during the merge".to_owned())
    }

    fn ended() -> Self {
        MergeError::NotNow("the node has closed this journal's files".to_owned())
    }
}

/// A merge of a log's editlogs.
pub(crate) struct Merge<'a> {
    pub(crate) core: &'a WriteQueue,
    /// Is called with the size of each read and write. It returns whether the merge may continue.
    pub(crate) on_progress: &'a mut dyn FnMut(u64) -> bool,
}

impl Merge<'_> {
    /// Merges one series of adjacent editlogs, if any series qualifies.
    pub(crate) fn run(&mut self) -> Result<Merging, MergeError> {
        let Some(range) = self.choose_editlogs() else {
            return Ok(Merging::Nothing);
        };
        self.check_may_merge()?;
        let (merged, sources) = self.collect_sources(range)?;
        let path = merged::path_of(&self.core.dir, merged.range());
        let temp_path = path.with_extension("new");
        let result = self.write_and_publish(&merged, &sources, &path, &temp_path);
        if matches!(result, Err(MergeError::NotNow(_) | MergeError::Rot(_))) {
            // The unfinished file holds only copies, so remove it. After a fatal failure no file may change, so the next start removes it
            // instead.
            let remove = || editlog::remove(&*self.core.files, &temp_path);
            self.core.dir_lock.run_if_locked(remove).transpose()?;
        }
        result?;
        let replaced: BTreeSet<_> = sources.iter().map(|location| &location.path).collect();
        Ok(Merging::Done {
            files: replaced.len(),
            bytes: merged.file_bytes(),
        })
    }

    /// Returns the first and the last editlog to merge.
    fn choose_editlogs(&self) -> Option<(u32, u32)> {
        let files = self.sealed_files();
        let series = {
            let shared = lock(&self.core.shared);
            Vec::from_iter(files.chunk_by(|_, next| !shared.follows_early_roll(next.first)))
        };
        let mut series = series.into_iter();
        series.find_map(|files| plan(files, &self.core.options))
    }

    fn check_may_merge(&self) -> Result<(), MergeError> {
        merge_blocker(self.core).map_or(Ok(()), |why| Err(MergeError::NotNow(why)))
    }

    /// Changes the directory under its lock. Fails if the storage has ended.
    fn with_dir_lock<T>(&self, change: impl FnOnce() -> Result<T, MergeError>) -> Result<T, MergeError> {
        let result = self.core.dir_lock.run_if_locked(change);
        result.ok_or_else(MergeError::ended)?
    }

    /// Reports progress of `bytes`. Fails if the merge must stop.
    fn report_progress(&mut self, bytes: u64) -> Result<(), MergeError> {
        self.check_may_merge()?;
        match (self.on_progress)(bytes) {
            true => Ok(()),
            false => Err(MergeError::ended()),
        }
    }

    /// Returns the files that hold sealed editlogs, in log order.
    fn sealed_files(&self) -> Vec<SealedFile> {
        let shared = lock(&self.core.shared);
        let ends = &shared.layout.ends;
        let sealed = Vec::from_iter(ends.range(..shared.durable.editlog).map(|(number, _)| *number));
        let sealed_file = |file: &[u32]| {
            let bytes = file.iter().map(|number| u64::from(ends[number])).sum();
            SealedFile::new(file[0], file[file.len() - 1], bytes)
        };
        let files = shared.layout.group_by_file(&sealed);
        files.into_iter().map(sealed_file).collect()
    }

    /// Returns the table of the new merged file, and the current location of each editlog.
    fn collect_sources(
        &self,
        (first, last): (u32, u32),
    ) -> Result<(MergeTable, Vec<EditlogLocation>), MergeError> {
        let (mut members, mut sources) = (Vec::new(), Vec::new());
        for number in first..=last {
            let rot = || self.to_merge_error(CheckError::Rot(0), number);
            let (header, header_crc) = scrub::header_of(self.core, number)
                .map_err(|e| self.to_merge_error(e, number))?
                .ok_or_else(rot)?;
            let end = lock(&self.core.shared).layout.ends.get(&number).copied();
            let bytes = end.filter(|end| *end >= EDITLOG_HEADER_BYTES).ok_or_else(rot)?;
            members.push(Member {
                header,
                header_crc,
                bytes,
            });
            sources.push(self.core.location(number));
        }
        let merged =
            MergeTable::new(members).ok_or_else(|| self.to_merge_error(CheckError::Rot(0), first))?;
        Ok((merged, sources))
    }

    fn to_merge_error(&self, e: CheckError, number: u32) -> MergeError {
        match e {
            _ if self.core.is_trimmed(number) => MergeError::trimmed(),
            CheckError::Rot(offset) => MergeError::Rot(Rot::at(&self.core.location(number), number, offset)),
            CheckError::Io(e) => MergeError::NotNow(format!("editlog {number} can't be read: {e}")),
            CheckError::Cancelled => MergeError::ended(),
        }
    }

    /// Writes the merged file as `temp_path`, checks it, renames it, and removes the files that it replaces.
    fn write_and_publish(
        &mut self,
        merged: &MergeTable,
        sources: &[EditlogLocation],
        path: &Path,
        temp_path: &Path,
    ) -> Result<(), MergeError> {
        let (files, dir) = (self.core.files.clone(), self.core.dir.clone());
        // These errors are not fatal, because nothing depends on the file yet.
        let refused = |e: io::Error| MergeError::NotNow(format!("can't create {}: {e}", path.display()));
        // Create the file only while this storage still holds the directory's lock. If the storage was closed during the merge, the
        // directory may have another owner by now. The same rule applies to every change to the directory.
        let new = self.with_dir_lock(|| {
            editlog::remove(&*files, temp_path)?;
            files.open(temp_path, Mode::CreateNew).map_err(refused)
        })?;
        set_aside(&*files, &dir, &*new, merged.file_bytes()).map_err(refused)?;
        new.write_at(&[IoSlice::new(&merged.encode())], 0)
            .map_err(Failure::new("write", path))?;
        let mut unsynced = 0;
        for (member, location) in merged.locations(&dir) {
            self.copy(member, &location, &*new, path, &mut unsynced)?;
        }
        sync(&*new, path)?;
        // Drop the cached pages, so that the check reads from the disk.
        new.forget(0, merged.file_bytes());
        for (member, location) in merged.locations(&dir) {
            if !redoubt_env::planted::on("merge_not_checked") {
                self.check(member, layout::part_of(&new, location.part), path)?;
            }
        }
        self.check_may_merge()?;
        self.with_dir_lock(|| {
            if self.core.is_trimmed(merged.range().0) {
                return Err(MergeError::trimmed());
            }
            Ok(self.publish(merged, sources, path, temp_path)?)
        })
    }

    /// Copies one editlog, and writes zeros in place of unreadable bytes. The merge checks the copy afterwards. The zeros make that check
    /// fail, unless an earlier repair has stored a patch that is read instead of the damaged bytes.
    fn copy(
        &mut self,
        member: &Member,
        to: &EditlogLocation,
        new: &dyn File,
        path: &Path,
        unsynced: &mut u64,
    ) -> Result<(), MergeError> {
        let number = member.header.editlog;
        let source = self.core.open_editlog(number);
        let source = source.map_err(|e| self.read_error(e, number))?;
        let from = self.core.location(number).path;
        let mut buf = vec![0; COPY_BYTES];
        for at in (0..member.bytes).step_by(COPY_BYTES) {
            let part = &mut buf[..(member.bytes - at).min(COPY_BYTES as u32) as usize];
            editlog::read_at_zeroing_unreadable(&*source, &from, part, at.into())
                .map_err(|e| self.read_error(e, number))?;
            new.write_at(&[IoSlice::new(part)], to.file_offset(at))
                .map_err(Failure::new("write", path))?;
            *unsynced += part.len() as u64;
            if *unsynced >= SYNC_BYTES {
                sync(new, path)?;
                *unsynced = 0;
            }
            self.report_progress(2 * part.len() as u64)?;
        }
        Ok(())
    }

    fn read_error(&self, e: io::Error, number: u32) -> MergeError {
        self.to_merge_error(ReadStop::from(e).into(), number)
    }

    /// Checks the copy of an editlog like any other editlog, with its patches applied.
    fn check(&mut self, member: &Member, copy: Arc<dyn File>, path: &Path) -> Result<(), MergeError> {
        let number = member.header.editlog;
        let generation = |number| lock(&self.core.shared).generations.get(&number).copied();
        let next = generation(number + 1).map(|generation| (number + 1, generation));
        let generation = generation(number).unwrap_or(member.header.generation);
        let mut may_continue = |bytes| merge_blocker(self.core).is_none() && (self.on_progress)(bytes);
        let checked = scrub::check_file(self.core, copy, number, generation, next, None, &mut may_continue);
        self.check_may_merge()?;
        match checked {
            Ok(()) => Ok(()),
            Err(CheckError::Rot(_)) => {
                // Check whether the original is damaged too.
                let source = self.core.open_editlog(number);
                let source = source.map_err(|e| self.read_error(e, number))?;
                scrub::check_file(
                    self.core,
                    source,
                    number,
                    generation,
                    next,
                    None,
                    self.on_progress,
                )
                .map_err(|e| self.to_merge_error(e, number))?;
                let why = format!(
                    "the merged file {} fails its check after it was written",
                    path.display()
                );
                Err(MergeError::NotNow(why))
            }
            Err(e) => Err(self.to_merge_error(e, number)),
        }
    }

    /// Publishes the merged file and removes the originals.
    ///
    /// The order of the steps matters. The `contents-` file holds a copy of the merged file's table. It is written before any original is
    /// removed, so a lost table can always be restored. The layout also changes before the originals are removed. So a reader that no
    /// longer finds an original can look up the editlog again, and then finds the merged file.
    fn publish(
        &self,
        merged: &MergeTable,
        sources: &[EditlogLocation],
        path: &Path,
        temp_path: &Path,
    ) -> Result<(), Failure> {
        let (shared, dir, files) = (&self.core.shared, &self.core.dir, &self.core.files);
        let sync = || files.sync_dir(dir).map_err(Failure::new(SYNC, dir));
        let named = files
            .rename(temp_path, path)
            .map_err(Failure::new("rename", path))
            .and_then(|()| sync())
            .and_then(|()| merged.write_contents_file(&**files, dir));
        if let Err(failure) = named {
            // If the disk is full, remove the new files. But keep them if an input had the same name as the merged file. The rename may
            // have overwritten that input, and the merged file would then be the only copy of its editlogs.
            if failure.is_out_of_space() && sources.iter().all(|location| *location.path != *path) {
                merged::remove(&**files, dir, merged.range())?;
                let contents = merged::contents_path(dir, merged.range());
                editlog::remove(&**files, &contents.with_extension("new"))?;
            }
            return Err(failure);
        }
        lock(shared).layout.record_merge(dir, merged);
        let replaced = sources.iter().map(|source| &source.path).zip(merged.numbers());
        let mut recycled = None;
        for (old, number) in BTreeMap::from_iter(replaced) {
            match self.remove_or_recycle(old, number, recycled.is_none()) {
                // On a copy-on-write file system, even a removal needs space. The next start removes the file.
                Err(failure) if failure.is_out_of_space() => {
                    tracing::warn!(%failure, "the disk is full, so an obsolete editlog can't be removed until the next start");
                }
                disposed => recycled = recycled.or(disposed?),
            }
        }
        if !redoubt_env::planted::on("reused_before_its_name_is_gone") {
            sync()?;
        }
        // Recycle the file only after the sync. Before the sync, a power cut could restore the file's old name. The next start would then
        // mistake the new contents for the old editlog.
        if let Some(number) = recycled {
            self.core.space.reuse(number);
        }
        Ok(())
    }

    /// Removes the files of the editlogs before `first`, oldest first. Also removes their patches, and the outdated `beginning-` files, which
    /// record where the log began after earlier trims. Returns the number of editlog files, or `None` if the removal was stopped.
    pub(crate) fn remove_before(&mut self, first: u32) -> Result<Option<usize>, Failure> {
        let (files, dir) = (self.core.files.clone(), self.core.dir.clone());
        let names = files.list(&dir).map_err(Failure::new("list", &dir))?;
        let number_in = |name: &str| {
            let merged = || editlog::range_of(name).filter(|(_, last)| *last < first);
            let alone = editlog::number_of(name).filter(|number| *number < first);
            alone.or_else(|| merged().map(|(number, _)| number))
        };
        let mut old: Vec<_> = names
            .iter()
            .filter_map(|n| Some((number_in(n)?, dir.join(n))))
            .collect();
        old.sort();
        let mut recycled = None;
        for (number, path) in &old {
            if !(self.on_progress)(0) {
                return Ok(None);
            }
            let may_recycle = recycled.is_none();
            let dispose = || self.remove_or_recycle(path, *number, may_recycle);
            match self.core.dir_lock.run_if_locked(dispose) {
                None => return Ok(None),
                Some(disposed) => recycled = recycled.or(disposed?),
            }
        }
        let ended = self.core.dir_lock.run_if_locked(|| {
            let patches = names.iter().filter_map(|name| editlog::patch_number_of(name));
            for number in patches.filter(|number| self.core.patches.editlog_of(*number) < first) {
                editlog::remove(&*files, &editlog::path_of(&dir, number))?;
            }
            log_start::remove_earlier(&*files, &dir, first)?;
            files.sync_dir(&dir).map_err(Failure::new(SYNC, &dir))
        });
        if ended.transpose()?.is_none() {
            return Ok(None);
        }
        // Recycle the file only after the sync, as in `publish`.
        if let Some(number) = recycled {
            self.core.space.reuse(number);
        }
        Ok(Some(old.len()))
    }

    /// Removes the file `old`, which held editlog `number`. If `old` is a merged file, it held other editlogs too.
    ///
    /// If `may_recycle` is set, this function may rename the file for use as a spare instead of removing it. In that case it returns the
    /// number of the spare.
    fn remove_or_recycle(&self, old: &Path, number: u32, may_recycle: bool) -> Result<Option<u32>, Failure> {
        let (shared, dir, files) = (&self.core.shared, &self.core.dir, &self.core.files);
        if let Some(range) = merged::range_of_path(old) {
            // Keep the file if the layout still refers to its path. That happens if the file still holds other editlogs, or if the new
            // merged file has the same name.
            if !lock(shared).layout.merged.values().any(|m| *m.path == *old) {
                merged::remove(&**files, dir, range)?;
            }
            return Ok(None);
        }
        let is_open = lock(shared).layout.is_open(number) && !redoubt_env::planted::on("reused_while_open");
        let place = (may_recycle && !is_open).then(|| self.core.space.path_for_recycling());
        let Some((recycled, place)) = place.flatten() else {
            return editlog::remove(&**files, old).map(|()| None);
        };
        let moved = files.rename(old, &place).map_err(Failure::new("rename", old));
        match moved {
            // The directory has no space for another name, so remove the file instead.
            Err(failure) if failure.is_out_of_space() => editlog::remove(&**files, old).map(|()| None),
            moved => moved.map(|()| Some(recycled)),
        }
    }
}

/// Returns the reason why nothing may be merged now, if there is one.
fn merge_blocker(core: &WriteQueue) -> Option<String> {
    if let Some(failure) = &*core.failed.borrow() {
        return Some(failure.to_string());
    }
    if core.rot.borrow().is_some() {
        return Some("a damaged file must be repaired first".to_owned());
    }
    // Only background threads make spare files. Without those threads, the free space is never reported as `Plenty`, and checking for
    // `Plenty` would block every merge. So the free space is checked only if the background threads run.
    let has_spares = core.options.execution == Execution::Threads;
    let is_low = has_spares && *core.space.free_space().borrow() != FreeSpace::Plenty;
    is_low.then(|| "the disk has no space to merge editlogs".to_owned())
}

fn sync(new: &dyn File, path: &Path) -> Result<(), Failure> {
    match redoubt_env::planted::on("merge_not_synced") {
        true => Ok(()),
        false => editlog::sync(new, path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(merge_bytes: u64) -> Options {
        Options {
            merge_bytes,
            merge_at_files: 4,
            ..Options::default()
        }
    }

    fn sealed_files(bytes: &[u64]) -> Vec<SealedFile> {
        let sealed_file = |(number, bytes): (u32, &u64)| SealedFile::new(number, number, *bytes);
        (1..).zip(bytes).map(sealed_file).collect()
    }

    #[test]
    fn a_merge_needs_many_small_files_or_enough_bytes() {
        let plan = |bytes: &[u64]| plan(&sealed_files(bytes), &options(100));
        assert_eq!(plan(&[]), None);
        assert_eq!(plan(&[5, 5, 5]), None, "few and small");
        assert_eq!(plan(&[5, 5, 5, 5]), Some((1, 4)));
        assert_eq!(plan(&[30, 30]), Some((1, 2)), "large enough together");
        assert_eq!(plan(&[90, 5, 5, 5, 5, 90]), Some((2, 5)), "a large one stays");
        assert_eq!(plan(&[5, 5, 90, 5, 5]), None, "no neighbours");
        assert_eq!(plan(&[40, 40, 40, 40]), Some((1, 2)), "not more than fits");
        assert_eq!(plan(&[0; 3000]), Some((1, MEMBERS_MAX as u32)));
        assert_eq!(
            super::plan(&sealed_files(&[4096; 9]), &options(0)),
            None,
            "not at all"
        );
    }

    #[test]
    fn a_merged_file_waits_for_neighbours_of_its_size() {
        let plan_for = |bytes: &[u64]| plan(&sealed_files(bytes), &options(100));
        assert_eq!(plan_for(&[20, 1, 1, 1]), None);
        assert_eq!(plan_for(&[20, 1, 1, 1, 1]), Some((2, 5)));
        let many = [[1; 10].as_slice(), &[45]].concat();
        assert_eq!(plan_for(&many), Some((1, 10)), "it keeps none from it");
        assert_eq!(plan_for(&[20, 4, 4, 2]), Some((1, 4)));
        let (mut files, mut copied) = (Vec::new(), 0);
        for number in 1..=4096 {
            files.push(SealedFile::new(number, number, 1));
            while let Some((first, last)) = plan(&files, &options(10_000)) {
                let is_merged = |p: &SealedFile| (first..=last).contains(&p.first);
                let merged: Vec<_> = files.iter().copied().filter(is_merged).collect();
                let at = files.iter().position(|p| p.first == first).unwrap();
                let bytes = merged.iter().map(|p| p.bytes).sum();
                files.splice(at..at + merged.len(), [SealedFile { first, last, bytes }]);
                copied += bytes;
            }
        }
        assert!(files.len() < 4 * 12, "{} files are left", files.len());
        assert!(copied < 4096 * 12, "{copied} were copied");
        println!("{} files, {copied} copied", files.len());
    }
}
