//! Takes the steps from a server that has the whole journal to a server that serves. [`super`] explains their order.

use super::phase::{ClockWait, HeldEpoch, Phase};
use super::{Takeover, WALL_WAIT_MAX};
use crate::cell::server_state::{Promotion, ServerState};
use crate::session::upstream::remedy::START_EMPTY;
use crate::takeover::actions::{Action, CaptureStart, Event, Moment, SessionStart};
use redoubt_client::Session as SessionRecord;
use redoubt_env::planted;
use redoubt_types::warning::with_remedy;
use redoubt_types::{Epoch, LineageStep, ReplId, RunId, WallTime};
use std::time::Duration;

/// How often a cell inspects its server during a long wait for its clock.
const WATCH_EVERY: Duration = Duration::from_secs(4);

impl Takeover {
    pub(super) fn record_session(&mut self, held: HeldEpoch, state: Box<ServerState>) -> Action {
        let record = SessionRecord {
            epoch: held.grant.epoch,
            run_id: state.server.run_id,
            at: held.last_writer.tail,
            server: state.description(),
        };
        self.phase = Phase::RecordingSession(held, state);
        Action::RecordSession(record)
    }

    pub(super) fn on_session_recorded(
        &mut self,
        held: HeldEpoch,
        state: Box<ServerState>,
        moment: Moment,
    ) -> Action {
        if state.is_master() {
            return self.ensure_lineage(held, state, moment);
        }
        let promotion = held.promotion(state.server.run_id);
        self.phase = Phase::Promoting(held, promotion);
        Action::Promote(promotion)
    }

    pub(super) fn on_promoted(
        &mut self,
        held: HeldEpoch,
        promotion: Promotion,
        state: Box<ServerState>,
    ) -> Action {
        match state.was_promoted(&promotion) {
            Ok(()) => self.capture(held, state, false),
            Err(why) => self.start_over(why),
        }
    }

    pub(super) fn capture(&mut self, held: HeldEpoch, state: Box<ServerState>, resumes: bool) -> Action {
        let attach = CaptureStart {
            run_id: state.server.run_id,
            under: held.last_writer.lineage.last().replid,
            at: held.last_writer.tail,
            overlap: state.overlap(held.last_writer.tail),
        };
        self.phase = Phase::Capturing(held, state, resumes);
        Action::Capture(attach)
    }

    /// Refuses a server whose last bytes differ from the journal's last bytes. The proxy does not change this server until the server is
    /// restarted.
    pub(super) fn refuse_diverged(&mut self, epoch: Epoch, run_id: RunId, why: &str) -> Action {
        let cause = format!(
            "the end of the server's replication stream differs from the journal, so its data can't be trusted: {why}"
        );
        let why = with_remedy(&cause, START_EMPTY);
        self.poisoned = Some((run_id, why.clone()));
        self.release(epoch, why, true)
    }

    pub(super) fn on_captured(
        &mut self,
        held: HeldEpoch,
        state: Box<ServerState>,
        resumes: bool,
        replid: ReplId,
        moment: Moment,
    ) -> Action {
        let expected = state.replication.replid;
        if replid != expected {
            return self.start_over(format!(
                "the server's replication stream has the replid {replid}, but its INFO reported {expected}"
            ));
        }
        if resumes {
            return self.record_session(held, state);
        }
        self.ensure_lineage(held, state, moment)
    }

    /// Records the server's replid in the lineage, unless the replid is already there. The cell must not serve before the replid is
    /// recorded.
    fn ensure_lineage(&mut self, held: HeldEpoch, state: Box<ServerState>, moment: Moment) -> Action {
        if planted::on("serve_before_lineage") {
            return self.serve(held, &state);
        }
        if state.replication.replid == held.last_writer.lineage.last().replid {
            // Wait for the wall clock in this case too. The proxy that recorded the replid may have died before its clock had caught up
            // with the previous writer's clock.
            return self.await_wall_clock(held, state, moment);
        }
        self.record_lineage(held, state)
    }

    pub(super) fn record_lineage(&mut self, held: HeldEpoch, state: Box<ServerState>) -> Action {
        let step = LineageStep {
            replid: state.replication.replid,
            from: held.last_writer.tail,
            epoch: Some(held.grant.epoch),
        };
        self.phase = Phase::RecordingLineage(held, state);
        Action::RecordLineage(step)
    }

    /// Waits until this cell's wall clock has passed the previous writer's clock, and then serves. Keys expire by the master's clock.
    /// Without this wait, a new cell whose clock is behind would show keys that the previous cell had shown as expired (H10).
    pub(super) fn await_wall_clock(
        &mut self,
        held: HeldEpoch,
        state: Box<ServerState>,
        moment: Moment,
    ) -> Action {
        let lease_ms = u64::try_from(held.grant.previous_lease.as_millis()).unwrap_or(u64::MAX);
        let passed_at = WallTime::from_ms(held.grant.previous_wall.ms().saturating_add(lease_ms));
        let missing = passed_at.since(moment.wall);
        if !self.other_writer_may_have_served || missing.is_zero() {
            return self.serve(held, &state);
        }
        let until = moment.now.plus(WALL_WAIT_MAX);
        let why = format!(
            "by this host's clock, the previous writer's lease lasts another {missing:?}, so this cell waits \
             that long (at most 30 s) before it serves. If this repeats, run NTP on all hosts"
        );
        self.continue_clock_wait(
            ClockWait {
                held,
                state,
                passed_at,
                until,
                why,
            },
            moment,
        )
    }

    fn continue_clock_wait(&mut self, wait: ClockWait, moment: Moment) -> Action {
        let left = wait
            .until
            .since(moment.now)
            .min(wait.passed_at.since(moment.wall));
        let why = wait.why.clone();
        match left > WATCH_EVERY {
            true => self.wait_in(Phase::WatchingServer(wait), WATCH_EVERY, why),
            false => self.wait_in(Phase::AwaitingWallClock(wait.held, wait.state), left, why),
        }
    }

    /// Gives the lease back if the server is lost during the wait. The next cell may have to wait just as long, so it should begin soon.
    pub(super) fn on_watched(&mut self, wait: ClockWait, event: Event, moment: Moment) -> Action {
        let identity =
            |state: &ServerState| (state.server.run_id, state.replication.replid, state.is_master());
        let why = match event {
            Event::Done => {
                self.phase = Phase::WatchingServer(wait);
                return Action::Look;
            }
            Event::Looked(state) if identity(&state) == identity(&wait.state) => {
                return self.continue_clock_wait(wait, moment);
            }
            Event::Failed(why) | Event::Refused(why) => why,
            _ => {
                "the server has restarted or changed its role while the cell waited for its clock".to_owned()
            }
        };
        self.release(wait.held.grant.epoch, why, false)
    }

    pub(super) fn serve(&mut self, held: HeldEpoch, state: &ServerState) -> Action {
        let (run_id, replid) = (state.server.run_id, state.replication.replid);
        self.phase = Phase::Serving(run_id);
        self.other_writer_may_have_served = false;
        Action::Serve(Box::new(SessionStart {
            grant: held.grant,
            run_id,
            replid,
        }))
    }
}
