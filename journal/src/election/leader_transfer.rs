//! Hands the leadership over to another voter: on request, or when the disk is slow or short of space. Checks first that the voter can work.

use super::heartbeat::Heartbeats;
use crate::raft::consensus::Consensus;
use crate::raft::disk_state::Condition;
use crate::space::budget::DiskSpace;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_types::limits::SYNC_TIME_MAX;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// How often a node checks the condition of its own disk.
const CHECK_DISK_EVERY: Duration = Duration::from_millis(250);
/// The pause after an attempt to hand over the leadership, which gives the next leader time to appear.
const PAUSE_AFTER_HANDOVER: Duration = Duration::from_secs(5);
/// How long a leader waits for its successor.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);
/// How often it checks meanwhile that the successor still runs.
const CHECK_SUCCESSOR_EVERY: Duration = Duration::from_millis(100);

/// Chooses this leader's successor, and transfers the leadership to it.
pub(crate) struct LeaderTransfer {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) heartbeats: Arc<Heartbeats>,
}

impl LeaderTransfer {
    /// Hands the leadership over if this node's disk is slow or short of space, and a follower's disk is healthy. Returns the pause until
    /// the next check.
    pub(crate) async fn check_disk(&self) -> Duration {
        let condition = self.space.condition();
        if condition == Condition::Well {
            return CHECK_DISK_EVERY;
        }
        let Some(to) = self.follower_with_better_disk(condition).await else {
            return CHECK_DISK_EVERY;
        };
        tracing::warn!(
            ?condition,
            "this node's disk is full or slow, so another node takes over as leader. Look for what fills or slows the disk"
        );
        self.hand_over_to(to).await;
        PAUSE_AFTER_HANDOVER
    }

    async fn follower_with_better_disk(&self, own: Condition) -> Option<u64> {
        let mut tried = BTreeSet::new();
        loop {
            let is_well = |id| self.consensus.conditions.disks().is_well(id, self.env.now());
            let to = self.most_advanced_follower(|id| is_well(id) && !tried.contains(&id))?;
            // If all disks become slow at once, a follower reports that a moment later than this node notices it.
            let is_better =
                |sync_time| own != Condition::Slow || 2 * sync_time < self.space.storage.current_sync_time();
            if self.sync_time_if_fit(to).await.is_some_and(is_better) {
                return Some(to);
            }
            tried.insert(to);
        }
    }

    /// Returns the sync time of the follower `to`, if it could commit as the leader, and is not known to be cut off from the writer.
    pub(crate) async fn sync_time_if_fit(&self, to: u64) -> Option<Duration> {
        let (working, voters) = (
            self.consensus.working_voters(),
            self.consensus.raft().ok()?.voter_ids().count(),
        );
        // A voter whose disk hangs still echoes packets, so the follower's quorum must do without it.
        let answer = self.consensus.ask_can_lead(to, working.len() < voters).await?;
        let reached = working.iter().filter(|(id, _)| !answer.unreached.contains(id));
        (answer.refused.is_none() && !answer.awaits_writer && 2 * reached.count() > voters)
            .then(|| Duration::from_micros(answer.sync_microseconds))
    }

    /// Answers a leader that asks whether this node could take its place.
    pub(crate) async fn describe_fitness(&self, tests_all_links: bool) -> v1::RaftCanLeadResponse {
        let (sync_time, mut answer) = (
            self.space.storage.current_sync_time(),
            v1::RaftCanLeadResponse::default(),
        );
        let reaches_quorum;
        (reaches_quorum, answer.unreached) = self.consensus.test_links(tests_all_links).await;
        if sync_time >= SYNC_TIME_MAX || self.space.condition() == Condition::Full {
            answer.refused = Some("its disk is too slow, or full".to_owned());
        } else if !reaches_quorum {
            answer.refused = Some("its large packets reach no quorum".to_owned());
        }
        answer.awaits_writer = self.heartbeats.heartbeat_state().appeals.awaits_writer;
        answer.sync_microseconds = sync_time.as_micros() as u64;
        answer
    }

    /// Transfers the leadership, if this node leads and another voter can take over. After a timeout it stops waiting, and an ordinary
    /// election chooses the leader.
    pub(crate) async fn hand_over(&self) {
        let is_well = |id| self.consensus.conditions.disks().is_well(id, self.env.now());
        let well = self.most_advanced_follower(is_well);
        if let Some(to) = well.or_else(|| self.most_advanced_follower(|_| true)) {
            self.hand_over_to(to).await;
        }
    }

    /// Tries to transfer the leadership to node `to`.
    pub(crate) async fn hand_over_to(&self, to: u64) {
        let Ok(raft) = self.consensus.raft() else { return };
        tracing::info!(to, "handing the leadership over to another node");
        self.heartbeats.heartbeat_state().handed_over_term =
            Some(raft.metrics().borrow_watched().current_term);
        if raft.trigger().transfer_leader(to).await.is_err() {
            return;
        }
        let me = self.consensus.identity().node.get();
        let mut metrics = raft.metrics();
        let new_leader = metrics.wait_until(move |now| now.current_leader.is_some_and(|id| id != me));
        tokio::select! {
            biased;
            led = self.env.timeout(HAND_OVER_WITHIN, new_leader) => {
                if led.is_err() {
                    tracing::warn!(to, "the handover of the leadership timed out: no other node has become the leader yet");
                }
            }
            () = self.wait_until_down(to) => tracing::info!(to, "the other node has stopped, so it can't become the leader"),
        }
    }

    /// Waits until the port of member `id` refuses connections, as it does when all nodes stop together.
    async fn wait_until_down(&self, id: u64) {
        loop {
            self.env.sleep(CHECK_SUCCESSOR_EVERY).await;
            let member = self.consensus.other_members().find(|(it, _)| it.get() == id);
            let Some((_, peer)) = member else { continue };
            let connected = self.env.connect_to_node(&peer.address, HAND_OVER_WITHIN).await;
            if connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                return;
            }
        }
    }

    /// Among the other voters that `suitable` accepts, returns the voter with the longest log, unless it is stalled. Returns `None` if this
    /// node does not lead.
    pub(crate) fn most_advanced_follower(&self, suitable: impl Fn(u64) -> bool) -> Option<u64> {
        let metrics = self.consensus.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        let me = self.consensus.identity().node.get();
        if metrics.current_leader != Some(me) {
            return None;
        }
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let followers = metrics.replication.as_ref()?.iter();
        followers
            .filter(|(id, _)| **id != me && voters.contains(id) && suitable(**id))
            .filter(|(id, _)| self.consensus.stalled_for(**id).is_none())
            .max_by_key(|(_, matched)| matched.as_ref().map(|id| id.index))
            .map(|(id, _)| *id)
    }
}
