//! Names, creates and reads editlog files. This module does not parse the records in them.

use super::spares::Spare;
use crate::record::error::{Failure, OpenError, SYNC};
use crate::record::format::{EDITLOG_HEADER_BYTES, EditlogHeader, HeaderError};
use redoubt_env::files::{File, Files, Mode, is_unreadable, remove_if_present};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum size of an editlog.
pub const EDITLOG_BYTES_MAX: u32 = 1024 * 1024 * 1024;
pub(crate) const PREFIX: &str = "editlog-";
const PATCH_PREFIX: &str = "patch-";
pub(crate) const CONTENTS_PREFIX: &str = "contents-";
/// This bit is set in the number of a patch, and clear in the number of an editlog. A patch is a file with records that a repair fetched to
/// replace corrupt ones.
pub(crate) const PATCH_BIT: u32 = 1 << 31;
/// The zeros of one write. Linux sizes the units of its page cache by the write that fills them, and each sync of a record then examines
/// a whole unit. So small writes of zeros make the later syncs cheaper.
static ZEROS: [u8; 16 * 1024] = [0; 16 * 1024];
/// After a large read has failed, the file is read again in pieces of this size. Smaller pieces would recover no more data, because a disk
/// always loses at least a whole page.
const PAGE_BYTES: usize = 4096;

/// These bits are all set in the generation of an editlog that began with an early roll.
const EARLY_ROLL_BITS: u64 = 0xffff << 48;

/// Makes a generation from a `random` number that is not zero. The generation records whether its editlog begins with an early roll.
pub(crate) const fn generation_from(random: u64, is_early_roll: bool) -> u64 {
    match is_early_roll {
        true => random | EARLY_ROLL_BITS,
        false if follows_early_roll(random) => random >> 1,
        false => random,
    }
}

/// Whether the editlog of `generation` began with an early roll.
pub(crate) const fn follows_early_roll(generation: u64) -> bool {
    generation & EARLY_ROLL_BITS == EARLY_ROLL_BITS
}

/// Returns the path of editlog `number`, or of a patch if the number has [`PATCH_BIT`].
pub(crate) fn path_of(dir: &Path, number: u32) -> PathBuf {
    match number & PATCH_BIT {
        0 => dir.join(format!("{PREFIX}{number:010}")),
        _ => dir.join(format!("{PATCH_PREFIX}{:010}", number & !PATCH_BIT)),
    }
}

/// Returns the number of the editlog in the file `name`.
pub(crate) fn number_of(name: &str) -> Option<u32> {
    number_after_prefix(PREFIX, name)
}

/// Returns the number of the patch in the file `name`, with [`PATCH_BIT`] set.
pub(crate) fn patch_number_of(name: &str) -> Option<u32> {
    number_after_prefix(PATCH_PREFIX, name).map(|n| n | PATCH_BIT)
}

fn number_after_prefix(prefix: &str, name: &str) -> Option<u32> {
    let digits = name.strip_prefix(prefix)?;
    (digits.len() == 10).then_some(())?;
    digits.parse().ok().filter(|n| n & PATCH_BIT == 0)
}

/// Parses the range of editlogs from the name of a merged file or a `contents-` file.
pub(crate) fn range_of(name: &str) -> Option<(u32, u32)> {
    let range = name
        .strip_prefix(PREFIX)
        .or_else(|| name.strip_prefix(CONTENTS_PREFIX))?;
    let (first, last) = range.split_once('-')?;
    let number = |digits: &str| (digits.len() == 10).then(|| digits.parse().ok())?;
    let range = (number(first)?, number(last)?);
    (range.0 <= range.1).then_some(range)
}

/// Returns the total size of the log's files in `dir`.
pub(crate) fn bytes_in(files: &dyn Files, dir: &Path) -> io::Result<u64> {
    let names = files.list(dir)?;
    let is_ours =
        |n: &&String| number_of(n).or_else(|| patch_number_of(n)).is_some() || range_of(n).is_some();
    let bytes = names.iter().filter(is_ours).map(|name| {
        match files.open(&dir.join(name), Mode::Read) {
            // A merge has just removed this file. The next call counts these bytes as part of the merged file.
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
            opened => opened?.len(),
        }
    });
    bytes.sum()
}

/// Opens a file during recovery.
pub(crate) fn open(files: &dyn Files, path: &Path, mode: Mode) -> Result<Arc<dyn File>, OpenError> {
    files.open(path, mode).map_err(OpenError::io("open", path))
}

/// Removes a file if it exists. The removal is durable once the directory is synced.
pub(crate) fn remove(files: &dyn Files, path: &Path) -> Result<(), Failure> {
    remove_if_present(files, path).map_err(Failure::new("remove", path))
}

/// Writes zeros from `from` up to `to`.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    for at in (from..to).step_by(ZEROS.len()) {
        let len = (to - at).min(ZEROS.len() as u64) as usize;
        file.write_at(&[IoSlice::new(&ZEROS[..len])], at)?;
    }
    Ok(())
}

/// Makes the writes to `file` durable. Never retries: after a failure the kernel may mark unwritten pages as clean, and a second sync would
/// wrongly succeed.
pub(crate) fn sync(file: &dyn File, path: &Path) -> Result<(), Failure> {
    match file.sync_data() {
        Err(_) if redoubt_env::planted::on("fsync_retried") => file.sync_data(),
        synced => synced,
    }
    .map_err(Failure::new(SYNC, path))
}

/// Creates the file `path` in `dir`, and lets `fill` write its contents. The file appears whole or not at all, and is durable on return.
/// Replaces any file of the same name. Reuses the file `spare`, if given.
pub(crate) fn publish(
    files: &dyn Files,
    dir: &Path,
    path: &Path,
    spare: Option<&Path>,
    fill: impl FnOnce(&dyn File) -> Result<(), Failure>,
) -> Result<Arc<dyn File>, Failure> {
    let fresh = path.with_extension("new");
    let fail = |verb| Failure::new(verb, path);
    remove(files, &fresh)?;
    let mode = match spare {
        Some(spare) => {
            files
                .rename(spare, &fresh)
                .map_err(fail("reuse a spare file for"))?;
            Mode::Write
        }
        None => Mode::CreateNew,
    };
    let write = || -> Result<_, Failure> {
        let file = files.open(&fresh, mode).map_err(fail("create"))?;
        fill(&*file)?;
        sync(&*file, path)?;
        files.rename(&fresh, path).map_err(fail("rename"))?;
        Ok(file)
    };
    let file = write().inspect_err(|failure| {
        // The node's other journals may need the space of the incomplete file. A spare's space stays reserved for this log.
        if failure.is_out_of_space() && spare.is_none() {
            drop(remove(files, &fresh));
        }
    })?;
    files.sync_dir(dir).map_err(Failure::new(SYNC, dir))?;
    Ok(file)
}

/// A newly created editlog.
pub(crate) struct NewEditlog {
    pub(crate) file: Arc<dyn File>,
    pub(crate) header_crc: u32,
    /// Length of the file.
    pub(crate) bytes: u32,
}

/// Creates an editlog file that is at least `bytes` long, and holds its header followed by zeros. Reuses the file `spare`, if given. A
/// crash can never leave the editlog with an unreadable header.
pub(crate) fn create(
    files: &dyn Files,
    dir: &Path,
    header: &EditlogHeader,
    bytes: u32,
    spare: Option<Spare>,
) -> Result<NewEditlog, Failure> {
    let path = path_of(dir, header.editlog);
    let fail = |verb| Failure::new(verb, &path);
    let (block, header_crc) = header.encode();
    let filled = spare.as_ref().map_or(0, |s| s.filled.min(u32::MAX.into()) as u32);
    let from = filled.max(EDITLOG_HEADER_BYTES);
    let spare_path = spare.as_ref().map(|s| &*s.path);
    let file = publish(files, dir, &path, spare_path, |file| {
        file.write_at(&[IoSlice::new(&block)], 0)
            .map_err(fail("write the header of"))?;
        write_zeros(file, from.into(), bytes.into()).map_err(fail("fill"))
    })?;
    Ok(NewEditlog {
        file,
        header_crc,
        bytes: from.max(bytes),
    })
}

/// Reads an editlog's header block and returns it with its checksum.
pub(crate) fn read_header(
    file: &dyn File,
    path: &Path,
    number: u32,
) -> Result<(EditlogHeader, u32), OpenError> {
    let mut block = vec![0; EDITLOG_HEADER_BYTES as usize];
    let read = file.read_at(&mut block, 0).map_err(OpenError::io("read", path))?;
    let path = path.to_owned();
    match EditlogHeader::decode(&block[..read]) {
        Ok((header, crc)) if header.editlog == number => Ok((header, crc)),
        Ok((header, _)) => {
            let detail = format!("its header belongs to editlog {}", header.editlog);
            Err(OpenError::Contradiction { path, what: detail })
        }
        Err(HeaderError::Version(found)) => Err(OpenError::version(&path, found)),
        // This is corruption, not a torn write: a file gets its name only after its header is durable.
        Err(HeaderError::Damaged) => Err(OpenError::bad_header(path, number)),
    }
}

/// Reads a whole file, and returns zeros in place of unreadable pages. The records in those pages then fail their checks, and are repaired
/// like any other damaged records. Don't use this function for the active editlog, where zeros would look like the end of the log.
pub(crate) fn read_all_zeroing_unreadable(file: &dyn File, path: &Path) -> Result<Vec<u8>, OpenError> {
    match read_all(file, path) {
        Err(OpenError::Io { source, .. }) if is_unreadable(&source) => {}
        read => return read,
    }
    let mut bytes = buffer_for(file, path)?;
    fill_by_pages(file, path, &mut bytes, 0).map_err(OpenError::io("read", path))?;
    Ok(bytes)
}

/// Fills `buf` from `pos`, with zeros for unreadable pages and for bytes after the end of the file.
pub(crate) fn read_at_zeroing_unreadable(
    file: &dyn File,
    path: &Path,
    buf: &mut [u8],
    pos: u64,
) -> io::Result<()> {
    match file.read_at(buf, pos) {
        Err(e) if is_unreadable(&e) => fill_by_pages(file, path, buf, pos),
        read => {
            buf[read?..].fill(0);
            Ok(())
        }
    }
}

fn fill_by_pages(file: &dyn File, path: &Path, buf: &mut [u8], pos: u64) -> io::Result<()> {
    for (page, at) in buf.chunks_mut(PAGE_BYTES).zip((pos..).step_by(PAGE_BYTES)) {
        let read = match file.read_at(page, at) {
            Err(e) if is_unreadable(&e) => {
                tracing::error!(path = %path.display(), at, "the disk can't read a page of a file: the page's records count as damaged. Check the disk");
                0
            }
            read => read?,
        };
        page[read..].fill(0);
    }
    Ok(())
}

/// Returns a buffer for the whole file, unless the file is larger than any that a node writes.
fn buffer_for(file: &dyn File, path: &Path) -> Result<Vec<u8>, OpenError> {
    /// An editlog exceeds its size by its last batch.
    const BYTES_MAX: u64 = 2 * EDITLOG_BYTES_MAX as u64;
    match file.len().map_err(OpenError::io("measure", path))? {
        len @ ..=BYTES_MAX => Ok(vec![0; len as usize]),
        _ => {
            let why = format!("the file has more than {BYTES_MAX} bytes");
            Err(OpenError::io("read", path)(io::Error::other(why)))
        }
    }
}

/// Reads a whole file.
pub(crate) fn read_all(file: &dyn File, path: &Path) -> Result<Vec<u8>, OpenError> {
    let mut bytes = buffer_for(file, path)?;
    let read = file.read_at(&mut bytes, 0).map_err(OpenError::io("read", path))?;
    bytes.truncate(read);
    Ok(bytes)
}
