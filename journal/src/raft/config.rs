//! Defines a node's configuration and its errors.

use super::checkpoint::CheckpointEvery;
use crate::base::{CompactionThresholds, Retention};
use crate::limits::ConnectionLimits;
use crate::storage::{OpenError, Options};
use openraft::{Config, SnapshotPolicy};
use redoubt_archive::Archive;
use redoubt_env::files::is_out_of_space;
use redoubt_security::ClusterTls;
use redoubt_security::limits::PortOptions;
use redoubt_types::limits::{
    ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, GRPC_MESSAGE_BYTES_MAX, HEARTBEAT_INTERVAL,
    RAFT_BATCH_BYTES_MAX,
};
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of log entries in one AppendEntries. The log reader limits the bytes.
const RAFT_BATCH_ENTRIES_MAX: u64 = 512;

// A peer must be able to decode the log reader's largest batch, including its envelope.
const _: () = assert!(RAFT_BATCH_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX / 2);

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name.
    pub name: String,
    /// The `host:port` at which the node listens, and at which peers and clients reach it. The port must not be 0.
    pub address: String,
    /// The address and options of its metrics port.
    pub metrics: Option<redoubt_metrics::MetricsPort>,
    /// The `host:port` of other nodes of the cluster. A member needs them only if all the members that it knows have changed their address.
    /// A node that belongs to no cluster yet uses them in its readiness check, to find out whether the other nodes are down.
    pub peers: Vec<String>,
    /// Its data directory.
    pub dir: PathBuf,
    /// The storage options.
    pub storage: Options,
    /// The store for data that can be rebuilt.
    pub metadata: MetadataStore,
    /// The distance between two checkpoints. When the node starts, it replays at most this much of the log. The index, which maps offsets
    /// to log entries, covers twice this distance.
    pub checkpoint_every: CheckpointEvery,
    /// The thresholds for compaction, which apply while this node leads.
    pub fold_after: CompactionThresholds,
    /// The history that is kept for restores.
    pub retention: Retention,
    /// The archive of bases. If the node lacks a base, it asks the archive first, and then the other nodes.
    pub archive: Option<Archive>,
    /// Its certificate, and the certificates that it accepts.
    pub tls: ClusterTls,
    /// The options that all its ports share.
    pub ports: PortOptions,
    /// How many connections it admits.
    pub limits: ConnectionLimits,
}

/// The store for data that a node can rebuild from its editlogs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetadataStore {
    /// In sled, under `metadata/` in the data directory.
    #[default]
    Sled,
    /// In memory, so the node rebuilds the data at every start. Use this store if the data directory is not on the machine's own file
    /// system.
    Memory,
}

/// The reason why a node could not start or continue.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory can't be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Storage failed, and this process can't write any more.
    #[error("the storage failed and accepts no more writes: {0}")]
    Storage(String),
    /// Raft has stopped.
    #[error("Raft stopped: {0}")]
    Raft(String),
    /// Another process is running with this node's identity.
    #[error("{0}")]
    Twin(String),
    /// This version can't read the state at the log's beginning.
    #[error(
        "the log can't be opened: the summary of its trimmed part is damaged, or a newer release wrote it"
    )]
    Beginning,
    /// The bases can't be opened.
    #[error("the bases can't be opened: {0}")]
    Bases(std::io::Error),
    /// The address can't be listened on.
    #[error("can't listen on {address}: {source}. Choose a free port and an address of this machine")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        source: std::io::Error,
    },
    /// A certificate or a related file can't be used.
    #[error("TLS can't be used: {0}")]
    Tls(std::io::Error),
    /// The gRPC server ended with an error.
    #[error("the gRPC server stopped: {0}")]
    Server(String),
}

impl NodeError {
    /// Whether the node failed only for lack of disk space.
    pub fn is_for_want_of_space(&self) -> bool {
        match self {
            NodeError::Open(e) => e.is_out_of_space(),
            NodeError::Bases(e) => is_out_of_space(e.kind()),
            _ => false,
        }
    }
}

/// The reason why this node did not apply a proposal. After any error except `NotLeader`, other nodes may still apply the proposal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The node has no cluster yet.
    #[error(
        "the node belongs to no cluster yet: bootstrap it only if all nodes are new; if it lost its data, run `redoubt member replace`"
    )]
    NotBootstrapped,
    /// Another node leads, or none does.
    #[error("this node is not the leader")]
    NotLeader {
        /// `host:port` of the leader, if known.
        leader: Option<String>,
    },
    /// Too few nodes have disk space for data.
    #[error("the disks of the journal's nodes are full: fewer than a majority have space for data")]
    NoRoom,
    /// The journal has used up its disk quota.
    #[error("the journal has reached its disk quota of {bytes} bytes")]
    OverQuota {
        /// The quota.
        bytes: u64,
    },
    /// There is no quorum, or the leader has not yet applied an entry of its own term.
    #[error("temporarily unavailable: {0}")]
    NotReady(String),
}

pub(crate) fn raft_config(cluster: &str, is_named: bool) -> Result<Config, openraft::ConfigError> {
    let ms = |d: Duration| d.as_millis() as u64;
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: ms(HEARTBEAT_INTERVAL),
        // A named journal (any journal other than `default`) runs without openraft's timer (the ticker). For such a journal, this value
        // only sets the deadline of a vote request.
        election_timeout_min: if is_named {
            ms(ELECTION_TIMEOUT_MAX) - 1
        } else {
            ms(ELECTION_TIMEOUT_MIN)
        },
        election_timeout_max: ms(ELECTION_TIMEOUT_MAX),
        // Named journals do not use openraft's ticker. They share one heartbeat instead (`election/heartbeat.rs`).
        enable_tick: !is_named,
        max_payload_entries: RAFT_BATCH_ENTRIES_MAX,
        max_append_entries: Some(RAFT_BATCH_ENTRIES_MAX),
        // A node that was cut off must not raise the term when it comes back.
        enable_pre_vote: Some(true),
        // After a restart, a former leader may have applied fewer entries than it had acknowledged. It must therefore win a new election
        // before it leads again. The first entry of its new term then follows all acknowledged entries (H1, H8).
        enable_leader_restore: Some(redoubt_env::planted::on("h08_leader_restored")),
        // The Raft log holds the journal's data, so no entry is removed before a base (an RDB snapshot) covers the entry. A Raft snapshot
        // is not a base: it holds the journal's state at the point where the trimmed log begins. The node builds a Raft snapshot only to
        // trim the log (`base/trim.rs`), and then removes all entries before that point.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        ..Config::default()
    }
    .validate()
}
