//! Defines the storage's errors. Each says what went wrong, in which file, and what a person can do.

use super::format::FORMAT_VERSION;
use redoubt_env::files::is_out_of_space;
use std::io;
use std::path::{Path, PathBuf};

/// The value of `verb` in a [`Failure`] if the failed operation was a sync.
pub(crate) const SYNC: &str = "sync";

/// The reason why a data directory could not be opened. A retry does not help, except after a lack of space.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has locked the directory.
    #[error("{dir} is in use by another process: stop that process, or give each node its own --dir")]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// A file operation failed.
    #[error("could not {verb} {path}")]
    Io {
        /// The operation.
        verb: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// A newer program wrote the file.
    #[error(
        "{path} has format version {found}, but this program reads version {supported}: start the newer program"
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The format version that this program reads.
        supported: u32,
    },
    /// A durable record is corrupt: the disk has lost data that this node guaranteed to keep.
    #[error(
        "{path} is damaged at byte {position} (log index {index}), where data was durable, so a crash did \
             not cause this. Nothing was changed. Check the disk. The node fetches the missing records from \
             the other nodes. If they lack them, restore the file, or move the whole data directory away and \
             run `redoubt member replace` while a majority of the nodes is healthy"
    )]
    Rot {
        /// The file.
        path: PathBuf,
        /// The editlog's number.
        segment: u32,
        /// The byte offset of the damage.
        position: u32,
        /// The index of the first record that can't be read.
        index: u64,
    },
    /// Both copies of the value in a file, such as the vote, are unreadable.
    #[error(
        "both copies of the data in {path} are damaged, and the node can't vote safely without that file. Nothing was \
             changed. Move the whole data directory away, start the node, and run `redoubt member replace`"
    )]
    Slots {
        /// The file.
        path: PathBuf,
    },
    /// A required file is missing.
    #[error(
        "{path} is missing, but the other files show that it existed. Nothing was changed. Restore it, or \
             move the whole data directory away, start the node, and run `redoubt member replace`"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The directory was formatted for another node.
    #[error(
        "{path} belongs to {found}, not to {wanted}: is this the right data directory? Correct --name or --dir"
    )]
    Foreign {
        /// The file that names the owner.
        path: PathBuf,
        /// The actual owner.
        found: String,
        /// The expected owner.
        wanted: String,
    },
    /// The directory holds an entry that this program did not create.
    #[error(
        "{dir} is neither empty nor a data directory of this program: it holds {entry}. A new node needs an empty directory"
    )]
    NotOurs {
        /// The directory.
        dir: PathBuf,
        /// The first such entry.
        entry: String,
    },
    /// The files contradict each other although all checksums are valid. This is a bug.
    #[error("{path} is inconsistent: {what}")]
    Contradiction {
        /// The file.
        path: PathBuf,
        /// A description of the contradiction.
        what: String,
    },
}

impl OpenError {
    /// Whether the only problem is a lack of space. Opening can then succeed once there is space.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, OpenError::Io { verb, source, .. } if is_out_of_space(source.kind()) && *verb != SYNC)
    }

    /// Returns a function that wraps an I/O error. `verb` names the failed operation, and `path` names the file.
    pub fn io(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError + use<> {
        let path = path.to_owned();
        move |source| OpenError::Io { verb, path, source }
    }

    /// Reports a corrupt file header. In this case it is not known which records are lost.
    pub(crate) const fn bad_header(path: PathBuf, editlog: u32) -> OpenError {
        OpenError::Rot {
            path,
            segment: editlog,
            position: 0,
            index: 0,
        }
    }

    pub(crate) fn version(path: &Path, found: u32) -> OpenError {
        OpenError::Version {
            path: path.to_owned(),
            found,
            supported: FORMAT_VERSION,
        }
    }
}

/// Converts a write failure that occurs while a directory is opened.
pub(crate) fn from_failure(f: Failure) -> OpenError {
    OpenError::Io {
        verb: f.verb,
        path: f.path.clone(),
        source: f.into(),
    }
}

/// The reason why records could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The record on disk fails its checksum. The caller should read it from another node.
    #[error("record {index} is damaged on disk")]
    Damaged {
        /// The first record that can't be read.
        index: u64,
    },
    /// The log does not hold the record, for example because it was trimmed.
    #[error("record {index} is not in this node's editlogs")]
    NotFound {
        /// The requested index.
        index: u64,
    },
    /// A file operation failed, or the storage was closed.
    #[error("could not read record {index}: {message}")]
    Io {
        /// The requested index.
        index: u64,
        /// The error's text.
        message: String,
    },
}

/// A failed write or sync. If the only problem is a full disk (see `is_out_of_space`), the storage may try again once there is space.
///
/// Any other failure is fatal for this process. The state of all unsynced data is unknown, and a second fsync would prove nothing. Every
/// later operation therefore fails too.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "could not {verb} {path}: {message}; nothing can be written any more. Check the disk, then restart the node"
)]
pub struct Failure {
    /// The operation.
    pub verb: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The text of the operating system's error.
    pub message: String,
    /// The error's kind, such as `StorageFull`.
    pub kind: io::ErrorKind,
}

impl Failure {
    /// Whether the only problem is a full disk. This is never true for a failed sync, even if its error says that the disk is full.
    pub fn is_out_of_space(&self) -> bool {
        is_out_of_space(self.kind) && self.verb != SYNC
    }

    pub(crate) fn too_large(path: &Path) -> Failure {
        let error = io::Error::new(io::ErrorKind::FileTooLarge, "the file would be larger than 4 GiB");
        Failure::new("write", path)(error)
    }

    pub(crate) fn new(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure + use<> {
        let path = path.to_owned();
        move |e| Failure {
            verb,
            path,
            message: e.to_string(),
            kind: e.kind(),
        }
    }
}

impl From<Failure> for io::Error {
    fn from(f: Failure) -> io::Error {
        io::Error::new(f.kind, f)
    }
}
