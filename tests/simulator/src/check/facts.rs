//! Checks each [`Fact`] at the moment when a program reports it.
//!
//! The clients' history shows a violation only if further faults turn the violation into a lost write or a stale read. These checks need no
//! further fault.

use super::durable;
use crate::cluster::Cluster;
use crate::machine::clock;
use crate::machine::process::{self, Pid};
use crate::simulation::fail;
use redoubt_env::simulation::Fact;
use redoubt_types::{BaseName, ClusterId, NodeId, Offset};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How soon a node with a healthy disk writes into its log that an entry is committed. Only the disk's idle time counts,
/// because the commit waits behind all entries that the node has received before it.
const COMMIT_RECORDED_WITHIN: Duration = Duration::from_millis(500);

/// The vote and the entries that one node has synced for one journal.
#[derive(Default)]
struct Synced {
    term: u64,
    log_end: u64,
    /// The time of the last sync, and the log's end before that sync.
    last_sync: (Duration, u64),
}

/// The disk's idle time at which a process has applied each entry, and the entry's index.
type AppliedEntries = Vec<(Duration, u64)>;

#[derive(Default)]
struct Facts {
    /// For each journal, the time at which each epoch was granted, and the epoch's cell.
    grants: BTreeMap<ClusterId, BTreeMap<u64, (Duration, String)>>,
    synced: BTreeMap<(ClusterId, NodeId), Synced>,
    /// The journals that each process has opened.
    opened: BTreeMap<Pid, Vec<ClusterId>>,
    /// The id with which the log of each recovered named journal began.
    began_as: BTreeMap<ClusterId, ClusterId>,
    committed_bases: BTreeSet<BaseName>,
    /// The bases that faults have offered, and whether any offer had the right manifest and the right bytes.
    offered_bases: BTreeMap<BaseName, bool>,
    /// For each disk and journal, the process that has last applied entries, and those entries.
    progress: BTreeMap<(u64, ClusterId), (Pid, AppliedEntries)>,
    /// For each journal, the tail and the digest after each entry, as the first node has applied it.
    applied: BTreeMap<ClusterId, BTreeMap<u64, (Offset, [u64; 6])>>,
}

thread_local! {
    static CLUSTER: Cell<Option<&'static Cluster>> = const { Cell::new(None) };
    static FACTS: RefCell<Facts> = RefCell::default();
}

/// Checks the facts of `cluster` from now on.
pub(crate) fn watch(cluster: &'static Cluster) {
    CLUSTER.set(Some(cluster));
    crate::machine::observe_facts(|fact| {
        if let Err(message) = FACTS.with_borrow_mut(|facts| facts.check(self::cluster(), fact)) {
            fail(&format!("{message}, on {}", process::current_name()));
        }
    });
}

pub(crate) fn cluster() -> &'static Cluster {
    CLUSTER
        .get()
        .expect("the cluster is watched before its first program starts")
}

/// Returns the highest tail that a node has applied.
pub(crate) fn committed_tail(journal: ClusterId) -> u64 {
    let last = |facts: &Facts| Some(facts.applied.get(&journal)?.last_key_value()?.1.0.get());
    FACTS.with_borrow(last).unwrap_or(0)
}

/// Returns the highest term in which a node has voted.
pub(crate) fn highest_term() -> u64 {
    FACTS.with_borrow(|facts| facts.synced.values().map(|copy| copy.term).max().unwrap_or(0))
}

/// Returns the term of each node's last vote for a leader of `journal`.
pub(super) fn terms(journal: ClusterId) -> Vec<u64> {
    FACTS.with_borrow(|facts| {
        let copies = facts.synced.iter().filter(|((id, _), _)| *id == journal);
        copies.map(|(_, copy)| copy.term).collect()
    })
}

pub(crate) fn note_recovery(began_as: ClusterId, recovered: ClusterId) {
    FACTS.with_borrow_mut(|facts| facts.began_as.insert(recovered, began_as));
}

pub(crate) fn note_offered_base(base: BaseName, is_right: bool) {
    FACTS.with_borrow_mut(|facts| *facts.offered_bases.entry(base).or_default() |= is_right);
}

/// Returns the time of the newest grant of `journal`, and the cell that received the grant.
pub(crate) fn newest_grant(journal: ClusterId) -> Option<(Duration, String)> {
    FACTS.with_borrow(|facts| facts.grants.get(&journal)?.values().next_back().cloned())
}

/// Whether `journal` had granted its first epoch by `time`.
pub(super) fn had_epoch_at(journal: ClusterId, time: Duration) -> bool {
    let first = FACTS.with_borrow(|facts| Some(facts.grants.get(&journal)?.values().next()?.0));
    first.is_some_and(|granted| granted <= time)
}

/// Checks an answered read that began at `began`, and that `servers` have executed. The read's connection got its first reply at
/// `connected`. The newest writer among them has answered, because a proxy closes its link to a master before it repeats a read.
///
/// Once an epoch is granted, its writer may acknowledge writes at any moment. So no server of an earlier epoch may answer a later read.
pub(crate) fn check_read(journal: ClusterId, connected: Duration, began: Duration, servers: &[String]) {
    // Without a forced promotion, the other region's epochs count too (R2).
    let is_pair = cluster().setup.regions.is_some() && cluster().regions.agree_since(connected);
    // A recovery may have removed the cell while the reply was on its way, so only the name remains.
    let cells = Vec::from_iter(servers.iter().map(|server| server.replace("server", "cell")));
    let later_epoch = FACTS.with_borrow(|facts| {
        let journals = facts.grants.iter().filter(|(id, _)| is_pair || **id == journal);
        let mut grants = journals.flat_map(|(_, grants)| grants);
        let own = grants.clone().filter(|(_, (_, name))| cells.contains(name));
        let since = own.map(|(_, (at, _))| *at).fold(connected, Duration::max);
        let found = grants.find(|(_, (at, _))| since < *at && *at < began);
        found.map(|(epoch, (at, _))| (*epoch, *at))
    });
    if let Some((epoch, at)) = later_epoch {
        fail(&format!(
            "a former writer answers a read: it began at {began:.6?}, and epoch {epoch} was granted at {at:.6?}"
        ));
    }
}

impl Facts {
    /// Returns the journal's id at the running node. After a recovery, the log still names the cluster in which it began.
    fn own_id(&self, journal: ClusterId) -> ClusterId {
        let opened = self
            .opened
            .get(&process::current())
            .map_or(&[][..], |opened| opened);
        let named = opened.iter().find(|id| self.began_as.get(id) == Some(&journal));
        named
            .or(opened.first())
            .copied()
            .filter(|_| !opened.contains(&journal))
            .unwrap_or(journal)
    }

    fn check(&mut self, cluster: &Cluster, fact: Fact) -> Result<(), String> {
        let disk = process::current_disk();
        match fact {
            _ if disk.is_copy() => {}
            Fact::Granted { journal, epoch, cell } => {
                let journal = self.own_id(journal);
                let mut cells = cluster.journals.get().into_iter().flat_map(|it| it.cells.get());
                if cells.any(|it| it.is_read_replica && it.name == cell) {
                    return Err(format!("a read replica takes over: {cell} gets epoch {epoch}"));
                }
                let grants = self.grants.entry(journal).or_default();
                if grants.range(epoch.get()..).next().is_some() {
                    return Ok(());
                }
                grants.insert(epoch.get(), (clock::now(), cell));
                if grants.len() > 1 && !cluster.is_disturbed.get() {
                    return Err(format!(
                        "a session ends without a cause: epoch {epoch} is granted"
                    ));
                }
                // Wake the clients, so that they send reads to the former writer at once.
                cluster.burst_end.send_modify(|_| {});
                process::run_all_soon();
            }
            Fact::Applied {
                journal,
                index,
                tail,
                digest,
            } => {
                let progress = self.progress.entry((disk.number, journal));
                let (_, progress) = progress.or_insert((process::current(), Vec::new()));
                progress.push((disk.idle_time_until(clock::now()), index));
                let journal = self.own_id(journal);
                let first = *self
                    .applied
                    .entry(journal)
                    .or_default()
                    .entry(index)
                    .or_insert((tail, digest));
                if first != (tail, digest) {
                    return Err(format!(
                        "the nodes' states differ: entry {index} gives {first:?}, and now {:?}",
                        (tail, digest)
                    ));
                }
            }
            Fact::Voted { copy, term } => self.synced.entry(copy).or_default().term = term,
            Fact::Synced { copy, log_end } => {
                let synced = self.synced.entry(copy).or_default();
                if synced.last_sync.0 != clock::now() {
                    synced.last_sync = (clock::now(), synced.log_end);
                }
                synced.log_end = log_end;
            }
            Fact::Truncates { copy, log_end } => {
                let synced = self.synced.entry(copy).or_default();
                synced.log_end = synced.log_end.min(log_end);
                synced.last_sync.1 = synced.last_sync.1.min(log_end);
            }
            Fact::Opened { copy, term, log_end } => {
                self.opened.entry(process::current()).or_default().push(copy.0);
                let synced = self.synced.entry(copy).or_default();
                if term < synced.term {
                    return Err(format!("a vote is lost: term {} became {term}", synced.term));
                }
                // Until the node has written again, rot in its last batch looks like a torn write.
                let least = if disk.is_damaged() {
                    synced.last_sync.1
                } else {
                    synced.log_end
                };
                if log_end < least {
                    return Err(format!(
                        "a synced entry is lost: the log's end {least} became {log_end}"
                    ));
                }
                (synced.log_end, synced.last_sync.1) = (log_end.min(synced.log_end), least);
            }
            Fact::Starts {
                committed_end,
                applied_end,
                ..
            } if applied_end > committed_end => {
                return Err(format!(
                    "a node starts beyond its commit: it applies {applied_end} entries, and knows of {committed_end}"
                ));
            }
            Fact::Starts {
                journal,
                committed_end,
                ..
            } => {
                let (pid, progress) = self
                    .progress
                    .remove(&(disk.number, journal))
                    .unwrap_or((process::current(), Vec::new()));
                let ended = process::ended_at(pid)
                    .filter(|_| !disk.is_troubled())
                    .map_or(Duration::ZERO, |at| disk.idle_time_until(at));
                let recorded = progress
                    .iter()
                    .rfind(|(at, _)| *at + COMMIT_RECORDED_WITHIN < ended);
                if let Some((_, index)) = recorded.filter(|(_, index)| *index >= committed_end) {
                    return Err(format!(
                        "a commit is forgotten: entry {index} was applied, and the log states {committed_end}"
                    ));
                }
            }
            Fact::FoundDamage if !disk.is_damaged() => {
                return Err("a node damages its own log: no fault has damaged the disk".to_owned());
            }
            // A repair may leave out entries that were never committed.
            Fact::Repairs { copy } => return self.check(cluster, Fact::Truncates { copy, log_end: 0 }),
            Fact::BaseCommitted(base) if self.committed_bases.insert(base) => durable::check_base(base)?,
            Fact::Trims { to } => {
                // A compactor compares a base before the upload, so the base counts even if it was never committed.
                let is_right = |base: &BaseName| {
                    self.committed_bases.contains(base) || self.offered_bases.get(base) != Some(&false)
                };
                let mut held = disk
                    .files
                    .paths()
                    .into_iter()
                    .filter_map(|path| durable::complete_base_at(&path));
                if !held.any(|base| base.at >= to && is_right(&base)) && !disk.is_damaged() {
                    return Err(format!("a trim has no base: the log begins at {to}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
