//! Defines quotas, which limit how much of a node's resources one journal may use.

/// A journal's limits. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The maximum size of the journal's editlogs and bases on each node.
    pub disk_bytes: Option<u64>,
    /// The maximum rate at which stream bytes are appended.
    pub bytes_per_second: Option<u64>,
}

impl Quota {
    /// The lowest disk quota. A log is trimmed by whole editlogs, so it needs space for several.
    pub const DISK_BYTES_MIN: u64 = 32 * 1024 * 1024;
    /// The lowest rate quota. Without this minimum, a user who forgets the unit would set a tiny rate, and that rate would stop the master.
    pub const BYTES_PER_SECOND_MIN: u64 = 64 * 1024;
}
