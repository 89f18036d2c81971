//! The release point decides when the proxy may send held replies to its clients.
//!
//! A *barrier* is the `INFO replication` that the proxy sends after a batch of commands, to learn the offset that their replies depend on.
//! The replies before a barrier may be sent only when the journal has committed up to the barrier's offset. The proxy must also still have
//! been the only writer after the barrier was answered.

use redoubt_env::planted;
use redoubt_types::{BootTime, Offset};

/// Records how far the journal has committed, and until what time this proxy was certainly the only writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleasePoint {
    committed: Offset,
    /// No other writer existed before this time. So a barrier that was answered *before* this time saw current data. The proof is a lease
    /// that lasts until this time, or a quorum round that began at this time and was confirmed.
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
    pub(crate) fn by_rounds(committed: Offset) -> Self {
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
    /// On some machines the clock stops while the machine is paused. By such a clock, a lease still looks valid long after it has ended. A
    /// session on such a machine ignores the lease, and relies only on quorum rounds. Rounds use the clock only to order events in this
    /// process.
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

    /// Whether this writer was still the only one at some moment after `at`, the time when a barrier's reply was received.
    ///
    /// A moment before `at` proves nothing. The process may have been stopped between that moment and `at`, while another writer took over
    /// (H14).
    pub fn is_present(&self, at: BootTime) -> bool {
        at < self.sole_writer_until || planted::on("h14_release_without_lease")
    }
}
