//! Defines this journal's openraft types, and converts them to and from their disk and wire forms.

use crate::admission::AdmissionOutcome;
use crate::storage::{self, RecordKind, SeedMember};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::impls::leader_id_std;
use openraft::vote::RaftLeaderId;
use prost::Message;
use redoubt_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

/// An application entry: an encoded [`crate::admission::LogEntry`]. It reaches the disk and the peers without being encoded again.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EncodedCommand(pub(crate) Bytes);

impl fmt::Debug for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Data({} bytes)", self.0.len())
    }
}

impl fmt::Display for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Its label.
    pub name: String,
    /// Where it listens, `host:port`.
    pub address: String,
}

impl Peer {
    pub(crate) fn new(name: &str, address: &str) -> Peer {
        let (name, address) = (name.to_owned(), address.to_owned());
        Peer { name, address }
    }

    pub(crate) fn of(member: &SeedMember) -> Peer {
        Peer::new(&member.name, &member.address)
    }

    pub(crate) fn to_wire(&self, node_id: u64) -> v1::Member {
        v1::Member {
            node_id,
            name: self.name.clone(),
            address: self.address.clone(),
        }
    }
}

openraft::declare_raft_types!(
    /// The journal's configuration of openraft.
    pub(crate) TypeConfig:
        D = EncodedCommand,
        R = AdmissionOutcome,
        NodeId = u64,
        Node = Peer,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

/// Whether every voter set in `configs` has a majority of voters for which `counts` returns true. `configs` has two sets while the
/// membership changes.
pub(crate) fn has_joint_majority(configs: &[BTreeSet<u64>], counts: impl Fn(u64) -> bool) -> bool {
    configs
        .iter()
        .all(|voters| 2 * voters.iter().filter(|id| counts(**id)).count() > voters.len())
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: CommittedLeaderId::new(term),
        index,
    }
}

pub(crate) fn log_id_from_disk(id: &storage::LogId) -> LogId {
    log_id(id.term, id.index)
}

pub(crate) fn log_id_to_disk(id: &LogId) -> storage::LogId {
    storage::LogId {
        term: id.leader_id.term,
        leader: 0,
        index: id.index,
    }
}

pub(crate) fn log_id_from_wire(id: &v1::RaftLogId) -> LogId {
    log_id(id.term, id.index)
}

pub(crate) fn log_id_to_wire(id: &LogId) -> v1::RaftLogId {
    v1::RaftLogId {
        term: id.leader_id.term,
        index: id.index,
    }
}

pub(crate) fn new_vote(term: u64, node: u64, committed: bool) -> Vote {
    Vote {
        leader_id: leader_id_std::LeaderId::new(term, node),
        committed,
    }
}

pub(crate) fn vote_to_disk(vote: &Vote) -> storage::Vote {
    storage::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_to_wire(vote: &Vote) -> v1::RaftVoteState {
    v1::RaftVoteState {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_wire(vote: &v1::RaftVoteState) -> Vote {
    new_vote(vote.term, vote.node, vote.committed)
}

pub(crate) fn membership_to_wire(membership: &Membership) -> v1::RaftMembership {
    let configs = membership.get_joint_config().iter();
    v1::RaftMembership {
        configs: configs
            .map(|c| v1::raft_membership::Config {
                voters: c.iter().copied().collect(),
            })
            .collect(),
        nodes: membership.nodes().map(|(id, peer)| peer.to_wire(*id)).collect(),
    }
}

pub(crate) fn membership_from_wire(message: v1::RaftMembership) -> io::Result<Membership> {
    let configs = message.configs.into_iter().map(|c| BTreeSet::from_iter(c.voters));
    let peer = |m: &v1::Member| (m.node_id, Peer::new(&m.name, &m.address));
    let nodes: BTreeMap<u64, Peer> = message.nodes.iter().map(peer).collect();
    Membership::new(configs.collect(), nodes).map_err(io::Error::other)
}

fn decode_entry(id: LogId, kind: RecordKind, payload: Bytes) -> io::Result<Entry> {
    let payload = match kind {
        RecordKind::Blank => EntryPayload::Blank,
        RecordKind::Normal => EntryPayload::Normal(EncodedCommand(payload)),
        RecordKind::Membership => {
            let message = v1::RaftMembership::decode(payload).map_err(io::Error::other)?;
            EntryPayload::Membership(membership_from_wire(message)?)
        }
    };
    Ok(Entry { log_id: id, payload })
}

pub(crate) fn entry_to_disk(entry: &Entry) -> storage::LogRecord {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (RecordKind::Blank, Bytes::new()),
        EntryPayload::Normal(data) => (RecordKind::Normal, data.0.clone()),
        EntryPayload::Membership(m) => (
            RecordKind::Membership,
            membership_to_wire(m).encode_to_vec().into(),
        ),
    };
    storage::LogRecord {
        id: log_id_to_disk(&entry.log_id),
        kind,
        payload,
    }
}

pub(crate) fn entry_from_disk(record: storage::LogRecord) -> io::Result<Entry> {
    decode_entry(log_id_from_disk(&record.id), record.kind, record.payload)
}

const WIRE_BLANK: u32 = 0;
const WIRE_NORMAL: u32 = 1;
const WIRE_MEMBERSHIP: u32 = 2;

/// Returns a blank entry of term 1, for tests.
#[cfg(test)]
pub(crate) fn blank(index: u64) -> Entry {
    Entry {
        log_id: log_id(1, index),
        payload: EntryPayload::Blank,
    }
}

pub(crate) fn entry_to_wire(entry: &Entry) -> v1::RaftEntry {
    let storage::LogRecord { kind, payload, .. } = entry_to_disk(entry);
    let kind = match kind {
        RecordKind::Blank => WIRE_BLANK,
        RecordKind::Normal => WIRE_NORMAL,
        RecordKind::Membership => WIRE_MEMBERSHIP,
    };
    v1::RaftEntry {
        id: Some(log_id_to_wire(&entry.log_id)),
        kind,
        payload,
    }
}

pub(crate) fn entry_from_wire(entry: v1::RaftEntry) -> io::Result<Entry> {
    let id = entry.id.as_ref();
    let id = id.ok_or_else(|| io::Error::other("another node sent a log entry without an id (a bug)"))?;
    let kind = match entry.kind {
        WIRE_BLANK => RecordKind::Blank,
        WIRE_NORMAL => RecordKind::Normal,
        WIRE_MEMBERSHIP => RecordKind::Membership,
        other => {
            return Err(io::Error::other(format!(
                "another node sent a log entry of the unknown kind {other}: it may run a newer release, so upgrade this node"
            )));
        }
    };
    decode_entry(log_id_from_wire(id), kind, entry.payload)
}
