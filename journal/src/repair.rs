//! Fills the gaps that corruption has left in a node's log with records from its peers.
//!
//! During the repair the node neither votes nor acknowledges appends, so no election or commit relies on the records that the node has
//! lost. The node only sends its readable records to peers that ask for them. Nodes that are corrupt in different places can thus repair
//! each other without a leader.
//!
//! **Which records are accepted.** Only one record can ever be committed at an index. A term and an index together also identify one
//! record, committed or not, since a leader writes one record per index. So a peer's record is accepted in two cases:
//!
//! - The peer knows that the record is committed.
//! - The records before and after the gap have the same term, and the peer's record has that term too.
//!
//! The record just before the gap must also be the same in both logs, which proves that all earlier records match. If that record differs,
//! the lost data included a truncation of this node's log. The repair then moves the start of the gap back to where both logs agree.
//!
//! The peer's record for an index inside the gap may have a higher term than a record that this node wrote after the lost records. For
//! example, this node lost index 10 and still has index 12 with term 4, while the peer has index 10 with term 5. Terms never decrease along
//! a log, so the record that this node lost at index 10 differs from the peer's record. If the peer's record is committed, the lost record
//! can never be committed, and neither can the records that followed it. The repair then treats this node's records from that index on as
//! truncated, and does not fetch the lost ones. An uncommitted record of the peer proves nothing, because an isolated leader has records
//! that no other node will ever have.
//!
//! **Open-ended gaps.** Sometimes nothing after the gap shows how many records are missing. This node may have been part of the majority
//! that committed those records, and a leader may still believe that this node has them. So the node asks a leader where the leader's log
//! ends. The leader responds once its log is committed up to that end. The node then fetches records up to that end, but no more than could
//! have fitted in the gap.
//!
//! **Which nodes are asked.** The node asks the members that its own log lists, the cluster's initial members, and the nodes of `--peers`.
//! It also asks every member that one of those nodes knows. A wrong address only wastes a request, since every fetch names the id of the
//! node that should receive it.
//!
//! The reasoning follows "Protocol-Aware Recovery for Consensus-Based Storage" (FAST '18). That paper stores a separate identifier for each
//! entry. This log uses marks instead, which are records that note how much of the log was durable.

pub(crate) mod go_offline;
mod service;

pub use service::RepairService;

use super::raft::checkpoint::Checkpoint;
use super::raft::config::{NodeConfig, NodeError};
use super::raft::members::addresses::Caller;
use super::raft::open::CopyConfig;
use super::raft::transport::connections::Peers;
use super::raft::transport::envelope::{describe_status, envelope};
use super::raft::types::{
    Membership, Peer, entry_from_disk, entry_from_wire, entry_to_disk, entry_to_wire, log_id_from_disk,
    log_id_to_wire,
};
use crate::base::BaseStore;
use crate::storage::{
    ClusterMembershipSeed, EDITLOG_BYTES_MAX, FILLER_LEADER, Gap, LogId, LogRecord, Metadata,
    PAYLOAD_BYTES_MAX, RecordKind, Salvage,
};
use crate::workers;
use futures_util::future::join_all;
use redoubt_env::simulation::{self, Fact};
use redoubt_env::{Env, planted};
use redoubt_proto::v1;
use redoubt_types::ClusterId;
use redoubt_types::limits::{RAFT_BATCH_BYTES_MAX, RPC_DEADLINE};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tonic::Response;

/// The pause between attempts to fill the remaining gaps.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The longer pause after an attempt that found the disk full. Each attempt fetches the records again.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);
/// The number of attempts between two log messages.
const LOG_EVERY_ATTEMPTS: u32 = 100;
/// The node asks all known nodes for the list of members at this interval, counted in repair attempts.
const DISCOVER_EVERY_ATTEMPTS: u32 = 10;
/// The number of log entries that are searched at once for a membership.
const SEARCH_BATCH_ENTRIES: u64 = 4096;

/// The other nodes that this node can ask, by id.
type KnownPeers = BTreeMap<u64, Peer>;

/// Returns the last readable membership at or after log index `after`.
fn last_membership(salvage: &Salvage, after: u64) -> Option<Membership> {
    let mut end = salvage.end();
    while end > after {
        let start = end.saturating_sub(SEARCH_BATCH_ENTRIES).max(after);
        let (mut next, mut found) = (start, None);
        while next < end {
            let readable = salvage.log_id_at(next).is_some();
            let records = readable.then(|| salvage.read(next, end, RAFT_BATCH_BYTES_MAX as u64).ok());
            let records = records.flatten().unwrap_or_default();
            // Skip unreadable records, since a newer membership may follow them.
            next = records.last().map_or(next, |r| r.id.index) + 1;
            let memberships = records.into_iter().filter(|r| r.kind == RecordKind::Membership);
            let last = memberships.filter_map(|r| entry_from_disk(r).ok()).next_back();
            if let Some(openraft::EntryPayload::Membership(m)) = last.map(|entry| entry.payload) {
                found = Some(m);
            }
        }
        if found.is_some() {
            return found;
        }
        end = start;
    }
    None
}

/// Returns all other nodes that this node's disk lists as current or former members.
fn peers_on_disk(salvage: &Salvage, metadata: &dyn Metadata, seed: &ClusterMembershipSeed) -> KnownPeers {
    let mut others: KnownPeers = seed.members.iter().map(|m| (m.node.get(), Peer::of(m))).collect();
    let last_checkpoint = Checkpoint::last_in(metadata);
    let beginning = salvage.beginning().and_then(Checkpoint::decode);
    let newest = last_checkpoint
        .into_iter()
        .chain(beginning)
        .max_by_key(|c| c.applied.index);
    let after = newest.as_ref().map_or(0, |c| c.applied.index + 1);
    let checkpointed = newest.map(|c| c.membership.membership().clone());
    for membership in checkpointed.into_iter().chain(last_membership(salvage, after)) {
        others.extend(membership.nodes().map(|(id, peer)| (*id, peer.clone())));
    }
    others.remove(&salvage.identity().node.get());
    others
}

/// The repair of a log that has gaps.
pub struct Repair {
    env: Env,
    peers: Peers,
    caller: Caller,
    /// The addresses of `--peers`.
    configured_peers: Vec<String>,
    others: Arc<Mutex<KnownPeers>>,
    salvage: Arc<Mutex<Salvage>>,
    dir: PathBuf,
}

impl Repair {
    /// Opens the directory for repair. Returns `None` if the node belongs to no cluster, because then no peer can have the lost records.
    ///
    /// # Errors
    /// When the directory can't be read, or the data around the damage doesn't show what is missing.
    pub fn open(env: &Env, config: &NodeConfig) -> Result<Option<Repair>, NodeError> {
        Repair::open_copy(&CopyConfig::for_default_journal(env.clone(), config.clone()))
    }

    /// Like [`Repair::open`], but for the copy of any journal. Blocks.
    pub(crate) fn open_copy(copy: &CopyConfig) -> Result<Option<Repair>, NodeError> {
        let (env, config, metadata) = (&copy.env, &copy.config, copy.metadata());
        let salvage = Salvage::open(env, &config.dir, &*metadata, &mut |_| {})?;
        let Some(seed) = salvage.identity().cluster.clone() else {
            return Ok(None);
        };
        let others = peers_on_disk(&salvage, &*metadata, &seed);
        Ok(Some(Repair {
            env: env.clone(),
            peers: Peers::new(env.clone()),
            caller: Caller {
                env: env.clone(),
                cluster: seed.cluster,
                me: salvage.identity().node,
                name: salvage.identity().name.clone(),
                address: config.address.clone(),
                process_nonce: env.random_nonzero(),
            },
            configured_peers: config.peers.clone(),
            others: Arc::new(Mutex::new(others)),
            salvage: Arc::new(Mutex::new(salvage)),
            dir: config.dir.clone(),
        }))
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.caller.cluster
    }

    /// Returns the service that the node runs during the repair.
    pub fn service(&self) -> RepairService {
        RepairService {
            caller: self.caller.clone(),
            others: self.others.clone(),
            salvage: Arc::downgrade(&self.salvage),
        }
    }

    fn others(&self) -> KnownPeers {
        lock(&self.others).clone()
    }

    fn envelope(&self, to: u64) -> Option<v1::RaftEnvelope> {
        Some(envelope(self.caller.cluster, self.caller.me, to))
    }

    /// Asks all known nodes for the current members and their addresses.
    async fn discover_members(&self) {
        let known = self.others().into_iter().map(|(id, p)| (Some(id), p.address));
        let configured = self.configured_peers.iter().map(|at| (None, at.clone()));
        let called = known.chain(configured).map(|(id, address)| async move {
            let met = self.caller.call(&self.peers, id, &address, true).await;
            met.ok().map(|met| (address, met))
        });
        let responses: Vec<_> = join_all(called).await.into_iter().flatten().collect();
        let responding: BTreeSet<u64> = responses.iter().map(|(_, met)| met.from.node_id).collect();
        let mut others = lock(&self.others);
        for (address, met) in responses {
            let name = met.from.name;
            others.insert(met.from.node_id, Peer { name, address });
            // For members that did not respond, take the address that another node knows.
            for m in met.members.iter().filter(|m| !responding.contains(&m.node_id)) {
                others.insert(m.node_id, Peer::new(&m.name, &m.address));
            }
        }
        others.remove(&self.caller.me.get());
    }

    /// Waits until at least one gap is filled, and returns the filled gaps. The directory can be opened again once this `Repair` is
    /// dropped.
    ///
    /// # Errors
    /// When a patch can't be written. A full disk is no error: the repair waits for space.
    pub async fn run(&self) -> Result<Vec<Gap>, NodeError> {
        let copy = (self.caller.cluster, self.caller.me);
        simulation::observe(|| Fact::Repairs { copy });
        let gaps = lock(&self.salvage).gaps().to_vec();
        let mut attempts: u32 = 0;
        loop {
            if attempts.is_multiple_of(DISCOVER_EVERY_ATTEMPTS) {
                self.discover_members().await;
            }
            let mut closed = Vec::new();
            for gap in gaps.iter().filter(|gap| !gap.waits()) {
                match self.fill_gap(gap).await? {
                    Ok(()) => closed.push(*gap),
                    Err(why) if attempts.is_multiple_of(LOG_EVERY_ATTEMPTS) => {
                        tracing::warn!(first = gap.first_wanted(), "can't be repaired yet: {why}");
                    }
                    Err(_) => {}
                }
            }
            // The remaining gaps may depend on the filled ones, so the directory must be read again first.
            if !closed.is_empty() {
                return Ok(closed);
            }
            attempts = attempts.wrapping_add(1);
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Fetches the records of `gap`, and writes its patch. The inner error says why a later attempt is needed.
    async fn fill_gap(&self, gap: &Gap) -> Result<Result<(), String>, NodeError> {
        let (adjusted_gap, records, peer) = match self.fetch_gap(gap).await {
            Ok(fetched) => fetched,
            Err(why) => return Ok(Err(why)),
        };
        let (salvage, count) = (self.salvage.clone(), records.len());
        let close = move || lock(&salvage).close_gap(&adjusted_gap, &records);
        let closed = workers::run(&self.env, close).await;
        match closed.map_err(|error| NodeError::Storage(error.to_string()))? {
            Ok(()) => {}
            Err(failure) if failure.is_out_of_space() && !planted::on("repair_needs_free_space") => {
                let (env, dir) = (self.env.clone(), self.dir.clone());
                let _may_free_nothing = workers::run(&self.env, move || BaseStore::clear(&env, &dir)).await;
                self.env.sleep(FULL_DISK_PAUSE).await;
                return Ok(Err("the disk has no space for the missing records".to_owned()));
            }
            Err(failure) => return Err(NodeError::Storage(failure.to_string())),
        }
        let first = adjusted_gap.first_wanted();
        simulation::reached("a node repairs its log");
        tracing::info!(first, records = count, peer, "repaired what rotted on this disk");
        Ok(Ok(()))
    }

    /// Fetches the records of `gap`. Returns the gap as adjusted to the peer's log, the records, and the peer's name.
    async fn fetch_gap(&self, gap: &Gap) -> Result<(Gap, Vec<LogRecord>, String), String> {
        let others = self.others();
        if others.is_empty() {
            return Err(
                "no other node of the cluster is known, so nobody can be asked: name some with --peers"
                    .to_owned(),
            );
        }
        let committed = if gap.is_open_ended() {
            self.committed_log_end(&others).await?
        } else {
            0
        };
        let mut why = Vec::new();
        let mut fetch = GapFetch::new(*gap, committed);
        for (id, peer) in others {
            fetch.reset_for_next_peer(gap);
            match self.fetch(id, &peer, &mut fetch).await {
                Ok(()) => return Ok((fetch.gap, fetch.records, peer.name)),
                Err(e) => why.push(format!("{} ({}): {e}", peer.name, peer.address)),
            }
        }
        if why.iter().any(|why| why.ends_with(TRIMMED)) {
            simulation::reached("a repair needs trimmed records");
            why.push("if no node has them any more, replace this node (docs/run/members.md)".to_owned());
        }
        Err(why.join("; "))
    }

    /// Asks the leader where its log ends. The leader notes its log's end when the request arrives, and responds once a quorum has
    /// committed the log up to that end.
    ///
    /// The leader's commit index at the time of the request would not be enough. This node may have acknowledged a record and then lost it,
    /// and the leader may use that acknowledgement to commit the record later.
    async fn committed_log_end(&self, others: &KnownPeers) -> Result<u64, String> {
        let mut why = Vec::new();
        for (id, peer) in others {
            let request = v1::RaftReadIndexRequest {
                envelope: self.envelope(*id),
                whole_log: true,
            };
            let mut client = self.peers.shared_client(&peer.address);
            let response = self.env.timeout(RPC_DEADLINE, client.read_index(request)).await;
            let reason = match response.map(|a| a.map(Response::into_inner)) {
                Ok(Ok(v1::RaftReadIndexResponse { read: Some(read), .. })) => return Ok(read.index + 1),
                Ok(Ok(refused)) => refused
                    .refused
                    .unwrap_or_else(|| "its answer is empty".to_owned()),
                Ok(Err(status)) => describe_status(&status),
                Err(elapsed) => elapsed.to_string(),
            };
            why.push(format!("{} ({}): {reason}", peer.name, peer.address));
        }
        Err(format!("no leader says where the log ends: {}", why.join("; ")))
    }

    /// Asks one peer for all records of the gap that are still missing.
    async fn fetch(&self, id: u64, peer: &Peer, fetch: &mut GapFetch) -> Result<(), String> {
        loop {
            let request = v1::RaftFetchRequest {
                envelope: self.envelope(id),
                first: fetch.next_index(),
                end: fetch.end(),
            };
            let mut client = self.peers.shared_client(&peer.address);
            let response = self
                .env
                .timeout(RPC_DEADLINE, client.fetch_entries(request))
                .await;
            let response = response.map_err(|e| e.to_string())?;
            let response = response.map_err(|status| describe_status(&status))?.into_inner();
            let id_at = |index| lock(&self.salvage).log_id_at(index);
            if fetch.accept_response(response, id_at)? == FetchProgress::Complete {
                return Ok(());
            }
        }
    }
}

/// A peer's refusal to send records from before the beginning of its log.
pub(crate) const TRIMMED: &str = "it has trimmed these records";

/// The reason why a gap can't be filled yet.
const OTHER_GAP_FIRST: &str = "another gap must be closed first";

/// The maximum size of the records in a lost file. The node can't have lost more than this.
const LOST_BYTES_MAX: u64 = EDITLOG_BYTES_MAX as u64 + PAYLOAD_BYTES_MAX as u64;

/// The progress of fetching one gap's records.
struct GapFetch {
    gap: Gap,
    /// The end of the leader's log. If the end of the gap is unknown, the fetch stops here.
    log_end: u64,
    records: Vec<LogRecord>,
    /// The total payload size of `records`.
    bytes: u64,
    /// How many records at the start of `records` are proven to be the missing ones.
    proven: usize,
    /// The lowest index at which the peer's record has a higher term than some record that this node wrote after the lost records. If the
    /// peer's record is committed, the repair concludes that a later truncation removed this node's records from that index on (see
    /// [`Gap::is_later`]).
    later_term_at: Option<u64>,
}

/// The result of processing one response.
#[derive(Debug, PartialEq, Eq)]
enum FetchProgress {
    /// More records are needed.
    Incomplete,
    /// All records are here, and are proven to be the missing ones.
    Complete,
}

impl GapFetch {
    fn new(gap: Gap, log_end: u64) -> Self {
        GapFetch {
            gap,
            log_end,
            records: Vec::new(),
            bytes: 0,
            proven: 0,
            later_term_at: None,
        }
    }

    fn next_index(&self) -> u64 {
        self.gap.first_wanted() + self.records.len() as u64
    }

    fn end(&self) -> u64 {
        self.gap.end_wanted(|| self.log_end)
    }

    fn last(&self) -> Option<LogId> {
        self.records.last().map(|r| r.id).or(self.gap.before())
    }

    /// Prepares to ask another peer. Drops the fetched records that are not yet proven to be the missing ones. Also forgets any truncation
    /// that the last peer's records suggested.
    fn reset_for_next_peer(&mut self, gap: &Gap) {
        if self.proven == 0 {
            *self = GapFetch::new(*gap, self.log_end);
        }
        self.records.truncate(self.proven);
        self.bytes = self.records.iter().map(|r| r.payload.len() as u64).sum();
        self.gap = self.gap.removed_as(gap);
        self.later_term_at = None;
    }

    /// Processes a peer's response. `id_at` returns the id of this node's record at an index.
    fn accept_response(
        &mut self,
        response: v1::RaftFetchResponse,
        id_at: impl Fn(u64) -> Option<LogId>,
    ) -> Result<FetchProgress, String> {
        if let Some(why) = response.refused {
            return Err(why);
        }
        // If the preceding record matches, all earlier records match too.
        let before = response.before.map(|id| (id.term, id.index));
        let own_id = self.last().map(|id| (id.term, id.index));
        if own_id.is_some() && before != own_id && !planted::on("h07_repair_from_any_history") {
            let peer_id = response.before.or(response.last);
            return self
                .step_back(peer_id.map(|id| (id.term, id.index)), id_at)
                .map(|()| FetchProgress::Incomplete);
        }
        let (next, received_count) = (self.next_index(), response.entries.len());
        for (entry, index) in response.entries.into_iter().zip(next..self.end()) {
            let entry = entry_from_wire(entry).map_err(|e| e.to_string())?;
            let record = entry_to_disk(&entry);
            if record.id.index != index || self.last().is_some_and(|last| record.id.term < last.term) {
                return Err(format!(
                    "its record {:?} does not follow {:?}",
                    record.id,
                    self.last()
                ));
            }
            if self.gap.is_later(record.id.term) {
                self.later_term_at = Some(index);
                self.gap = self.gap.removed_from(index);
                break;
            }
            self.bytes += record.payload.len() as u64;
            self.records.push(record);
            if self.gap.is_cut_short() && self.bytes >= LOST_BYTES_MAX {
                self.log_end = index + 1;
                break;
            }
        }
        let (first, end) = (self.gap.first_wanted(), self.end());
        let of_one_term = |term: u64| self.records.iter().all(|r| r.id.term == term);
        let by_term = self.gap.term().is_some_and(of_one_term) || planted::on("h07_repair_with_anything");
        self.proven = if by_term {
            self.records.len()
        } else {
            let below = response.committed_end.saturating_sub(first);
            self.proven.max(self.records.len().min(below as usize))
        };
        if self.next_index() < end {
            return match received_count {
                0 => Err(format!("it has nothing from {next} on")),
                _ => Ok(FetchProgress::Incomplete),
            };
        }
        // A gap may need no records, for example if the lost data was only a truncation. The check below applies to such a gap too. The
        // peer's commit index must then prove that the record before the gap is committed. If `later_term_at` is set, the peer's record at
        // that index must be committed too, because only a committed record proves that this node's log was truncated there.
        let needed = end.max(self.later_term_at.map_or(0, |index| index + 1));
        if !by_term && response.committed_end < needed {
            return Err(format!(
                "it knows what is below {} to be committed, not what is below {needed}",
                response.committed_end
            ));
        }
        Ok(FetchProgress::Complete)
    }

    /// Extends the gap backwards, because the peer's record `peer_id` (term and index) differs from this node's.
    fn step_back(
        &mut self,
        peer_id: Option<(u64, u64)>,
        id_at: impl Fn(u64) -> Option<LogId>,
    ) -> Result<(), String> {
        let own_last = self.last();
        let Some((term, index)) = peer_id.filter(|_| self.records.is_empty()) else {
            return Err(format!("it has {peer_id:?} where {own_last:?} stands here"));
        };
        if index + 1 > self.gap.first_wanted() {
            return Err(format!("its log ends with {peer_id:?}"));
        }
        if !self.gap.may_step_back() {
            return Err(OTHER_GAP_FIRST.to_owned());
        }
        // If this node's record is missing too, it can't be compared with the peer's.
        let own_id = id_at(index).ok_or(OTHER_GAP_FIRST)?;
        if own_id.term == term && own_id.leader != FILLER_LEADER {
            return Err(format!("its log ends with {peer_id:?}"));
        }
        let before = index.checked_sub(1).map(|i| id_at(i).ok_or(OTHER_GAP_FIRST));
        if self.gap.is_later(term) {
            self.later_term_at = Some(index);
        }
        self.gap = self.gap.stepped_back(index, term, before.transpose()?);
        Ok(())
    }
}

/// Builds the response to a fetch.
pub(super) fn fetch_response(
    records: Vec<LogRecord>,
    before: Option<LogId>,
    last: Option<LogId>,
    committed_end: u64,
) -> Result<v1::RaftFetchResponse, String> {
    if records.iter().any(|r| r.id.leader == FILLER_LEADER) {
        return Err("a record was removed here, and is missing too".to_owned());
    }
    let to_wire = |id: LogId| log_id_to_wire(&log_id_from_disk(&id));
    let entries = records
        .into_iter()
        .map(|r| entry_from_disk(r).map(|e| entry_to_wire(&e)))
        .collect::<Result<_, _>>();
    Ok(v1::RaftFetchResponse {
        entries: entries.map_err(|e| e.to_string())?,
        before: before.filter(|id| id.leader != FILLER_LEADER).map(to_wire),
        last: last.filter(|id| id.leader != FILLER_LEADER).map(to_wire),
        committed_end,
        refused: None,
    })
}

/// Builds the response to a fetch that this node can't serve.
pub(super) fn fetch_refused(why: String) -> v1::RaftFetchResponse {
    v1::RaftFetchResponse {
        refused: Some(why),
        ..Default::default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
