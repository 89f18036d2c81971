//! Fetches the earlier bases that a node lacks for restores.
//!
//! A new member gets the leader's whole log, and the journal's current base. A restore to an earlier moment starts from an earlier base,
//! and without that base the node would trim the stream before the current one. So the node fetches the leader's earlier bases before it
//! trims, and before it becomes a voter.

use super::Retention;
use super::ages::Ages;
use crate::base::BaseStore;
use crate::base::fetch::BaseFetcher;
use crate::raft::consensus::{Consensus, RaftRole};
use crate::space::budget::DiskSpace;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted, simulation};
use redoubt_proto::v1::{self, journal_client::JournalClient};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Base, BaseName, JournalName, Offset};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A node gives up after this many rounds with a failed download. An old base may be damaged on every node, and must not block a change of
/// members.
const FAILURES_MAX: u32 = 30;

/// Completes the history that a node keeps for restores.
pub(crate) struct HistoryFetcher {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) bases: BaseStore,
    pub(crate) journal: JournalName,
    pub(crate) retention: Retention,
    pub(crate) ages: Arc<Mutex<Ages>>,
    pub(crate) progress: Mutex<HistoryProgress>,
}

#[derive(Default)]
pub(crate) struct HistoryProgress {
    /// The log's beginning and the journal's base at the last time that no base was missing. `None` while bases are missing.
    complete_at: Option<(Offset, BaseName)>,
    failures: u32,
}

impl HistoryFetcher {
    /// Whether the node has looked for missing bases, and has found none or given up.
    pub(crate) fn is_complete(&self) -> bool {
        lock(&self.progress).complete_at.is_some()
    }

    /// Fetches the missing bases. Returns whether the node may trim its log.
    ///
    /// # Errors
    /// When the leader does not answer, or a download fails. The node must not trim its log then. The next call resumes the download.
    pub(crate) async fn complete(&self, fetcher: &BaseFetcher) -> Result<bool, String> {
        let (beginning, tail, current) = {
            let state = self.consensus.state();
            (
                state.beginning(),
                state.admission.position().tail,
                state.admission.base().cloned(),
            )
        };
        // A node that still applies its log may know only a base that the log has outgrown.
        let Some(current) = current.filter(|base| base.at() >= beginning) else {
            return Ok(true);
        };
        // A new node is outside the members until its log has the entry that adds it. A removed node is outside too, and has no leader to
        // ask. So both only wait.
        if !self.is_member() {
            let may_lack = self.may_lack_bases_before(beginning, &current).is_some();
            return Ok(!may_lack || planted::on("new_member_trims_before_it_is_listed"));
        }
        let complete_at = Some((beginning, current.name));
        if lock(&self.progress).complete_at != complete_at
            && let Some(until) = self.may_lack_bases_before(beginning, &current)
        {
            let offered = self.bases_of_leader().await;
            let offered = offered.ok_or(
                "this node may lack earlier bases, which restores need, and the leader does not list them",
            )?;
            let age_of = |base: &Base| lock(&self.ages).of(base);
            let wanted = retained(&self.retention, (beginning, tail), until, offered, age_of);
            if let Err(why) = self.fetch_all(fetcher, wanted).await {
                let mut progress = lock(&self.progress);
                progress.failures += 1;
                if progress.failures < FAILURES_MAX {
                    return Err(why);
                }
                tracing::warn!("{why}. The node goes on without that base");
            }
        }
        *lock(&self.progress) = HistoryProgress {
            complete_at,
            failures: 0,
        };
        Ok(true)
    }

    /// Goes on after a failure, because an earlier base restores the failed one's moments too.
    async fn fetch_all(&self, fetcher: &BaseFetcher, bases: Vec<Base>) -> Result<(), String> {
        let mut result = Ok(());
        for base in bases {
            if self.bases.holds(&base) || self.is_short() {
                continue;
            }
            lock(&self.progress).complete_at = None;
            let name = base.name;
            match fetcher.fetch(base).await {
                Ok(()) => simulation::reached("a node fetches an earlier base"),
                Err(why) => {
                    result = Err(format!(
                        "this node can't fetch the earlier base {name}, which restores need: {why}"
                    ))
                }
            }
            // A compaction may have ended meanwhile. The caller's next round reports a failure.
            drop(fetcher.fetch_base().await);
        }
        result
    }

    /// Returns the offset before which the node may lack bases. A learner wants all, because a trim moves from one base to the next. A
    /// voter has thinned out its own, and wants only those that reach further back. A log that begins at offset 0 needs none of those.
    fn may_lack_bases_before(&self, beginning: Offset, current: &Base) -> Option<Offset> {
        let held = self.bases.held().borrow().clone();
        let oldest = held.iter().find(|base| base.at() >= beginning).unwrap_or(current);
        let (base, is_needed) = match self.consensus.role() {
            RaftRole::Learner if self.is_member() => (current, true),
            RaftRole::Leader => return None,
            _ => (oldest, Offset::ZERO < beginning),
        };
        let age = lock(&self.ages).of(base);
        let is_retained = beginning < base.at() && age < self.retention.age;
        (is_needed && is_retained && !self.is_short() && !planted::on("new_member_lacks_earlier_bases"))
            .then(|| base.at())
    }

    fn is_member(&self) -> bool {
        let me = self.consensus.identity().node;
        self.consensus.members().iter().any(|(id, _)| *id == me)
    }

    fn is_short(&self) -> bool {
        lock(&self.space.budget).is_short
    }

    async fn bases_of_leader(&self) -> Option<Vec<Base>> {
        let request = v1::ListBasesRequest {
            cluster_id: self.consensus.public_cluster()?.to_string(),
            journal: self.journal.to_string(),
        };
        let mut leader = JournalClient::new(self.consensus.peers.channel(&self.consensus.leader()?));
        let listed = self.env.timeout(RPC_DEADLINE, leader.list_bases(request)).await;
        let listed = listed.ok()?.ok()?.into_inner();
        let bases = listed
            .bases
            .iter()
            .filter_map(|base| redoubt_proto::base_from(base).ok());
        listed.refused.is_none().then(|| bases.collect())
    }
}

/// Returns those `offered` bases before the offset `until` that the retention would keep. The newest comes first, so that an interrupted node
/// still sees that it lacks some.
fn retained(
    retention: &Retention,
    (beginning, tail): (Offset, Offset),
    until: Offset,
    mut offered: Vec<Base>,
    age_of: impl Fn(&Base) -> Duration,
) -> Vec<Base> {
    offered.retain(|base| base.at() >= beginning);
    let kept_from = retention.history_to_keep((beginning, tail), &offered, age_of);
    offered.retain(|base| (kept_from..until).contains(&base.at()));
    offered.reverse();
    offered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::base_of;
    use crate::compaction::ages::by_clock;
    use redoubt_types::WallTime;

    #[test]
    fn a_node_fetches_the_bases_that_its_log_and_its_retention_cover() {
        let base = |at| Base {
            captured: WallTime::from_ms(at),
            ..base_of(at, &[1])
        };
        let fetched = |beginning, age_ms| {
            let retention = Retention {
                age: Duration::from_millis(age_ms),
                bytes: u64::MAX,
            };
            let (log, offered) = (
                (Offset::new(beginning), Offset::new(500)),
                [100, 200, 300, 400].map(base),
            );
            let bases = retained(&retention, log, Offset::new(400), offered.into(), by_clock(500));
            Vec::from_iter(bases.iter().map(|base| base.at().get()))
        };
        assert_eq!(fetched(50, 1000), [300, 200, 100]);
        assert_eq!(fetched(150, 1000), [300, 200]);
        assert_eq!(
            fetched(50, 150),
            [300],
            "a moment at 350 needs the base before it"
        );
        assert!(fetched(50, 100).is_empty());
    }
}
