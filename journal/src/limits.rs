//! Defines the limits that a node puts on the members, on its readers and on new connections.

use redoubt_security::limits::{LOBBY_MAX, ROLE_CONNECTIONS_MAX};

/// The maximum number of members. A larger Raft group only gets slower.
pub(crate) const MEMBERS_MAX: usize = 9;

/// Some connection limits are derived from the limit on open files. Such a limit is never lower than this value.
const LIMIT_MIN: usize = 128;

/// The limits on a node's nonessential connections: those of readers, and those that wait to be admitted.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub(crate) readers: usize,
    pub(crate) waiting_max: usize,
    pub(crate) reader_memory_bytes: usize,
}

impl ConnectionLimits {
    /// The default memory for all readers together: a quarter of the memory recommended for a node's host.
    pub const READER_MEMORY_BYTES: u64 = 128 * 1024 * 1024;
    /// The least memory in which a few readers can still make progress.
    pub const READER_MEMORY_BYTES_MIN: u64 = 16 * 1024 * 1024;

    /// Returns limits that leave enough file descriptors for editlogs, peers and the writer. `files` is the process's limit on open files.
    /// `readers` overrides the default number of reader connections.
    pub fn fitting(readers: Option<usize>, files: Option<u64>) -> Self {
        let files = files
            .and_then(|files| usize::try_from(files).ok())
            .unwrap_or(usize::MAX);
        ConnectionLimits {
            readers: readers.unwrap_or((files / 3).clamp(LIMIT_MIN, ROLE_CONNECTIONS_MAX)),
            waiting_max: (files / 8).clamp(LIMIT_MIN, LOBBY_MAX),
            reader_memory_bytes: Self::READER_MEMORY_BYTES as usize,
        }
    }

    /// Returns the same limits, but with `bytes` of memory for all readers together.
    #[must_use]
    pub fn with_reader_memory(self, bytes: u64) -> Self {
        ConnectionLimits {
            reader_memory_bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
            ..self
        }
    }
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        ConnectionLimits::fitting(None, None)
    }
}
