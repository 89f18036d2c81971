//! Defines the periods and limits of this crate.

use std::time::Duration;

/// How often each voter is polled. A voter is a journal node or a Sentinel, and its response counts as a vote on which host should hold a
/// virtual IP. The polls of different voters are staggered, so the first report of a change arrives in less than this interval.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(500);
/// A connection that gives no response for this long is replaced, because it may be half-open.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// A voter's response counts for at least this long, however short the lease is.
pub(crate) const RESPONSE_LIFETIME_MIN: Duration = POLL_EVERY.saturating_mul(2);
/// How long a host may keep relying on an outdated read of the operator's store. The time starts when the host learns from a journal node
/// that the store has changed. The limit is long enough for the journal's nodes to elect a leader, because the host can't read the store
/// during an election.
pub(crate) const UNREAD_MAX: Duration = Duration::from_secs(5);
/// The longest reply of a Sentinel.
pub(crate) const REPLY_BYTES_MAX: usize = 4096;

/// How often the votes are counted. Counting needs no I/O.
pub(crate) const COUNT_VOTES_EVERY: Duration = Duration::from_millis(100);
/// How often the interfaces are read and the addresses renewed.
pub(crate) const RENEW_EVERY: Duration = Duration::from_millis(500);
/// The kernel removes an address this long after its last renewal.
pub(crate) const LIFETIME_SECONDS: u32 = 2;
/// How often an address is announced. Announcements never stop, since a host can't detect that a link elsewhere in the network has
/// recovered.
pub(crate) const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);
/// How long a host keeps reporting a failure to add an address, counted from the last attempt. The attempts stop once the operator has
/// moved the master away from this host. If the report stopped at the same time, the host would look healthy at once, and the operator
/// could move the master back to this host.
pub(crate) const FAILURE_MEMORY: Duration = Duration::from_secs(60);
/// How long this host keeps an address after the voters have named another host. The other host needs one poll and one count of the votes
/// before it announces the address.
pub(crate) const OVERLAP: Duration = POLL_EVERY.saturating_add(COUNT_VOTES_EVERY.saturating_mul(2));
