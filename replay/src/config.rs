//! What a replay is told, and its limits.

use redoubt_env::net::tls::{ClientFiles, ServerFiles};
use redoubt_resp::psync::Auth;
use redoubt_security::PortRoles;
use redoubt_security::limits::PortOptions;
use redoubt_types::{ClusterId, JournalName};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// How a replay is set up.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where replicas connect, `ip:port`; port 0 picks a free one. `none`: only over TLS.
    pub listen: String,
    /// Where they connect over TLS, and what they are shown.
    pub tls: Option<(String, ServerFiles)>,
    /// Which replicas are admitted.
    pub access: Access,
    /// The journal's nodes, `host:port` each.
    pub endpoints: Vec<String>,
    /// The journal that is replayed.
    pub journal: JournalName,
    /// The cluster it must belong to; `None` takes whichever the endpoints are of.
    pub cluster: Option<ClusterId>,
    /// This replay's name in `redoubt status`.
    pub name: String,
    /// Where monitoring may read its metrics, `ip:port`.
    pub metrics: Option<redoubt_metrics::Place>,
    /// What its ports share.
    pub ports: PortOptions,
    /// How it makes new bases when it is its turn; `None`: it never does.
    pub fold: Option<FoldConfig>,
}

/// Which replicas a replay admits. The default requires no password.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The file with the password that replicas must show, on every port.
    pub password_file: Option<PathBuf>,
    /// Which certificates open the TLS port.
    pub roles: PortRoles,
}

/// The scratch servers that RDBs are made with.
#[derive(Clone, Debug)]
pub struct ScratchConfig {
    /// Their program: of the same make as the servers that are fed, and no older than the one that writes.
    pub server: PathBuf,
    /// Modules that they load.
    pub modules: Vec<PathBuf>,
    /// Where they have their directories. As much room as one RDB needs.
    pub dir: PathBuf,
}

/// How a replay folds.
#[derive(Clone, Debug)]
pub struct FoldConfig {
    /// What it makes bases with.
    pub scratch: ScratchConfig,
    /// What is uploaded at most, bytes a second for one node after the other; `None`: as fast as it goes.
    pub bytes_per_second_max: Option<NonZeroU64>,
    /// How to log in to the live server that a new base is compared with.
    pub auth: Option<Auth>,
    /// How to speak TLS to them, if they do.
    pub tls: Option<ClientFiles>,
}

/// Connections to one port at most; further ones are refused. Stock servers try again every second.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Memory for the buffers of all links together.
pub(crate) const LINKS_BYTES_MAX: usize = 192 << 20;
/// The buffers of a link that reads far ahead, when its replica reads nothing.
pub(crate) const LARGE_LINK_BYTES: usize = 5 << 20;
/// Links that read far ahead at most.
pub(crate) const LARGE_LINKS_MAX: usize = 12;
/// The buffers of any other link, when its replica reads nothing.
pub(crate) const SMALL_LINK_BYTES: usize = 512 << 10;
/// The same while it sends a base, whose chunks are larger than entries.
pub(crate) const SMALL_BASE_LINK_BYTES: usize = 1536 << 10;
/// A link whose write has waited this long is stalled. It is closed if a new link needs its memory.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(2);
/// How often a follower's offset is compared with the tail, until it has caught up.
pub(crate) const CATCH_UP_POLL_EVERY: Duration = Duration::from_millis(100);
/// How long the cells' servers are remembered while the leader names none, as during an election.
pub(crate) const UPSTREAMS_AGE_MAX: Duration = Duration::from_secs(5);
/// Addresses whose full syncs are remembered after their links are gone.
pub(crate) const REPLICA_ADDRESSES_MAX: usize = 1024;
/// Replicas that are named as differing at most: no node hears of more.
pub(crate) const DIFFERING_TOLD_MAX: usize = 64;
/// From connecting to a complete PSYNC at most. A stock replica needs a few round trips, and waits 5 s for
/// each answer itself.
pub(crate) const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// Silence of a replica after which its link is closed: the default `repl-timeout` of a stock master. Replicas
/// acknowledge every second.
pub(crate) const REPLICA_SILENCE_MAX: Duration = Duration::from_secs(60);
/// How often a replica that waits for its answer is sent a newline. A stock replica gives a master up that is
/// silent for 5 s here.
pub(crate) const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// One attempt to learn the quorum-confirmed tail; another follows as long as the replica waits. Long enough
/// for a dead and a hanging node to be masked.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(10);
/// Pause between two attempts that failed at once.
pub(crate) const CONFIRM_PAUSE: Duration = Duration::from_millis(200);
/// How long a replica's next bytes of a base are looked for among the nodes. Less than the default `repl-timeout`, after which it gives
/// its master up.
pub(crate) const BASE_CHUNK_DEADLINE: Duration = Duration::from_secs(40);
/// How long a base's first bytes are looked for before a replica is told that there is none: it keeps what it has and asks again.
pub(crate) const BASE_BEGIN_DEADLINE: Duration = Duration::from_secs(10);
/// How often positions are told to the journal.
pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long the journal's tail is waited for when monitoring asks. It has some seconds itself.
pub(crate) const METRICS_DESCRIBE_DEADLINE: Duration = Duration::from_secs(2);
/// How long a link that ended in order is kept for the replica to close it. Closing at once could reset the
/// connection with bytes still on their way.
pub(crate) const CLOSE_DEADLINE: Duration = Duration::from_secs(1);
/// Pause after the listener failed to accept (out of file descriptors, for instance).
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Rebuild: how long a quorum is waited for at the start.
pub(crate) const REBUILD_CONFIRM_DEADLINE: Duration = Duration::from_secs(30);
/// How often a server that is brought to an offset is asked how far it is.
pub(crate) const FEED_POLL_EVERY: Duration = Duration::from_millis(50);
/// How often it may begin with a base before that is no progress any more.
pub(crate) const FEED_FULL_SYNCS_MAX: u64 = 5;
/// How long it may stand still before it is given up. Longer than a journal's election and than the pause that a
/// stock replica makes between two attempts to connect.
pub(crate) const FEED_STALL_MAX: Duration = Duration::from_secs(60);
/// One answer of a server that is rebuilt at most. A base takes a while to be dropped or loaded.
pub(crate) const SERVER_DEADLINE: Duration = Duration::from_secs(20);
/// One answer of a server that is rebuilt at most, bytes. INFO and FUNCTION LIST of an empty server are a few KB.
pub(crate) const SERVER_ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// Fold: how long a scratch server may take until it answers.
pub(crate) const SCRATCH_START_DEADLINE: Duration = Duration::from_secs(30);
/// Fold: how often it is tried meanwhile.
pub(crate) const SCRATCH_POLL_EVERY: Duration = Duration::from_millis(20);
/// Fold: how long it may take to write its RDB. 30 minutes are 100 GB at 55 MB/s.
pub(crate) const SCRATCH_SAVE_DEADLINE: Duration = Duration::from_secs(1800);
/// Fold: how long it waits if no replica is live. A replica acknowledges every second, and its replay reports every second.
pub(crate) const LIVE_REPLICA_WAIT: Duration = Duration::from_secs(4);
/// Fold: until a live replica names the offset of its RDB. It may have to wait for another child of its own, and waits for further
/// replicas (`repl-diskless-sync-delay`).
pub(crate) const LIVE_ANSWER_DEADLINE: Duration = Duration::from_secs(300);
/// Fold: silence of a live replica after which it is given up. It sends newlines while it forks and bytes as it writes.
pub(crate) const LIVE_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Fold: silence of the journal after which a fold is given up.
pub(crate) const JOURNAL_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Fold: how often it is looked whether the scratch server is one for whoever writes the journal.
pub(crate) const FOLD_DOUBT_EVERY: Duration = Duration::from_secs(15);
/// Fold: how long it waits for the journal to commit the offset of a master's RDB. An election takes less.
pub(crate) const MASTER_COMMIT_WAIT: Duration = Duration::from_secs(2);
/// Fold: how long a journal without a quorum is waited for.
pub(crate) const FOLD_CONFIRM_DEADLINE: Duration = Duration::from_secs(30);
/// Fold: how often the tail is compared with the offset of a master's RDB.
pub(crate) const COMMIT_POLL_EVERY: Duration = Duration::from_millis(100);
/// Fold: how much of an RDB is read at once, bytes.
pub(crate) const RDB_READ_BYTES: usize = 64 * 1024;
/// Fold: how long it may take to make a base the journal's.
pub(crate) const COMMIT_DEADLINE: Duration = Duration::from_secs(60);
/// Small entries are gathered into writes of this size for a replica that is behind.
pub(crate) const LINK_BUFFER_BYTES: usize = 64 * 1024;
