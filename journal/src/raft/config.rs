//! What a node is told, and what can go wrong.

use super::checkpoint::CheckpointEvery;
use crate::base::{FoldAfter, Retention};
use crate::segment::{MapMetadata, Metadata, OpenError, Options, SledMetadata};
use crate::server::ConnectionLimits;
use openraft::{Config, SnapshotPolicy};
use redoubt_archive::Archive;
use redoubt_env::files::is_no_room;
use redoubt_security::ClusterTls;
use redoubt_security::limits::PortOptions;
use redoubt_types::limits::{
    ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, GRPC_MESSAGE_BYTES_MAX, HEARTBEAT_INTERVAL,
    RAFT_BATCH_BYTES_MAX,
};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Log entries in one AppendEntries at most; bytes are bounded by what the log reader returns.
const RAFT_BATCH_ENTRIES_MAX: u64 = 512;

// A batch that the log reader bounds, with its envelope, must be one that a peer decodes.
const _: () = assert!(RAFT_BATCH_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX / 2);

/// What a node is told at start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Its label.
    pub name: String,
    /// Where it listens, and peers and clients reach it: `host:port`, no port 0.
    pub address: String,
    /// Where monitoring may read its metrics, `host:port`.
    pub metrics: Option<redoubt_metrics::Place>,
    /// `host:port` of other nodes of its cluster, for when those that it knows can't be found where they were. It needs none as long as
    /// one of them listens where it did.
    pub peers: Vec<String>,
    /// Its data directory.
    pub dir: PathBuf,
    /// How it stores.
    pub storage: Options,
    /// Where it keeps what can be rebuilt.
    pub metadata: MetadataStore,
    /// How much of the log lies between two checkpoints: what a start replays at most, and what the index holds twice.
    pub checkpoint_every: CheckpointEvery,
    /// When a fold is due, while this node leads.
    pub fold_after: FoldAfter,
    /// What is kept for a restore to the past.
    pub retention: Retention,
    /// Where it gets a base that it lacks, if it is there, before it asks the other nodes.
    pub archive: Option<Archive>,
    /// What it shows to others, and whom it takes.
    pub tls: ClusterTls,
    /// What its ports share.
    pub ports: PortOptions,
    /// How many connections it admits.
    pub limits: ConnectionLimits,
}

/// Where a node keeps what can be rebuilt from its segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetadataStore {
    /// In sled, under `metadata/` in the data directory.
    #[default]
    Sled,
    /// Nowhere: every start rebuilds it. For a data directory that is not on the machine's own file system.
    Memory,
}

/// Why a node could not start or go on.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory can't be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Storage failed: final for this process.
    #[error("storage failed, nothing is written any more: {0}")]
    Storage(String),
    /// Raft stopped.
    #[error("Raft stopped: {0}")]
    Raft(String),
    /// Another process acts for the same node.
    #[error("{0}")]
    Twin(String),
    /// What the log begins behind is not readable by this version.
    #[error("the state that the log begins behind is of another version, or no state")]
    Beginning,
    /// The bases can't be opened.
    #[error("the bases can't be opened: {0}")]
    Bases(std::io::Error),
    /// The address can't be listened on.
    #[error("can't listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// What went wrong.
        source: std::io::Error,
    },
    /// A certificate, or what belongs to it, can't be used.
    #[error("TLS can't be used: {0}")]
    Tls(std::io::Error),
    /// The server ended by an error.
    #[error("the gRPC server ended: {0}")]
    Server(String),
}

impl NodeError {
    /// Whether the node could start if there was room on its disk.
    pub fn is_for_want_of_room(&self) -> bool {
        match self {
            NodeError::Open(e) => e.is_for_want_of_room(),
            NodeError::Bases(e) => is_no_room(e.kind()),
            _ => false,
        }
    }
}

/// Why a proposal was not applied here. Whether it is applied elsewhere is unknown for all but `NotLeader`.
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
    /// Too few nodes have room on their disks for data.
    #[error("the disks of the journal's nodes are full: fewer than a majority have room for data")]
    NoRoom,
    /// The journal has used up its disk quota.
    #[error("the journal has reached its disk quota of {bytes} bytes")]
    OverQuota {
        /// The quota.
        bytes: u64,
    },
    /// No quorum, or the leader has not caught up with its own term yet.
    #[error("not now: {0}")]
    NotReady(String),
}

pub(super) fn open_metadata(config: &NodeConfig) -> Arc<dyn Metadata> {
    match config.metadata {
        MetadataStore::Memory => Arc::new(MapMetadata::default()),
        MetadataStore::Sled => Arc::new(SledMetadata::new(&config.dir.join("metadata"))),
    }
}

pub(super) fn raft_config(cluster: &str, is_named: bool) -> Result<Config, openraft::ConfigError> {
    let ms = |d: Duration| d.as_millis() as u64;
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: ms(HEARTBEAT_INTERVAL),
        // Without the ticker this is only the deadline of a vote.
        election_timeout_min: if is_named {
            ms(ELECTION_TIMEOUT_MAX) - 1
        } else {
            ms(ELECTION_TIMEOUT_MIN)
        },
        election_timeout_max: ms(ELECTION_TIMEOUT_MAX),
        // See `pulse.rs`.
        enable_tick: !is_named,
        max_payload_entries: RAFT_BATCH_ENTRIES_MAX,
        max_append_entries: Some(RAFT_BATCH_ENTRIES_MAX),
        // A node that was cut off must not raise the term when it comes back.
        enable_pre_vote: Some(true),
        // A node that led before it was restarted has applied less than it acknowledged: it must be elected again,
        // in a term whose first entry stands behind all of that (H1, H8).
        enable_leader_restore: Some(redoubt_env::planted::on("h08_leader_restored")),
        // The log is the journal: nothing of it goes before a base covers it. A snapshot is what the log begins behind, and is built
        // only then (`trim.rs`): all that it covers goes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        ..Config::default()
    }
    .validate()
}
