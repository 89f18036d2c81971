//! Defines the types that describe the journal and its nodes. Callers of this crate see these, never the protobuf types.

use redoubt_types::limits::HEARTBEAT_INTERVAL;
use redoubt_types::{
    Base, BootTime, CellDetails, Chain, ClusterId, Epoch, HolderId, Lineage, NodeId, Offset, Position,
    ReplId, Session, Vitals, WallTime,
};
use std::time::Duration;

/// The state of the journal's writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The current epoch; `None` before the first.
    pub epoch: Option<Epoch>,
    /// Its holder.
    pub holder: Option<HolderId>,
    /// The holder's human-readable name.
    pub holder_name: String,
    /// How long the lease lasts from a renewal.
    pub lease: Duration,
    /// Whether the lease was released.
    pub released: bool,
    /// The newest session record.
    pub session: Option<Session>,
    /// The remaining lease time by the leader's clock. `None` from other nodes.
    pub lease_remaining: Option<Duration>,
    /// The holder's wall clock at its newest renewal (H10).
    pub renewed_wall: WallTime,
    /// The `host:port` at which clients reach the holder, if it gave one.
    pub holder_address: Option<String>,
    /// The holder's wall clock when it asked for the epoch; zero if that is not known.
    pub since: WallTime,
}

impl Writer {
    /// Whether the writer of the current epoch has recorded its session and still has not released its lease. If so, the writer's server is
    /// serving clients, or is about to.
    pub fn serves(&self) -> bool {
        !self.released && self.session.as_ref().is_some_and(|s| Some(s.epoch) == self.epoch)
    }
}

/// A server with its proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Its human-readable name.
    pub name: String,
    /// The holder id of its proxy process.
    pub holder: HolderId,
    /// Where clients reach it, `host:port`.
    pub address: String,
    /// Its server's offset.
    pub offset: Offset,
    /// The reason why this cell can't take over as the master. Empty if it can.
    pub unfit: String,
    /// Its server's product, version and capabilities, in the format of [`Session::server`].
    pub server: String,
    /// The server's settings that are not replicated through the stream, each as `name=value`.
    pub settings: Vec<String>,
    /// The `host:port` at which it serves the Sentinel protocol; empty if it does not.
    pub sentinel: String,
    /// Its stale-reads port, `host:port`; empty if it has none that other hosts can reach.
    pub stale_reads: String,
    /// Its TLS port for clients, `host:port`; empty if it has none that other hosts can reach.
    pub tls_address: String,
    /// The TLS counterpart of [`Cell::sentinel`].
    pub tls_sentinel: String,
    /// The TLS counterpart of [`Cell::stale_reads`].
    pub tls_stale_reads: String,
    /// Its codes, clocks and warnings.
    pub details: CellDetails,
    /// The cell's server. It is set only while that server is the master, or is a replica whose replication link is up.
    pub upstream: Option<Upstream>,
}

impl Cell {
    /// The value of [`Cell::unfit`] while the server loads a dataset.
    pub const LOADING: &str = "its server is loading its data";
}

/// An event in the history of the journal's writers and bases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEvent {
    /// The event's sequence number. The journal's first event is 1.
    pub number: u64,
    /// The writer's wall-clock time when it last renewed its lease.
    pub at: WallTime,
    /// The writer's epoch; `None` before the first.
    pub epoch: Option<Epoch>,
    /// The journal's tail.
    pub offset: Offset,
    /// The kind of event, with its details.
    pub what: EventKind,
}

/// The kind of an event, with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A cell became the writer.
    Acquired {
        /// Its name.
        cell: String,
        /// The previous writer, if there was one.
        from: Option<String>,
        /// Whether the previous writer had released its lease. Otherwise the lease had expired.
        given_back: bool,
    },
    /// The writer released its lease. The string is the writer's name.
    Released(String),
    /// The writer's server is about to serve.
    Serves {
        /// The writer's name.
        cell: String,
        /// The server's product and version.
        server: String,
        /// Whether the server was already the master. Otherwise it was a replica until now.
        goes_on: bool,
    },
    /// A new base was committed. The number is its size in bytes.
    Base(u64),
    /// The journal began with the dataset of an existing server.
    Adopted,
    /// An event from a newer version of the journal, which this client does not recognize.
    Unknown,
}

/// One node's description of the journal's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The cluster.
    pub cluster: ClusterId,
    /// The responding node's name.
    pub node_name: String,
    /// The responding node's id.
    pub node: NodeId,
    /// The journal's position.
    pub position: Position,
    /// Whether a quorum confirmed that the position includes everything that was acknowledged before the request.
    pub confirmed: bool,
    /// The replids so far.
    pub lineage: Lineage,
    /// The writer.
    pub writer: Writer,
    /// `host:port` of the leader, if known.
    pub leader: Option<String>,
    /// The first offset that the node holds.
    pub beginning: Offset,
    /// The journal's base, as the node knows it; `None` before the first.
    pub base: Option<Base>,
    /// Whether the node holds the RDB file of that base.
    pub holds_base: bool,
}

/// The right to write. The fields describe the journal at the log entry that granted the new epoch. After that entry, no writer of an
/// earlier epoch can append to the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The new epoch.
    pub epoch: Epoch,
    /// The journal's position. Its `pending_end` equals its `tail`.
    pub position: Position,
    /// The replids so far.
    pub lineage: Lineage,
    /// The newest session record. It belongs to an earlier epoch.
    pub session: Option<Session>,
    /// The previous holder's wall clock at its newest renewal (H10).
    pub previous_wall: WallTime,
    /// The previous holder's lease; zero if there was none.
    pub previous_lease: Duration,
    /// The time when the client sent the request that was granted. The holder's lease starts at this time.
    pub sent_at: BootTime,
}

/// One finding of a node that verifies its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckFound {
    /// The progress of the check.
    Read {
        /// The bytes read so far.
        bytes: u64,
        /// The total bytes to read, as far as the node knows.
        of: u64,
    },
    /// A sentence that describes damage.
    Damage(String),
    /// A sentence that describes data that could not be checked.
    Unchecked(String),
    /// The journal's chain up to the requested offset, computed from the node's disk.
    Chain(Chain),
}

/// A renewed lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The time when the client sent the renewal that succeeded. The holder's lease starts again at this time.
    pub sent_at: BootTime,
}

/// The progress of one replica, as reported by the replay (the process that feeds the replica from the journal).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// `host:port` as the replica announced it.
    pub address: String,
    /// The offset that it has acknowledged.
    pub acked: Offset,
    /// The end of the bytes sent to it.
    pub sent: Offset,
    /// The replid that its link was opened under.
    pub replid: ReplId,
    /// The replica's state. It is `waiting` at first, then `sync` until the replica has caught up with the tail, then `online`. For a
    /// running server that is being adopted, the state is [`crate::ADOPTING`] or [`crate::ADOPTED`].
    pub state: String,
    /// The number of full syncs sent to this address since the replay started.
    pub full_syncs: u64,
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Its node id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it listens, `host:port`.
    pub address: String,
    /// Its cluster; `None` before bootstrap.
    pub cluster: Option<ClusterId>,
    /// The version of its program.
    pub version: String,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it listens, `host:port`.
    pub address: String,
}

impl From<NodeIdentity> for Member {
    fn from(identity: NodeIdentity) -> Self {
        Member {
            node: identity.node,
            name: identity.name,
            address: identity.address,
        }
    }
}

/// The status of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its identity.
    pub identity: NodeIdentity,
    /// `leader`, `follower`, `candidate`, `learner` or `not bootstrapped`.
    pub role: String,
    /// `host:port` of the leader, if known.
    pub leader: Option<String>,
    /// The journal's state, which a quorum may not have confirmed; `None` before bootstrap.
    pub description: Option<Description>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// Recent reports about replicas: the replay's name, the report and its age.
    pub replicas: Vec<(String, ReplicaReport, Duration)>,
    /// Its disk.
    pub disk: DiskStatus,
    /// The state of compaction; `None` unless the node is the leader.
    pub compaction: Option<CompactionStatus>,
    /// The leader's view of each member. Empty unless this node is the leader.
    pub standings: Vec<MemberStanding>,
    /// Each cell's last report to the leader, with the report's age. Empty unless this node is the leader.
    pub cells: Vec<(Cell, Duration)>,
    /// Whether the node accepts connections from other machines without TLS. Anyone who can reach the node then has full access.
    pub is_open_to_all: bool,
    /// Its measurements and warnings. They are empty if the node has no copy of the journal.
    pub vitals: Vitals,
}

/// The leader's view of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStanding {
    /// The member.
    pub member: Member,
    /// Whether it is a voter. Otherwise it is a learner.
    pub votes: bool,
    /// The number of log entries that it lacks, if that is known.
    pub lacks: Option<u64>,
    /// The time since its last response to the leader, if it ever responded.
    pub heard: Option<Duration>,
}

/// A member counts as missing after this long without a response to the leader.
const MISSING_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_mul(12);
/// A member counts as lagging when it lacks at least this many log entries. A healthy member lacks only the entries that are in transit.
/// Even in a busy journal, the number of entries in transit stays below this threshold.
const LAG_ENTRIES_MIN: u64 = 5000;

/// How well a member follows the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follows {
    /// It is up to date.
    Level,
    /// It responds, but lacks many entries.
    Lags,
    /// It does not respond.
    Missing,
}

impl MemberStanding {
    /// Returns how well the member follows the leader.
    pub fn follows(&self) -> Follows {
        if self.heard.is_none_or(|heard| heard > MISSING_AFTER) {
            Follows::Missing
        } else if self.lacks.is_none_or(|lacks| lacks >= LAG_ENTRIES_MIN) {
            Follows::Lags
        } else {
            Follows::Level
        }
    }
}

/// A replay's report on its compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionReport {
    /// The replay is not compacting.
    Idle,
    /// The replay is compacting. The text describes the progress.
    Running(String),
    /// The new base is committed.
    Done,
    /// The compaction failed, for this reason.
    Failed(String),
}

/// The leader's view of compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionStatus {
    /// `idle`, `wanted`, `folding` or `failed`.
    pub state: String,
    /// The replay that is compacting, or that compacted last.
    pub replay: String,
    /// The progress, or the reason for the failure.
    pub message: String,
    /// Bytes of the stream since the base.
    pub bytes_since_base: u64,
    /// The number of consecutive failed compactions.
    pub failures: u32,
    /// Live replicas that were found to differ from the journal, `host:port`.
    pub differing: Vec<String>,
}

/// The state of a node's disk. The counters start at zero when the node's process starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// `well`, `slow`, `low` (no space for data) or `full` (no space at all); empty if the node doesn't report it.
    pub condition: String,
    /// How often the node found corruption in a file.
    pub rot_met: u64,
    /// The number of log ranges that were fetched from other nodes.
    pub ranges_repaired: u64,
    /// How often a copy of the vote or the identity was restored from the other copy.
    pub copies_mended: u64,
    /// The number of complete scrubs.
    pub passes: u64,
}

/// Describes a cell's Redis server, and how the cell's proxy connects to that server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstream {
    /// The proxy's setting `upstream`: `host:port` or `unix:PATH`.
    pub address: String,
    /// Whether the proxy uses TLS at this address.
    pub is_tls: bool,
    /// The proxy's [`crate::own_network`].
    pub network: String,
    /// The host that the cell advertises.
    pub cell_host: String,
    /// Whether the server is the journal's master. Otherwise it is a replica.
    pub is_master: bool,
}
