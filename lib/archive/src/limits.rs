//! Defines the archive's limits, with their units and reasons.

use std::time::Duration;

/// The size at which an object of the stream is written. It is large enough to make requests rare, and small enough to hold a few objects
/// in memory.
pub const SPAN_BYTES: usize = 16 * 1024 * 1024;
/// A smaller object is written once its first entry is this old. This much history is lost if all journal nodes are lost at once.
pub const SPAN_AGE_MAX: Duration = Duration::from_secs(60);
/// The size of a piece, as a multiple of an object's size. A larger transaction is written in pieces (separate objects), so that it is
/// never in memory as a whole.
pub(crate) const PIECE_SPANS: usize = 2;
/// The bytes requested to read a header. Nearly all headers are smaller, so one request is enough.
pub(crate) const HEADER_BYTES: u64 = 16 * 1024;
/// The most bytes that one request reads. Each request has its own few retries, so an object can have any size.
pub(crate) const READ_BYTES: u64 = 16 * 1024 * 1024;
/// The size of each part of an RDB upload; a large RDB uses larger parts. Stores require parts of equal size and at least 5 MiB.
pub(crate) const PART_BYTES: usize = 16 * 1024 * 1024;
/// The most parts of one RDB. Stores accept 10,000.
pub(crate) const PARTS_MAX: u64 = 9_000;
/// The number of parts that are uploaded at the same time.
pub(crate) const PARTS_AT_ONCE: usize = 2;
/// How long a store may stay silent before a request is retried.
pub(crate) const RESPONSE_SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a store may take to accept an upload, in addition to the transfer time.
pub(crate) const UPLOAD_GRACE: Duration = Duration::from_secs(60);
/// The slowest supported connection, in bytes per second. One part takes about ten minutes at this rate.
pub(crate) const BYTES_PER_SECOND_MIN: usize = 32 * 1024;
/// How long a failed request is retried. It is signed only once, and the signature is valid for 15 minutes.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(600);
/// The interval between checks for another replay, on a store that allows only one writer at a time. It is longer than the time for which
/// the journal's nodes remember a replay's report.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_secs(15);
/// How long to try the journal's nodes for the next chunk of a base.
pub(crate) const BASE_CHUNK_DEADLINE: Duration = Duration::from_secs(40);
/// The pause after a failure of the store or the journal.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long to wait for silent nodes when all other nodes have trimmed the next bytes. After that, the archive gets a gap. The wait is
/// short compared with a journal's retention (a day), because trimming continues meanwhile.
pub(crate) const GAP_WAIT_MAX: Duration = Duration::from_secs(600);
/// How long a quorum may take to confirm the journal's position.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(10);
/// How often a reader checks for new objects.
pub(crate) const LIST_EVERY: Duration = Duration::from_secs(5);
/// How often the writer archives new bases and removes expired objects.
pub(crate) const BASES_EVERY: Duration = Duration::from_secs(10);
/// How often the writer reports the archive's progress.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The number of fetched objects that stay cached: the current one, the next one and a spare. A restore has two readers at almost the same
/// offset.
pub(crate) const RECENT_OBJECTS: usize = 3;
/// The most objects that all readers together keep in memory. If more readers are at different offsets, they have to fetch objects again.
pub(crate) const OPEN_OBJECTS: usize = 4;
/// The highest read rate of a scheduled verification. It reads a terabyte in nine hours, and does not disturb other work.
pub const VERIFY_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;
/// The buffer size of the in-memory pipe between a client and an archive that is served as a node.
pub(crate) const PIPE_BYTES: usize = 256 * 1024;
