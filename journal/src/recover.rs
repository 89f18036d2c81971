//! Makes a new one-node cluster from a data directory of a cluster that has permanently lost its majority.
//!
//! Suppose journal-1 and journal-2 are destroyed, and the disk of journal-3 remains. journal-3 alone can't elect a leader, which takes two
//! of three nodes. So an operator declares the other two lost. journal-3 becomes a cluster of its own, and grows by `redoubt member add` as
//! usual. Writes that only the lost nodes had are lost. [`Survivor`] reports how far a log goes, and [`furthest`] picks the directory that
//! lost least.
//!
//! **The new cluster has a new id.** The lost nodes may come back. They are a majority of the old cluster, so nothing can stop them from
//! electing a leader. Every request names the cluster id, which keeps the two clusters apart:
//!
//! - Each cluster refuses the other's nodes, regardless of their term. The old nodes are not made to exit, because they may be a working
//!   majority that was only believed lost.
//! - A client that knows its cluster (from `--cluster`, or from the first response) is refused by the other cluster.
//! - The new cluster has its own archive, since the two histories diverge at the end of this log.
//!
//! The new id also names the lineage's last replid. Replays and proxies learn from that which servers may hold lost writes (H35).
//!
//! Two things stay the same:
//!
//! - The node id, which every editlog names. The node votes only in the new cluster, so its votes in the old cluster don't matter.
//! - The whole log. This includes entries that are not known to be committed, because they may have been committed. The log's first entry
//!   and its checkpoints still name the original cluster ([`super::raft::checkpoint::original_cluster_id`]).
//!
//! **The new term is far above the old terms** ([`TERM_GAP`]). The lost nodes may have reached terms that this node never saw. If one of
//! their records shared a term and index with a record of the new cluster, a checkpoint of one log would be accepted for the other.
//!
//! There are three writes, each durable before the next:
//!
//! 1. the identity, with the new cluster id;
//! 2. the vote, for this node in the new term;
//! 3. after the log's last record, the release of the last writer's lease, and then the membership of this node alone.
//!
//! That writer may go on serving the old cluster. Without the release, the new cells would send their clients to it (H26).
//!
//! After an interruption, the node's members are still the old nodes, which refuse its new cluster id. The node elects no leader, and the
//! same command repeats all steps. Until step 3 writes a record, [`furthest`] can still compare the node's log with the logs of the old
//! cluster. If step 3 wrote the release but not the membership, the node's log already ends in the new term. [`furthest`] then treats that
//! log as a log of another cluster, and refuses the comparison.
//!
//! If step 3 came before step 1, the node would lead the *old* cluster, beside the leader that the lost nodes elect.

mod choose;
mod live_members;
#[cfg(test)]
mod tests;
mod write_rate;

pub use choose::furthest;
pub use live_members::{LiveMembers, probe_members};
pub use write_rate::WriteRate;

use super::raft::checkpoint::Checkpoint;
use super::raft::types::{EncodedCommand, Entry, Membership, Peer, entry_from_disk, entry_to_disk, log_id};
use crate::admission::{Admission, AdmissionOutcome, Command, LogEntry, Position};
use crate::base::BaseStore;
use crate::catalog::Catalog;
use crate::config::REVERTED_MARK;
use crate::storage::{
    ClusterMembershipSeed, Done, Execution, LogRecord, MapMetadata, Metadata, OpenError, Options, ReadError,
    Salvage, SeedMember, Storage, Vote, metadata_at,
};
use crate::verify::NamedCopy;
use openraft::EntryPayload;
use redoubt_env::files::remove_if_present;
use redoubt_env::{Env, planted};
use redoubt_types::{BaseName, ClusterId, NodeId, Quota, RegionState, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use write_rate::RecentPositions;

/// The number of bytes of records to read in one call.
const READ_BYTES: u64 = 4 * 1024 * 1024;
/// The distance between the terms of an old cluster and of the new cluster. No series of elections raises the term that much.
const TERM_GAP: u64 = 1 << 32;

/// The end of a log. Ends are compared by term, and then by index. If two logs belong to one cluster, the log with the greater end has
/// every committed record that the other log has:
///
/// - If the terms differ, the leader of the greater term had all records that were committed in earlier terms.
/// - If the terms are equal, one leader wrote both ends. A leader writes only one record per index, so the longer log contains the shorter
///   one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Term of the last record.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// A data directory of a cluster that lost its majority.
#[derive(Clone, Debug)]
pub struct Survivor {
    /// The node's label.
    pub name: String,
    /// Its node id.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The cluster in which the node's log was started. This differs from `cluster` after a recovery, and is `None` if nothing was ever
    /// written.
    pub began_as: Option<ClusterId>,
    /// Its log's last record.
    pub end: LogEnd,
    /// The index after the last record that the node knew to be committed. Later records may be committed too.
    pub committed_end: u64,
    /// The journal's position after the whole log.
    pub position: Position,
    /// The journal's position after the records that are known to be committed.
    pub committed: Position,
    /// When the newest bytes were captured.
    pub captured: Option<WallTime>,
    /// How fast the journal grew at the end.
    pub pace: WriteRate,
    /// The members of the log's last membership, and whether each votes.
    pub members: Vec<(NodeId, Peer, bool)>,
    /// The journal's base, if the node lacks it.
    pub lacks_base: Option<BaseName>,
    /// A description of each unreadable part of the log. The other fields cover only the log before the first such part.
    pub damage: Vec<String>,
    /// The named journals that this log records. Only the log of `default` has any.
    pub catalog: Catalog,
}

/// The reason why a directory can't become a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// The directory can't be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The node never belonged to a cluster.
    #[error("this directory's node never joined a cluster, so it has no data to recover")]
    NoCluster,
    /// A record can't be decoded.
    #[error("{0}")]
    Unreadable(String),
    /// The directory was used after it was inspected.
    #[error(
        "a node was started on this directory during the recovery, and changed the log: stop the node, then try again"
    )]
    Changed,
    /// A write failed. Running the command again repeats all steps.
    #[error("{0}; nothing is lost: run the same command again")]
    Write(#[from] io::Error),
}

impl Survivor {
    /// Reads all of `dir`, and changes nothing. Calls `progress` with byte counts while it reads. This call blocks.
    ///
    /// # Errors
    /// When `dir` is not the directory of a cluster's node, is in use, or can't be read.
    pub fn of(env: &Env, dir: &Path, progress: &mut dyn FnMut(u64)) -> Result<Survivor, SurvivorError> {
        Ok(Survivor::with_region(env, dir, progress)?.0)
    }

    /// Like [`Survivor::of`], but also returns the journal's role, partner and rejoins in its pair of regions.
    ///
    /// # Errors
    /// The same as for [`Survivor::of`].
    pub fn with_region(
        env: &Env,
        dir: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Survivor, RegionState), SurvivorError> {
        let salvage = Salvage::open(env, dir, &MapMetadata::default(), progress)?;
        let identity = salvage.identity().clone();
        let cluster = identity.cluster.ok_or(SurvivorError::NoCluster)?.cluster;
        let replayed = ReplayedLog::from_salvage(&salvage)?;
        let position = replayed.admission.position();
        let held = BaseStore::peek(env, dir).map_err(OpenError::io("list the bases in", dir))?;
        let base = replayed.admission.base();
        let membership = replayed.membership.unwrap_or_default();
        let votes = |id: &u64| membership.voter_ids().any(|voter| voter == *id);
        let members = membership.nodes();
        let members = members.filter_map(|(id, peer)| Some((NodeId::new(*id)?, peer.clone(), votes(id))));
        let (record, mut region) = (replayed.admission.region(), RegionState::default());
        (region.role, region.partner, region.rejoins) = (record.role, record.partner, record.rejoins);
        let survivor = Survivor {
            name: identity.name,
            node: identity.node,
            cluster,
            began_as: replayed.admission.cluster(),
            end: replayed.end,
            committed_end: salvage.committed_end(),
            position,
            committed: replayed.committed.unwrap_or(position),
            captured: replayed.captured,
            pace: replayed.recent.write_rate(position),
            members: members.collect(),
            lacks_base: base.filter(|base| !held.contains(base)).map(|base| base.name),
            damage: salvage.gaps().iter().map(|gap| gap.describe()).collect(),
            catalog: replayed.catalog,
        };
        Ok((survivor, region))
    }

    /// Whether the node is the only voter.
    pub fn is_alone(&self) -> bool {
        let mut voters = self.members.iter().filter(|(.., votes)| *votes);
        voters.next().is_some_and(|(id, ..)| *id == self.node) && voters.next().is_none()
    }

    /// The node's address in the membership, as `host:port`.
    pub fn address(&self) -> Option<&str> {
        let me = self.members.iter().find(|(id, ..)| *id == self.node);
        me.map(|(_, peer, _)| peer.address.as_str())
    }

    /// Makes the node a new one-node cluster at `address`. `dir` is the directory that `self` was read from. Blocks.
    ///
    /// # Errors
    /// When the directory has changed, or can't be opened or written. The call is safe to repeat.
    pub fn make_new_cluster(&self, env: &Env, dir: &Path, address: &str) -> Result<ClusterId, SurvivorError> {
        let volume = env.files().volume(dir);
        let options = volume.map_or_else(|_| Options::default(), |v| Options::fitting(v.total));
        let metadata = metadata_at(&dir.join("metadata"));
        let cluster = self.rewrite_as_new_cluster(env, dir, address, options, metadata)?;
        Survivor::forget_revert(env, dir)?;
        Ok(cluster)
    }

    /// Lets a node start again whose disk was reverted, once it is the only member of a new cluster. Blocks.
    ///
    /// # Errors
    /// When the directory can't be written.
    pub fn forget_revert(env: &Env, dir: &Path) -> Result<(), SurvivorError> {
        remove_if_present(&**env.files(), &dir.join(REVERTED_MARK))?;
        Ok(env.files().sync_dir(dir)?)
    }

    /// Like [`Survivor::make_new_cluster`], but for a named journal's copy.
    ///
    /// # Errors
    /// When the directory has changed, or can't be opened or written. The call is safe to repeat.
    pub fn renew_copy(&self, copy: &NamedCopy, address: &str) -> Result<ClusterId, SurvivorError> {
        // Use the editlog size of a small volume. Editlogs of the usual size would fill a disk that holds hundreds of journals.
        let options = Options::fitting(Quota::DISK_BYTES_MIN);
        self.rewrite_as_new_cluster(&copy.env, &copy.dir, address, options, copy.metadata())
    }

    fn rewrite_as_new_cluster(
        &self,
        env: &Env,
        dir: &Path,
        address: &str,
        options: Options,
        metadata: Arc<dyn Metadata>,
    ) -> Result<ClusterId, SurvivorError> {
        let options = Options {
            execution: Execution::Immediate,
            ..options
        };
        let admission = read_admission(env, dir)?;
        let release = release_of_last_writer(&admission)
            .map(|command| EntryPayload::Normal(EncodedCommand(command.encode())));
        let (storage, found) = Storage::open(env, dir, &self.name, options, metadata)?;
        let end = found.last.map(|last| LogEnd {
            term: last.term,
            index: last.index,
        });
        let seed = found.identity.cluster.as_ref();
        let Some(seed) = seed.filter(|seed| end == Some(self.end) && seed.cluster == self.cluster) else {
            return Err(SurvivorError::Changed);
        };
        let me = self.node.get();
        let cluster = match planted::on("h06_recovered_as_the_old_cluster") {
            true => self.cluster,
            false => {
                let random = ClusterId::new(env.random_bytes());
                let lineage = admission.lineage();
                lineage.map_or(random, |lineage| random.recovered_from(lineage))
            }
        };
        let mut identity = found.identity.clone();
        identity.cluster = Some(ClusterMembershipSeed {
            cluster,
            replid: seed.replid,
            members: vec![SeedMember {
                node: self.node,
                name: self.name.clone(),
                address: address.to_owned(),
            }],
        });
        run_storage_operation(|done| storage.save_identity(identity, done))?;

        let highest = found.vote.map_or(0, |vote| vote.term).max(self.end.term);
        // An operator may recover two directories of one cluster by mistake. The random part gives the two new clusters different terms.
        let term = highest + TERM_GAP + u64::from(env.random_nonzero() as u32);
        let vote = Vote {
            term,
            node: me,
            committed: false,
        };
        run_storage_operation(|done| storage.save_vote(vote, done))?;

        let nodes = BTreeMap::from([(me, Peer::new(&self.name, address))]);
        let membership = Membership::new(vec![BTreeSet::from([me])], nodes).map_err(io::Error::other)?;
        // The membership comes last, because it marks the recovery as finished.
        let payloads = release.into_iter().chain([EntryPayload::Membership(membership)]);
        let records = (self.end.index + 1..).zip(payloads).map(|(index, payload)| {
            let log_id = log_id(term, index);
            entry_to_disk(&Entry { log_id, payload })
        });
        run_storage_operation(|done| storage.append(records.collect(), done))?;
        run_storage_operation(|done| storage.close(done))?;
        Ok(cluster.after_rejoins(admission.region().rejoins))
    }
}

/// Returns the journal's state after the whole log.
fn read_admission(env: &Env, dir: &Path) -> Result<Admission, SurvivorError> {
    let salvage = Salvage::open(env, dir, &MapMetadata::default(), &mut |_| {})?;
    Ok(ReplayedLog::from_salvage(&salvage)?.admission)
}

/// Returns the command that releases the last writer's lease, if that writer still holds it.
fn release_of_last_writer(admission: &Admission) -> Option<Command> {
    let writer = admission
        .writer()
        .filter(|writer| !writer.released && !planted::on("h26_recovery_keeps_the_writer"));
    writer.map(|writer| Command::Release {
        epoch: writer.epoch,
        holder: writer.holder,
    })
}

/// Returns the result of a storage operation that completes within the submitting call ([`Execution::Immediate`]).
fn run_storage_operation(submit: impl FnOnce(Done)) -> io::Result<()> {
    let (tx, rx) = mpsc::channel();
    submit(Box::new(move |result| drop(tx.send(result))));
    let result = rx.try_recv();
    result.unwrap_or_else(|_| {
        Err(io::Error::other(
            "the node's storage closed before the write finished",
        ))
    })
}

/// The result of replaying a log as far as it is readable.
#[derive(Default)]
struct ReplayedLog {
    end: LogEnd,
    admission: Admission,
    catalog: Catalog,
    committed: Option<Position>,
    captured: Option<WallTime>,
    recent: RecentPositions,
    membership: Option<Membership>,
}

impl ReplayedLog {
    fn from_salvage(salvage: &Salvage) -> Result<ReplayedLog, SurvivorError> {
        let (mut replayed, mut next) = (ReplayedLog::default(), 0);
        if let Some(state) = salvage.beginning() {
            let why = "the summary of the log's trimmed part is damaged, or a newer release wrote it";
            let beginning =
                Checkpoint::decode(state).ok_or_else(|| SurvivorError::Unreadable(why.to_owned()))?;
            let (term, index) = (beginning.applied.leader_id.term, beginning.applied.index);
            next = index + 1;
            replayed.end = LogEnd { term, index };
            replayed.membership = Some(beginning.membership.membership().clone());
            replayed.catalog = Catalog::clone(&beginning.catalog);
            replayed.admission = beginning.admission();
            replayed.captured = replayed.admission.base().map(|base| base.captured);
        }
        while next < salvage.end() {
            let records = match salvage.read(next, salvage.end(), READ_BYTES) {
                Ok(records) => records,
                // Stop at a gap, since the records after it don't continue this state.
                Err(ReadError::Damaged { .. }) => break,
                Err(e) => return Err(SurvivorError::Unreadable(e.to_string())),
            };
            for record in records {
                if record.id.index == salvage.committed_end() {
                    replayed.committed = Some(replayed.admission.position());
                }
                next = record.id.index + 1;
                replayed.apply(record)?;
            }
        }
        Ok(replayed)
    }

    fn apply(&mut self, record: LogRecord) -> Result<(), SurvivorError> {
        let (term, index) = (record.id.term, record.id.index);
        let garbled = |e: String| SurvivorError::Unreadable(format!("record {index}: {e}"));
        let entry = entry_from_disk(record).map_err(|e| garbled(e.to_string()))?;
        self.end = LogEnd { term, index };
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => self.membership = Some(membership),
            EntryPayload::Normal(data) => {
                match LogEntry::decode(&data.0).map_err(|e| garbled(e.to_string()))? {
                    LogEntry::Command(command) => self.apply_command(&command),
                    LogEntry::Mirrored(revision, append) => {
                        self.admission.apply_mirrored(revision, &append);
                        self.captured = Some(self.admission.region().captured);
                    }
                    LogEntry::Region(entry) => drop(self.admission.apply_region(&entry, index)),
                    LogEntry::Settings(_) | LogEntry::Shard(_) => {}
                }
            }
        }
        Ok(())
    }

    fn apply_command(&mut self, command: &Command) {
        if let Command::Catalog(change) = command {
            self.catalog.apply(change);
        }
        let before = self.admission.position();
        let outcome = self.admission.apply(command);
        if let (Command::Append(append), AdmissionOutcome::Admitted { .. }) = (command, outcome) {
            self.recent.record_append(append.captured, before);
            self.captured = Some(append.captured);
        }
    }
}
