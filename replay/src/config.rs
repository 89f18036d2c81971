//! A replay's settings and limits.
//!
//! A *link* is one replica's connection. A *scratch server* is a temporary redis-server that writes an RDB file. A *live server* is a
//! running replica or master, whose data is compared with a new base.

use redoubt_env::net::tls::{ClientFiles, ServerFiles};
use redoubt_resp::psync::Auth;
use redoubt_security::PortRoles;
use redoubt_security::limits::PortOptions;
use redoubt_types::{ClusterId, JournalName};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of a replay.
#[derive(Clone, Debug)]
pub struct Config {
    /// The `ip:port` for replicas. Port 0 picks a free port, and `none` allows only TLS.
    pub listen: String,
    /// The address for replicas that use TLS, and that port's certificate files.
    pub tls: Option<(String, ServerFiles)>,
    /// Which replicas are admitted.
    pub access: Access,
    /// The journal's nodes, `host:port` each.
    pub endpoints: Vec<String>,
    /// The journal that is replayed.
    pub journal: JournalName,
    /// The expected cluster. `None` accepts the cluster that the endpoints belong to.
    pub cluster: Option<ClusterId>,
    /// This replay's name in `redoubt status`.
    pub name: String,
    /// Where the metrics are served.
    pub metrics: Option<redoubt_metrics::MetricsPort>,
    /// The options that all its ports share.
    pub ports: PortOptions,
    /// The settings of compaction. `None` turns compaction off.
    pub compaction: Option<CompactionConfig>,
    /// The server that checks the journal's base after a failed full sync. With `None`, a full sync never begins at an earlier base.
    pub checker: Option<ScratchConfig>,
    /// Whether the links to replicas read from the journal's leader, and move with it.
    pub follow_leader: bool,
    /// The directory in which a replica is saved if it may hold acknowledged writes that a recovery has dropped from the journal. With
    /// `None`, such a replica is overwritten without a copy.
    pub aside_dir: Option<PathBuf>,
    /// How the replay connects to such a replica.
    pub replica_login: ReplicaLogin,
}

/// How the replay connects to a replica as a client.
#[derive(Clone, Debug, Default)]
pub struct ReplicaLogin {
    /// `None` means the default user.
    pub user: Option<String>,
    /// The file with the password, which is also that of [`CompactionConfig::auth`]. The replay reads it again when a server refuses it.
    pub password_file: Option<PathBuf>,
    /// The TLS files, if the replica uses TLS.
    pub tls: Option<ClientFiles>,
}

/// Which replicas a replay admits. The default requires no password, unless the servers demand a login.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The file with the password that replicas must send, on every port.
    pub password_file: Option<PathBuf>,
    /// Whether a port without a password may give away data that the servers protect with a login.
    pub allows_no_login: bool,
    /// Which certificates the TLS port accepts.
    pub roles: PortRoles,
}

/// The settings of the scratch servers, which write RDB files.
#[derive(Clone, Debug)]
pub struct ScratchConfig {
    /// The server program. It must be the same product as the replicas, and no older than the master.
    pub server: PathBuf,
    /// The modules to load.
    pub modules: Vec<PathBuf>,
    /// The directory in which each scratch server gets its own directory. It needs space for one RDB.
    pub dir: PathBuf,
}

/// The settings of compaction.
#[derive(Clone, Debug)]
pub struct CompactionConfig {
    /// The scratch server that writes the bases.
    pub scratch: ScratchConfig,
    /// The maximum upload rate. The base is uploaded to one node at a time. `None` means no limit.
    pub bytes_per_second_max: Option<NonZeroU64>,
    /// How to log in to the live server that a new base is compared with.
    pub auth: Option<Auth>,
    /// The TLS files for connections to live servers, if they use TLS.
    pub tls: Option<ClientFiles>,
    /// The time between two comparisons of the master with the journal. Zero turns them off.
    pub compare_master_every: Duration,
}

/// The most connections to one port. Further connections are refused, and stock servers retry every second.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Memory for the buffers of all links together.
pub(crate) const LINKS_BYTES_MAX: usize = 192 << 20;
/// The buffer memory that a link with large buffers uses when its replica reads nothing.
pub(crate) const LARGE_LINK_BYTES: usize = 5 << 20;
/// The maximum number of links with large buffers. These links read far ahead in the journal.
pub(crate) const LARGE_LINKS_MAX: usize = 12;
/// The buffer memory that a link with small buffers uses when its replica reads nothing.
pub(crate) const SMALL_LINK_BYTES: usize = 512 << 10;
/// The buffer memory of a link with small buffers while it sends a base. The chunks of a base are larger than entries.
pub(crate) const SMALL_BASE_LINK_BYTES: usize = 1536 << 10;
/// A link counts as stalled once a write to it has waited this long. A stalled link is closed if a new link needs the stalled link's
/// memory.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(2);
/// How often a replica's offset is compared with the tail, until the replica has caught up.
pub(crate) const CATCH_UP_POLL_EVERY: Duration = Duration::from_millis(100);
/// The journal's leader sends the replay a list of the Redis servers that run behind the proxies. This is how long the replay keeps using
/// that list when no new list arrives, for example during an election.
pub(crate) const UPSTREAMS_AGE_MAX: Duration = Duration::from_secs(5);
/// The replay remembers a replica's full syncs after the replica's link has closed. It does so for at most this many replica addresses.
pub(crate) const REPLICA_ADDRESSES_MAX: usize = 1024;
/// The replay counts the failed links of at most this many replicas.
pub(crate) const FAILING_REPLICAS_MAX: usize = 64;
/// A replica that has not connected again this long after a failed link has stopped trying.
pub(crate) const REPLICA_RETURN_MAX: Duration = Duration::from_millis(2500);
/// The pause after a failed download of a replica's dataset. Each attempt makes the replica fork, and may fill the disk for a moment.
pub(crate) const SAVE_PAUSE: Duration = Duration::from_secs(30);
/// Nodes refuse a report with more warnings.
pub(crate) const WARNINGS_REPORTED_MAX: usize = 8;
/// One report names at most this many replicas that differ from the journal. Nodes accept no more than this number.
pub(crate) const DIFFERING_REPORTED_MAX: usize = 64;
/// How often a replay without a password asks whether the servers demand a login.
pub(crate) const LOGIN_CHECK_EVERY: Duration = Duration::from_secs(5);

/// The longest time from connecting to a complete PSYNC. A stock replica needs a few round trips, and itself waits 5 s for each reply.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// How long a replica may be silent before its link is closed. This is the default `repl-timeout` of a stock master. Replicas acknowledge
/// every second.
pub(crate) const REPLICA_SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a newline is sent to a replica that waits for the reply to PSYNC. At this stage, a stock replica gives up after 5 s of
/// silence.
pub(crate) const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// The deadline of one attempt to get the quorum-confirmed tail. Attempts repeat while the replica waits. The deadline leaves enough time
/// to try a dead node and a hung node, and then to reach another node.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(10);
/// The pause after an attempt that failed immediately.
pub(crate) const CONFIRM_PAUSE: Duration = Duration::from_millis(200);
/// How long the replay keeps asking the nodes for the next chunk of a base that it sends to a replica. This time is shorter than the
/// default `repl-timeout`, after which the replica gives up.
pub(crate) const BASE_CHUNK_DEADLINE: Duration = Duration::from_secs(40);
/// How long the replay keeps asking the nodes for a base's first chunk before it refuses the replica. The replica then keeps its data and
/// asks again.
pub(crate) const BASE_BEGIN_DEADLINE: Duration = Duration::from_secs(10);
/// How often the replicas' positions are reported to the journal.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long a metrics request waits for the journal's tail. The scraper's own timeout is a few seconds.
pub(crate) const METRICS_DESCRIBE_DEADLINE: Duration = Duration::from_secs(2);
/// After a link has ended normally, the replay waits this long for the replica to close the connection. Closing at once could reset the
/// connection while bytes are still in flight.
pub(crate) const CLOSE_DEADLINE: Duration = Duration::from_secs(1);
/// Pause after the listener failed to accept (out of file descriptors, for instance).
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Rebuild: how long to wait for a quorum at the start.
pub(crate) const REBUILD_CONFIRM_DEADLINE: Duration = Duration::from_secs(30);
/// A rebuild, a restore and a compaction each *feed* a server: they send it the journal up to an offset. This is how often that server is
/// asked for its progress.
pub(crate) const FEED_POLL_EVERY: Duration = Duration::from_millis(50);
/// While a server is being fed, a running full sync counts as progress. Only this many full syncs count, so a server that keeps repeating
/// them reaches `FEED_STALL_MAX`.
pub(crate) const FEED_FULL_SYNCS_MAX: u64 = 5;
/// How long a server that is being fed may make no progress before the feed fails. This is longer than a journal election, and longer than
/// a stock replica's pause between connection attempts.
pub(crate) const FEED_STALL_MAX: Duration = Duration::from_secs(60);
/// The longest wait for one reply of a server that is rebuilt. Dropping or loading a base takes a while.
pub(crate) const SERVER_DEADLINE: Duration = Duration::from_secs(20);
/// The largest reply of a server that is rebuilt. INFO and FUNCTION LIST of an empty server are a few KB.
pub(crate) const SERVER_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// Compaction: how long a scratch server may take to start.
pub(crate) const SCRATCH_START_DEADLINE: Duration = Duration::from_secs(30);
/// Compaction: how often to try to connect to a starting scratch server.
pub(crate) const SCRATCH_POLL_EVERY: Duration = Duration::from_millis(5);
/// Compaction: how long a scratch server may take to write its RDB. 30 minutes allow 100 GB at 55 MB/s.
pub(crate) const SCRATCH_SAVE_DEADLINE: Duration = Duration::from_secs(1800);
/// Compaction: how long to wait for a live replica to appear, if there is none. A replica acknowledges every second, and its replay reports
/// every second.
pub(crate) const LIVE_REPLICA_WAIT: Duration = Duration::from_secs(4);
/// Compaction: how long a live replica may take to report the offset of its RDB. The replica may first wait for a running child process to
/// end, and for other replicas to connect (`repl-diskless-sync-delay`).
pub(crate) const LIVE_REPLY_DEADLINE: Duration = Duration::from_secs(300);
/// Compaction: how long a live replica may be silent. The replica sends newlines while it forks. It then sends the RDB while it is still
/// producing the RDB.
pub(crate) const LIVE_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Compaction: how long the journal may be silent before the compaction fails.
pub(crate) const JOURNAL_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Compaction: how often to check that the scratch server is compatible with the journal's master.
pub(crate) const COMPACTION_CHECK_EVERY: Duration = Duration::from_secs(15);
/// The trial of a compaction: how often it runs if nothing has changed.
pub(crate) const TRIAL_EVERY: Duration = Duration::from_secs(3);
/// The trial: how often it looks for a change of the cells, and repeats a login that has just failed.
pub(crate) const TRIAL_TICK: Duration = Duration::from_secs(1);
/// The trial: how long a live server may take to accept a connection, and then to answer.
pub(crate) const TRIAL_DEADLINE: Duration = Duration::from_secs(2);
/// The trial: how long all live servers must refuse before the replay reports it.
pub(crate) const TRIAL_REFUSED_FOR: Duration = Duration::from_secs(2);
/// The trial: the same for servers that can't be reached while a cell serves. A takeover takes less time.
pub(crate) const TRIAL_UNREACHABLE_FOR: Duration = Duration::from_secs(5);
/// The trial: how long the servers may take to get a changed user.
pub(crate) const TRIAL_SETTLE: Duration = Duration::from_secs(2);
/// The trial: how often it tries the right to send PSYNC if nothing has changed.
pub(crate) const TRIAL_RIGHTS_EVERY: Duration = Duration::from_secs(600);
/// The trial: a directory with less free space counts as full.
pub(crate) const SCRATCH_FREE_BYTES_MIN: u64 = 64 * 1024;
/// Compaction: how long to wait until the journal has committed the stream up to the offset of a master's RDB. A journal election takes
/// less time than this.
pub(crate) const MASTER_COMMIT_WAIT: Duration = Duration::from_secs(2);
/// Compaction: how long to wait for a journal that has no quorum.
pub(crate) const COMPACTION_CONFIRM_DEADLINE: Duration = Duration::from_secs(30);
/// Compaction: how often the tail is compared with the offset of a master's RDB.
pub(crate) const COMMIT_POLL_EVERY: Duration = Duration::from_millis(100);
/// Compaction: the size of one read from an RDB.
pub(crate) const RDB_READ_BYTES: usize = 64 * 1024;
/// Compaction: how long the commit of a base may take.
pub(crate) const COMMIT_DEADLINE: Duration = Duration::from_secs(60);
/// Small entries are gathered into writes of this size for a replica that is behind.
pub(crate) const LINK_BUFFER_BYTES: usize = 64 * 1024;
/// Compaction: how long a held standby may wait, beyond the time of the two forks.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(250);
/// Compaction: how often a server is asked for its offset during a hold.
pub(crate) const HOLD_POLL_EVERY: Duration = Duration::from_millis(1);
/// Compaction: how often the journal is asked for its epoch during a hold.
pub(crate) const TAKEOVER_POLL_EVERY: Duration = Duration::from_millis(20);
/// Compaction: how often a server is asked whether its child has ended.
pub(crate) const CHILD_POLL_EVERY: Duration = Duration::from_millis(100);
/// Compaction: the pause of a replay that can't exchange notes.
pub(crate) const NOTES_PAUSE: Duration = Duration::from_millis(500);
/// Compaction: how long another replay's note stays valid after the leader has last listed it. A new leader begins without notes.
pub(crate) const NOTE_KEPT_FOR: Duration = Duration::from_secs(5);
/// Compaction: how long a standby may take to load the base and to catch up.
pub(crate) const RELOAD_DEADLINE: Duration = Duration::from_secs(1800);
/// Compaction: the shortest time between two full syncs that only qualify a standby. The standby can't take over during such a sync.
pub(crate) const RELOAD_PAUSE: Duration = Duration::from_secs(600);
/// Compaction: how many chunks of a live server's RDB may wait for the thread that reads them.
pub(crate) const RDB_CHUNKS_AHEAD: usize = 8;
/// Compaction: the largest such chunk.
pub(crate) const RDB_CHUNK_BYTES: usize = 256 * 1024;
