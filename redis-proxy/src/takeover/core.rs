//! A pure state machine that makes the cell's server the master. There is no other way to become master.
//!
//! The state machine decides the order of the steps, and what happens when a step fails. To *feed* a server is to replicate the journal to
//! it through the cell's replay. A replica goes through these steps:
//!
//! 1. Acquire the next epoch.
//! 2. Wait until the replica is fed exactly to the journal's final tail.
//! 3. Record the *session* in the journal: which server process serves in this epoch.
//! 4. Pause the server's writes, so that it evicts and expires nothing (H13). Send REPLICAOF NO ONE.
//! 5. Attach *capture*, the link on which the proxy reads the server's replication stream. Check that the server's last bytes equal the
//!    journal's last bytes (the *overlap*). End the pause.
//! 6. Record the server's new replid in the *lineage*, the journal's list of replids.
//! 7. Serve.
//!
//! A server that is already a master is either resumed or demoted. A *foreign* server, whose data is not from this journal, is refused.
//! Exactly one action is pending at a time, and every event is the result of that action. The exception is [`Event::Fenced`], which may
//! come at any time while an epoch is held. This module does no I/O and reads no clock. It follows the rules in docs/internals/protocol.md.
//!
//! A *read replica* stops before step 1, so it only inspects, demotes or refuses its server. It leaves the last session's master alone
//! until another cell has taken over, because another proxy may still serve clients from that server.
//!
//! This file chooses the path. `feeding` has step 2, and `promotion` has steps 3 to 7. `adoption` keeps a cell from beginning a journal that
//! awaits an adoption.
//!
//! No two steps may be swapped:
//!
//! - The session is recorded before REPLICAOF NO ONE is sent. Otherwise a proxy could die between the two steps and leave a master without
//!   a record. The journal could not distinguish that master from a master that wrote under an older epoch.
//! - Resuming a live master has its own order: capture is attached before the session is recorded. The reason is adoption, in which a
//!   journal begins with the data of a running server. An adopted server may hold data that exists nowhere else. Once a session record
//!   exists, that server may be demoted and fed, and would lose that data. So the record must not be written if the server refuses capture
//!   (H22).
//! - The lineage is recorded before the cell serves, and before the first append. Otherwise a takeover finds bytes under an unknown replid,
//!   or clients write to a server whose replid the journal does not know.
//! - The replica's position is checked (H16) after the epoch is granted, because the tail is not final before the grant.

mod adoption;
mod feeding;
mod phase;
mod promotion;

use super::actions::{Action, Event, Moment};
use super::shard::START_AGAIN;
use crate::cell::server_state::{LastWriter, ServerState};
use crate::session::EndReason;
use crate::session::limits::WALL_WAIT_MAX;
use adoption::AwaitedAdoption;
use phase::{HeldEpoch, Phase};
use redoubt_client::Grant;
use redoubt_env::{backoff, planted};
use redoubt_types::warning::{split_remedy, with_remedy};
use redoubt_types::{Epoch, HostPort, Offset, ReplId, RunId};
use std::time::Duration;

/// How often to inspect a server that is being fed, or is not running. On average, this interval delays a takeover by half its length.
const INSPECT_EVERY: Duration = Duration::from_millis(50);
/// The pause before retrying a server or a journal that did not answer.
const NO_REPLY_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause between a standby's requests for the lease. The standby polls because the notice that the lease is free may come late,
/// for example when the node that should send it has died.
const LEASE_EVERY: Duration = Duration::from_millis(100);
/// How often a read replica inspects its server. No takeover waits for this.
const READ_REPLICA_EVERY: Duration = Duration::from_millis(500);
const WRONG_JOURNAL: &str = "Restart `redoubt-proxy` with the right `--journal` and `--cluster`, and with `--shard-bus` only for a shard. `redoubt journal list` shows the journals.";
/// How often to inspect a refused server. An administrator has to act first.
const REFUSED_EVERY: Duration = Duration::from_secs(3);
/// How long a replica may make no progress before the lease is released for another cell (H18). A replica needs one second to reconnect, so
/// this limit is longer than that.
const FEED_STALL_MAX: Duration = Duration::from_millis(2500);
/// The pause after the second failure in a row. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause between attempts.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A session that lasted this long counts as a success, so the next attempt begins at once.
const STABLE_SESSION_MIN: Duration = Duration::from_secs(10);

/// The state machine. One per process.
#[derive(Debug)]
pub struct Takeover {
    /// `host:port` of the cell's replay.
    replay: String,
    /// Whether the cell never asks for an epoch.
    pub(super) is_read_replica: bool,
    /// Whether the cell belongs to a shard, so that its server runs in cluster mode.
    pub(super) is_shard: bool,
    /// Set if only an adoption may begin the journal.
    adoption: Option<AwaitedAdoption>,
    phase: Phase,
    /// The last epoch that was granted to this process.
    last_epoch: Option<Epoch>,
    /// Whether another process may have served since this process last served (H10).
    other_writer_may_have_served: bool,
    /// The server process whose backlog is configured.
    prepared: Option<RunId>,
    /// A live master that can't be resumed, because it refused capture once and would refuse again.
    unresumable: Option<RunId>,
    /// A server process whose data can't be repaired by feeding, and the reason. Either its bytes differed from the journal's bytes, or it
    /// may have skipped commands (H17). The reason is remembered, because the evidence disappears once the server has received enough
    /// further bytes.
    poisoned: Option<(RunId, String)>,
    /// Set if the last lease was released because the replay did not feed the server to the tail. The cell asks for no new epoch until the
    /// replay works. Otherwise it would keep winning the lease against cells that can serve (H18).
    feed_failure: Option<FeedFailure>,
    /// Why the cell asks for no epoch: its server refuses the journal's users or parameters (H32), or it waits for a compaction.
    pub(super) refusal: Option<String>,
    /// The number of failed attempts in a row.
    failures: u32,
}

/// How the replay failed.
#[derive(Clone, Copy, Debug)]
enum FeedFailure {
    /// The replay feeds the server from another journal.
    Foreign,
    /// The server stopped at this position.
    StalledAt(Offset, ReplId),
}

impl Takeover {
    /// Creates the state machine of a cell. The cell's server must be a replica of `replay` whenever the cell does not serve.
    pub fn new(replay: String) -> Self {
        Takeover {
            replay,
            is_read_replica: false,
            is_shard: false,
            adoption: None,
            phase: Phase::Idle,
            last_epoch: None,
            other_writer_may_have_served: true,
            prepared: None,
            unresumable: None,
            poisoned: None,
            feed_failure: None,
            refusal: None,
            failures: 0,
        }
    }

    /// Takes the result of the pending action, and returns the next action.
    ///
    /// # Panics
    /// When the action does not suit the epoch that the cell holds, which only a bug can cause.
    pub fn step(&mut self, event: Event, moment: Moment) -> Action {
        let action = self.decide(event, moment);
        self.check_invariants(&action);
        action
    }

    /// The cell promotes, captures, records and serves only while it holds an epoch, and that epoch is the last one that it was granted.
    fn check_invariants(&self, action: &Action) {
        let needs_epoch = match action {
            Action::Look | Action::Wait { refused: false, .. } => self.holds_epoch(),
            Action::Describe
            | Action::Acquire
            | Action::Demote(_)
            | Action::Release(_)
            | Action::Wait { .. } => false,
            Action::Prepare(_)
            | Action::RecordSession(_)
            | Action::Promote(_)
            | Action::Capture(_)
            | Action::RecordLineage(_)
            | Action::Serve(_) => true,
        };
        assert_eq!(
            needs_epoch,
            self.holds_epoch(),
            "`{action}` does not suit the phase {:?}",
            self.phase
        );
        let epoch = match action {
            Action::RecordSession(record) => Some(record.epoch),
            Action::RecordLineage(step) => step.epoch,
            Action::Serve(start) => Some(start.grant.epoch),
            Action::Release(epoch) => Some(*epoch),
            _ => return,
        };
        assert_eq!(
            epoch, self.last_epoch,
            "`{action}` does not use the last granted epoch"
        );
    }

    fn decide(&mut self, event: Event, moment: Moment) -> Action {
        let phase = std::mem::replace(&mut self.phase, Phase::Idle);
        match (phase, event) {
            (_, Event::Fenced(why)) => self.wait(RETRY_MIN, format!("fenced: {why}")),
            (_, Event::JournalGone(why)) => self.refuse(match split_remedy(&why) {
                (_, Some(_)) => why,
                (_, None) => with_remedy(&format!("{why}. The server is left as it is"), WRONG_JOURNAL),
            }),
            (Phase::Serving(run_id), Event::Ended { reason, served }) => {
                self.on_session_ended(run_id, reason, served)
            }
            (Phase::Releasing(why, true), _) => self.refuse(why),
            (Phase::Releasing(why, false), _) => self.start_over(why),
            (Phase::Inspecting, Event::Looked(state)) => self.on_inspected(state),
            (Phase::Describing(state), Event::Described(last_writer)) => {
                self.on_described(state, *last_writer)
            }
            (Phase::Demoting, Event::Done) => {
                // The server is fed anew, so the earlier findings no longer apply.
                self.unresumable = None;
                self.prepared = None;
                self.inspect_server()
            }
            (Phase::Acquiring(before_grant), Event::Granted(grant)) => self.on_granted(*grant, before_grant),
            (Phase::Acquiring(_), Event::LeaseHeld(after, why)) => {
                let why = format!("can't become the writer yet: {why}");
                self.wait(after.clamp(INSPECT_EVERY, LEASE_EVERY), why)
            }
            (Phase::Beginning(held), Event::Looked(state)) => {
                self.on_inspected_after_grant(held, state, moment)
            }
            (Phase::Preparing(held, state), Event::Done) => {
                self.prepared = Some(state.server.run_id);
                self.begin_feeding(held, state, moment)
            }
            (Phase::Feeding(feed), Event::Done) => {
                self.phase = Phase::Feeding(feed);
                Action::Look
            }
            (Phase::Feeding(feed), Event::Looked(state)) => self.check_feed_progress(feed, state, moment),
            (Phase::Feeding(feed), Event::Failed(why)) => self.keep_feeding(feed, why, moment),
            (Phase::RecordingSession(held, state), Event::Done) => {
                self.on_session_recorded(held, state, moment)
            }
            (Phase::Promoting(held, promotion), Event::Promoted(state)) => {
                self.on_promoted(held, promotion, state)
            }
            (Phase::Promoting(..), Event::NotPromoted(why)) => self.start_over(why),
            (Phase::Capturing(held, state, resumes), Event::Captured(replid)) => {
                self.on_captured(held, state, resumes, replid, moment)
            }
            (Phase::Capturing(_, state, _), Event::CaptureRefused(why)) => {
                self.unresumable = Some(state.server.run_id);
                self.start_over(why)
            }
            (Phase::Capturing(held, state, _), Event::CaptureDiffers(why)) => {
                self.refuse_diverged(held.grant.epoch, state.server.run_id, &why)
            }
            (Phase::RecordingLineage(held, state), Event::Done) => self.await_wall_clock(held, state, moment),
            (Phase::WatchingServer(wait), event) => self.on_watched(wait, event, moment),
            (Phase::AwaitingWallClock(held, state), _) => self.serve(held, &state),
            (Phase::RecordingSession(held, _), Event::Failed(why)) if held.last_writer.is_unserved() => {
                // This is the first session of an adopted server. Don't retry the session record, because the capture link may be gone by
                // the time of the retry. The server's newest writes would then not reach the journal. Once the record exists, the server
                // can be demoted, and would lose those writes.
                self.start_over(why)
            }
            // The record may or may not exist. Repeating it is safe, because the journal accepts the same record twice.
            (Phase::RecordingSession(held, state), Event::Failed(_)) => self.record_session(held, state),
            (Phase::RecordingLineage(held, state), Event::Failed(_)) => self.record_lineage(held, state),
            (Phase::Inspecting | Phase::Describing(_) | Phase::Acquiring(_), Event::Failed(why)) => {
                self.wait(NO_REPLY_PAUSE, why)
            }
            (_, Event::Failed(why) | Event::Refused(why)) => self.start_over(why),
            (_, _) => self.inspect_server(),
        }
    }

    /// Whether the cell holds an epoch in which it serves or is about to serve. The cell's lease must then be renewed.
    pub(crate) fn holds_epoch(&self) -> bool {
        self.phase.holds_epoch()
    }

    /// Whether the cell is a read replica, and has no step left to take.
    pub(super) fn serves_reads(&self) -> bool {
        matches!(self.phase, Phase::ServingReads)
    }

    fn inspect_server(&mut self) -> Action {
        self.phase = Phase::Inspecting;
        Action::Look
    }

    fn wait(&mut self, pause: Duration, why: String) -> Action {
        self.wait_in(Phase::Idle, pause, why)
    }

    /// Waits, and then continues in `phase`.
    fn wait_in(&mut self, phase: Phase, pause: Duration, why: String) -> Action {
        self.phase = phase;
        Action::Wait {
            pause,
            why,
            refused: false,
        }
    }

    /// Waits for an administrator, and changes nothing on the server meanwhile.
    fn refuse(&mut self, why: String) -> Action {
        self.refuse_for(REFUSED_EVERY, why)
    }

    fn refuse_for(&mut self, pause: Duration, why: String) -> Action {
        self.phase = Phase::Idle;
        Action::Wait {
            pause,
            why,
            refused: true,
        }
    }

    /// Starts over. There is no pause after the first failure. After further failures in a row, the pause grows.
    fn start_over(&mut self, why: String) -> Action {
        let pause = match self.failures {
            0 => Duration::ZERO,
            n => backoff(RETRY_MIN, RETRY_MAX, n - 1),
        };
        self.failures = self.failures.saturating_add(1);
        self.wait(pause, why)
    }

    /// Releases the lease before the cell starts over or refuses the server. A cell that can't use the lease must not keep other cells
    /// waiting.
    fn release(&mut self, epoch: Epoch, why: String, refused: bool) -> Action {
        self.phase = Phase::Releasing(why, refused);
        Action::Release(epoch)
    }

    fn on_inspected(&mut self, state: Box<ServerState>) -> Action {
        if let Some(why) = state.unsupported() {
            return self.refuse(why);
        }
        if let Some((run_id, why)) = &self.poisoned
            && *run_id == state.server.run_id
            && !planted::on("poison_is_forgotten")
        {
            return self.refuse(why.clone());
        }
        let has_doubts = self.feed_failure.is_some() || self.adoption == Some(AwaitedAdoption::Pending);
        if !state.follows(&self.replay) || (state.replication.link_up && has_doubts) {
            self.phase = Phase::Describing(state);
            return Action::Describe;
        }
        if !state.replication.link_up {
            // Don't acquire the epoch yet. A cell that holds the epoch but has no data to serve keeps every other cell waiting.
            let why = format!(
                "the server waits for its replay {}: if this lasts, start the replay at that address, which must also be the \
                 server's `replicaof`",
                self.replay
            );
            return self.wait(INSPECT_EVERY, why);
        }
        self.acquire(None)
    }

    fn acquire(&mut self, before_grant: Option<LastWriter>) -> Action {
        if let Some(why) = self.refusal.clone() {
            // The cell's report already names this reason as long as it lasts.
            return self.wait(NO_REPLY_PAUSE, why);
        }
        if self.is_read_replica {
            let why = "this cell is a read replica, which never takes over";
            return self.wait_in(Phase::ServingReads, READ_REPLICA_EVERY, why.to_owned());
        }
        self.phase = Phase::Acquiring(before_grant);
        Action::Acquire
    }

    /// Resumes, demotes or refuses a server that is not a replica of this cell's replay.
    fn on_described(&mut self, state: Box<ServerState>, last_writer: LastWriter) -> Action {
        if let Some(why) = self.why_adoption_is_awaited(&state, &last_writer) {
            return self.refuse_for(adoption::DESCRIBE_EVERY, why);
        }
        if state.follows(&self.replay) {
            return self.check_replay(&state, &last_writer);
        }
        if self.can_resume(&state, &last_writer) {
            return self.acquire(Some(last_writer));
        }
        self.demote(&state, &last_writer)
    }

    /// Whether the server is a live master that can be resumed.
    fn can_resume(&self, state: &ServerState, last_writer: &LastWriter) -> bool {
        state.is_master() && state.resumable(last_writer) && self.unresumable != Some(state.server.run_id)
    }

    /// Makes the server a replica of this cell's replay, if its data belongs to the journal's history.
    fn demote(&mut self, state: &ServerState, last_writer: &LastWriter) -> Action {
        if state.is_known(last_writer)
            && let Some(why) = state.not_to_be_fed(last_writer.session.as_ref())
        {
            return self.refuse(why);
        }
        // Do not demote any server during an adoption, not even a replica of the adopted server. If the adopted server is gone, its
        // replicas may still hold its data.
        if last_writer.is_unserved() && !planted::on("h22_demotes_what_is_being_adopted") {
            // Allow another try to resume this server. Capture starts at the journal's tail, so the server refuses capture if its backlog
            // no longer reaches back to the tail. If the adoption continues, the tail advances, and a later try may succeed.
            self.unresumable = None;
            return self.refuse(unserved_adoption_reason(state));
        }
        if state.is_known(last_writer) {
            self.phase = Phase::Demoting;
            return Action::Demote(state.server.run_id);
        }
        self.refuse(self.foreign_server_reason(state))
    }

    fn on_granted(&mut self, grant: Grant, before_grant: Option<LastWriter>) -> Action {
        let at_grant = LastWriter {
            session: grant.session.clone(),
            lineage: grant.lineage.clone(),
            tail: grant.position.tail,
        };
        // The description from before the grant may be stale, if another cell has held an epoch since.
        let last_writer = if planted::on("resume_stale_record") {
            before_grant.unwrap_or(at_grant)
        } else {
            at_grant
        };
        // Never clear the flag here. If this process held the previous epoch but did not serve, another process may still be the last that
        // served.
        self.other_writer_may_have_served |= self.last_epoch.map(Epoch::next) != Some(grant.epoch);
        self.last_epoch = Some(grant.epoch);
        self.phase = Phase::Beginning(HeldEpoch { grant, last_writer });
        Action::Look
    }

    fn on_inspected_after_grant(
        &mut self,
        held: HeldEpoch,
        state: Box<ServerState>,
        moment: Moment,
    ) -> Action {
        // The journal may have been replaced by an unused one since its last description.
        if let Some(why) = self.why_adoption_is_awaited(&state, &held.last_writer) {
            return self.release(held.grant.epoch, why, true);
        }
        let resumable = self.can_resume(&state, &held.last_writer);
        if held.last_writer.is_unserved() && !resumable {
            // An adoption is unfinished, so the adopted server may hold writes that the journal lacks. Only resuming the adopted server
            // keeps those writes. This cell's server can't be resumed, so this cell must not serve.
            return self.release(held.grant.epoch, unserved_adoption_reason(&state), true);
        }
        if !state.is_master() {
            let run_id = state.server.run_id;
            if self.prepared == Some(run_id) || planted::on("h13_no_backlog") {
                return self.begin_feeding(held, state, moment);
            }
            self.phase = Phase::Preparing(held, state);
            return Action::Prepare(run_id);
        }
        if resumable {
            return self.capture(held, state, true);
        }
        if state.is_known(&held.last_writer) {
            return self.demote(&state, &held.last_writer);
        }
        let why = self.foreign_server_reason(&state);
        self.release(held.grant.epoch, why, true)
    }

    fn on_session_ended(&mut self, run_id: RunId, reason: EndReason, served: Duration) -> Action {
        // A handover does not count as a failure, even if the session was short.
        if served >= STABLE_SESSION_MIN || reason == EndReason::Shutdown {
            self.failures = 0;
        }
        if matches!(reason, EndReason::CaptureLost(_) | EndReason::BadStream(_)) {
            // The server's stream can't be read starting at the journal's tail, or can't be appended to the journal. The server has to be
            // fed again.
            self.unresumable = Some(run_id);
        }
        match reason {
            EndReason::Fenced(why) => self.wait(RETRY_MIN, format!("fenced: {why}")),
            reason => self.start_over(format!(
                "this cell's session as the writer has ended, so the cell does not serve: {reason}"
            )),
        }
    }

    fn foreign_server_reason(&self, state: &ServerState) -> String {
        let cause = format!(
            "the server is {state}; its replication ids are unknown to the journal, so its data is not the journal's, and a sync from \
             the replay would erase it. It was left as it is"
        );
        // A server in cluster mode can't start with `replicaof`.
        let replay = HostPort::parse(&self.replay).map(|at| format!("{} {}", at.host(), at.port()));
        let remedy = match self.is_shard {
            true => format!("Save its data if you need it. {START_AGAIN}"),
            false => format!(
                "To use the server here without its data, start it empty with `--replicaof {}`. To keep its data, point this proxy at \
                 another server, or run `redoubt adopt` for a new journal.",
                replay.as_ref().unwrap_or(&self.replay)
            ),
        };
        with_remedy(&cause, &remedy)
    }
}

fn unserved_adoption_reason(state: &ServerState) -> String {
    with_remedy(
        &format!(
            "an adoption is unfinished: no proxy has served the adopted server yet, so the proxies leave all other \
             servers unchanged. This server is {state}"
        ),
        "Run `redoubt adopt` again. It resumes the adoption, or says how to begin again.",
    )
}

#[cfg(test)]
mod tests;
