//! This module holds one node's copy of one journal. The copy consists of the storage, the identity, and a Raft instance. Raft runs only
//! after the copy has joined a cluster.
//!
//! [`JournalCopy`] itself starts and stops the copy. It delegates every other job, such as proposing or trimming, to a separate type. Those
//! types do not depend on `JournalCopy`.

mod open;
mod raft_service;
mod start;
mod tasks;

pub use raft_service::RaftService;

use super::election::heartbeat::Heartbeats;
use super::election::leader_transfer::LeaderTransfer;
use super::members::addresses::AddressKeeper;
use super::members::{Change, ChangeProgress, MemberChanges, MemberHealth};
use super::proposal::{AppendHistograms, PendingProposal, Proposer};
use crate::admission::{AdmissionOutcome, Command, Genesis, IndexEntry, Refused, Seek};
use crate::base::commit::{BaseCheckError, BaseChecker, BaseCommand, StreamPosition};
use crate::base::fetch::BaseFetcher;
use crate::base::{BaseStore, ReadBaseError};
use crate::catalog::Catalog;
use crate::compaction::CompactionSchedule;
use crate::compaction::history::HistoryFetcher;
use crate::compaction::leader::Compaction;
use crate::compaction::trim::Trimmer;
use crate::config::{NodeConfig, NodeError};
use crate::raft::ProposeError;
use crate::raft::completion::wait_for_completion;
use crate::raft::config::raft_config;
use crate::raft::consensus::{Consensus, Raft};
use crate::raft::disk_state::Condition;
use crate::raft::index_pages::Pages;
use crate::raft::log_store::LogStore;
use crate::raft::read_index::QuorumReads;
use crate::raft::state_machine::{JournalState, Progress, StateMachine, WriterSummary};
use crate::raft::transport::client::Network;
use crate::raft::types::{EncodedCommand, Peer};
use crate::repair::go_offline::RepairTrigger;
use crate::space::budget::DiskSpace;
use crate::space::quota::Usage;
use crate::storage::{
    Checked, ClusterMembershipSeed, DiskTally, Identity, LogRecord, ReadError, Recovered, Rot, Storage,
};
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, Task};
use redoubt_types::{Base, BaseName, Chain, ClusterId, Epoch, HolderId, JournalName, NodeId, Offset, ReplId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How often a node checks whether it must still propose the genesis, which is the journal's first entry.
const GENESIS_EVERY: Duration = Duration::from_millis(100);

/// The error message that a node reports if the start of Raft was interrupted.
const START_INTERRUPTED: &str =
    "Raft's start was interrupted. Restart the node, which then continues from its disk";

/// A guard that is dropped if Raft's start fails or is cancelled. The node must then exit, because the interrupted Raft may have voted. If
/// this process started Raft a second time, Raft would load an outdated vote from before the first start. It could then vote again in the
/// same term (H5).
struct StartGuard<'a>(&'a watch::Sender<bool>);

impl Drop for StartGuard<'_> {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// One node's copy of one journal.
pub struct JournalCopy {
    env: Env,
    config: Arc<NodeConfig>,
    journal: JournalName,
    pub(crate) storage: Storage,
    recovered: Recovered,
    /// The older parts of the index.
    pages: Arc<Pages>,
    bases: BaseStore,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) appends: AppendHistograms,
    pub(crate) reads: QuorumReads,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) transfer: Arc<LeaderTransfer>,
    pub(crate) member_changes: MemberChanges,
    pub(crate) addresses: AddressKeeper,
    space: Arc<DiskSpace>,
    checker: Arc<BaseChecker>,
    pub(crate) compaction: Compaction,
    pub(crate) fetcher: BaseFetcher,
    history: HistoryFetcher,
    trimmer: Trimmer,
    repair: RepairTrigger,
    bootstrapping: tokio::sync::Mutex<()>,
    /// Whether Raft's start was interrupted: see [`StartGuard`].
    start_interrupted: watch::Sender<bool>,
    genesis: Mutex<Option<Task<()>>>,
    upkeep_tasks: Mutex<Vec<Task<()>>>,
}

impl JournalCopy {
    /// The node's configuration.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// The journal that this is a copy of.
    pub fn journal(&self) -> &JournalName {
        &self.journal
    }

    /// Subscribes to the changes of this node's catalog.
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.consensus.machine.catalog.subscribe()
    }

    /// The environment.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// The identity of this copy.
    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        self.consensus.identity()
    }

    /// Locks the journal's state on this node. Never hold the guard across an await.
    pub fn state(&self) -> MutexGuard<'_, JournalState> {
        self.consensus.state()
    }

    /// Subscribes to the changes of the tail and the lineage on this node.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.consensus.progress()
    }

    /// Subscribes to the changes of the writer and its session. Appends and renewals don't count as changes.
    pub fn writer_changes(&self) -> watch::Receiver<WriterSummary> {
        self.consensus.machine.writer.subscribe()
    }

    /// Reads log records of `start..end`: as many as fit in `max_bytes`, but at least one.
    ///
    /// # Errors
    /// When a record is damaged on this node's disk, or can't be read.
    pub async fn records(&self, start: u64, end: u64, max_bytes: u64) -> Result<Vec<LogRecord>, ReadError> {
        self.storage.read(start, end, max_bytes).await
    }

    /// Returns up to `entries_max` admitted entries of whole transactions, starting at `seek`. The list is empty if the journal has none
    /// there yet.
    ///
    /// # Errors
    /// When the index must be rebuilt from records that can't be read.
    pub async fn index(&self, seek: Seek, entries_max: usize) -> Result<Vec<IndexEntry>, ReadError> {
        self.pages.read(seek, entries_max).await
    }

    /// The bases (RDB snapshots of the dataset) that this node holds.
    pub fn bases(&self) -> &BaseStore {
        &self.bases
    }

    /// Returns the offset at which this node's log begins, and the chain checksum of the stream up to that offset.
    pub(crate) fn begins_at(&self) -> (Offset, Chain) {
        // Read the journal's first offset first, and the trimming point second. A journal can adopt a base as its starting point only while
        // the journal is empty. So any trimming point lies after the first offset.
        let began = self.state().admission.begins();
        let trimmed = self.consensus.machine.stream_beginning();
        trimmed
            .map(|b| (b.admission_state.tail, b.admission_state.tail_chain))
            .filter(|trimmed| trimmed.0 > began.0)
            .unwrap_or(began)
    }

    /// The counts of disk faults since the node was opened.
    pub(crate) fn disk_counters(&self) -> DiskTally {
        self.storage.tally()
    }

    /// Returns the total size of the log's files.
    ///
    /// # Errors
    /// When they can't be listed.
    pub fn log_bytes(&self) -> std::io::Result<u64> {
        self.storage.bytes()
    }

    /// Rereads and verifies all files with [`Storage::check`].
    pub fn check(&self, throttle: &mut dyn FnMut(u64) -> bool) -> Checked {
        self.storage.check(throttle)
    }

    /// Whether corruption is the disk's only fault. A repair can fix corruption, so the node need not exit.
    pub(crate) fn can_be_repaired(&self) -> bool {
        self.storage.rot().borrow().is_some() && self.storage.failed().borrow().is_none()
    }

    /// Waits until the node can't continue. The caller must then end it.
    pub async fn failed(&self) -> NodeError {
        let mut storage = self.storage.failed();
        let mut start_interrupted = self.start_interrupted.subscribe();
        let mut exit_reason = self.addresses.ends.subscribe();
        let mut raft = self.consensus.raft.subscribe();
        let stopped = async {
            let Ok(Some(raft)) = raft.wait_for(Option::is_some).await.map(|r| r.clone()) else {
                return std::future::pending().await;
            };
            // The channel of the server metrics closes when Raft's core stops. This task does not watch the full metrics, because they
            // would wake it several times for each entry.
            let mut roles = raft.server_metrics();
            while roles.changed().await.is_ok() {}
            match &raft.metrics().borrow_watched().running_state {
                Err(fatal) => NodeError::Raft(fatal.to_string()),
                Ok(()) => {
                    NodeError::Raft("the Raft task ended unexpectedly, without an error message".into())
                }
            }
        };
        tokio::select! {
            biased; // a failed disk is the cause when Raft stopped because of it
            failure = storage.wait_for(Option::is_some) => {
                NodeError::Storage(failure.ok().and_then(|f| f.as_ref().map(ToString::to_string)).unwrap_or_default())
            }
            error = stopped => error,
            _ = start_interrupted.wait_for(|interrupted| *interrupted) => NodeError::Raft(START_INTERRUPTED.into()),
            why = exit_reason.wait_for(Option::is_some) => {
                NodeError::Twin(why.ok().and_then(|why| why.clone()).unwrap_or_default())
            }
        }
    }

    /// Stops Raft and then the storage. Returns whether both stopped cleanly. This process may open the directory again only after a clean
    /// stop. After an unclean stop, a task of the old node may still be running.
    pub async fn shutdown(&self) -> bool {
        // A stalled stream may keep this node in memory after the shutdown. So stop the node's upkeep tasks explicitly. Otherwise they
        // could touch the directory after it has been reopened.
        lock(&self.upkeep_tasks).clear();
        self.space.disk_needs.forget(self.consensus.number);
        let raft = self.consensus.raft.borrow().clone();
        // Raft waits for its pending writes, and those may be waiting for disk space.
        self.storage.hurry();
        let mut is_clean = true;
        if let Some(raft) = raft
            && raft.shutdown().await.is_err()
        {
            tracing::warn!("Raft did not shut down cleanly");
            is_clean = false;
        }
        // openraft does not cancel a task that waits for the end of a silence.
        self.consensus.restraint.set_silent(false);
        let (tx, closed) = oneshot::channel();
        self.storage.close(Box::new(move |result| drop(tx.send(result))));
        match closed.await {
            Ok(Ok(())) => is_clean,
            Ok(Err(e)) => {
                tracing::warn!("the storage did not shut down cleanly: {e}");
                false
            }
            Err(_) => false,
        }
    }

    /// Makes this node a voter of a new cluster. The node first stores `seed` durably, and only then starts Raft, which can vote. A caller
    /// may disconnect between those two steps. A repeated call with the same seed then completes the bootstrap and succeeds.
    ///
    /// # Errors
    /// When the seed does not list this node, or the node belongs to another cluster.
    pub async fn bootstrap(&self, seed: ClusterMembershipSeed) -> Result<(), String> {
        let Identity { node, name, .. } = self.identity().clone();
        if !seed.members.iter().any(|m| m.node == node && m.name == name) {
            return Err(format!(
                "the members of the new cluster do not include this node, {name} with id {node}"
            ));
        }
        self.join_cluster(seed).await
    }

    /// Prepares this empty node to join `cluster`. The node then waits until the cluster adds it as a member. A repeated call succeeds too.
    ///
    /// # Errors
    /// When the node belongs to another cluster, or its id differs from `meant`.
    pub async fn join(&self, cluster: ClusterId, replid: ReplId, meant: NodeId) -> Result<(), String> {
        let me = self.identity().node;
        if meant != me {
            return Err(format!(
                "the request to join is meant for another node: it names node id {meant}, but this node's id is {me}"
            ));
        }
        let current_seed = self.identity().cluster.clone();
        let seed = current_seed
            .filter(|current_seed| current_seed.cluster == cluster)
            .unwrap_or(ClusterMembershipSeed {
                cluster,
                replid,
                members: Vec::new(),
            });
        self.join_cluster(seed).await
    }

    /// Durably records that the node belongs to the cluster of `seed`, and starts Raft.
    pub(crate) async fn join_cluster(&self, seed: ClusterMembershipSeed) -> Result<(), String> {
        let _one_at_a_time = self.bootstrapping.lock().await;
        let mut identity = self.identity().clone();
        match &identity.cluster {
            Some(old) if *old != seed => {
                return Err(format!(
                    "{} belongs to cluster {} already",
                    self.config.name, old.cluster
                ));
            }
            Some(_) if self.consensus.raft.borrow().is_some() => return Ok(()),
            Some(_) if *self.start_interrupted.borrow() => return Err(START_INTERRUPTED.to_owned()),
            Some(_) => {}
            None => {
                identity.cluster = Some(seed.clone());
                let saved = wait_for_completion(|done| self.storage.save_identity(identity.clone(), done));
                saved.await.map_err(|e| e.to_string())?;
                *self.identity() = identity;
            }
        }
        self.start_raft(&seed).await.map_err(|e| e.to_string())
    }

    async fn start_raft(&self, seed: &ClusterMembershipSeed) -> Result<(), NodeError> {
        let fatal = |e: &dyn std::fmt::Display| NodeError::Raft(e.to_string());
        let (me, is_named) = (self.identity().node, !self.journal.is_default());
        let network = Network {
            env: self.env.clone(),
            cluster: seed.cluster,
            me,
            conditions: self.consensus.conditions.clone(),
            addresses: self.consensus.addresses.clone(),
            process_nonce: self.consensus.process_nonce,
            peers: self.consensus.peers.clone(),
            is_named,
            progress: self.progress(),
            followers: self.consensus.followers.clone(),
            restraint: self.consensus.restraint.clone(),
        };
        let start_guard = StartGuard(&self.start_interrupted);
        let machine = &self.consensus.machine;
        let store = LogStore::new(
            seed.cluster,
            self.storage.clone(),
            &self.recovered,
            machine.clone(),
            self.consensus.restraint.clone(),
        );
        let config = Arc::new(raft_config(&seed.cluster.to_string(), is_named).map_err(|e| fatal(&e))?);
        let raft = Raft::new(me.get(), config, network, store, machine.clone())
            .await
            .map_err(|e| fatal(&e))?;
        // A node without seed members has joined an existing cluster, and learns the members from that cluster's log (H6).
        if !seed.members.is_empty() {
            // Every node initializes Raft with the same first membership. If a node's log has already begun, Raft refuses the
            // initialization. That refusal is harmless.
            let members = seed.members.iter().map(|m| (m.node.get(), Peer::of(m)));
            match raft.initialize(BTreeMap::from_iter(members)).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(e) => return Err(fatal(&e)),
            }
            let genesis = Command::Genesis(Genesis {
                cluster: seed.cluster,
                replid: seed.replid,
            });
            let proposer = propose_genesis(self.env.clone(), raft.clone(), machine.clone(), genesis);
            *lock(&self.genesis) = Some(self.env.spawn(proposer));
        }
        self.consensus.raft.send_replace(Some(raft));
        std::mem::forget(start_guard);
        Ok(())
    }

    /// `host:port` of the leader, if this node knows of one.
    pub fn leader(&self) -> Option<String> {
        self.consensus.leader()
    }

    /// Returns `leader`, `follower`, `candidate`, `learner`, `stopped` or `not bootstrapped`.
    pub fn role(&self) -> &'static str {
        self.consensus.role().name()
    }

    /// Returns the members by node id, with their current addresses.
    pub fn members(&self) -> Vec<(NodeId, Peer)> {
        self.consensus.members()
    }

    /// Checks that this node leads, and has applied everything that earlier leaders acknowledged.
    ///
    /// # Errors
    /// When the node is not the leader, has not applied an entry of its own term yet, or has not heard from a quorum for some seconds.
    pub fn leads(&self) -> Result<(), ProposeError> {
        self.consensus.leading_with_quorum().map(drop)
    }
}

/// These public methods delegate to the types that do the copy's jobs. Each of those types documents the details and the errors.
impl JournalCopy {
    /// Proposes a command.
    pub async fn propose(&self, command: &Command) -> Result<PendingProposal, ProposeError> {
        self.proposer.propose(command).await
    }

    /// Proposes the command that `decide` derives from the current state, and waits for its outcome.
    pub(crate) async fn propose_if<R>(
        &self,
        decide: impl FnOnce(&JournalState) -> Result<Command, R>,
    ) -> Result<Result<AdmissionOutcome, R>, ProposeError> {
        self.proposer.propose_if(decide).await
    }

    /// Waits until this node has applied everything that was acknowledged before the call.
    pub async fn confirm(&self) -> Result<(), ProposeError> {
        self.reads.confirm().await
    }

    /// Checks that `holder` was still the writer of `epoch` when this call began.
    pub async fn confirm_writer(
        &self,
        epoch: Epoch,
        holder: HolderId,
    ) -> Result<Result<(), Refused>, ProposeError> {
        self.reads.confirm_writer(epoch, holder).await
    }

    /// Returns the status of every member.
    pub fn standings(&self) -> Vec<MemberHealth> {
        self.member_changes.member_health()
    }

    /// Takes the next step of a membership change.
    pub async fn change_members(
        &self,
        change: &Change,
    ) -> Result<Result<ChangeProgress, String>, ProposeError> {
        self.member_changes.change_members(change).await
    }

    /// The condition of this node's disk.
    pub fn condition(&self) -> Condition {
        self.space.condition()
    }

    /// Returns the size of the stream after the base in two units: in bytes, and in whole editlogs (the log's files). For example, 200 MiB
    /// of stream count as 3 editlogs if this node's editlogs hold 64 MiB each.
    pub(crate) fn since_base(&self) -> (u64, u64) {
        self.space.since_base()
    }

    /// The journal's quota, and how much of the quota the journal uses.
    pub fn usage(&self) -> MutexGuard<'_, Usage> {
        self.space.quota.usage()
    }

    /// The total size of this node's complete bases.
    pub(crate) fn bases_bytes(&self) -> u64 {
        self.space.quota.bases_bytes()
    }

    /// Returns the total size of the log's files, without blocking the runtime.
    pub(crate) async fn editlogs_bytes(&self) -> std::io::Result<u64> {
        self.space.quota.editlogs_bytes().await
    }

    /// Returns the stream's state at `at`, according to this node's log.
    pub(crate) async fn standpoint(&self, at: Offset) -> Result<StreamPosition, BaseCheckError> {
        self.checker.stream_position_at(at).await
    }

    /// Checks that this node holds `base`, and that the base agrees with this node's log. At the base's offset, both must have the same
    /// chain, txid and database (H19).
    pub(crate) async fn vouch_for(&self, base: &Base) -> Result<(), BaseCheckError> {
        self.checker.vouch_for(base).await
    }

    /// Checks only that this node holds `base`, which is the first base of a journal that adopts a running server's dataset. Unlike
    /// [`JournalCopy::vouch_for`], this function can't compare the base with the log, because no log covers the history before such a base.
    pub(crate) fn vouch_for_first(&self, base: &Base) -> Result<(), BaseCheckError> {
        self.checker.vouch_for_first(base)
    }

    /// Returns the bases that this node holds and that agree with its log, oldest first. Bases newer than the journal's current base are
    /// left out.
    pub(crate) async fn bases_vouched_for(&self) -> Vec<Base> {
        self.checker.bases_vouched_for().await
    }

    /// The leader's schedule of compactions.
    pub(crate) fn compaction_schedule(&self) -> MutexGuard<'_, CompactionSchedule> {
        self.compaction.schedule()
    }

    /// Makes a base the journal's current base, if a majority of the voters confirm that they hold it and find it valid.
    pub async fn commit_base(
        &self,
        command: BaseCommand,
    ) -> Result<Result<AdmissionOutcome, String>, ProposeError> {
        self.compaction.commit_base(command).await
    }

    /// Records a replay's warning that the journal's base does not load.
    pub(crate) fn hold_trims(&self) {
        lock(&self.trimmer.hold).hear_warning(self.env().now());
    }

    /// Requests a compaction now. Returns `false` if there is nothing to compact.
    pub(crate) fn want_compaction(&self) -> Result<bool, ProposeError> {
        self.compaction.request_compaction()
    }

    /// Reads a base from byte `from` to the end of the chunk that contains this byte.
    pub async fn read_base(&self, name: BaseName, from: u64) -> Result<Bytes, ReadBaseError> {
        self.fetcher.read_base(name, from).await
    }

    /// Waits until damage is found on this node's disk, and the other nodes can form a quorum without this node.
    pub(crate) async fn must_step_aside(&self) -> Rot {
        self.repair.must_step_aside().await
    }
}

/// Proposes the journal's first entry whenever this node leads, until such an entry is applied.
async fn propose_genesis(env: Env, raft: Raft, machine: StateMachine, genesis: Command) {
    while machine.state().admission.lineage().is_none() {
        if raft.is_leader()
            && let Err(e) = raft.client_write(EncodedCommand(genesis.encode())).await
        {
            tracing::debug!("can't write the journal's first entry yet, trying again: {e}");
            // A named journal (any journal but the default one) runs without Raft's own timer, so its leader may have gone idle meanwhile.
            // Trigger a heartbeat explicitly.
            drop(raft.trigger().heartbeat().await);
        }
        env.sleep(GENESIS_EVERY).await;
    }
}
