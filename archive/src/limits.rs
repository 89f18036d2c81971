//! What an archive is bounded by, with units and reasons.

use std::time::Duration;

/// An object of the stream is written once it has so many bytes: large enough that an object store is asked seldom, small enough to be
/// held in memory a few times over.
pub const SPAN_BYTES: usize = 16 * 1024 * 1024;
/// Or once its first entry has waited so long: what is lost with all journal nodes at once.
pub const SPAN_AGE_MAX: Duration = Duration::from_secs(60);
/// A transaction that is larger than so many objects of the stream is written in pieces of that size, so that none has to be held in memory.
pub(crate) const PIECE_SPANS: usize = 2;
/// Bytes that are asked for to read a header: nearly all have less, and it is one request.
pub(crate) const HEADER_BYTES: u64 = 16 * 1024;
/// Bytes that one request reads at most. A request that breaks off is said again, a few times: so the whole may be as large as it likes.
pub(crate) const READ_BYTES: u64 = 16 * 1024 * 1024;
/// Parts of an RDB on their way to the store, bytes each, or more for a large one. Stores want 5 MiB at least, and all of them alike.
pub(crate) const PART_BYTES: usize = 16 * 1024 * 1024;
/// Parts of one RDB at most, of the 10,000 that stores take.
pub(crate) const PARTS_MAX: u64 = 9_000;
/// How many of them at once.
pub(crate) const PARTS_AT_ONCE: usize = 2;
/// How long a store may give nothing before a request is said again.
pub(crate) const ANSWER_SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long it may take over what it is sent, beside the time that the line needs.
pub(crate) const SENDING_MAX: Duration = Duration::from_secs(60);
/// Bytes a second that the slowest line takes: a part has some ten minutes there.
pub(crate) const LINE_BYTES_MIN: usize = 32 * 1024;
/// How long a request that broke off is said again: it is signed once, for a quarter of an hour.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(600);
/// How often it is looked whether another replay archives to a store where only one may at a time. Longer than a report to the journal's nodes
/// is remembered.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_secs(15);
/// How long a base's next bytes are looked for among the journal's nodes.
pub(crate) const BASE_CHUNK_DEADLINE: Duration = Duration::from_secs(40);
/// Pause after something failed, the store or the journal.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long nodes that do not answer are waited for before a gap is left where only they could have what is next. Short beside what
/// journals keep (a day), which goes on being trimmed meanwhile.
pub(crate) const GAP_PATIENCE: Duration = Duration::from_secs(600);
/// How long a quorum may take to say where the journal stands.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(10);
/// How often a reader looks for what was archived meanwhile.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often bases are looked for that are not archived, and what is too old is removed.
pub(crate) const BASES_EVERY: Duration = Duration::from_secs(10);
/// How often it is told how far the archive is.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Objects that a reader keeps: the one that is read, and the next. Two readers walk side by side in a restore, a third is slack.
pub(crate) const RECENT_OBJECTS: usize = 3;
/// Objects that tails are in the middle of, for all tails together. More tails at different places take turns, and fetch objects again.
pub(crate) const OPEN_OBJECTS: usize = 4;
/// What a verification reads by itself at most, bytes a second: a terabyte in nine hours, and nobody notices.
pub const VERIFY_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;
/// Bytes in the pipe between a client and an archive that it reads as a node.
pub(crate) const PIPE_BYTES: usize = 256 * 1024;
