//! What a fence point is compared with before anything that depends on it may leave.

use redoubt_env::planted;
use redoubt_types::{BootTime, Offset};

/// How far the journal has committed, and until when this writer is known to have been the only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    committed: Offset,
    /// Every moment of this epoch before this one was this writer's alone, or a round that began here
    /// succeeded: what was fenced *before* it is of the present.
    sole_until: BootTime,
    /// Whether the lease says that, or rounds alone.
    believes_lease: bool,
}

impl Horizon {
    /// That of a session that begins when `committed` is committed and the lease lasts until `sole_until`.
    pub fn new(committed: Offset, sole_until: BootTime) -> Self {
        Horizon {
            committed,
            sole_until,
            believes_lease: true,
        }
    }

    /// That of a session that begins when `committed` is committed and believes no lease.
    pub fn by_rounds(committed: Offset) -> Self {
        Horizon {
            committed,
            sole_until: BootTime::default(),
            believes_lease: false,
        }
    }

    /// The journal has committed everything before `end`.
    pub fn commit(&mut self, end: Offset) {
        self.committed = self.committed.max(end);
    }

    /// The lease lasts until `until`, by this machine's clock.
    ///
    /// A clock that stood still while the machine was paused says so long after the lease has ended. Where that may be, rounds alone
    /// count: for these the clock only has to tell what came first in this process.
    pub fn lease(&mut self, until: BootTime) {
        if self.believes_lease || planted::on("h14_quorum_reads_by_lease") {
            self.extend(until);
        }
    }

    /// Every moment of this epoch before `until` was this writer's alone.
    pub fn extend(&mut self, until: BootTime) {
        self.sole_until = self.sole_until.max(until);
    }

    /// What the journal has committed.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Whether this writer was the only one at some moment after a fence was received at `at`.
    ///
    /// An earlier moment proves nothing, since the process may have been stopped in between (H14).
    pub fn is_present(&self, at: BootTime) -> bool {
        at < self.sole_until || planted::on("h14_release_without_lease")
    }
}
