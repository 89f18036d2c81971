//! The one way to become master, as a pure state machine.
//!
//! It decides the order of the steps, and what happens when a step fails. To *feed* a server is to replicate the journal to it through the
//! cell's replay. A replica goes through these steps:
//!
//! 1. Acquire the next epoch.
//! 2. Wait until the replica is fed exactly to the journal's final tail.
//! 3. Record the session.
//! 4. Send REPLICAOF NO ONE.
//! 5. Attach capture, and check that the server's last bytes equal the journal's (the *overlap*).
//! 6. Record the lineage.
//! 7. Serve.
//!
//! A server that is already a master is either resumed or demoted. A *foreign* server, whose data is not from this journal, is refused.
//! Exactly one action is pending at a time, and every event is its result. The exception is [`Event::Fenced`], which may come at any time
//! while an epoch is held. This module knows no socket, journal or clock. It follows the rules in docs/protocol.md.
//!
//! No two steps may be swapped:
//!
//! - The session record precedes REPLICAOF NO ONE. Otherwise a proxy could die between the two and leave a master without a record. The
//!   journal could not distinguish that master from a master that wrote under an older epoch.
//! - When a live master is resumed, capture precedes the session record. An adopted server may hold data that exists nowhere else, and it
//!   is safe from being fed only while there is no record. So no record may exist if its capture is refused (H22).
//! - The lineage record precedes serving and the first append. Otherwise a takeover finds bytes under an unknown replid, or clients write
//!   to a server whose replid the journal does not know.
//! - The check of the replica's position (H16) follows the grant of the epoch, because the tail is not final before the grant.

mod phase;

use super::fitness::fitness_of;
use super::look::{Look, NotYet, Past, Promotion};
use super::words::{Action, Event, Moment, Serving};
use crate::session::EndReason;
use phase::{Path, Phase, Progress};
use redoubt_client::{Grant, Session as SessionRecord};
use redoubt_env::planted;
use redoubt_types::{Epoch, LineageStep, Offset, ReplId, RunId};
use std::time::Duration;

/// How often to inspect a server that is being fed, or is not running. On average a takeover waits half of this.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often to inspect a server at the start of feeding. It usually lacks only the bytes that were in flight.
const LOOK_FIRST_EVERY: Duration = Duration::from_millis(5);
/// How long that faster polling lasts.
const LOOK_FIRST_FOR: Duration = Duration::from_millis(500);
/// The pause before retrying a server or a journal that did not answer.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// The longest pause between a standby's requests for the lease. The standby polls because the notice that the lease is free may come late,
/// for example when the node that should send it has died.
const LEASE_EVERY: Duration = Duration::from_millis(100);
/// The first words of the reason that a standby gives for waiting.
pub(super) const STANDS_BY: &str = "another writer has the lease";
/// How often to inspect a refused server. An administrator has to act first.
const REFUSED_EVERY: Duration = Duration::from_secs(3);
/// How long a replica may make no progress before the lease is released for another cell (H18). It is longer than the second that a replica
/// needs to reconnect.
const FEED_STALL_MAX: Duration = Duration::from_millis(2500);
/// The pause after the second failure in a row. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause between attempts.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A session that lasted this long counts as a success, so the next attempt begins at once.
const SESSION_GOOD: Duration = Duration::from_secs(10);
/// The longest wait for this cell's wall clock to reach the previous writer's (H10). A clock that is years ahead must not stop everything.
const WALL_WAIT_MAX: Duration = Duration::from_secs(30);

/// The state machine. One per process.
#[derive(Debug)]
pub struct Takeover {
    /// `host:port` of the cell's replay.
    replay: String,
    phase: Phase,
    /// The last epoch that was granted to this process.
    last_epoch: Option<Epoch>,
    /// Whether another process may have served since this one did (H10).
    foreign_past: bool,
    /// The server process whose backlog is configured.
    prepared: Option<RunId>,
    /// A live master that can't be resumed. It has refused capture once, and would refuse again.
    unresumable: Option<RunId>,
    /// A server process whose data no feeding can repair, and the reason. Its bytes differed from the journal's, or it may have skipped
    /// commands (H17). The reason is remembered, because the evidence disappears once the server has received enough further bytes.
    poisoned: Option<(RunId, String)>,
    /// Set if the last lease was released because the replay did not feed the server to the tail. The cell asks for no new epoch until the
    /// replay works. Otherwise it would keep winning the lease against cells that can serve (H18).
    unfed: Option<Unfed>,
    /// The number of failed attempts in a row.
    failures: u32,
}

/// How the replay failed.
#[derive(Clone, Copy, Debug)]
enum Unfed {
    /// The replay feeds the server from another journal.
    Foreign,
    /// The server stopped at this position.
    StalledAt(Offset, ReplId),
}

impl Takeover {
    /// Creates the state machine of a cell. Its server must be a replica of `replay` whenever it does not serve.
    pub fn new(replay: String) -> Self {
        Takeover {
            replay,
            phase: Phase::Idle,
            last_epoch: None,
            foreign_past: true,
            prepared: None,
            unresumable: None,
            poisoned: None,
            unfed: None,
            failures: 0,
        }
    }

    /// Takes the result of the pending action, and returns the next action.
    pub fn step(&mut self, event: Event, t: Moment) -> Action {
        let phase = std::mem::replace(&mut self.phase, Phase::Idle);
        match (phase, event) {
            (_, Event::Fenced(why)) => self.wait(RETRY_MIN, format!("fenced: {why}")),
            (_, Event::JournalGone(why)) => self.refuse(format!("{why}. The server is left as it is")),
            (Phase::Serving(run_id), Event::Ended { reason, served }) => self.ended(run_id, reason, served),
            (Phase::Releasing(why, refused), _) => self.park(why, refused),
            (Phase::Looking, Event::Looked(look)) => self.looked(look),
            (Phase::Describing(look), Event::Described(past)) => self.described(look, *past),
            (Phase::Demoting, Event::Done) => {
                // The server is fed anew, so the earlier findings no longer apply.
                self.unresumable = None;
                self.prepared = None;
                self.look()
            }
            (Phase::Acquiring(seen), Event::Granted(grant)) => self.granted(*grant, seen),
            (Phase::Acquiring(_), Event::LeaseHeld(after, why)) => {
                // Drop the remaining time, which would change the text at each attempt.
                let who = why.split(" for another ").next().unwrap_or_default();
                let why = format!("{STANDS_BY}: {who}");
                self.wait(after.clamp(LOOK_EVERY, LEASE_EVERY), why)
            }
            (Phase::Beginning(path), Event::Looked(look)) => self.begun(path, look, t),
            (Phase::Preparing(path, look), Event::Done) => {
                self.prepared = Some(look.server.run_id);
                self.fed(
                    path,
                    look.server.run_id,
                    Progress {
                        at: None,
                        since: t.now,
                    },
                    look,
                    t,
                )
            }
            (Phase::Feeding(path, run_id, progress), Event::Done) => {
                self.phase = Phase::Feeding(path, run_id, progress);
                Action::Look
            }
            (Phase::Feeding(path, run_id, progress), Event::Looked(look)) => {
                self.fed(path, run_id, progress, look, t)
            }
            (Phase::Feeding(path, run_id, progress), Event::Failed(why)) => {
                self.keep_feeding(path, run_id, progress, why, t)
            }
            (Phase::RecordingSession(path, look), Event::Done) => self.session_recorded(path, look, t),
            (Phase::Promoting(path, want), Event::Promoted(look)) => self.promoted(path, want, look),
            (Phase::Promoting(..), Event::NotPromoted(why)) => self.again(why),
            (Phase::Capturing(path, look, resumes), Event::Captured(replid)) => {
                self.captured(path, look, resumes, replid, t)
            }
            (Phase::Capturing(_, look, _), Event::CaptureRefused(why)) => {
                self.unresumable = Some(look.server.run_id);
                self.again(why)
            }
            (Phase::Capturing(path, look, _), Event::CaptureDiffers(why)) => {
                self.differs(path.grant.epoch, look.server.run_id, &why)
            }
            (Phase::RecordingLineage(path, run_id, replid), Event::Done) => {
                self.named(path, run_id, replid, t)
            }
            (Phase::AwaitingWall(path, run_id, replid), _) => self.serve(path, run_id, replid),
            (Phase::RecordingSession(path, _), Event::Failed(why)) if path.past.is_unserved() => {
                // Don't retry the record, because the capture link may be gone by then. Once the record exists, the adopted server can be
                // demoted, even if it has writes that the journal lacks.
                self.again(why)
            }
            // The record may or may not exist. Repeating it is safe, because the journal accepts the same record twice.
            (Phase::RecordingSession(path, look), Event::Failed(_)) => self.record_session(path, look),
            (Phase::RecordingLineage(path, run_id, replid), Event::Failed(_)) => {
                self.record_lineage(path, run_id, replid)
            }
            (Phase::Looking | Phase::Describing(_) | Phase::Acquiring(_), Event::Failed(why)) => {
                self.wait(ASK_AGAIN, why)
            }
            (_, Event::Failed(why) | Event::Refused(why)) => self.again(why),
            (_, _) => self.look(),
        }
    }

    /// Whether the cell holds an epoch that serves or is about to. Its lease must then be renewed.
    pub fn holds_epoch(&self) -> bool {
        self.phase.holds_epoch()
    }

    fn look(&mut self) -> Action {
        self.phase = Phase::Looking;
        Action::Look
    }

    fn wait(&mut self, pause: Duration, why: String) -> Action {
        self.phase = Phase::Idle;
        Action::Wait {
            pause,
            why,
            refused: false,
        }
    }

    /// Waits for an administrator, and changes nothing on the server meanwhile.
    fn refuse(&mut self, why: String) -> Action {
        self.phase = Phase::Idle;
        Action::Wait {
            pause: REFUSED_EVERY,
            why,
            refused: true,
        }
    }

    fn park(&mut self, why: String, refused: bool) -> Action {
        if refused {
            self.refuse(why)
        } else {
            self.again(why)
        }
    }

    /// Starts over: at once after a first failure, and with growing pauses after more.
    fn again(&mut self, why: String) -> Action {
        let pause = match self.failures {
            0 => Duration::ZERO,
            n => RETRY_MIN.saturating_mul(1 << (n - 1).min(16)).min(RETRY_MAX),
        };
        self.failures = self.failures.saturating_add(1);
        self.wait(pause, why)
    }

    /// Releases the lease first, so that a cell that can't use it does not keep others waiting.
    fn release(&mut self, epoch: Epoch, why: String, refused: bool) -> Action {
        self.phase = Phase::Releasing(why, refused);
        Action::Release(epoch)
    }

    fn looked(&mut self, look: Box<Look>) -> Action {
        if let Some(why) = look.unsupported() {
            return self.refuse(why);
        }
        if let Some((run_id, why)) = &self.poisoned
            && *run_id == look.server.run_id
            && !planted::on("poison_is_forgotten")
        {
            return self.refuse(why.clone());
        }
        if !self.follows_replay(&look) || (look.replication.link_up && self.unfed.is_some()) {
            self.phase = Phase::Describing(look);
            return Action::Describe;
        }
        if !look.replication.link_up {
            // Don't acquire the epoch yet. A cell that holds the epoch but has no data to serve keeps every other cell waiting.
            return self.wait(
                LOOK_EVERY,
                format!("the server waits for its replay {}", self.replay),
            );
        }
        self.acquire(None)
    }

    fn follows_replay(&self, look: &Look) -> bool {
        !look.is_master() && look.master_address().as_deref() == Some(self.replay.as_str())
    }

    /// Checks a replay that failed earlier, and asks for the lease again if the replay works now.
    fn check_replay(&mut self, look: &Look, past: &Past) -> Action {
        if let Some(why) = look.foreign_stream(past) {
            return self.refuse(why);
        }
        let at = (look.replication.offset, look.replication.replid);
        let has_not_moved =
            matches!(self.unfed, Some(Unfed::StalledAt(offset, replid)) if (offset, replid) == at);
        if has_not_moved && at != (past.tail, past.lineage.last().replid) {
            let why = format!(
                "the replay {} has stopped feeding the server at {}",
                self.replay, at.0
            );
            // The cell reports itself unfit, so that no handover chooses it. The replay may resume at any moment.
            return Action::Wait {
                pause: ASK_AGAIN,
                why,
                refused: true,
            };
        }
        self.unfed = None;
        self.acquire(None)
    }

    fn acquire(&mut self, seen: Option<Past>) -> Action {
        self.phase = Phase::Acquiring(seen);
        Action::Acquire
    }

    /// Resumes, demotes or refuses a server that is not a replica of this cell's replay.
    fn described(&mut self, look: Box<Look>, past: Past) -> Action {
        if self.follows_replay(&look) {
            return self.check_replay(&look, &past);
        }
        if self.resumes(&look, &past) {
            return self.acquire(Some(past));
        }
        self.demote(&look, &past)
    }

    /// Whether the server is a live master that can be resumed.
    fn resumes(&self, look: &Look, past: &Past) -> bool {
        look.is_master() && look.resumable(past) && self.unresumable != Some(look.server.run_id)
    }

    /// Makes the server a replica of this cell's replay, if its data belongs to the journal's history.
    fn demote(&mut self, look: &Look, past: &Past) -> Action {
        if let (true, Some(why)) = (look.is_known(past), look.not_to_be_fed(past.session.as_ref())) {
            return self.refuse(why);
        }
        // Demote no server during an adoption, not even a replica of the adopted server. If that server is gone, its replicas may hold its
        // data.
        if past.is_unserved() && !planted::on("h22_demotes_what_is_being_adopted") {
            // Allow another try. A resumed adoption may move the journal's tail back into the range of the server's backlog.
            self.unresumable = None;
            return self.refuse(unserved(look));
        }
        if look.is_known(past) {
            self.phase = Phase::Demoting;
            return Action::Demote(look.server.run_id);
        }
        self.refuse(foreign(look, &self.replay))
    }

    fn granted(&mut self, grant: Grant, seen: Option<Past>) -> Action {
        let own = Past {
            session: grant.session.clone(),
            lineage: grant.lineage.clone(),
            tail: grant.position.tail,
        };
        // The description from before the grant may be stale, if another cell has held an epoch since.
        let past = if planted::on("resume_stale_record") {
            seen.unwrap_or(own)
        } else {
            own
        };
        // Never clear the flag here. If this process held the previous epoch but did not serve, another process may still be the last that
        // served.
        self.foreign_past |= self.last_epoch.map(Epoch::next) != Some(grant.epoch);
        self.last_epoch = Some(grant.epoch);
        self.phase = Phase::Beginning(Path { grant, past });
        Action::Look
    }

    fn begun(&mut self, path: Path, look: Box<Look>, t: Moment) -> Action {
        let resumable = self.resumes(&look, &path.past);
        if path.past.is_unserved() && !resumable {
            // The adopted server is still running, and this one does not have all its writes.
            return self.release(path.grant.epoch, unserved(&look), true);
        }
        if !look.is_master() {
            let run_id = look.server.run_id;
            if self.prepared == Some(run_id) || planted::on("h13_no_backlog") {
                return self.fed(
                    path,
                    run_id,
                    Progress {
                        at: None,
                        since: t.now,
                    },
                    look,
                    t,
                );
            }
            self.phase = Phase::Preparing(path, look);
            return Action::Prepare(run_id);
        }
        if resumable {
            return self.capture(path, look, true);
        }
        if look.is_known(&path.past) {
            return self.demote(&look, &path.past);
        }
        let why = foreign(&look, &self.replay);
        self.release(path.grant.epoch, why, true)
    }

    /// Checks whether the replica holds exactly the journal's bytes (H16).
    fn fed(&mut self, path: Path, run_id: RunId, progress: Progress, look: Box<Look>, t: Moment) -> Action {
        if look.foreign_stream(&path.past).is_some() {
            // Either the replay feeds another journal, or this epoch is fenced and the server has the next epoch's bytes. The next
            // description of the journal shows which.
            self.unfed = Some(Unfed::Foreign);
            let why = format!("the server holds bytes that the journal lacked at the grant: it is {look}");
            return self.release(path.grant.epoch, why, false);
        }
        match look.promotable(&path.promotion(run_id)) {
            Ok(()) => match look.not_to_be_promoted(path.past.session.as_ref()) {
                Some(why) => {
                    self.poisoned = Some((run_id, why.clone()));
                    self.release(path.grant.epoch, why, true)
                }
                None if planted::on("record_after_noone") => self.promote(path, run_id),
                None => self.record_session(path, look),
            },
            Err(NotYet::Changed(why)) => self.again(why),
            Err(NotYet::Feeding(why)) => {
                let at = (
                    look.replication.link_up,
                    look.replication.offset,
                    look.replication.replid,
                );
                let moved = progress.at != Some(at);
                let progress = if moved {
                    Progress {
                        at: Some(at),
                        since: t.now,
                    }
                } else {
                    progress
                };
                self.keep_feeding(path, run_id, progress, why, t)
            }
        }
    }

    fn keep_feeding(
        &mut self,
        path: Path,
        run_id: RunId,
        progress: Progress,
        why: String,
        t: Moment,
    ) -> Action {
        if t.now.since(progress.since) > FEED_STALL_MAX {
            self.unfed = progress
                .at
                .map(|(_, offset, replid)| Unfed::StalledAt(offset, replid));
            let why = format!("the server was not fed to the tail: {why}");
            return self.release(path.grant.epoch, why, false);
        }
        let is_first = t.now.since(progress.since) < LOOK_FIRST_FOR;
        self.phase = Phase::Feeding(path, run_id, progress);
        Action::Wait {
            pause: if is_first { LOOK_FIRST_EVERY } else { LOOK_EVERY },
            why,
            refused: false,
        }
    }

    fn record_session(&mut self, path: Path, look: Box<Look>) -> Action {
        let record = SessionRecord {
            epoch: path.grant.epoch,
            run_id: look.server.run_id,
            at: path.past.tail,
            server: fitness_of(&look).to_string(),
        };
        self.phase = Phase::RecordingSession(path, look);
        Action::RecordSession(record)
    }

    fn session_recorded(&mut self, path: Path, look: Box<Look>, t: Moment) -> Action {
        if planted::on("record_after_noone") {
            return self.capture(path, look, false);
        }
        if look.is_master() {
            return self.name(path, look.server.run_id, look.replication.replid, t);
        }
        self.promote(path, look.server.run_id)
    }

    fn promote(&mut self, path: Path, run_id: RunId) -> Action {
        let want = path.promotion(run_id);
        self.phase = Phase::Promoting(path, want);
        Action::Promote(want)
    }

    fn promoted(&mut self, path: Path, want: Promotion, look: Box<Look>) -> Action {
        match look.was_promoted(&want) {
            Ok(()) if planted::on("record_after_noone") => self.record_session(path, look),
            Ok(()) => self.capture(path, look, false),
            Err(why) => self.again(why),
        }
    }

    fn capture(&mut self, path: Path, look: Box<Look>, resumes: bool) -> Action {
        let attach = path.attach(&look);
        self.phase = Phase::Capturing(path, look, resumes);
        Action::Capture(attach)
    }

    /// Refuses a server whose last bytes differ from the journal's. It is left alone until it is restarted.
    fn differs(&mut self, epoch: Epoch, run_id: RunId, why: &str) -> Action {
        let why = format!(
            "the server's last bytes are not the journal's, so its data can't be trusted: {why}; stop it, move its \
             files away and start it empty, as a replica of {}",
            self.replay
        );
        self.poisoned = Some((run_id, why.clone()));
        self.release(epoch, why, true)
    }

    fn captured(&mut self, path: Path, look: Box<Look>, resumes: bool, replid: ReplId, t: Moment) -> Action {
        let (run_id, expected) = (look.server.run_id, look.replication.replid);
        if replid != expected {
            return self.again(format!(
                "capture goes on under {replid}, but the server said {expected}"
            ));
        }
        if resumes {
            return self.record_session(path, look);
        }
        self.name(path, run_id, replid, t)
    }

    /// Records the server's replid in the lineage, unless it is already there. Serving must wait for that.
    fn name(&mut self, path: Path, run_id: RunId, replid: ReplId, t: Moment) -> Action {
        if planted::on("serve_before_lineage") {
            return self.serve(path, run_id, replid);
        }
        if replid == path.past.lineage.last().replid {
            // Still wait for the wall clock. The proxy that recorded the replid may have died before its clock had reached the previous
            // writer's.
            return self.named(path, run_id, replid, t);
        }
        self.record_lineage(path, run_id, replid)
    }

    fn record_lineage(&mut self, path: Path, run_id: RunId, replid: ReplId) -> Action {
        let step = LineageStep {
            replid,
            from: path.past.tail,
            epoch: Some(path.grant.epoch),
        };
        self.phase = Phase::RecordingLineage(path, run_id, replid);
        Action::RecordLineage(step)
    }

    /// Waits until the wall clock has passed the previous writer's, and then serves. Keys expire by the master's clock, so a new cell with
    /// a slow clock would show keys that the previous cell had shown as expired (H10).
    fn named(&mut self, path: Path, run_id: RunId, replid: ReplId, t: Moment) -> Action {
        let lease_ms = u64::try_from(path.grant.previous_lease.as_millis()).unwrap_or(u64::MAX);
        let passed_at = path.grant.previous_wall.ms().saturating_add(lease_ms);
        let missing = Duration::from_millis(passed_at.saturating_sub(t.wall.ms()));
        if !self.foreign_past || missing.is_zero() {
            return self.serve(path, run_id, replid);
        }
        let pause = missing.min(WALL_WAIT_MAX);
        let why =
            format!("the last writer's wall clock was {missing:?} ahead of this one's, its lease included");
        self.phase = Phase::AwaitingWall(path, run_id, replid);
        Action::Wait {
            pause,
            why,
            refused: false,
        }
    }

    fn serve(&mut self, path: Path, run_id: RunId, replid: ReplId) -> Action {
        self.phase = Phase::Serving(run_id);
        self.foreign_past = false;
        Action::Serve(Box::new(Serving {
            grant: path.grant,
            run_id,
            replid,
        }))
    }

    fn ended(&mut self, run_id: RunId, reason: EndReason, served: Duration) -> Action {
        // A handover is no failure, however short the session was.
        if served >= SESSION_GOOD || reason == EndReason::Shutdown {
            self.failures = 0;
        }
        if matches!(reason, EndReason::CaptureLost(_) | EndReason::BadStream(_)) {
            // The stream can't be read from the tail on, or can't be journalled. The server has to be fed again.
            self.unresumable = Some(run_id);
        }
        match reason {
            EndReason::Fenced(why) => self.wait(RETRY_MIN, format!("fenced: {why}")),
            reason => self.again(format!("the session ended: {reason}")),
        }
    }
}

fn foreign(look: &Look, replay: &str) -> String {
    format!(
        "the server is {look}; the journal knows neither replid, so its data is not the journal's and would be \
         lost if it were fed. It was left as it is. To use it here without its data, start it empty with \
         `--replicaof {}`; to keep its data, point this proxy at another server, or have a journal that holds nothing yet begin \
         with it (`redoubt adopt`)",
        replay.replace(':', " ")
    )
}

fn unserved(look: &Look) -> String {
    format!(
        "the journal begins with a running server's dataset, and no proxy has served that server yet, so others are left as they are: \
         this is {look}. `redoubt adopt` goes on where it was cut short; if it can't, bootstrap the journal anew and adopt again: \
         nothing in it was promised to anybody"
    )
}

#[cfg(test)]
mod tests;
