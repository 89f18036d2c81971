//! The release point is the session's progress. A barrier's replies may leave only when this progress covers the barrier.

use redoubt_env::planted;
use redoubt_types::{BootTime, Offset};

/// How far the journal has committed, and until when this proxy is known to have been the only writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleasePoint {
    committed: Offset,
    /// Barriers that were answered *before* this time are current: no other writer existed yet. The proof is a lease that lasts until this
    /// time, or a quorum round that began at this time and was confirmed.
    sole_writer_until: BootTime,
    /// Whether the lease extends `sole_writer_until`. Otherwise only quorum rounds extend it.
    trusts_lease: bool,
}

impl ReleasePoint {
    /// Creates the release point of a session that begins at the offset `committed`, with a lease until `sole_writer_until`.
    pub fn new(committed: Offset, sole_writer_until: BootTime) -> Self {
        ReleasePoint {
            committed,
            sole_writer_until,
            trusts_lease: true,
        }
    }

    /// Creates the release point of a session that begins at the offset `committed` and trusts no lease.
    pub fn by_rounds(committed: Offset) -> Self {
        ReleasePoint {
            committed,
            sole_writer_until: BootTime::default(),
            trusts_lease: false,
        }
    }

    /// Records that the journal has committed everything before `end`.
    pub fn commit(&mut self, end: Offset) {
        self.committed = self.committed.max(end);
    }

    /// Records that the lease lasts until `until`, by this machine's clock.
    ///
    /// A clock that stood still while the machine was paused shows a valid lease long after the lease has ended. On such machines only
    /// quorum rounds count. Rounds use the clock only to order events in this process.
    pub fn lease(&mut self, until: BootTime) {
        if self.trusts_lease || planted::on("h14_quorum_reads_by_lease") {
            self.extend(until);
        }
    }

    /// Records that this writer was the only one from the start of its epoch until `until`.
    pub fn extend(&mut self, until: BootTime) {
        self.sole_writer_until = self.sole_writer_until.max(until);
    }

    /// Returns the committed end.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Whether this writer was the only one at some moment after a barrier's reply was received at `at`.
    ///
    /// An earlier moment proves nothing, since the process may have been stopped in between (H14).
    pub fn is_present(&self, at: BootTime) -> bool {
        at < self.sole_writer_until || planted::on("h14_release_without_lease")
    }
}
