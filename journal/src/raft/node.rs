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

/// How often a node looks whether the journal's first entry is still to be proposed.
const GENESIS_EVERY: Duration = Duration::from_millis(100);

/// Why a node ends whose Raft was begun and not finished.
const START_CUT: &str = "its start was cut short; started again, this node goes on from its disk";

/// Goes when Raft's start is cut short, by an error or because nobody waits for it any more. The node has to end then:
/// what was cut may have voted, and a second start in this process would begin with the vote that was there
/// before it, and could give another one in the same term (H5).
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
    /// Whether the tasks of the upkeep may rest.
    pub(super) quiet: watch::Sender<bool>,
    pub(super) usage: Mutex<Usage>,
    pub(super) disk_needs: DiskNeeds,
    pub(super) storage: Storage,
    /// What followers told of their disks, while this node leads.
    pub(super) conditions: Conditions,
    /// Where the members are by now.
    pub(super) addresses: Addresses,
    /// A random number of this life of the node.
    pub(super) life: u64,
    /// Why this process may not go on to act for the node.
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
    /// Raft's start was begun and not finished: see [`Unfinished`].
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

    /// What the node is told at start.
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

    /// Tells of every change of the catalog on this node.
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.machine.catalog.subscribe()
    }

    /// The environment.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The leader's book of folds.
    pub fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its identity.
    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The journal's state on this node. Never held across an await.
    pub fn state(&self) -> MutexGuard<'_, JournalState> {
        self.machine.state()
    }

    /// Tells of every change of the tail or the lineage on this node.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.machine.progress()
    }

    /// Tells of every change of the writer or its session. Appends and renewals are none.
    pub fn writer_changes(&self) -> watch::Receiver<super::WriterSummary> {
        self.machine.writer.subscribe()
    }

    /// Log records from `start` to before `end`, as many as fit into `max_bytes`, at least one.
    ///
    /// # Errors
    /// When a record is damaged on this node's disk, or can't be read.
    pub async fn records(&self, start: u64, end: u64, max_bytes: u64) -> Result<Vec<LogRecord>, ReadError> {
        self.storage.read(start, end, max_bytes).await
    }

    /// The admitted entries of whole groups as `seek` wants them, `most` at the most; none when the journal has none there
    /// yet.
    ///
    /// # Errors
    /// As for [`Node::records`].
    pub async fn index(&self, seek: Seek, most: usize) -> Result<Vec<IndexEntry>, ReadError> {
        self.pages.read(&self.machine, seek, most).await
    }

    /// The id of the last record, durable or not.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        self.storage.last_log_id()
    }

    /// Records from `first` to before `end`, for a peer that lacks them.
    pub(super) async fn fetch(&self, first: u64, end: u64) -> Result<v1::RaftFetchResponse, String> {
        // Before the read: what is committed by then is so for what is read.
        let committed_end = self.progress().borrow().applied_end;
        let before = first.checked_sub(1).and_then(|i| self.storage.log_id_at(i));
        let records = self.records(first, end, RAFT_BATCH_BYTES_MAX as u64).await;
        let last = self.last_log_id();
        fetched(records.map_err(|e| e.to_string())?, before, last, committed_end)
    }

    /// What went wrong on the disk since the node was opened.
    pub fn tally(&self) -> DiskTally {
        self.storage.tally()
    }

    /// Bytes of the log's files.
    ///
    /// # Errors
    /// When they can't be listed.
    pub fn log_bytes(&self) -> std::io::Result<u64> {
        self.storage.bytes()
    }

    /// Reads all files again, as of [`Storage::check`].
    pub fn check(&self, pace: &mut dyn FnMut(u64) -> bool) -> Checked {
        self.storage.check(pace)
    }

    /// Becomes `Some` with the first damage that is found on this node's disk.
    pub(super) fn rot(&self) -> watch::Receiver<Option<Rot>> {
        self.storage.rot()
    }

    /// Whether nothing is wrong with the disk but that something on it rotted: then the node need not end for good, since
    /// a repair mends that.
    pub fn can_be_repaired(&self) -> bool {
        self.storage.rot().borrow().is_some() && self.storage.failed().borrow().is_none()
    }

    /// Waits until the node can't go on; it must end then.
    pub async fn failed(&self) -> NodeError {
        let mut storage = self.storage.failed();
        let mut start_cut = self.start_cut.subscribe();
        let mut ends = self.ends.subscribe();
        let mut raft = self.raft.subscribe();
        let stopped = async {
            let Ok(Some(raft)) = raft.wait_for(Option::is_some).await.map(|r| r.clone()) else {
                return std::future::pending().await;
            };
            // These end with Raft's core. The full metrics would wake this task several times for each entry.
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

    /// Has this process end, since another acts for the same node.
    pub(super) fn must_end(&self, why: String) {
        self.ends.send_replace(Some(why));
    }

    /// Ends Raft, then the storage: its directory can be opened again afterwards, by this process only if both ended in
    /// order, which is what is returned. Else something may still act on what this node was.
    pub async fn shutdown(&self) -> bool {
        // A stalled stream may keep this node in memory. Its upkeep must not touch a directory that is opened again.
        self.stewards
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
        self.disk_needs.forget(self.number());
        let raft = self.raft.borrow().clone();
        // Raft waits for what it gave the storage, and that may wait for room.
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

    /// Makes this node a voter of a new cluster. The seed is durable before Raft starts and may vote; repeating
    /// it with the same content is the success that it was, or finishes what was cut: a caller that leaves may leave
    /// between the two.
    ///
    /// # Errors
    /// A sentence for people, when the seed is not for this node or the node belongs to another cluster.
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

    /// Makes the node one of a cluster, durably, and starts Raft.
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
            // It has joined: who the members are it learns from their log (H6), which has begun.
            self.raft.send_replace(Some(raft));
            std::mem::forget(unfinished);
            return Ok(());
        }
        // The same first membership on every node; a node whose log has begun refuses it, and is right.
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

    /// Peers, for calls that are not replication.
    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Raft, if a peer's request was meant for this incarnation of this cluster.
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

    /// `leader`, `follower`, `candidate`, `learner`, or `not bootstrapped`.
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

    /// The members, by node id, and where they are by now.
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

    /// Whether this node leads, and knows all that an earlier leader acknowledged.
    ///
    /// # Errors
    /// Who leads, or what is waited for.
    pub fn leads(&self) -> Result<(), ProposeError> {
        self.leading().map(drop)
    }

    /// Whether this node leads and has applied an entry of its own term: only then does its state hold all
    /// that an earlier leader acknowledged, and may decide about a proposal (H1).
    /// Returns the term too.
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
            // A named journal's leader may have rested meanwhile.
            drop(raft.trigger().heartbeat().await);
        }
        env.sleep(GENESIS_EVERY).await;
    }
}
