//! Defines the time limits that several modules share.

use std::time::Duration;

/// How long one operation on the journal is retried. This is longer than a Raft election takes, so that the operation does not fail when
/// the journal loses its leader.
pub(crate) const JOURNAL_DEADLINE: Duration = Duration::from_secs(10);
/// How long to try to release a lease before the server is inspected again.
pub(crate) const RELEASE_LEASE_DEADLINE: Duration = Duration::from_secs(1);
/// The longest wait for this cell's wall clock to catch up with the previous writer's clock (H10). Without a limit, a previous writer whose
/// clock was years ahead would keep this cell from serving.
pub(crate) const WALL_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a handover waits for the leader to take or give the number of released subscribers. Without that number, they are closed.
pub(crate) const SUBSCRIBER_COUNT_DEADLINE: Duration = Duration::from_millis(500);
