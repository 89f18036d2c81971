//! Holds the state that the jobs of one copy of a journal share: the copy's identity, its state machine and its Raft handle. Also provides
//! queries on that state.

use super::address_table::{AddressTable, Addresses};
use super::disk_state::Conditions;
use super::followers::Followers;
use super::restraint::Restraint;
use super::state_machine::{JournalState, Progress, StateMachine};
use super::transport::connections::Peers;
use super::transport::envelope::check_envelope;
use super::types::{Peer, TypeConfig, has_joint_majority, membership_to_wire};
use crate::region_link::Link;
use crate::storage::{Identity, SeedMember};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ForwardToLeader;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_proto::v1;
use redoubt_types::limits::ELECTION_TIMEOUT_MAX;
use redoubt_types::{ClusterId, NodeId};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A leader that no quorum has answered for this long has probably been replaced.
const QUORUM_SILENCE_MAX: Duration = Duration::from_millis(2500);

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

/// The role of a copy in its Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftRole {
    NotBootstrapped,
    Learner,
    Follower,
    Candidate,
    Leader,
    Stopped,
}

impl RaftRole {
    /// Returns the name in statuses and metrics. Other programs read these names.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RaftRole::NotBootstrapped => "not bootstrapped",
            RaftRole::Learner => "learner",
            RaftRole::Follower => "follower",
            RaftRole::Candidate => "candidate",
            RaftRole::Leader => "leader",
            RaftRole::Stopped => "stopped",
        }
    }
}

/// The state that one copy of a journal has as a member of the journal's Raft group. Only the journal's thread may use it.
pub(crate) struct Consensus {
    pub(crate) env: Env,
    pub(crate) machine: StateMachine,
    /// The journal's number in the catalog.
    pub(crate) number: u64,
    /// A random number that identifies this run of the node.
    pub(crate) process_nonce: u64,
    pub(crate) identity: Mutex<Identity>,
    /// The members' current addresses.
    pub(crate) addresses: Addresses,
    /// The connections to the other members.
    pub(crate) peers: Peers,
    /// The followers' last responses, and their progress.
    pub(crate) conditions: Conditions,
    pub(crate) followers: Arc<Mutex<Followers>>,
    pub(crate) restraint: Restraint,
    /// This node's knowledge of the other region.
    pub(crate) link: Mutex<Link>,
    /// `None` until the copy belongs to a cluster.
    pub(crate) raft: watch::Sender<Option<Raft>>,
}

impl Consensus {
    pub(crate) fn identity(&self) -> MutexGuard<'_, Identity> {
        self.env.debug_assert_confined();
        lock(&self.identity)
    }

    /// The cluster, once the copy belongs to one.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.identity().cluster.as_ref().map(|seed| seed.cluster)
    }

    /// The cluster id that clients use. It differs from Raft's after a rejoin (R5).
    pub(crate) fn public_cluster(&self) -> Option<ClusterId> {
        Some(
            self.cluster()?
                .after_rejoins(self.state().admission.region().rejoins),
        )
    }

    /// Locks the journal's state on this node. Never hold the guard across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, JournalState> {
        self.env.debug_assert_confined();
        self.machine.state()
    }

    /// Subscribes to the changes of the tail and the lineage on this node.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.machine.progress()
    }

    /// Locks the table of the members' current addresses.
    pub(crate) fn addresses(&self) -> MutexGuard<'_, AddressTable> {
        lock(&self.addresses)
    }

    /// Returns a member's current address.
    pub(crate) fn address_of(&self, id: u64, peer: &Peer) -> String {
        self.addresses().address_of(id, &peer.address)
    }

    pub(crate) fn raft(&self) -> Result<Raft, ProposeError> {
        self.env.debug_assert_confined();
        self.raft.borrow().clone().ok_or(ProposeError::NotBootstrapped)
    }

    /// Returns Raft if a peer's request names this cluster and this node id.
    pub(crate) fn raft_if_addressed(&self, envelope: Option<&v1::RaftEnvelope>) -> Result<Raft, String> {
        let cluster = self.cluster().map(|cluster| cluster.to_string());
        let me = self.identity().node;
        check_envelope(envelope, &cluster.unwrap_or_default(), me)?;
        self.raft().map_err(|e| e.to_string())
    }

    /// `host:port` of the leader, if this node knows of one.
    pub(crate) fn leader(&self) -> Option<String> {
        self.leader_and_address().map(|(_, address)| address)
    }

    /// The leader's node id and current address, if this node knows of a leader.
    pub(crate) fn leader_and_address(&self) -> Option<(u64, String)> {
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        let id = metrics.current_leader?;
        let leader = metrics.membership_config.membership().get_node(&id)?;
        Some((id, self.address_of(id, leader)))
    }

    /// Returns the copy's role in its Raft group.
    pub(crate) fn role(&self) -> RaftRole {
        let Ok(raft) = self.raft() else {
            return RaftRole::NotBootstrapped;
        };
        match raft.metrics().borrow_watched().state {
            ServerState::Leader => RaftRole::Leader,
            ServerState::Follower => RaftRole::Follower,
            ServerState::Candidate => RaftRole::Candidate,
            ServerState::Learner => RaftRole::Learner,
            ServerState::Shutdown => RaftRole::Stopped,
        }
    }

    /// Whether the copy believes that it leads. No quorum confirms this.
    pub(crate) fn is_leader(&self) -> bool {
        self.role() == RaftRole::Leader
    }

    /// Returns the members by node id, with their current addresses.
    pub(crate) fn members(&self) -> Vec<(NodeId, Peer)> {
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

    /// Returns the members except this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = (NodeId, Peer)> + use<> {
        let me = self.identity().node;
        self.members().into_iter().filter(move |(id, _)| *id != me)
    }

    /// Returns the Raft handle and the term, if this node leads and has applied an entry of its own term. Until the node has applied such
    /// an entry, its state may lack entries that earlier leaders acknowledged, so it must not decide on a proposal (H1).
    pub(crate) fn leading(&self) -> Result<(Raft, u64), ProposeError> {
        let raft = self.raft()?;
        let term = {
            let leader = raft.as_leader().map_err(|f| not_leader_error(&f))?;
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            // A stopped Raft still names its last leader, and would log an error for each proposal.
            if let Err(fatal) = &metrics.running_state {
                return Err(ProposeError::NotReady(fatal.to_string()));
            }
            // `as_leader` reads the vote on disk, which still names a former leader after its restart (H8). Only a leader replicates.
            if metrics.replication.is_none() {
                return Err(not_leader_error(&ForwardToLeader::empty()));
            }
            leader.term()
        };
        if self.state().applied_term() != Some(term) {
            return Err(ProposeError::NotReady(
                "the newly elected leader has not applied its first log entry yet".into(),
            ));
        }
        Ok((raft, term))
    }

    /// Returns the term, if this node is [leading](Consensus::leading) and a quorum has answered it recently. A request that changes only the
    /// leader's memory needs this check. Otherwise a former leader that is cut off would keep the reports of cells and replays for ever.
    pub(crate) fn leading_with_quorum(&self) -> Result<u64, ProposeError> {
        let (raft, term) = self.leading()?;
        let (metrics, silence_max) = (raft.metrics(), QUORUM_SILENCE_MAX + self.restraint.patience());
        let (metrics, disks, now) = (metrics.borrow_watched(), self.conditions.disks(), self.env.now());
        let answers =
            |id| id == metrics.id || disks.last_report(id, now).is_some_and(|ago| ago < silence_max);
        let has_quorum =
            has_joint_majority(metrics.membership_config.membership().get_joint_config(), answers);
        match has_quorum {
            true => Ok(term),
            false => Err(ProposeError::NotReady("no quorum answers this leader".into())),
        }
    }

    /// Returns this leader, and the voters that answer it and take its entries.
    pub(crate) fn working_voters(&self) -> Vec<(u64, Peer)> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let (voters, me) = (Vec::from_iter(raft.voter_ids()), self.identity().node.get());
        let works = |(id, _): &(u64, Peer)| {
            let silence = self.conditions.disks().last_report(*id, self.env.now());
            let answers = *id == me || silence.is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
            answers && voters.contains(id) && self.stalled_for(*id).is_none()
        };
        let members = self.members().into_iter().map(|(id, peer)| (id.get(), peer));
        members.filter(works).collect()
    }

    /// Returns how long a member has made no progress, if it is stalled.
    pub(crate) fn stalled_for(&self, id: u64) -> Option<Duration> {
        lock(&self.followers).stalled_for(id)
    }

    /// Whether this node leads, or a leader has reached it recently. A successful call from this node to the leader does not count, because
    /// it does not prove that the leader can reach this node. If this node has moved, the leader may still send its own messages to the
    /// former address.
    pub(crate) fn hears_leader(&self) -> bool {
        self.is_leader() || self.addresses().has_recent_leader_contact(self.env.now())
    }

    /// Returns the voters with their current addresses, or `None` while the voters are changing.
    pub(crate) fn settled_voters(&self) -> Option<Vec<SeedMember>> {
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let configs = membership.get_joint_config();
        let committed = metrics.committed_membership_config.membership();
        if configs.len() != 1 || configs != committed.get_joint_config() {
            return None;
        }
        let voter = |id| {
            let peer = membership.get_node(&id)?;
            Some(SeedMember {
                node: NodeId::new(id)?,
                name: peer.name.clone(),
                address: self.address_of(id, peer),
            })
        };
        membership.voter_ids().map(voter).collect()
    }

    /// Returns this copy's view of its Raft group. The fields of the message that don't concern Raft are left empty.
    pub(crate) fn raft_status(&self) -> v1::JournalCopy {
        let node_id = self.identity().node.get();
        let mut copy = v1::JournalCopy {
            node_id,
            role: self.role().name().to_owned(),
            ..Default::default()
        };
        let Ok(raft) = self.raft() else { return copy };
        copy.cluster_id = self.cluster().map(|cluster| cluster.to_string());
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        copy.leader = metrics.current_leader.and_then(|id| {
            let peer = stored.membership().get_node(&id)?;
            Some(Peer::new(&peer.name, &self.address_of(id, peer)).to_wire(id))
        });
        copy.membership = Some(membership_to_wire(stored.membership()));
        copy.membership_committed = stored.log_id() == metrics.committed_membership_config.log_id();
        copy.term = metrics.current_term;
        copy
    }
}

pub(crate) fn not_leader_error(f: &ForwardToLeader<TypeConfig>) -> ProposeError {
    match &f.leader_node {
        Some(peer) => ProposeError::NotLeader {
            leader: Some(peer.address.clone()),
        },
        None => ProposeError::NotReady("no leader is known".into()),
    }
}
