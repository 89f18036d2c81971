//! Replaces the timers and heartbeats of a named journal's Raft group. In every journal, it also watches whether the leader can commit.
//!
//! openraft's timers are off. Instead each node sends each other node one *shared heartbeat* for all the journals that it leads, and gets
//! one response per journal. The protobuf messages are `GroupBeat` and `GroupEcho`.
//!
//! | event | reaction |
//! |---|---|
//! | the response says that the follower is up to date | none: neither side wakes openraft |
//! | the follower lags, or follows another leader | the leader sends a Raft heartbeat |
//! | a follower gets no shared heartbeat and no entries | it stands for election (`election/timer.rs`) |
//! | an idle leader needs to propose | it first sends a Raft heartbeat, without which openraft refuses |
//!
//! Shared heartbeats decide only *when* an election happens. No commit, read or lease depends on them, so a wrong heartbeat can cost time
//! but never data.

use crate::catalog::Catalog;
use crate::election::catalog_version::CatalogVersion;
use crate::election::placement::{Probation, order_by_number, voters_by_name};
use crate::election::silence::{Silence, Voter};
use crate::election::spread::Spread;
use crate::election::timer::{EarlyAttempt, ElectionTimer, LEADER_SILENCE_MAX};
use crate::raft::consensus::{Consensus, Raft};
use crate::raft::disk_state::Condition;
use crate::raft::types::{
    LogId, TypeConfig, has_joint_majority, log_id_from_disk, log_id_to_wire, vote_to_wire,
};
use crate::space::budget::DiskSpace;
use crate::storage::Storage;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, RaftMetrics};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_proto::v1;
use redoubt_proto::v1::group_echo::Kind;
use redoubt_types::limits::{ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL};
use redoubt_types::{BaseName, BootTime, Offset, Quota};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

type Metrics = RaftMetrics<TypeConfig>;

/// When the leader proposes, the last response from a quorum must be younger than this. openraft refuses a proposal once that response is
/// as old as [`ELECTION_TIMEOUT_MAX`].
const ACKNOWLEDGED_WITHIN: Duration = ELECTION_TIMEOUT_MAX.saturating_sub(HEARTBEAT_INTERVAL);
/// How long a journal's background tasks (its upkeep) continue after the last change. After that the journal is *quiet*.
const QUIET_AFTER: Duration = Duration::from_secs(3);
/// The number of ticks between two runs of the upkeep while a journal is quiet.
const QUIET_UPKEEP_EVERY_TICKS: u64 = 120;

/// The values that a journal's upkeep depends on. Lease renewals change none of them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Activity {
    tail: Offset,
    base: Option<BaseName>,
    beginning: Offset,
    membership: Option<LogId>,
    quota: Quota,
    is_disk_short: bool,
}

/// The state that a copy keeps between shared heartbeats.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatState {
    ticks: u64,
    /// The time at which this copy started, was last the leader, or saw an election begin before its own timer ran.
    follows_since: Option<BootTime>,
    /// The term at the previous tick.
    term: u64,
    /// The contact with a leader after which this copy made its last early attempt.
    stood_early_after: Option<BootTime>,
    /// The term in which this copy handed its leadership to a successor. The copy sends no more shared heartbeats in that term, so an
    /// election follows if the successor fails.
    pub(crate) handed_over_term: Option<u64>,
    committed_end: u64,
    election: Option<ElectionTimer>,
    silence: Silence,
    pub(crate) appeals: super::appeals::Appeals,
    probation: Probation,
    spread: Spread,
    pub(crate) nearness: super::nearness::Nearness,
    activity: Activity,
    active_at: BootTime,
}

impl HeartbeatState {
    /// Returns the earliest time from which this copy counts its leader's silence. A new term restarts that count, so that this copy does
    /// not interrupt an early election. Once the timer runs, it watches the term itself.
    fn follows_since(&mut self, term: u64, now: BootTime) -> BootTime {
        if std::mem::replace(&mut self.term, term) != term && self.election.is_none() {
            self.follows_since = None;
        }
        *self.follows_since.get_or_insert(now)
    }
}

fn committed_end(metrics: &Metrics) -> u64 {
    metrics.local_committed.map_or(0, |id| id.index + 1)
}

fn is_membership_stable(metrics: &Metrics) -> bool {
    let membership = &metrics.membership_config;
    membership.membership().get_joint_config().len() == 1
        && membership.log_id() == metrics.committed_membership_config.log_id()
}

/// Queues a request to openraft, such as a request to start an election. If the Raft group's queue is full, the request is dropped, because
/// waiting would delay the other journals. A later tick tries again.
fn trigger_without_waiting(trigger: impl Future) {
    tokio::task::unconstrained(trigger).now_or_never();
}

/// Sends and answers a copy's shared heartbeats, and starts its elections.
pub(crate) struct Heartbeats {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) storage: Storage,
    /// `false` for the journal `default`, which uses openraft's own timers.
    pub(crate) is_named: bool,
    pub(crate) state: Mutex<HeartbeatState>,
    /// Whether the upkeep tasks may sleep.
    pub(crate) quiet: watch::Sender<bool>,
}

impl Heartbeats {
    pub(crate) fn heartbeat_state(&self) -> MutexGuard<'_, HeartbeatState> {
        lock(&self.state)
    }

    fn sends_heartbeats(&self, metrics: &Metrics) -> bool {
        metrics.state.is_leader() && !self.has_handed_over(metrics) && !self.consensus.restraint.is_silent()
    }

    fn has_handed_over(&self, metrics: &Metrics) -> bool {
        metrics.state.is_leader() && self.heartbeat_state().handed_over_term == Some(metrics.current_term)
    }

    /// Records the members' progress, and begins or ends this leader's silence.
    fn watch_progress(&self, metrics: &Metrics, now: BootTime) {
        let (restraint, mut followers) = (&self.consensus.restraint, lock(&self.consensus.followers));
        let (ends, patience) = (metrics.replication.iter().flatten(), restraint.patience());
        let ends = ends.map(|(id, matched)| (*id, matched.map_or(0, |id| id.index + 1)));
        let log_end = metrics.last_log_index.map_or(0, |index| index + 1);
        followers.observe((metrics.current_term, log_end), ends, patience, now);
        let (disks, silence) = (
            self.consensus.conditions.disks(),
            &mut self.heartbeat_state().silence,
        );
        let voter = |id| Voter {
            silence: disks.last_report(id, now).unwrap_or(Duration::MAX),
            is_stalled: followers.stalled_for(id).is_some() && !planted::on("heartbeats_count_as_progress"),
            has_bad_disk: disks.is_slow_or_full(id, now),
        };
        if metrics.replication.is_none()
            || metrics.running_state.is_err()
            || planted::on("leader_without_quorum_sends")
        {
            *silence = Silence::Unneeded;
            restraint.set_silent(false);
            return;
        }
        let configs = metrics.membership_config.membership().get_joint_config();
        if restraint.set_silent(silence.update((metrics.id, configs), voter, patience, now)) {
            redoubt_env::simulation::reached("a leader falls silent");
            tracing::warn!(
                "this leader can't commit, because no majority takes its entries. It stops its heartbeats for a few seconds, so that the \
                 other nodes can elect a leader. `redoubt health` names the nodes and links at fault"
            );
        }
    }

    /// Runs one tick, and must be called every [`HEARTBEAT_INTERVAL`]. If this copy leads, `send` gets each follower's address and
    /// heartbeat. If this copy stands for election, it decrements `elections_left`.
    pub(crate) fn heartbeat(&self, elections_left: &mut usize, mut send: impl FnMut(String, v1::GroupBeat)) {
        let Ok(raft) = self.consensus.raft() else {
            return self.set_quiet(self.is_named);
        };
        let (now, metrics) = (self.env.now(), raft.metrics());
        let metrics = metrics.borrow_watched();
        self.watch_progress(&metrics, now);
        if !self.is_named {
            return;
        }
        // Only openraft's own timer lets a leader stand again after its transfer has failed.
        let has_handed_over = self.has_handed_over(&metrics);
        raft.runtime_config().elect(has_handed_over);
        if has_handed_over {
            trigger_without_waiting(raft.trigger().tick());
        }
        if self.sends_heartbeats(&metrics) {
            let mut state = self.heartbeat_state();
            state.follows_since = Some(now);
            // Send the commit position of the previous tick. Under load, every follower is slightly behind the current position. If the
            // heartbeat carried the current position, every follower would report that it lags.
            let committed_end = std::mem::replace(&mut state.committed_end, committed_end(&metrics));
            let members = metrics.membership_config.nodes();
            for (id, peer) in members.filter(|(id, _)| **id != metrics.id) {
                let heartbeat = self.message(&metrics, *id, committed_end);
                send(self.consensus.address_of(*id, peer), heartbeat);
            }
        }
        let since = self.heartbeat_state().follows_since(metrics.current_term, now);
        let contact = self.consensus.addresses().leader_contact_at();
        let last_leader_contact = contact.map_or(since, |at| at.max(since));
        let is_leaderless = now.since(last_leader_contact) >= LEADER_SILENCE_MAX;
        if !is_leaderless {
            self.heartbeat_state().election = None;
        } else if *elections_left > 0 && self.is_election_due(&metrics, last_leader_contact, now) {
            *elections_left -= 1;
            trigger_without_waiting(raft.trigger().elect(true));
        }
        self.set_quiet(self.is_idle(&metrics, now) && !is_leaderless);
    }

    /// Returns a heartbeat for the member `to`, with its address, if this copy leads. This applies to the journal `default` too.
    pub(crate) fn heartbeat_for(&self, to: u64) -> Option<(String, v1::GroupBeat)> {
        let metrics = self.consensus.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        let peer = metrics.membership_config.membership().get_node(&to)?;
        let committed_end = self.heartbeat_state().committed_end;
        let heartbeat = self.message(&metrics, to, committed_end);
        self.sends_heartbeats(&metrics)
            .then(|| (self.consensus.address_of(to, peer), heartbeat))
    }

    fn message(&self, metrics: &Metrics, to_node: u64, committed_end: u64) -> v1::GroupBeat {
        v1::GroupBeat {
            number: self.consensus.number,
            from_node: metrics.id,
            to_node,
            term: metrics.current_term,
            committed_end,
            life: self.consensus.process_nonce,
        }
    }

    /// Makes the [early attempt](EarlyAttempt) at an election if it is due, and then decrements `elections_left`. Returns its time if it
    /// is still to come. This applies to the journal `default` too.
    pub(crate) fn stand_early(&self, elections_left: &mut usize) -> Option<BootTime> {
        let raft = self.consensus.raft().ok()?;
        let (now, metrics) = (self.env.now(), raft.metrics());
        let contact = self.consensus.addresses().leader_contact_at()?;
        let metrics = metrics.borrow_watched();
        // A follower knows no leader once it has voted in another election.
        let follows = metrics.state.is_follower() && metrics.current_leader.is_some();
        match EarlyAttempt::of(contact, self.rank(&metrics), now) {
            EarlyAttempt::At(due) => return Some(due),
            EarlyAttempt::Now if *elections_left > 0 => {}
            EarlyAttempt::Now | EarlyAttempt::Missed => return None,
        }
        if self.heartbeat_state().stood_early_after.replace(contact) != Some(contact) && follows {
            *elections_left -= 1;
            redoubt_env::simulation::reached("a follower stands for election early");
            trigger_without_waiting(raft.trigger().elect(true));
        }
        None
    }

    fn is_election_due(&self, metrics: &Metrics, last_leader_contact: BootTime, now: BootTime) -> bool {
        let (mut state, term) = (self.heartbeat_state(), metrics.current_term);
        let timer = state
            .election
            .get_or_insert_with(|| ElectionTimer::new(last_leader_contact, self.rank(metrics), term));
        timer.is_due(term, now, || self.env.random_nonzero())
    }

    /// How many followers should stand for election before this one. A shard's rank also goes by its number alone, so that nodes with
    /// different catalogs or releases never take the same rank.
    fn rank(&self, metrics: &Metrics) -> u32 {
        let voters = voters_by_name(metrics.membership_config.membership());
        let voters = order_by_number(&voters, self.consensus.number);
        let before = voters.iter().take_while(|id| **id != metrics.id);
        before.filter(|id| Some(**id) != metrics.current_leader).count() as u32
    }

    /// Responds to a leader's shared heartbeat.
    pub(crate) fn response(&self, heartbeat: &v1::GroupBeat) -> v1::GroupEcho {
        let raft = self.consensus.raft().ok();
        let Some(raft) = raft.filter(|_| self.consensus.identity().node.get() == heartbeat.to_node) else {
            return v1::GroupEcho::default();
        };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let follows =
            (metrics.current_leader, metrics.current_term) == (Some(heartbeat.from_node), heartbeat.term);
        if follows {
            self.consensus
                .addresses()
                .record_leader_contact(self.env.now(), heartbeat.life);
        }
        let kind = match follows {
            false => Kind::Astray,
            true if committed_end(&metrics) < heartbeat.committed_end => Kind::Behind,
            true => Kind::Level,
        };
        v1::GroupEcho {
            kind: kind as i32,
            condition: self.space.condition().to_wire() as i32,
        }
    }

    /// Handles a follower's response to a shared heartbeat.
    pub(crate) fn handle_heartbeat_response(&self, follower: u64, response: v1::GroupEcho) {
        let (now, kind) = (self.env.now(), response.kind());
        let condition = Condition::from_wire(response.condition);
        if matches!(kind, Kind::Behind | Kind::Level) {
            let conditions = &self.consensus.conditions;
            conditions.disks().record_report(follower, condition, now);
        }
        self.heartbeat_state()
            .probation
            .record_response(follower, kind == Kind::Level, condition, now);
        if let (Kind::Astray | Kind::Behind, Ok(raft)) = (kind, self.consensus.raft()) {
            trigger_without_waiting(raft.trigger().reset_backoff([follower]));
            trigger_without_waiting(raft.trigger().heartbeat());
        }
    }

    /// Returns a response that denies a pre-vote, if a leader may only be waiting for its disk, or if shared heartbeats show a leader.
    /// openraft does not see those heartbeats. Without this check, it would let any restarted node depose the leader of an idle journal.
    pub(crate) fn deny_pre_vote(&self, raft: &Raft) -> Option<v1::RaftVoteResponse> {
        let (now, metrics) = (self.env.now(), raft.metrics());
        let metrics = metrics.borrow_watched();
        let is_recent = |ago: Option<Duration>| ago.is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
        let has_leader = if !self.is_named {
            false
        } else if self.sends_heartbeats(&metrics) {
            let configs = metrics.membership_config.membership().get_joint_config();
            has_joint_majority(configs, |id| {
                id == metrics.id || is_recent(self.consensus.conditions.disks().last_report(id, now))
            })
        } else {
            let contact = self.consensus.addresses().leader_contact_at();
            is_recent(contact.map(|at| now.since(at)))
        };
        (has_leader || self.consensus.restraint.awaits_leader()).then(|| v1::RaftVoteResponse {
            vote: Some(vote_to_wire(&metrics.vote)),
            granted: false,
            last: self
                .storage
                .last_log_id()
                .map(|id| log_id_to_wire(&log_id_from_disk(&id))),
            refused: None,
        })
    }

    /// Makes a leader send a Raft heartbeat if it is idle, or if its entries wait for slow disks. Then waits briefly for a quorum. If no
    /// quorum responds, openraft refuses the next proposal.
    pub(crate) async fn wake(&self) {
        let Some(raft) = self.is_named.then(|| self.consensus.raft()).and_then(Result::ok) else {
            return;
        };
        let is_idle_leader = |metrics: &Metrics| {
            let acknowledged = metrics
                .last_quorum_acked
                .map(|at| Instant::elapsed(&at.into_inner()));
            metrics.state.is_leader()
                && acknowledged.is_none_or(|ago| ago >= ACKNOWLEDGED_WITHIN)
                && metrics.membership_config.voter_ids().any(|id| id != metrics.id)
        };
        let mut metrics = raft.metrics();
        if !is_idle_leader(&metrics.borrow_watched()) || raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let woken =
            async { while is_idle_leader(&metrics.borrow_watched()) && metrics.changed().await.is_ok() {} };
        let _in_time = self.env.timeout(HEARTBEAT_INTERVAL, woken).await;
    }

    /// Sets the catalog in which this copy finds the other shards of its dataset.
    pub(crate) fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.heartbeat_state().spread.set_catalog(catalog);
    }

    /// Records the version that came with a follower's response to a shared heartbeat.
    pub(crate) fn record_catalog_version(&self, follower: u64, version: Option<CatalogVersion>) {
        self.heartbeat_state().spread.record_version(follower, version);
    }

    /// The voter that should lead instead of this copy, if there is one.
    pub(crate) fn better_leader(&self) -> Option<u64> {
        let (now, metrics) = (self.env.now(), self.consensus.raft().ok()?.metrics());
        let metrics = metrics.borrow_watched();
        if !self.is_named || !self.sends_heartbeats(&metrics) || !is_membership_stable(&metrics) {
            return None;
        }
        let voters = voters_by_name(metrics.membership_config.membership());
        let (mut state, number) = (self.heartbeat_state(), self.consensus.number);
        let better = state.spread.better_leaders(&voters, number, metrics.id);
        better
            .into_iter()
            .find(|id| !state.nearness.excluded.contains(id) && state.probation.take_if_eligible(*id, now))
    }

    /// Whether the journal's upkeep has nothing to do.
    fn is_idle(&self, metrics: &Metrics, now: BootTime) -> bool {
        let activity = {
            let state = self.consensus.state();
            Activity {
                tail: state.admission.position().pending_end,
                base: state.admission.base().map(|base| base.name),
                beginning: state.beginning(),
                membership: *metrics.membership_config.log_id(),
                quota: self.space.quota.usage().quota,
                is_disk_short: self.space.disk_needs.is_short(),
            }
        };
        let is_well = is_membership_stable(metrics)
            && self.space.condition() == Condition::Well
            && self.space.quota.usage().admits_data().is_ok()
            && !self.consensus.addresses().has_moved();
        let mut state = self.heartbeat_state();
        state.ticks += 1;
        if !is_well || state.activity != activity {
            (state.activity, state.active_at) = (activity, now);
        }
        now.since(state.active_at) >= QUIET_AFTER
            && !(state.ticks + self.consensus.number).is_multiple_of(QUIET_UPKEEP_EVERY_TICKS)
    }

    fn set_quiet(&self, is_quiet: bool) {
        self.quiet
            .send_if_modified(|previous| std::mem::replace(previous, is_quiet) != is_quiet);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_restarts_the_count_of_silence() {
        let at = |ms| BootTime::new(Duration::from_millis(ms));
        let mut state = HeartbeatState::default();
        assert_eq!(state.follows_since(1, at(0)), at(0));
        assert_eq!(state.follows_since(1, at(800)), at(0));
        assert_eq!(state.follows_since(2, at(1050)), at(1050));
    }
}
