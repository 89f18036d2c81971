//! One node's copy of one journal: its storage, its identity, and Raft once it belongs to a cluster.

use super::addresses::Addresses;
use super::checkpoint::{Checkpoint, began_as};
use super::condition::Conditions;
use super::config::{NodeConfig, NodeError, ProposeError, raft_config};
use super::log_store::LogStore;
use super::machine::{JournalState, Machine, Progress};
use super::network::{Network, meant_for};
use super::open::{CopyConfig, Directory, Named};
use super::outlook::DiskNeeds;
use super::pages::Pages;
use super::peers::Peers;
use super::proposal::forward;
use super::pulse::Pulse;
use super::repair::fetched;
use super::types::{Data, Peer, TypeConfig, log_id_from_disk};
use super::usage::Usage;
use crate::append::{Command, Genesis, IndexEntry, Seek};
use crate::base::{BaseStore, Turns};
use crate::catalog::{Catalog, DEFAULT_NUMBER};
use crate::segment::{
    Checked, ClusterMembershipSeed, DiskTally, Identity, LogId, LogRecord, ReadError, Recovered, Rot, Storage,
};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use redoubt_env::{Env, Task};
use redoubt_proto::v1;
use redoubt_types::limits::RAFT_BATCH_BYTES_MAX;
use redoubt_types::{JournalName, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

pub(super) type Raft = openraft::Raft<TypeConfig, Machine>;

/// How often a node checks whether the journal's genesis must still be proposed.
const GENESIS_EVERY: Duration = Duration::from_millis(100);

/// The message of a node whose Raft start was interrupted.
const START_CUT: &str = "its start was cut short; started again, this node goes on from its disk";

/// A guard that is dropped if Raft's start fails or is cancelled. The node must then end, because the interrupted Raft may have voted. A
/// second start in this process would load the earlier vote, and could vote again in the same term (H5).
struct Unfinished<'a>(&'a watch::Sender<bool>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// A node of the journal.
pub struct Node {
    env: Env,
    config: NodeConfig,
    journal: JournalName,
    /// `None` for the journal `default`.
    pub(super) named: Option<Named>,
    pub(super) pulse: Mutex<Pulse>,
    /// Whether the upkeep tasks may sleep.
    pub(super) quiet: watch::Sender<bool>,
    pub(super) usage: Mutex<Usage>,
    pub(super) disk_needs: DiskNeeds,
    pub(super) storage: Storage,
    /// The disk conditions that followers have reported to this node as leader.
    pub(super) conditions: Conditions,
    /// The members' current addresses.
    pub(super) addresses: Addresses,
    /// A random number that identifies this run of the node.
    pub(super) life: u64,
    /// The reason why this process must stop acting as the node.
    ends: watch::Sender<Option<String>>,
    recovered: Recovered,
    identity: Mutex<Identity>,
    pub(super) machine: Machine,
    /// The older parts of the index.
    pub(super) pages: Pages,
    peers: Peers,
    pub(super) bases: BaseStore,
    turns: Mutex<Turns>,
    raft: watch::Sender<Option<Raft>>,
    bootstrapping: tokio::sync::Mutex<()>,
    /// Whether Raft's start was interrupted: see [`Unfinished`].
    start_cut: watch::Sender<bool>,
    genesis: Mutex<Option<Task<()>>>,
    stewards: Mutex<Vec<Task<()>>>,
}

impl Node {
    /// Opens the data directory, and starts Raft if the node belongs to a cluster.
    ///
    /// # Errors
    /// When the directory is locked, damaged below what is known durable, or of an unknown format.
    pub async fn open(env: Env, config: NodeConfig) -> Result<Arc<Node>, NodeError> {
        let copy = CopyConfig::of_default(env, config);
        let directory = copy.open_directory()?;
        Node::start(copy, directory).await
    }

    /// The part of [`Node::open`] that does not block.
    pub(crate) async fn start(copy: CopyConfig, directory: Directory) -> Result<Arc<Node>, NodeError> {
        let CopyConfig {
            env,
            config,
            named,
            disk_needs,
        } = copy;
        let Directory {
            storage,
            recovered,
            bases,
        } = directory;
        let every = config.checkpoint_every;
        let committed = recovered.committed.as_ref().map(log_id_from_disk);
        let beginning = match &recovered.beginning {
            None => None,
            Some(bytes) => Some(Checkpoint::decode(bytes).ok_or(NodeError::Beginning)?),
        };
        let began_as = began_as(beginning.as_ref(), &storage).await;
        let checkpoint = began_as.and_then(|c| Checkpoint::newest(&storage, committed, c));
        let state = JournalState::from(checkpoint.or_else(|| beginning.clone()), every, &env);
        let node = Arc::new(Node {
            machine: Machine::new(env.clone(), storage.clone(), state, beginning),
            pages: Pages::new(env.clone(), storage.clone(), every),
            peers: named
                .as_ref()
                .map_or_else(|| Peers::new(env.clone()), |named| named.peers.clone()),
            journal: named.as_ref().map(|named| named.name.clone()).unwrap_or_default(),
            named,
            disk_needs,
            pulse: Mutex::default(),
            quiet: watch::Sender::new(false),
            usage: Mutex::default(),
            bases,
            turns: Mutex::default(),
            identity: Mutex::new(recovered.identity.clone()),
            raft: watch::Sender::new(None),
            bootstrapping: tokio::sync::Mutex::new(()),
            start_cut: watch::Sender::new(false),
            genesis: Mutex::new(None),
            stewards: Mutex::default(),
            conditions: Conditions::default(),
            addresses: Addresses::default(),
            life: env.random_nonzero(),
            ends: watch::Sender::new(None),
            env,
            config,
            storage,
            recovered,
        });
        let steward = node.env.spawn(Node::look_after(Arc::downgrade(&node)));
        let bases = node.env.spawn(Node::keep_bases(Arc::downgrade(&node)));
        let scrub = node.env.spawn(Node::scrub_bases(Arc::downgrade(&node)));
        let room = node.env.spawn(Node::keep_room(Arc::downgrade(&node)));
        let acquainted = node.env.spawn(Node::keep_acquainted(Arc::downgrade(&node)));
        let stewards = vec![steward, bases, scrub, room, acquainted];
        *node.stewards.lock().unwrap_or_else(PoisonError::into_inner) = stewards;
        let seed = node.identity().cluster.clone();
        if let Some(seed) = seed {
            node.start_raft(&seed).await?;
        }
        Ok(node)
    }

    /// The node's configuration.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The journal that this is a copy of.
    pub fn journal(&self) -> &JournalName {
        &self.journal
    }

    pub(super) fn number(&self) -> u64 {
        self.named.as_ref().map_or(DEFAULT_NUMBER, |named| named.number)
    }

    /// Subscribes to the changes of this node's catalog.
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.machine.catalog.subscribe()
    }

    /// The environment.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The leader's schedule of compactions.
    pub fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its identity.
    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the journal's state on this node. Never hold the guard across an await.
    pub fn state(&self) -> MutexGuard<'_, JournalState> {
        self.machine.state()
    }

    /// Subscribes to the changes of the tail and the lineage on this node.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.machine.progress()
    }

    /// Subscribes to the changes of the writer and its session. Appends and renewals don't count as changes.
    pub fn writer_changes(&self) -> watch::Receiver<super::WriterSummary> {
        self.machine.writer.subscribe()
    }

    /// Reads log records of `start..end`: as many as fit in `max_bytes`, but at least one.
    ///
    /// # Errors
    /// When a record is damaged on this node's disk, or can't be read.
    pub async fn records(&self, start: u64, end: u64, max_bytes: u64) -> Result<Vec<LogRecord>, ReadError> {
        self.storage.read(start, end, max_bytes).await
    }

    /// Returns up to `most` admitted entries of whole transactions, starting at `seek`. The list is empty if the journal has none there
    /// yet.
    ///
    /// # Errors
    /// When the index must be rebuilt from records that can't be read.
    pub async fn index(&self, seek: Seek, most: usize) -> Result<Vec<IndexEntry>, ReadError> {
        self.pages.read(&self.machine, seek, most).await
    }

    /// The id of the last record, durable or not.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        self.storage.last_log_id()
    }

    /// Returns records of `first..end` for a peer that lacks them.
    pub(super) async fn fetch(&self, first: u64, end: u64) -> Result<v1::RaftFetchResponse, String> {
        // Get the commit before the records, so that the records below it are certainly the committed ones.
        let committed_end = self.progress().borrow().applied_end;
        let before = first.checked_sub(1).and_then(|i| self.storage.log_id_at(i));
        let records = self.records(first, end, RAFT_BATCH_BYTES_MAX as u64).await;
        let last = self.last_log_id();
        fetched(records.map_err(|e| e.to_string())?, before, last, committed_end)
    }

    /// The counts of disk faults since the node was opened.
    pub fn tally(&self) -> DiskTally {
        self.storage.tally()
    }

    /// Returns the total size of the log's files.
    ///
    /// # Errors
    /// When they can't be listed.
    pub fn log_bytes(&self) -> std::io::Result<u64> {
        self.storage.bytes()
    }

    /// Rereads and verifies all files, by [`Storage::check`].
    pub fn check(&self, pace: &mut dyn FnMut(u64) -> bool) -> Checked {
        self.storage.check(pace)
    }

    /// Becomes `Some` with the first damage that is found on this node's disk.
    pub(super) fn rot(&self) -> watch::Receiver<Option<Rot>> {
        self.storage.rot()
    }

    /// Whether corruption is the disk's only fault. A repair can fix that, so the node need not end for good.
    pub fn can_be_repaired(&self) -> bool {
        self.storage.rot().borrow().is_some() && self.storage.failed().borrow().is_none()
    }

    /// Waits until the node can't continue. The caller must then end it.
    pub async fn failed(&self) -> NodeError {
        let mut storage = self.storage.failed();
        let mut start_cut = self.start_cut.subscribe();
        let mut ends = self.ends.subscribe();
        let mut raft = self.raft.subscribe();
        let stopped = async {
            let Ok(Some(raft)) = raft.wait_for(Option::is_some).await.map(|r| r.clone()) else {
                return std::future::pending().await;
            };
            // These metrics end with Raft's core. The full metrics would wake this task several times for each entry.
            let mut roles = raft.server_metrics();
            while roles.changed().await.is_ok() {}
            match &raft.metrics().borrow_watched().running_state {
                Err(fatal) => NodeError::Raft(fatal.to_string()),
                Ok(()) => NodeError::Raft("its metrics ended".into()),
            }
        };
        tokio::select! {
            biased; // a failed disk is the cause when Raft stopped because of it
            failure = storage.wait_for(Option::is_some) => {
                NodeError::Storage(failure.ok().and_then(|f| f.as_ref().map(ToString::to_string)).unwrap_or_default())
            }
            error = stopped => error,
            _ = start_cut.wait_for(|cut| *cut) => NodeError::Raft(START_CUT.into()),
            why = ends.wait_for(Option::is_some) => {
                NodeError::Twin(why.ok().and_then(|why| why.clone()).unwrap_or_default())
            }
        }
    }

    /// Makes this process end, because another process acts as the same node.
    pub(super) fn must_end(&self, why: String) {
        self.ends.send_replace(Some(why));
    }

    /// Stops Raft and then the storage. Returns whether both stopped cleanly. Only then may this process open the directory again, since
    /// otherwise a task may still act as the old node.
    pub async fn shutdown(&self) -> bool {
        // A stalled stream may keep this node in memory. Its upkeep must not touch a directory that is opened again.
        self.stewards
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
        self.disk_needs.forget(self.number());
        let raft = self.raft.borrow().clone();
        // Raft waits for its pending writes, and those may be waiting for disk space.
        self.storage.hurry();
        let mut in_order = true;
        if let Some(raft) = raft
            && raft.shutdown().await.is_err()
        {
            tracing::warn!("Raft did not end in order");
            in_order = false;
        }
        let (tx, closed) = oneshot::channel();
        self.storage.close(Box::new(move |result| drop(tx.send(result))));
        match closed.await {
            Ok(Ok(())) => in_order,
            Ok(Err(e)) => {
                tracing::warn!("the storage did not end in order: {e}");
                false
            }
            Err(_) => false,
        }
    }

    /// Makes this node a voter of a new cluster. The seed is durable before Raft starts and can vote. A caller may disconnect between those
    /// two steps, so repeating the call with the same seed completes it and succeeds.
    ///
    /// # Errors
    /// When the seed does not list this node, or the node belongs to another cluster.
    pub async fn bootstrap(&self, seed: ClusterMembershipSeed) -> Result<(), String> {
        let (node, name) = {
            let identity = self.identity();
            (identity.node, identity.name.clone())
        };
        if !seed.members.iter().any(|m| m.node == node && m.name == name) {
            return Err(format!(
                "the membership does not list this node: {name} with id {node}"
            ));
        }
        self.adopt(seed).await
    }

    /// Durably records that the node belongs to the cluster of `seed`, and starts Raft.
    pub(crate) async fn adopt(&self, seed: ClusterMembershipSeed) -> Result<(), String> {
        let _one_at_a_time = self.bootstrapping.lock().await;
        let mut identity = self.identity().clone();
        match &identity.cluster {
            Some(old) if *old == seed => {
                if self.raft.borrow().is_some() {
                    return Ok(());
                }
                if *self.start_cut.borrow() {
                    return Err(START_CUT.to_owned());
                }
                return self.start_raft(&seed).await.map_err(|e| e.to_string());
            }
            Some(old) => {
                return Err(format!(
                    "{} belongs to cluster {} already",
                    self.config.name, old.cluster
                ));
            }
            None => {}
        }
        identity.cluster = Some(seed.clone());
        let (tx, rx) = oneshot::channel();
        self.storage
            .save_identity(identity.clone(), Box::new(move |result| drop(tx.send(result))));
        rx.await
            .map_err(|_| "the storage thread has ended".to_owned())?
            .map_err(|e| e.to_string())?;
        *self.identity() = identity;
        self.start_raft(&seed).await.map_err(|e| e.to_string())
    }

    async fn start_raft(&self, seed: &ClusterMembershipSeed) -> Result<(), NodeError> {
        let fatal = |e: &dyn std::fmt::Display| NodeError::Raft(e.to_string());
        let me = self.identity().node;
        let network = Network {
            env: self.env.clone(),
            cluster: seed.cluster,
            me,
            conditions: self.conditions.clone(),
            addresses: self.addresses.clone(),
            life: self.life,
            peers: self.peers.clone(),
            is_named: self.named.is_some(),
            progress: self.progress(),
        };
        let unfinished = Unfinished(&self.start_cut);
        let store = LogStore::new(self.storage.clone(), &self.recovered, self.machine.clone());
        let config =
            Arc::new(raft_config(&seed.cluster.to_string(), self.named.is_some()).map_err(|e| fatal(&e))?);
        let raft = Raft::new(me.get(), config, network, store, self.machine.clone())
            .await
            .map_err(|e| fatal(&e))?;
        if seed.members.is_empty() {
            // This node has joined an existing cluster, and learns the members from that cluster's log (H6).
            self.raft.send_replace(Some(raft));
            std::mem::forget(unfinished);
            return Ok(());
        }
        // Every node gets the same first membership. A node whose log has already begun refuses it, which is harmless.
        let members: BTreeMap<u64, Peer> = seed
            .members
            .iter()
            .map(|m| {
                (
                    m.node.get(),
                    Peer {
                        name: m.name.clone(),
                        address: m.address.clone(),
                    },
                )
            })
            .collect();
        match raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(e) => return Err(fatal(&e)),
        }
        let genesis = Command::Genesis(Genesis {
            cluster: seed.cluster,
            replid: seed.replid,
        });
        let keeper = propose_genesis(self.env.clone(), raft.clone(), self.machine.clone(), genesis);
        *self.genesis.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.env.spawn(keeper));
        self.raft.send_replace(Some(raft));
        std::mem::forget(unfinished);
        Ok(())
    }

    pub(super) fn raft(&self) -> Result<Raft, ProposeError> {
        self.raft.borrow().clone().ok_or(ProposeError::NotBootstrapped)
    }

    /// The connections for calls other than replication.
    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Returns Raft if a peer's request names this cluster and this node id.
    pub(super) fn meant_for_us(&self, envelope: Option<&v1::RaftEnvelope>) -> Result<Raft, String> {
        {
            let identity = self.identity();
            let cluster = identity
                .cluster
                .as_ref()
                .map(|c| c.cluster.to_string())
                .unwrap_or_default();
            meant_for(envelope, &cluster, identity.node)?;
        }
        self.raft().map_err(|e| e.to_string())
    }

    /// `host:port` of the leader, if this node knows of one.
    pub fn leader(&self) -> Option<String> {
        let raft = self.raft().ok()?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.current_leader?;
        let leader = metrics.membership_config.membership().get_node(&id)?;
        Some(self.address_of(id, leader))
    }

    /// Returns `leader`, `follower`, `candidate`, `learner`, `stopped` or `not bootstrapped`.
    pub fn role(&self) -> &'static str {
        let Ok(raft) = self.raft() else {
            return "not bootstrapped";
        };
        match raft.metrics().borrow_watched().state {
            ServerState::Leader => "leader",
            ServerState::Follower => "follower",
            ServerState::Candidate => "candidate",
            ServerState::Learner => "learner",
            ServerState::Shutdown => "stopped",
        }
    }

    /// Returns the members by node id, with their current addresses.
    pub fn members(&self) -> Vec<(NodeId, Peer)> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes
            .filter_map(|(id, peer)| {
                let address = self.address_of(*id, peer);
                let name = peer.name.clone();
                Some((NodeId::new(*id)?, Peer { name, address }))
            })
            .collect()
    }

    /// Checks that this node leads, and has applied everything that earlier leaders acknowledged.
    ///
    /// # Errors
    /// When the node is not the leader, or has not applied an entry of its own term yet.
    pub fn leads(&self) -> Result<(), ProposeError> {
        self.leading().map(drop)
    }

    /// Returns Raft and the term, if this node leads and has applied an entry of its own term. Only then does its state include everything
    /// that earlier leaders acknowledged, so only then may it decide on a proposal (H1).
    pub(super) fn leading(&self) -> Result<(Raft, u64), ProposeError> {
        let raft = self.raft()?;
        let term = {
            let leader = raft.as_leader().map_err(|f| forward(&f))?;
            leader.term()
        };
        if self.state().applied_term() != Some(term)
            && !redoubt_env::planted::on("h01_leader_before_its_term")
        {
            return Err(ProposeError::NotReady(
                "the leader has not applied an entry of its own term yet".into(),
            ));
        }
        Ok((raft, term))
    }
}

/// Proposes the journal's first entry whenever this node leads, until one is applied.
async fn propose_genesis(env: Env, raft: Raft, machine: Machine, genesis: Command) {
    while machine.state().admission.lineage().is_none() {
        if raft.is_leader()
            && let Err(e) = raft.client_write(Data(genesis.encode())).await
        {
            tracing::debug!("the first entry was not written yet: {e}");
            // A named journal's leader may have gone idle meanwhile.
            drop(raft.trigger().heartbeat().await);
        }
        env.sleep(GENESIS_EVERY).await;
    }
}
