//! Records where a trimmed log begins. The file that records this is called the beginning file.
//!
//! ```text
//! beginning-NUMBER    two identical copies, each with its own checksum:
//! 0   magic "RDBTBEGN"
//! 8   version, u32
//! 12  the first editlog, u32
//! 16  the last trimmed record: term, leader, index, u64 each
//! 40  length of the state, u32
//! 44  the state machine at that record
//! ..  CRC-32 of all preceding bytes
//! ```
//!
//! Before a trim removes anything, the node publishes a new beginning file. Only the newest beginning file is valid. After a crash, the
//! node therefore has either the old file and the whole untrimmed log, or the new file and some obsolete files. The next startup removes
//! the obsolete files.
//!
//! Without a beginning file, the absence of the trimmed editlogs would look like damage. No other file on the node stores this state. So
//! the file holds two copies, and the node rewrites the file when one copy is damaged.

use super::editlog;
use super::spares::Space;
use crate::record::error::{Failure, OpenError, SYNC};
use crate::record::format::{get_u32, get_u64};
use crate::record::types::LogId;
use redoubt_env::files::{Files, Mode, if_found};
use std::io::IoSlice;
use std::path::{Path, PathBuf};

/// The file's name in messages.
pub(crate) const BEGINNING: &str = "beginning";
const MAGIC: &[u8; 8] = b"RDBTBEGN";
const VERSION: u32 = 1;
const PREFIX: &str = "beginning-";
const STATE_AT: usize = 44;
/// The maximum size of the state.
const STATE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Where a log begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Beginning {
    /// The log's first editlog.
    pub(crate) editlog: u32,
    /// The last trimmed record. It may be in the first editlog.
    pub(crate) trimmed: LogId,
    /// The state machine at the last trimmed record.
    pub(crate) state: Vec<u8>,
}

/// Whether `name` is the name of a beginning file, including an unfinished file with the suffix `.new`.
pub(crate) fn is_beginning_file(name: &str) -> bool {
    editlog_number_of(name.strip_suffix(".new").unwrap_or(name)).is_some()
}

fn editlog_number_of(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

fn path_of(dir: &Path, editlog: u32) -> PathBuf {
    dir.join(format!("{PREFIX}{editlog:010}"))
}

impl Beginning {
    /// Encodes one of the two copies.
    fn encode(&self) -> Vec<u8> {
        let mut b = MAGIC.to_vec();
        b.extend_from_slice(&VERSION.to_le_bytes());
        b.extend_from_slice(&self.editlog.to_le_bytes());
        for n in [self.trimmed.term, self.trimmed.leader, self.trimmed.index] {
            b.extend_from_slice(&n.to_le_bytes());
        }
        b.extend_from_slice(&(self.state.len() as u32).to_le_bytes());
        b.extend_from_slice(&self.state);
        let crc = crc32fast::hash(&b);
        b.extend_from_slice(&crc.to_le_bytes());
        b
    }

    fn decode(b: &[u8]) -> Option<Self> {
        let (b, crc) = b.split_last_chunk::<4>()?;
        let whole = crc32fast::hash(b) == u32::from_le_bytes(*crc);
        if !whole || b.len() < STATE_AT || b[..8] != *MAGIC || get_u32(b, 8) != VERSION {
            return None;
        }
        let state = &b[STATE_AT..];
        (state.len() == get_u32(b, STATE_AT - 4) as usize).then_some(())?;
        Some(Beginning {
            editlog: get_u32(b, 12),
            trimmed: LogId::new(get_u64(b, 16), get_u64(b, 24), get_u64(b, 32)),
            state: state.to_vec(),
        })
    }

    /// Durably writes this value as the log's beginning file.
    ///
    /// The log can free space only after this write. So on a full disk, this function writes into a preallocated spare file. It first tries
    /// the spare that is reserved for the beginning file, and then a spare that was meant for an editlog.
    pub(crate) fn publish(&self, files: &dyn Files, dir: &Path, space: &Space) -> Result<(), Failure> {
        let mut published = self.publish_in(files, dir, None);
        let spares: [&dyn Fn() -> Option<PathBuf>; 2] = [&|| space.take_for_beginning(), &|| {
            space.take().map(|spare| spare.path)
        }];
        for take in spares {
            if matches!(&published, Err(failure) if failure.is_out_of_space())
                && let Some(spare) = take()
            {
                published = self.publish_in(files, dir, Some(&spare));
                if published.is_err() {
                    // The attempt may have failed because the directory has no space for another file name. Remove the spare, which frees
                    // space for the next attempt.
                    editlog::remove(files, &spare)?;
                }
            }
        }
        published
    }

    fn publish_in(&self, files: &dyn Files, dir: &Path, spare: Option<&Path>) -> Result<(), Failure> {
        let path = path_of(dir, self.editlog);
        let fresh = path.with_extension("new");
        editlog::remove(files, &fresh)?;
        let new = match spare {
            None => files.open(&fresh, Mode::CreateNew),
            Some(spare) => files
                .rename(spare, &fresh)
                .and_then(|()| files.open(&fresh, Mode::Write)),
        };
        let new = new.map_err(Failure::new("create", &fresh))?;
        let copy = self.encode();
        new.write_at(&[IoSlice::new(&copy), IoSlice::new(&copy)], 0)
            .and_then(|()| new.set_len(2 * copy.len() as u64))
            .map_err(Failure::new("write", &fresh))?;
        if !redoubt_env::planted::on("beginning_not_synced") {
            editlog::sync(&*new, &fresh)?;
        }
        files
            .rename(&fresh, &path)
            .map_err(Failure::new("rename", &path))?;
        files.sync_dir(dir).map_err(Failure::new(SYNC, dir))
    }
}

/// The result of the search for a directory's beginning file.
pub(crate) struct LogStartSources {
    /// `None` if nothing has been trimmed yet.
    pub(crate) beginning: Option<Beginning>,
    /// Whether one of the two copies is damaged.
    pub(crate) has_damaged_copy: bool,
    /// The names of obsolete beginning files.
    pub(crate) leftovers: Vec<String>,
}

/// Finds and reads the newest beginning file among `names`, which are the file names in `dir`. Changes nothing.
///
/// # Errors
/// When the newest file can't be read, or both of its copies are damaged. An older file can't be used instead, because the editlogs that it
/// refers to may already have been removed.
pub(crate) fn find(files: &dyn Files, dir: &Path, names: &[String]) -> Result<LogStartSources, OpenError> {
    let newest = names.iter().filter_map(|n| editlog_number_of(n)).max();
    let leftovers = names
        .iter()
        .filter(|n| is_beginning_file(n) && editlog_number_of(n) != newest)
        .cloned()
        .collect();
    let Some(editlog) = newest else {
        return Ok(LogStartSources {
            beginning: None,
            has_damaged_copy: false,
            leftovers,
        });
    };
    let path = path_of(dir, editlog);
    let opened = editlog::open(files, &path, Mode::Write)?;
    // The contents may be only in the page cache. Sync them, because from here on they count as durable.
    opened.sync_data().map_err(OpenError::io("sync", &path))?;
    let rot = || OpenError::bad_header(path.clone(), editlog);
    let len = opened.len().map_err(OpenError::io("measure", &path))?;
    if len > 2 * (STATE_AT + STATE_BYTES_MAX + 4) as u64 {
        return Err(rot());
    }
    let bytes = editlog::read_all_zeroing_unreadable(&*opened, &path)?;
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let (first, second) = (Beginning::decode(first), Beginning::decode(second));
    let has_damaged_copy = first.is_none() || first != second;
    let found = first
        .or(second)
        .filter(|b| b.editlog == editlog)
        .ok_or_else(rot)?;
    Ok(LogStartSources {
        beginning: Some(found),
        has_damaged_copy,
        leftovers,
    })
}

/// Removes each beginning file whose number is lower than `editlog`.
pub(crate) fn remove_earlier(files: &dyn Files, dir: &Path, editlog: u32) -> Result<(), Failure> {
    let names = if_found(files.list(dir)).map_err(Failure::new("list", dir))?;
    for name in names.unwrap_or_default() {
        if editlog_number_of(&name).is_some_and(|n| n < editlog) {
            editlog::remove(files, &dir.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Execution, Options};
    use redoubt_env::sim_files::SimFiles;
    use std::sync::Arc;

    fn beginning(editlog: u32) -> Beginning {
        Beginning {
            editlog,
            trimmed: LogId::new(0, 2, 9),
            state: vec![editlog as u8; 5],
        }
    }

    fn found(files: &SimFiles) -> Result<LogStartSources, OpenError> {
        let dir = Path::new("/node");
        find(files, dir, &files.list(dir).unwrap())
    }

    #[test]
    fn the_newest_file_counts_and_a_damaged_copy_is_reported() {
        let (files, dir) = (SimFiles::new(1), Path::new("/node"));
        files.create_dir(dir).unwrap();
        assert_eq!(found(&files).unwrap().beginning, None);
        let env = redoubt_env::Env::real().with_files(Arc::new(files.clone()));
        let options = Options {
            execution: Execution::Immediate,
            ..Options::default()
        };
        let space = Space::open(&env, dir, &options).unwrap();
        for editlog in [1, 7] {
            beginning(editlog).publish(&files, dir, &space).unwrap();
        }
        let sources = found(&files).unwrap();
        assert_eq!(sources.beginning, Some(beginning(7)));
        assert!(!sources.has_damaged_copy);
        assert_eq!(sources.leftovers, ["beginning-0000000001"]);
        let path = path_of(dir, 7);
        let half = files.contents(&path).unwrap().len() as u64 / 2;
        for byte in [0, half - 1] {
            files.flip_bit(&path, byte, 2);
            let sources = found(&files).unwrap();
            assert_eq!(
                (sources.beginning, sources.has_damaged_copy),
                (Some(beginning(7)), true),
                "{byte}"
            );
            files.flip_bit(&path, half + byte, 2);
            assert!(
                matches!(found(&files), Err(OpenError::Rot { .. })),
                "both, {byte}"
            );
            files.flip_bit(&path, byte, 2);
            files.flip_bit(&path, half + byte, 2);
        }
        remove_earlier(&files, dir, 7).unwrap();
        assert_eq!(files.paths(), [path]);
    }
}
