//! What the journal says about itself, as types of this crate: nothing past its edge sees the wire's.

use redoubt_types::limits::HEARTBEAT_INTERVAL;
use redoubt_types::{
    Base, BootTime, Chain, ClusterId, Db, Epoch, HolderId, Lineage, NodeId, Offset, ReplId, RunId, WallTime,
};
use std::time::Duration;

/// Where a journal stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// End of the last whole group: what replicas follow.
    pub tail: Offset,
    /// Chain of the stream before the tail.
    pub tail_chain: Chain,
    /// End of the last admitted byte, fragments of an unfinished group included.
    pub pending_end: Offset,
    /// Chain of the stream before the pending end.
    pub pending_chain: Chain,
    /// Groups before the tail.
    pub groups: u64,
    /// The database selected at the tail.
    pub db: Db,
}

/// Which server process an epoch promotes, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The epoch.
    pub epoch: Epoch,
    /// The server's process.
    pub run_id: RunId,
    /// The tail at which it is promoted.
    pub at: Offset,
    /// What the server is, such as `redis 7.0.15`.
    pub server: String,
}

/// The state of the journal's writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The current epoch; `None` before the first.
    pub epoch: Option<Epoch>,
    /// Its holder.
    pub holder: Option<HolderId>,
    /// The holder's name, for people.
    pub holder_name: String,
    /// How long the lease lasts from a renewal.
    pub lease: Duration,
    /// The lease was given back.
    pub released: bool,
    /// The newest session record.
    pub session: Option<Session>,
    /// The lease's rest as the leader counts it; `None` from other nodes.
    pub lease_remaining: Option<Duration>,
    /// The holder's wall clock at its newest renewal (H10).
    pub renewed_wall: WallTime,
    /// Where clients reach the holder, `host:port`, if it said so.
    pub holder_address: Option<String>,
    /// The holder's wall clock when it asked for the epoch; zero if that is not known.
    pub since: WallTime,
}

impl Writer {
    /// Whether the present epoch's server is named by now: it serves, or is about to.
    pub fn serves(&self) -> bool {
        !self.released && self.session.as_ref().is_some_and(|s| Some(s.epoch) == self.epoch)
    }
}

/// A server with its proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    /// Its name, for people.
    pub name: String,
    /// Its process.
    pub holder: HolderId,
    /// Where clients reach it, `host:port`.
    pub address: String,
    /// What its server holds.
    pub offset: Offset,
    /// Why it can't take over; empty if it can.
    pub unfit: String,
    /// What its server is and understands, as of [`Session::server`].
    pub server: String,
    /// What its server has that the stream does not carry, each as `name=value`.
    pub settings: Vec<String>,
    /// Where it speaks Sentinel's protocol, `host:port`; empty if it does not.
    pub sentinel: String,
    /// Its stale-reads port, `host:port`; empty if it has none that other hosts can reach.
    pub stale_reads: String,
    /// Its unsafe settings, and other problems that don't keep it from serving. A sentence each.
    pub warnings: Vec<String>,
    /// Its server, while that is the master or a replica whose link is up.
    pub upstream: Option<crate::Upstream>,
}

impl Cell {
    /// [`Cell::unfit`] while the server loads a dataset. The operator tells such a cell from a hung one by this text.
    pub const LOADING: &str = "its server is loading its data";
}

/// What became of a writer, or of the base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalEvent {
    /// Counted from 1 since the journal began.
    pub number: u64,
    /// The writer's wall clock, as of its last renewal.
    pub at: WallTime,
    /// The writer's epoch; `None` before the first.
    pub epoch: Option<Epoch>,
    /// The journal's tail.
    pub offset: Offset,
    /// What happened.
    pub what: Happened,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// A cell became the writer.
    Acquired {
        /// Its name.
        cell: String,
        /// The writer before, if there was one.
        from: Option<String>,
        /// That one had given its lease back; else the lease had ended.
        given_back: bool,
    },
    /// The writer of this name gave its lease back.
    Released(String),
    /// The writer's server is about to serve.
    Serves {
        /// The writer's name.
        cell: String,
        /// What the server is.
        server: String,
        /// It served before, and goes on; else it was a replica until now.
        goes_on: bool,
    },
    /// There is a new base, of so many bytes.
    Base(u64),
    /// The journal began with the dataset of a server that served before.
    Adopted,
    /// What only a later version of the journal knows.
    Unknown,
}

/// A node's answer to where the journal stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The cluster.
    pub cluster: ClusterId,
    /// The answering node's name.
    pub node_name: String,
    /// The answering node's incarnation.
    pub node: NodeId,
    /// The journal's position.
    pub position: Position,
    /// A quorum vouched that no later position had been acknowledged when the question was asked.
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
    /// Whether the node holds its RDB.
    pub holds_base: bool,
}

/// The right to write, as of the acquisition's own place in the log: the tail is final for all earlier epochs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The new epoch.
    pub epoch: Epoch,
    /// The journal's position; the pending end is the tail.
    pub position: Position,
    /// The replids so far.
    pub lineage: Lineage,
    /// The newest session record, of an earlier epoch.
    pub session: Option<Session>,
    /// The previous holder's wall clock at its newest renewal (H10).
    pub previous_wall: WallTime,
    /// The previous holder's lease; zero if there was none.
    pub previous_lease: Duration,
    /// When the attempt that was granted was sent: the holder counts its lease from here.
    pub sent_at: BootTime,
}

/// What a node that read all it holds tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckFound {
    /// How far it is.
    Read {
        /// Bytes that were read so far.
        bytes: u64,
        /// Bytes that there are, as far as the node knows.
        of: u64,
    },
    /// Something is damaged, in a sentence.
    Damage(String),
    /// Something could not be checked, in a sentence.
    Unchecked(String),
    /// The journal's chain up to the offset that was asked for, counted from the node's disk.
    Chain(Chain),
}

/// A renewed lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// When the attempt that succeeded was sent: the holder counts its lease from here.
    pub sent_at: BootTime,
}

/// How far one replica of a replay is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// `host:port` as the replica announced it.
    pub address: String,
    /// What it acknowledged.
    pub acked: Offset,
    /// What was sent to it.
    pub sent: Offset,
    /// The replid that its link was opened under.
    pub replid: ReplId,
    /// `waiting`, `sync` until it has caught up with the tail, then `online`;
    /// [`crate::ADOPTING`] or [`crate::ADOPTED`] of a running server that is to become the journal's.
    pub state: String,
    /// Full syncs answered to this address since the replay started.
    pub full_syncs: u64,
}

/// Who a node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Its incarnation.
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

/// A voter of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its incarnation.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it listens, `host:port`.
    pub address: String,
}

/// How a node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Who it is.
    pub identity: NodeIdentity,
    /// `leader`, `follower`, `candidate`, `learner` or `not bootstrapped`.
    pub role: String,
    /// `host:port` of the leader, if known.
    pub leader: Option<String>,
    /// Where the journal stands, confirmed or not; `None` before bootstrap.
    pub description: Option<Description>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// Replicas as replays reported them lately: the replay's name, the report and its age.
    pub replicas: Vec<(String, ReplicaReport, Duration)>,
    /// Its disk.
    pub disk: DiskStatus,
    /// What it knows of folds; `None` if it does not lead.
    pub fold: Option<FoldStatus>,
    /// How each member is, as the leader sees it; empty from others.
    pub standings: Vec<MemberStanding>,
    /// Cells as they last told the leader, and how long ago; empty from others.
    pub cells: Vec<(Cell, Duration)>,
    /// Whoever reaches its address may do everything: it listens beyond its machine, and without TLS.
    pub is_open_to_all: bool,
    /// Unsafe settings that replays reported lately. Each sentence begins with the replay's name.
    pub replay_warnings: Vec<String>,
}

/// How a member is, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStanding {
    /// Who it is.
    pub member: Member,
    /// It has a vote; without, it learns.
    pub votes: bool,
    /// Entries of the log that it lacks, if that is known.
    pub lacks: Option<u64>,
    /// How long ago it last answered the leader, if it ever did.
    pub heard: Option<Duration>,
}

/// A member that has not answered its leader for so long is missing: several heartbeats.
const MISSING_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_mul(12);
/// A member that lacks so many entries of the log lags: more than is under way on a busy journal.
const LAGS_FROM: u64 = 5000;

/// In a word, how a member follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follows {
    /// It has what its leader has.
    Level,
    /// It answers, and lacks much of the log.
    Lags,
    /// It does not answer.
    Missing,
}

impl MemberStanding {
    /// How it follows.
    pub fn follows(&self) -> Follows {
        if self.heard.is_none_or(|heard| heard > MISSING_AFTER) {
            Follows::Missing
        } else if self.lacks.is_none_or(|lacks| lacks >= LAGS_FROM) {
            Follows::Lags
        } else {
            Follows::Level
        }
    }
}

/// What became of the turn to fold that a replay was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoldReport {
    /// It is not folding.
    Idle,
    /// It is; how far, in a sentence.
    Folding(String),
    /// The base is the journal's.
    Done,
    /// It came to nothing, and why.
    Failed(String),
}

/// What the leader knows of folds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldStatus {
    /// `idle`, `wanted`, `folding` or `failed`.
    pub state: String,
    /// The replay that folds, or did last.
    pub replay: String,
    /// How far it is, or why it failed.
    pub message: String,
    /// Bytes of the stream since the base.
    pub bytes_since_base: u64,
    /// Folds that failed one after the other.
    pub failures: u32,
    /// Live replicas that were found to differ from the journal, `host:port`.
    pub differing: Vec<String>,
}

/// How a node's disk is. Counts are since its process started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// `well`, `slow`, `low` (no room for data) or `full` (no room at all); empty if the node doesn't say.
    pub condition: String,
    /// Times that a file could not be read as it was written.
    pub rot_met: u64,
    /// Ranges of the log that were fetched from other nodes.
    pub ranges_repaired: u64,
    /// Copies of the vote or the identity that were made again from the other one.
    pub copies_mended: u64,
    /// Times that all files were read again.
    pub passes: u64,
}
