//! Defines the configuration of a node and of each of its copies, and the errors that end a node.

use crate::compaction::{CompactionThresholds, Retention};
use crate::limits::ConnectionLimits;
use crate::raft::{CheckpointEvery, Peers};
use crate::space::budget::DiskNeeds;
use crate::storage::{MapMetadata, Metadata, OpenError, Options, metadata_at};
use redoubt_archive::Archive;
use redoubt_env::Env;
use redoubt_env::files::is_out_of_space;
use redoubt_security::ClusterTls;
use redoubt_security::limits::PortOptions;
use redoubt_types::{JournalName, Zone};
use std::path::PathBuf;
use std::sync::Arc;

/// An empty file of this name in the data directory keeps a node closed whose disk was reverted.
pub(crate) const REVERTED_MARK: &str = "reverted";
/// The default size of a named journal's editlogs. Even an empty journal takes the disk space of four editlogs.
const NAMED_EDITLOG_BYTES: u32 = 4 * 1024 * 1024;

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's name.
    pub name: String,
    /// The `host:port` at which peers and clients reach the node. The port must not be 0.
    pub address: String,
    /// The address to listen on, if that is not `address`.
    pub listen: Option<String>,
    /// The node's zone, and whether the node moves leaders to the serving cell.
    pub placement: Placement,
    /// The number of threads over which the node spreads its named journals. With 1, they share the thread that polls the node. That thread
    /// always runs the port and the journal `default`.
    pub threads: usize,
    /// The address and options of its metrics port.
    pub metrics: Option<redoubt_metrics::MetricsPort>,
    /// The `host:port` of other nodes of the cluster. A member needs them only if all the members that it knows have changed their address.
    /// A node that belongs to no cluster yet uses them in its readiness check, to find out whether the other nodes are down.
    pub peers: Vec<String>,
    /// Its data directory.
    pub dir: PathBuf,
    /// The storage options.
    pub storage: Options,
    /// The size of the named journals' editlogs. The default is 4 MiB, or the size in `storage` if that is less.
    pub named_editlog_bytes: Option<u32>,
    /// The store for data that can be rebuilt.
    pub metadata: MetadataStore,
    /// The distance between two checkpoints. When the node starts, it replays at most this much of the log. The index, which maps offsets
    /// to log entries, covers twice this distance.
    pub checkpoint_every: CheckpointEvery,
    /// The thresholds for compaction, which apply while this node leads.
    pub compact_after: CompactionThresholds,
    /// Whether a compaction is also due when the stream costs more to replay than the base costs to load.
    pub compacts_by_cost: bool,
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
    /// The nodes of the other region, for journals that have a mirror or are one.
    pub remote_endpoints: Vec<String>,
    /// The authority of those nodes, and a certificate that it has signed. By default the node uses its own.
    pub remote_tls: ClusterTls,
}

impl NodeConfig {
    /// Returns the configuration of a node on one thread, with a default for each other field.
    pub fn new(name: String, address: String, dir: PathBuf) -> Self {
        NodeConfig {
            name,
            address,
            listen: None,
            placement: Placement::default(),
            threads: 1,
            metrics: None,
            peers: Vec::new(),
            dir,
            storage: Options::default(),
            named_editlog_bytes: None,
            metadata: MetadataStore::default(),
            checkpoint_every: CheckpointEvery::default(),
            compact_after: CompactionThresholds::default(),
            compacts_by_cost: false,
            retention: Retention::default(),
            archive: None,
            tls: ClusterTls::default(),
            ports: PortOptions::default(),
            limits: ConnectionLimits::default(),
            remote_endpoints: Vec::new(),
            remote_tls: ClusterTls::default(),
        }
    }

    /// Returns the storage options of the named journals.
    pub(crate) fn named_storage(&self) -> Options {
        let default = self.storage;
        let editlog = self
            .named_editlog_bytes
            .unwrap_or(default.editlog_bytes.min(NAMED_EDITLOG_BYTES));
        Options {
            editlog_bytes: editlog,
            reserve_bytes: default.reserve_bytes.min(2 * u64::from(editlog)),
            // A trim removes only whole files, so a journal needs small files to stay within its quota.
            merge_bytes: default.merge_bytes.min(editlog.into()),
            ..default
        }
    }
}

/// A node's zone, and whether the node moves leaders. A node without a zone moves no leaders.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The node's zone.
    pub zone: Option<Zone>,
    /// Whether the node keeps its leaderships although another node is nearer to the serving cell.
    pub is_off: bool,
}

impl Placement {
    /// Returns the node's zone, unless the placement is off.
    pub(crate) fn active_zone(&self) -> Option<&Zone> {
        self.zone.as_ref().filter(|_| !self.is_off)
    }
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
    pub(crate) fn is_for_want_of_space(&self) -> bool {
        match self {
            NodeError::Open(e) => e.is_out_of_space(),
            NodeError::Bases(e) => is_out_of_space(e.kind()),
            _ => false,
        }
    }
}

/// The identity of a named journal (any journal except `default`), and the resources that all named journals on this node share.
#[derive(Clone)]
pub(crate) struct NamedJournal {
    pub(crate) name: JournalName,
    pub(crate) number: u64,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) peers: Peers,
}

/// The configuration of a node's copy of one journal.
#[derive(Clone)]
pub(crate) struct CopyConfig {
    pub(crate) env: Env,
    pub(crate) config: NodeConfig,
    /// `None` for the journal `default`.
    pub(crate) named: Option<NamedJournal>,
    pub(crate) disk_needs: DiskNeeds,
}

impl CopyConfig {
    pub(crate) fn for_default_journal(env: Env, config: NodeConfig) -> Self {
        CopyConfig {
            env,
            config,
            named: None,
            disk_needs: DiskNeeds::default(),
        }
    }

    pub(crate) fn metadata(&self) -> Arc<dyn Metadata> {
        match (&self.named, self.config.metadata) {
            (Some(named), _) => named.metadata.clone(),
            (None, MetadataStore::Memory) => Arc::new(MapMetadata::default()),
            (None, MetadataStore::Sled) => metadata_at(&self.config.dir.join("metadata")),
        }
    }
}
