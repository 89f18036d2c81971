//! Inspects the cell's server twice a second, gives a standby the journal's settings, and decides whether the standby is fit.

use super::CellStatus;
use super::access::Access;
use super::fitness::{self, Progress};
use super::warnings::{Audit, Warnings};
use crate::cell::configuration::CellLines;
use crate::cell::keep_backlog as keeper;
use crate::cell::server::{Server, ServerError};
use crate::cell::server_state::ServerState;
use crate::cell::settings::apply::{Applier, ApplyError};
use crate::session::context::CellContext;
use crate::session::upstream::cause::HasCause;
use crate::session::upstream::remedy::{self, START_EMPTY};
use redoubt_client::{CatchUp, Cell, Client, Writer};
use redoubt_env::planted;
use redoubt_types::warning::{Topic, with_remedy};
use redoubt_types::{BootTime, Offset, ReplId, RunId, ServerCondition};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two inspections. It is also the time limit of the requests to the journal.
pub(super) const OBSERVE_EVERY: Duration = Duration::from_millis(500);
/// The proxy checks the server's settings and replication stream once in this many inspections. The results rarely change.
const SETTINGS_EVERY: u64 = 10;
/// A client's change reaches the cells one after another. So a cell reports its settings as unsettled for this long after any change, and
/// the verdict does not compare them meanwhile.
const CHANGE_SPREADS_FOR: Duration = Duration::from_secs(2);
/// A standby rehearses once in this many inspections, and in each inspection while the rehearsal fails.
const REHEARSE_EVERY: u64 = 2;

/// The last observation of the cell's server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerObservation {
    /// When the server replied, if it did.
    pub(crate) at: Option<BootTime>,
    /// When that inspection began.
    pub(crate) asked_at: Option<BootTime>,
    pub(crate) condition: ServerCondition,
    /// The server's process.
    pub(crate) run_id: Option<RunId>,
    /// The server's product, version and capabilities. Empty unless it replied.
    pub(crate) description: String,
    /// The server's settings that the stream does not carry.
    pub(crate) settings: Vec<String>,
    /// The last known settings, while a change spreads and `settings` is empty.
    pub(crate) unsettled_settings: Vec<String>,
    pub(crate) is_master: bool,
    /// Whether the server is a replica whose link is up.
    pub(crate) is_fed: bool,
    /// Whether the server is a replica that has reached the journal's tail since its link came up (H29).
    pub(crate) has_caught_up: bool,
    /// The server's replication offset.
    pub(crate) offset: Offset,
    /// Why the server's data can't be used, neither for a takeover nor for stale reads. Empty if it can.
    pub(crate) unfit: String,
    /// Why a takeover would fail although the data can be used. Empty if it would succeed. For a read replica, this is only why its
    /// server gets no new data.
    pub(crate) would_fail: String,
    /// The cell's warnings.
    pub(crate) warnings: Warnings,
    /// The last known access to the server.
    pub(crate) access: Option<Access>,
    /// Whether the server's data needs more memory than its `maxmemory`.
    pub(crate) exceeds_memory_limit: bool,
}

impl ServerObservation {
    /// Returns why the server can't take over, if it can't.
    pub(crate) fn why_unfit(&self) -> Option<&String> {
        [&self.unfit, &self.would_fail]
            .into_iter()
            .find(|why| !why.is_empty())
    }
}

/// Returns the reason of a cell whose server is still a master.
pub(super) fn still_master() -> String {
    with_remedy(
        "its server was the master, and is not a replica yet",
        &format!(
            "Wait a few seconds. During an adoption, keep the server, and read its proxy's log. Otherwise, if this lasts: {START_EMPTY}"
        ),
    )
}

/// The task that observes the cell's server.
pub(crate) struct Observer {
    pub(crate) context: Arc<CellContext>,
    pub(crate) status: CellStatus,
    pub(crate) server: Server,
    pub(crate) audit: Audit,
    pub(crate) applier: Arc<Applier>,
}

/// The results that one inspection keeps for the next.
#[derive(Default)]
struct Checks {
    stream: StreamCheck,
    catch_up: CatchUp,
    progress: Progress,
    settings: Vec<String>,
    lines: CellLines,
    /// The last process that has got the journal's settings as a standby.
    follower: Option<RunId>,
    /// Whether the last inspection has learned of a change.
    has_changed: bool,
    /// The time from which `settings` are reported.
    settled_at: BootTime,
    /// The process and the settings with which the server has accepted the commands of a takeover.
    rehearsed: Option<(RunId, Vec<String>)>,
    /// Why the last rehearsal has failed.
    rehearsal_failure: Option<String>,
}

/// Compares a replica's stream with the journal's lineage (H26).
#[derive(Default)]
struct StreamCheck {
    /// The last replid that was found to belong to this journal.
    known: Option<ReplId>,
    /// Why the last check found that the stream belongs to another history.
    foreign: Option<String>,
}

impl StreamCheck {
    /// Compares the stream with the journal's lineage if the replid is new or `is_due` is set. Otherwise reuses the last result. If the
    /// stream belongs to another history, returns the reason.
    async fn run(&mut self, client: &Client, server_state: &ServerState, is_due: bool) -> Option<String> {
        if !server_state.replication.link_up {
            return None;
        }
        let replid = Some(server_state.replication.replid);
        if (is_due || self.known != replid)
            && let Ok(journal) = client.describe(OBSERVE_EVERY).await
        {
            self.foreign = server_state.why_stream_is_foreign(&journal.into());
            self.known = replid.filter(|_| self.foreign.is_none());
        }
        self.foreign.clone()
    }
}

impl Observer {
    /// Inspects the server for ever, and publishes each observation in `observations`.
    pub(crate) async fn run(mut self, observations: watch::Sender<ServerObservation>) {
        let mut checks = Checks::default();
        for round in 0..u64::MAX {
            let writer = self.status.writer_location.borrow().writer().cloned();
            let tail = self.status.leader.borrow().tail;
            let began = self.context.env.now();
            let mut observation = match self.server.inspect().await {
                Ok(state) => {
                    self.observe(&mut checks, &state, writer.as_ref(), tail, round)
                        .await
                }
                Err(error) => self.observe_failure(&error, began),
            };
            let own = writer.filter(|writer| writer.holder == Some(self.context.holder));
            let lacks_login = self.status.service.borrow().lacks_login;
            if let Some(epoch) = own.and_then(|writer| writer.epoch).filter(|_| lacks_login)
                && let Err(error) = checks.lines.record_login(&self.context, epoch).await
            {
                tracing::debug!("can't record that the server demands a login: {error}");
            }
            observation.warnings = self.audit.warnings().clone();
            observation.access = self.audit.access;
            observation.warnings.harmful_lines = checks.lines.warning().filter(|_| observation.is_master);
            observation.asked_at = observation.at.and(Some(began));
            match self.context.env.now() >= checks.settled_at {
                true => observation.settings.clone_from(&checks.settings),
                false => observation.unsettled_settings.clone_from(&checks.settings),
            }
            let before = observations.borrow().clone();
            if !before.is_fed || before.run_id != observation.run_id || before.offset > observation.offset {
                checks.catch_up = CatchUp::default();
            }
            let catch_up = checks
                .catch_up
                .check(&self.context.client, observation.offset, OBSERVE_EVERY);
            observation.has_caught_up = observation.is_fed && catch_up.await;
            observations.send_replace(observation);
            keeper::pause(
                &self.context.env,
                OBSERVE_EVERY,
                &mut self.server,
                &self.status.serving,
            )
            .await;
        }
    }

    /// Judges a server whose inspection has begun at `began`, and has failed.
    fn observe_failure(&self, error: &ServerError, began: BootTime) -> ServerObservation {
        let (mut condition, mut unfit) = (error.condition(), self.with_remedy(error));
        let is_late =
            matches!(error, ServerError::Unreachable(error) if error.kind() == io::ErrorKind::TimedOut);
        if is_late && let Some(session) = &*self.status.serving.borrow() {
            let mut cause = error.to_string();
            // The operator restarts a silent server. This one has answered on another connection, so it is only slow.
            if session.hold.busy_tracker().free_at() > began {
                (condition, cause) = (ServerCondition::Busy, "its server answers late".to_owned());
            }
            unfit = with_remedy(&cause, &remedy::for_silence(&self.context.upstream));
        }
        ServerObservation {
            condition,
            unfit,
            ..ServerObservation::default()
        }
    }

    /// Judges a server that has answered. `writer` and `tail` are from before that answer.
    async fn observe(
        &mut self,
        checks: &mut Checks,
        state: &ServerState,
        writer: Option<&Writer>,
        tail: Option<Offset>,
        round: u64,
    ) -> ServerObservation {
        let (run_id, is_due) = (state.server.run_id, round.is_multiple_of(SETTINGS_EVERY));
        let (offset, read) = (state.replication.offset, self.server.read_offset);
        let has_stalled = checks
            .progress
            .has_stalled(offset, read, tail, self.context.env.now());
        let is_writer = writer.is_some_and(|w| w.holder == Some(self.context.holder) && !w.released);
        let mut unfit = match is_writer {
            true => None,
            false => match checks.stream.run(&self.context.client, state, is_due).await {
                None => self.why_unfit(state, writer),
                // The replay is not the cause if somebody, such as a Sentinel, has given the server another master.
                foreign if !state.follows(&self.context.config.replay) => {
                    self.why_unfit(state, writer).or(foreign)
                }
                foreign => foreign,
            },
        };
        // An unfit server may belong to another journal, and must not get this journal's users.
        let is_standby =
            !is_writer && unfit.is_none() && checks.stream.known == Some(state.replication.replid);
        keeper::follow(&mut self.server, state, &self.status.serving, is_standby).await;
        if self.applier.refusal(run_id).is_some() || is_standby {
            unfit = match self.applier.follow(run_id, OBSERVE_EVERY).await {
                Some(Ok(_)) => unfit,
                Some(Err(ApplyError::Refused(why))) => Some(why),
                Some(Err(error @ ApplyError::Server(_))) => Some(self.with_remedy(&error)),
                Some(Err(error @ ApplyError::Journal(_))) => {
                    Some(with_remedy(&error.to_string(), remedy::REACH_THE_NODES))
                }
                None => Some(with_remedy(
                    "its server has not received the journal's users and parameters yet",
                    &format!("Wait a few seconds. If this lasts: {}", remedy::REACH_THE_NODES),
                )),
            };
        } else {
            self.applier.stop_following();
        }
        // An earlier summary describes another process, or lacks the journal's settings. The first settings of a process are no change that
        // spreads. So the first report of a fit cell has settings that the verdict compares.
        let is_new_process = !checks.lines.knows(run_id);
        let begins_to_follow =
            is_standby && unfit.is_none() && checks.follower.replace(run_id) != Some(run_id);
        if is_new_process || begins_to_follow {
            checks.settings.clear();
            checks.settled_at = BootTime::default();
        }
        // The summary costs time for each user. So it is made when the changes pause, and not after each.
        let has_changed = self.applier.take_changed();
        if has_changed && !checks.settings.is_empty() {
            checks.settled_at = self.context.env.now().plus(CHANGE_SPREADS_FOR);
        }
        let has_paused = std::mem::replace(&mut checks.has_changed, has_changed) && !has_changed;
        let at_takeover = is_writer.then(|| self.applier.take_lines_at_takeover()).flatten();
        let may_differ = is_due || has_paused || at_takeover.is_some();
        // A loading server refuses some of the audit's commands.
        if !state.server.loading
            && (may_differ || self.audit.is_new(run_id) || self.audit.stops_remote_clients())
        {
            self.audit.run(&mut self.server, run_id).await;
        }
        // The audit's own connection may be older than the server's password.
        if self.status.service.borrow().lacks_login {
            self.audit.access = Some(Access::Login);
        }
        if is_new_process || may_differ {
            if let Some((revision, recorded)) = at_takeover {
                checks.lines.note_recorded(revision, recorded);
            }
            let epoch = writer.and_then(|writer| writer.epoch).filter(|_| is_writer);
            checks
                .lines
                .update(&self.context, (run_id, self.audit.access), epoch)
                .await;
        }
        let needs_summary = has_paused || is_due || checks.settings.is_empty();
        // A summary without the lines would show a difference that does not exist.
        if needs_summary && checks.lines.knows(run_id) {
            let mut settings = Vec::new();
            if let Some(read) = self.server.settings(state).await {
                settings.extend(read.into_iter().chain(checks.lines.report()));
            }
            let before = std::mem::replace(&mut checks.settings, settings);
            if !before.is_empty() && before != checks.settings && !has_paused {
                checks.settled_at = self.context.env.now().plus(CHANGE_SPREADS_FOR);
            }
        }
        let would_fail = match !is_writer && unfit.is_none() {
            true => {
                self.why_takeover_would_fail(checks, state, has_stalled, round)
                    .await
            }
            false => None,
        };
        ServerObservation {
            at: Some(self.context.env.now()),
            condition: match state.server.loading {
                true => ServerCondition::Loading,
                false => ServerCondition::Answers,
            },
            run_id: Some(run_id),
            description: state.description(),
            is_master: state.is_master(),
            is_fed: !state.is_master() && state.replication.link_up,
            offset,
            exceeds_memory_limit: self.server.backlog.exceeds_limit(),
            unfit: unfit.unwrap_or_default(),
            would_fail: would_fail.unwrap_or_default(),
            ..ServerObservation::default()
        }
    }

    /// Returns why the server's data can't be used to take over from `last_writer`.
    fn why_unfit(&self, state: &ServerState, last_writer: Option<&Writer>) -> Option<String> {
        if state.server.loading {
            return Some(Cell::LOADING.to_owned());
        }
        let standby_reason = self.status.standby_reason.borrow();
        if standby_reason.refused {
            return Some(standby_reason.why.clone());
        }
        let session = last_writer.and_then(|writer| writer.session.as_ref());
        if let Some(why) = state.unsupported().or_else(|| state.not_to_be_fed(session)) {
            return Some(why);
        }
        if state.is_master() {
            return Some(still_master());
        }
        if !state.replication.link_up {
            let remedy = match state.replication.sync_in_progress {
                true => "Wait until the server has finished its full sync.".to_owned(),
                false => format!(
                    "If `redoubt health` says why the replay refuses this server, follow that remedy. Otherwise start the \
                     `redoubt-replay` of this cell, with `--listen {}`, and let it reach its `--endpoints`. If the replay has a password, \
                     send `CONFIG SET masterauth PASSWORD` to the server at {}.",
                    self.context.config.replay,
                    self.context.upstream.address()
                ),
            };
            return Some(with_remedy("its server's link to the replay is down", &remedy));
        }
        state.not_to_be_promoted(session)
    }

    async fn why_takeover_would_fail(
        &mut self,
        checks: &mut Checks,
        state: &ServerState,
        has_stalled: bool,
        round: u64,
    ) -> Option<String> {
        let mut loops = self.context.env.failing_loops().into_iter();
        if let Some(replay) = loops.find(|warning| warning.topic == Topic::Replay) {
            return Some(replay.to_string());
        }
        if has_stalled && !planted::on("stalled_standby_is_fit") {
            let replay = &self.context.config.replay;
            return Some(remedy::stall_reason(replay, state.replication.offset));
        }
        if self.status.is_read_replica {
            return None;
        }
        if let Some(port) = self.audit.open_port.as_ref().filter(|_| self.would_deny_more()) {
            return Some(with_remedy(
                &format!(
                    "it would deny the clients from other hosts at {port}, which the serving cell admits: its server has no password, and \
                     runs in protected mode"
                ),
                "Give every server a password (docs/setup/deploy.md). Or, to serve anybody who reaches that port, send \
                 `CONFIG SET protected-mode no` to this cell's server, and add `protected-mode no` to its configuration.",
            ));
        }
        let (env, upstream) = (&self.context.env, &self.context.upstream);
        let current = Some((state.server.run_id, checks.settings.clone()));
        let has_changed = checks.rehearsed != current;
        if has_changed || checks.rehearsal_failure.is_some() || round.is_multiple_of(REHEARSE_EVERY) {
            let rehearsal = fitness::rehearse(env, upstream, has_changed, self.server.is_in_cluster_mode);
            checks.rehearsal_failure = rehearsal.await.err();
            if checks.rehearsal_failure.is_none() {
                checks.rehearsed = current;
            }
        }
        checks.rehearsal_failure.clone()
    }

    /// Whether this cell's server is protected, without proof that the serving cell's server is protected too.
    fn would_deny_more(&self) -> bool {
        let location = self.status.writer_location.borrow();
        let protected = location.forwarding.borrow().protected;
        self.audit.access == Some(Access::Protected)
            && location
                .other_serving_cell()
                .is_some_and(|cell| Some(cell.holder) != protected)
    }

    fn with_remedy(&self, error: &impl HasCause) -> String {
        let remedy = remedy::for_cause(&error.root_cause(), &self.context.upstream);
        with_remedy(&error.to_string(), &remedy)
    }
}
