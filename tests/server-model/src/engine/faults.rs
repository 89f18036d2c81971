//! Holds the faults of the server's own state, and gives the errors with which the server refuses commands during them.

use super::Engine;

const SNAPSHOT_ERROR: &str = "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands \
                              that may modify the data set are disabled, because this instance is configured to report errors during \
                              writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
                              details about the RDB error.";
const AOF_ERROR: &str = "MISCONF Errors writing to the AOF file: No space left on device";
const MEMORY_ERROR: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// A fault of one server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The last snapshot has failed. A server with `save` points refuses writes and `PING`, unless `stop-writes-on-bgsave-error` is `no`.
    FailedSnapshot,
    /// The AOF is on, and its last write has failed. The server refuses writes and `PING`. A replica ends at its master's next write,
    /// unless `replica-ignore-disk-write-errors` is `yes`.
    FailedAof,
    /// The server has reached `maxmemory`, and can evict nothing. A master refuses the commands that may need more memory.
    OutOfMemory,
}

impl Engine {
    /// Follows `writeCommandsDeniedByDiskError`.
    pub(super) fn disk_refusal(&self) -> Option<&'static str> {
        if self.faults.contains(&Fault::FailedSnapshot)
            && self.config.is_on("stop-writes-on-bgsave-error")
            && !self.config.text("save").is_empty()
        {
            return Some(SNAPSHOT_ERROR);
        }
        self.faults.contains(&Fault::FailedAof).then_some(AOF_ERROR)
    }

    pub(super) fn memory_refusal(&self) -> Option<&'static str> {
        (self.faults.contains(&Fault::OutOfMemory) && self.is_master()).then_some(MEMORY_ERROR)
    }
}
