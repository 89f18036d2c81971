//! Defines the archive's limits, with their units and reasons.

use std::time::Duration;

/// The writer uploads the stream in objects of this size. The size is large enough to make requests rare, and small enough that a few
/// objects fit in memory.
pub const SPAN_BYTES: usize = 16 * 1024 * 1024;
/// The writer uploads an object that is not yet full once the object's first entry is this old. So this much history is lost if all journal
/// nodes are lost at once.
pub const SPAN_AGE_MAX: Duration = Duration::from_secs(60);
/// The same for the first object after a failure.
pub(crate) const OVERDUE_AGE_MAX: Duration = Duration::from_secs(1);
/// A very large transaction is uploaded as several separate objects, called pieces, so that the whole transaction is never in memory. One
/// piece is this many times as large as a normal object. For example, with objects of 16 MiB, a transaction that exceeds 32 MiB is uploaded
/// in pieces of 32 MiB.
pub(crate) const PIECE_SPANS: usize = 2;
/// How many bytes a reader requests when it wants only an object's header. Nearly all headers are smaller, so one request is enough.
pub(crate) const HEADER_BYTES: u64 = 16 * 1024;
/// The most bytes that a reader requests for an object's header and its first entry. A header has up to 16 MiB, and an entry about 1 MiB.
pub(crate) const HEADER_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// The largest stream object, piece or lineage object that is read. Each entry adds about 100 bytes to its payload, so [`SPAN_BYTES`] of the
/// smallest entries take up to 180 MiB.
pub(crate) const LARGE_OBJECT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The largest manifest, result or settings object that is read. The settings are the largest of those, with up to 14 MiB.
pub(crate) const SMALL_OBJECT_BYTES_MAX: u64 = 16 * 1024 * 1024;
const _: () = assert!(redoubt_proto::settings::FILE_BYTES_MAX as u64 <= SMALL_OBJECT_BYTES_MAX);
/// The most listings or small reads that a reader sends to the store at the same time.
pub(crate) const REQUESTS_AT_ONCE: usize = 16;
/// The most bytes that one request reads. A larger object is read with several requests. Each request is retried separately, so the limit
/// on retries does not limit the size of an object.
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
/// How often a failed request is retried.
pub(crate) const RETRIES_MAX: usize = 10;
/// How long a failed request is retried. The request is signed only once, so the retries must end before the signature expires after 15
/// minutes.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(600);
/// On a store that allows only one writer at a time, a replay waits until no other replay writes the archive. This is the pause before each
/// check for another replay. The check uses the reports that replays send to the journal's nodes. The nodes forget a report in less time
/// than this pause, so the report of a stopped replay expires within one pause.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_secs(15);
/// How long to keep asking the journal's nodes for the next chunk of a base.
pub(crate) const BASE_CHUNK_DEADLINE: Duration = Duration::from_secs(40);
/// After this wait for a chunk, the writer asks whether any node still holds the base.
pub(crate) const BASE_STALL: Duration = Duration::from_secs(5);
/// The pause after a failure of the store or the journal.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The same after the beginning of a journal with an empty archive has moved.
pub(crate) const NEW_BEGINNING_PAUSE: Duration = Duration::from_secs(1);
/// How long the store may take to answer the first trial of a write.
pub(crate) const FIRST_TRIAL_DEADLINE: Duration = Duration::from_secs(5);
/// How often the writer tries a write to a directory.
pub(crate) const TRIAL_DIRECTORY_EVERY: Duration = Duration::from_secs(4);
/// The same for an object store, which charges for each request.
pub(crate) const TRIAL_STORE_EVERY: Duration = Duration::from_secs(60);
/// The same after a trial has failed. The second failure is reported.
pub(crate) const TRIAL_RETRY_EVERY: Duration = Duration::from_secs(3);
/// How long the writer waits for unreachable nodes when all reachable nodes have trimmed the bytes that it needs next. After this wait, the
/// writer leaves a gap in the archive. The nodes keep trimming meanwhile, so the wait is short compared with a journal's retention (a day).
pub(crate) const GAP_WAIT_MAX: Duration = Duration::from_secs(600);
/// How long a quorum may take to confirm the journal's position.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(10);
/// How often a reader checks for new objects.
pub(crate) const LIST_EVERY: Duration = Duration::from_secs(5);
/// How often the writer archives new bases and removes expired objects.
pub(crate) const BASES_EVERY: Duration = Duration::from_secs(10);
/// The shortest pause between two listings of the journal's bases. A listing makes each node check its bases against its log.
pub(crate) const BASES_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The time between two archived bases of a journal that compacts more often.
pub(crate) const BASE_SPACING: Duration = Duration::from_secs(600);
/// A base is archived sooner if it saves a restore this many bytes of the stream.
pub(crate) const BASE_SPACING_BYTES: u64 = 1024 * 1024 * 1024;
/// This many bases are archived without any spacing, so that the result of `redoubt compact` arrives at once.
pub(crate) const BASE_BURST: u32 = 5;
/// The writer inspects the store once in this many upload intervals.
pub(crate) const INSPECT_INTERVALS: u32 = 12;
/// The longest pause between two inspections of a short stream.
pub(crate) const INSPECT_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A store lists this many objects in one request. Each further page after the newest base adds one pause between two inspections.
pub(crate) const PAGE_OBJECTS: usize = 1000;
/// The most pauses between two inspections.
pub(crate) const INSPECT_PAUSES_MAX: usize = 12;
/// A writer looks this many times in each period whether a verification is due.
pub(crate) const VERIFY_LOOKS: u32 = 24;
/// How often the writer reports the archive's progress.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// An archive is late if it lacks a write after this many upload intervals plus [`LATE_GRACE`]. A writer that loses every race learns of a
/// write's upload after up to 2.25 intervals.
pub(crate) const LATE_INTERVALS: u32 = 3;
/// The time that an upload may take before it makes the archive late.
pub(crate) const LATE_GRACE: Duration = Duration::from_secs(60);
/// How often the writer asks for the journal's tail within the time that makes an archive late.
pub(crate) const LATE_SAMPLES: u32 = 16;
/// The number of fetched objects that stay cached: the current one, the next one and a spare. The cache helps a restore, which has two
/// readers at almost the same offset.
pub(crate) const RECENT_OBJECTS: usize = 3;
/// The most objects that all readers together keep in memory. If more readers are at different offsets, they have to fetch objects again.
pub(crate) const OPEN_OBJECTS: usize = 4;
/// The highest read rate of a scheduled verification. At this rate, the verification reads a terabyte in nine hours, and does not disturb
/// other work.
pub const VERIFY_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;
/// An archive can be served to a client as if the archive were a journal node. This is the buffer size of the in-memory pipe between the
/// client and the served archive.
pub(crate) const PIPE_BYTES: usize = 256 * 1024;
