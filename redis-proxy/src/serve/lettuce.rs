//! Says how Lettuce's reads move away from a promoted cell without an error.
//!
//! Lettuce closes its connection to an address that Sentinel no longer lists, and fails the reads that are in flight there. A stock replica
//! keeps its address when it is promoted. A cell does not: its stale-reads port differs from its client port. So Lettuce must leave that
//! port before Sentinel removes it:
//!
//! 1. Sentinel lists the new master's stale-reads port to Lettuce for [`LISTED_FOR`].
//! 2. Lettuce pings all listed addresses, and reads at the replica that answers first. The master's port answers after [`PING_DELAY`].
//! 3. Sentinel shows the port as down, and Lettuce closes an idle connection.
//!
//! No other library is told about the port, because some would keep reading at the master.

use std::time::Duration;

/// Lettuce asks Sentinel 5 s after an event. It may ask a second time before the former master is a replica.
pub(crate) const LISTED_FOR: Duration = Duration::from_secs(15);
/// A standby answers sooner, also on a busy host.
pub(crate) const PING_DELAY: Duration = Duration::from_millis(250);

/// Whether these arguments of `CLIENT SETINFO` name Lettuce. Spring appends its own name.
pub(crate) fn is_named_by(attribute: &[u8], value: &[u8]) -> bool {
    attribute.eq_ignore_ascii_case(b"lib-name") && value.starts_with(b"Lettuce")
}
