//! Fills the gaps that corruption has left in a node's log with records from its peers.
//!
//! During the repair the node neither votes nor acknowledges appends, so no election or commit relies on the records that the node has
//! lost. The node only sends its readable records to peers that ask for them. Nodes that are corrupt in different places can thus repair
//! each other without a leader.
//!
//! `gap_fetch` decides which of a peer's records are accepted.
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

mod gap_fetch;
pub(crate) mod go_offline;
mod service;
pub(crate) mod wire;

pub(crate) use service::RepairService;

use super::raft::checkpoint::Checkpoint;
use super::raft::transport::connections::Peers;
use super::raft::transport::envelope::{call_within, envelope};
use super::raft::types::{Membership, Peer, entry_from_disk};
use crate::base::BaseStore;
use crate::config::{CopyConfig, NodeError};
use crate::members::addresses::Caller;
use crate::storage::{ClusterMembershipSeed, Gap, LogRecord, Metadata, RecordKind, Salvage};
use crate::workers;
use futures_util::future::join_all;
use gap_fetch::{FetchProgress, GapFetch};
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use redoubt_env::{Env, planted};
use redoubt_proto::v1;
use redoubt_types::ClusterId;
use redoubt_types::limits::{RAFT_BATCH_BYTES_MAX, RPC_DEADLINE};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::Response;
use wire::FetchError;

/// The pause between attempts to fill the remaining gaps.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The longer pause after an attempt to repair or open a copy that found the disk full. Each attempt to repair fetches the records again.
pub(crate) const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);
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
pub(crate) struct Repair {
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
    /// The call blocks.
    ///
    /// # Errors
    /// When the directory can't be read, or the data around the damage doesn't show what is missing.
    pub(crate) fn open(copy: &CopyConfig) -> Result<Option<Repair>, NodeError> {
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
    pub(crate) fn service(&self) -> RepairService {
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
    pub(crate) async fn run(&self) -> Result<Vec<Gap>, NodeError> {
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
                    Err(why) => {
                        tracing::warn!(
                            first = gap.first_wanted(),
                            "the damaged log can't be repaired yet: {why}. The repair keeps trying. \
                             If other nodes are down, start them. If all have new addresses, give those in --peers"
                        );
                    }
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
                return Ok(Err(
                    "the disk has no space for the missing records: free some space".to_owned(),
                ));
            }
            Err(failure) => return Err(NodeError::Storage(failure.to_string())),
        }
        let first = adjusted_gap.first_wanted();
        simulation::reached("a node repairs its log");
        tracing::info!(
            first,
            records = count,
            peer,
            "repaired the damaged log with records from another node"
        );
        Ok(Ok(()))
    }

    /// Fetches the records of `gap`. Returns the gap as adjusted to the peer's log, the records, and the peer's name.
    async fn fetch_gap(&self, gap: &Gap) -> Result<(Gap, Vec<LogRecord>, String), String> {
        let others = self.others();
        if others.is_empty() {
            return Err("no other node of the cluster is known: give their addresses in --peers".to_owned());
        }
        let committed = if gap.is_open_ended() {
            self.committed_log_end(&others).await?
        } else {
            0
        };
        let (mut why, mut is_trimmed) = (Vec::new(), false);
        let mut fetch = GapFetch::new(*gap, committed);
        for (id, peer) in others {
            fetch.reset_for_next_peer(gap);
            match self.fetch(id, &peer, &mut fetch).await {
                Ok(()) => return Ok((fetch.gap, fetch.records, peer.name)),
                Err(e) => {
                    is_trimmed |= e == FetchError::Trimmed;
                    why.push(format!("{} ({}): {e}", peer.name, peer.address));
                }
            }
        }
        if is_trimmed {
            simulation::reached("a repair needs trimmed records");
            why.push(
                "if all nodes have trimmed the records, replace this node (docs/run/members.md)".to_owned(),
            );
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
            let response = call_within(&self.env, RPC_DEADLINE, client.read_index(request)).await;
            let reason = match response.map(Response::into_inner) {
                Ok(v1::RaftReadIndexResponse { read: Some(read), .. }) => return Ok(read.index + 1),
                Ok(refused) => refused
                    .refused
                    .unwrap_or_else(|| "the node sent an empty response".to_owned()),
                Err(reason) => reason,
            };
            why.push(format!("{} ({}): {reason}", peer.name, peer.address));
        }
        Err(format!(
            "the repair needs the end of the leader's log, but no node answered as the leader: {}",
            why.join("; ")
        ))
    }

    /// Asks one peer for all records of the gap that are still missing.
    async fn fetch(&self, id: u64, peer: &Peer, fetch: &mut GapFetch) -> Result<(), FetchError> {
        loop {
            let request = v1::RaftFetchRequest {
                envelope: self.envelope(id),
                first: fetch.next_index(),
                end: fetch.end(),
            };
            let mut client = self.peers.shared_client(&peer.address);
            let response = call_within(&self.env, RPC_DEADLINE, client.fetch_entries(request)).await;
            let response = wire::from_grpc(response?)?;
            let id_at = |index| lock(&self.salvage).log_id_at(index);
            if fetch.accept_response(response, id_at)? == FetchProgress::Complete {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests;
