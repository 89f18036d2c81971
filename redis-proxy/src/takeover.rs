//! Runs the takeover, which is the only way for a server to become the master that serves clients.
//!
//! [`core`] decides the next action. [`Cell`] performs the action and returns its result as an event. While the takeover holds an epoch,
//! the epoch's lease is renewed. The renewals stop if the cell can't serve under that epoch. A session is available to clients only while
//! the core's current action is to serve. This module only publishes the session; other modules handle the clients' connections.

mod actions;
pub mod compatibility;
pub mod core;
mod epoch_file;
pub(crate) mod perform;
mod reporting;
mod save_diverged;
pub(crate) mod server;
pub mod server_state;

pub use crate::compat::in_takeover::*;
pub use actions::{Action, CaptureStart, Event, Moment, SessionStart};

use self::core::Takeover;
use crate::append::lapse::LapseWatch;
use crate::append::lease::LeaseTerms;
use crate::append::renewal::LeaseKeeper;
use crate::append::{Append, quorum_reads};
use crate::capture::buffer::{Bounds, DoubleBuffer};
use crate::capture::link::Link;
use crate::capture::{Capture, CaptureTerms};
use crate::config::{Config, Reads};
use crate::hold::{Hold, ReleasePoint};
use crate::metrics::Durations;
use crate::service::meter::GiveWayLimit;
use crate::service::probe::Probe;
use crate::service::{Service, remedy};
use crate::session::{EndReason, Session};
use crate::settings::apply::ServingGuard;
use crate::settings::record::Recorder;
use crate::shard::{ShardCell, ShardTakeover};
use crate::standby::observe::ServerObservation;
use crate::standby::serving_cell::WriterLocation;
use crate::standby::{StandbyReason, holder};
use crate::upstream::stopped::StoppedServerWatch;
use crate::upstream::{DEFAULT_USER, Upstream, barrier, kill_scripts, pause_writes};
use epoch_file::{EpochFile, PreviousEpoch};
use perform::Performer;
use redoubt_client::{AppendStart, Client, Grant};
use redoubt_env::{Env, Task};
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, PROVE_DEADLINE, RPC_DEADLINE};
use redoubt_types::warning::Topic;
use redoubt_types::{Epoch, HolderId};
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long a handover waits for the clients to get their outstanding replies. The time is enough for one commit and one ordinary command.
const HAND_OVER_CLIENTS_MAX: Duration = Duration::from_millis(100);
/// How long to try to release a lease before the server is inspected again.
const RELEASE_LEASE_DEADLINE: Duration = Duration::from_secs(1);

/// One cell: a server, its proxy, and the journal.
pub struct Cell {
    env: Env,
    config: Config,
    client: Client,
    upstream: Upstream,
    /// The id under which this process holds the lease. It is random per process, so that a lease belongs to exactly one process (H14).
    holder: HolderId,
    /// The port that clients connect to. `reached_at` is the address at which other cells reach this cell.
    port: u16,
    reached_at: Option<String>,
    /// The current writer, according to the journal.
    writer_location: watch::Sender<WriterLocation>,
    /// Why this cell does not serve.
    standby_reason: watch::Sender<StandbyReason>,
    /// The last observation of the server.
    server_observation: watch::Sender<ServerObservation>,
    /// The epoch that must end because a handover to another cell was requested.
    hand_over: watch::Sender<Option<Epoch>>,
    /// Why the current session refuses a handover. Empty if it allows one.
    hand_over_refusal: watch::Sender<String>,
    /// The result of the current session's probe.
    service: watch::Sender<Service>,
    give_way_limit: GiveWayLimit,
    /// Whether a handover has paused the server's writes since the last session began.
    has_paused_writes: AtomicBool,
    serving: watch::Sender<Option<Arc<Session>>>,
    /// How many sessions have begun.
    sessions: Arc<AtomicU64>,
    durations: Durations,
    performer: Performer,
    /// Renews the lease from the grant of an epoch until the session begins.
    keeper: Option<LeaseKeeper>,
    /// The file that records the epoch for the next process.
    epoch_file: Option<EpochFile>,
    /// Whether clients were served under the last epoch.
    served: bool,
    /// The last epoch that was granted.
    epoch: Option<Epoch>,
    /// The last reason for waiting that was logged. It is kept so that the same reason is not logged again.
    logged_reason: String,
}

impl Cell {
    /// Creates a cell whose server is `upstream`. The cell publishes its current session in `serving`, and counts its sessions in
    /// `sessions`. Clients connect to `port`.
    pub fn new(
        env: Env,
        config: Config,
        client: Client,
        upstream: Upstream,
        (port, reached_at): (u16, Option<String>),
        serving: watch::Sender<Option<Arc<Session>>>,
        sessions: Arc<AtomicU64>,
    ) -> Self {
        let holder = holder::new(&env);
        let performer = Performer::new(
            env.clone(),
            &config,
            upstream.clone(),
            client.clone(),
            holder,
            (port, reached_at.clone()),
        );
        let location = WriterLocation::new(holder, reached_at.clone()).with_journal(client.clone());
        Cell {
            env,
            config,
            client,
            upstream,
            holder,
            port,
            writer_location: watch::Sender::new(location),
            reached_at,
            standby_reason: watch::Sender::default(),
            server_observation: watch::Sender::default(),
            hand_over: watch::Sender::default(),
            hand_over_refusal: watch::Sender::default(),
            service: watch::Sender::default(),
            give_way_limit: GiveWayLimit::default(),
            has_paused_writes: AtomicBool::new(false),
            serving,
            sessions,
            durations: Durations::default(),
            performer,
            keeper: None,
            epoch_file: None,
            served: false,
            epoch: None,
            logged_reason: String::new(),
        }
    }

    /// Makes the cell record its measurements in `durations`.
    pub(crate) fn with_durations(self, durations: Durations) -> Self {
        Cell { durations, ..self }
    }

    /// Makes the cell serve a shard.
    pub(crate) fn with_shard(mut self, shard: Option<Arc<ShardCell>>) -> Self {
        self.performer.shard = shard.map(|shard| ShardTakeover::new(shard, self.upstream.clone()));
        self
    }

    /// Takes over, serves, and starts again when a session ends. When `stop` completes, the function commits the captured bytes and
    /// releases the lease, so that the next writer need not wait.
    pub async fn run(mut self, stop: impl Future<Output = ()>) {
        let (stopping, stopped) = watch::channel(false);
        let forward_stop = async {
            stop.await;
            stopping.send_replace(true);
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = forward_stop => {}
            () = self.run_takeover(stopped) => {}
        }
        self.release_lease(RPC_DEADLINE).await;
    }

    /// Releases the lease, if this cell holds it. The caller must have stopped serving under it.
    async fn release_lease(&mut self, deadline: Duration) {
        let Some(epoch) = self.epoch else { return };
        let ended = self.served.then(|| self.env.wall());
        let released = self.client.release_ended(epoch, self.holder, ended, deadline);
        match released.await {
            Ok(()) => {
                tracing::info!(%epoch, "the lease was given back");
                self.epoch = None;
            }
            Err(error) => tracing::info!(%epoch, %error, "the lease was not given back; it will lapse"),
        }
    }

    /// Releases the lease of the previous proxy process on this machine, if that process died while it held a lease.
    async fn release_predecessors_lease(&mut self) {
        let Some((epoch_file, previous)) =
            EpochFile::open(&self.env, &self.config.aside_dir, &self.config.journal)
        else {
            return;
        };
        self.epoch_file = Some(epoch_file);
        let Some(previous) = previous else { return };
        let (epoch, holder) = (previous.epoch, previous.holder);
        let ended = previous.served.then(|| self.env.wall());
        let released = self
            .client
            .release_ended(epoch, holder, ended, RELEASE_LEASE_DEADLINE);
        match released.await {
            Ok(()) => tracing::info!(%epoch, "the lease of the process that was here before was given back"),
            Err(error) => {
                tracing::debug!(%epoch, %error, "the process that was here before has no lease to give back")
            }
        }
    }

    async fn run_takeover(&mut self, mut stopped: watch::Receiver<bool>) {
        self.release_predecessors_lease().await;
        let mut core = Takeover::new(self.config.replay.clone());
        let mut event = Event::Started;
        let mut writer_changes = self.writer_location.subscribe();
        let mut retry = self.env.retry();
        while !*stopped.borrow() {
            let waits_for_lease = matches!(event, Event::LeaseHeld(..));
            let (now, wall) = (self.env.now(), self.env.wall());
            if let Event::Looked(state) = &event {
                core.set_settings_refusal(self.performer.applier.refusal(state.server.run_id));
            }
            let action = core.step(event, Moment { now, wall });
            self.report_action(&action);
            if !core.holds_epoch() {
                // This cell has restarted its takeover and no longer uses the epoch. Stop renewing the lease, so that other cells need not
                // keep waiting.
                self.keeper = None;
                self.performer.settings = None;
            }
            let mut stops = stopped.clone();
            if !waits_for_lease {
                writer_changes.mark_unchanged();
            }
            // The cell's report has the failures of the other actions already.
            let changes_something = !matches!(
                action,
                Action::Look | Action::Describe | Action::Acquire | Action::Release(_)
            );
            event = match action {
                Action::Serve(start) => {
                    retry.succeeded();
                    let stop = async move {
                        // An error means that the sender is gone, and the program with it.
                        let _ = stops.wait_for(|stops| *stops).await;
                    };
                    self.serve(*start, stop).await
                }
                action => tokio::select! {
                    biased;
                    _ = stopped.wait_for(|stops| *stops) => return,
                    // The lease may be released before it expires, so stop waiting when the writer changes.
                    Ok(()) = writer_changes.changed(), if waits_for_lease => Event::Done,
                    why = wait_until_fenced(self.keeper.as_ref()) => Event::Fenced(why),
                    event = self.performer.perform(action) => event,
                },
            };
            match &event {
                Event::Granted(grant) => self.start_renewing(grant),
                Event::LeaseHeld(..) => retry.succeeded(),
                Event::Failed(why) | Event::Refused(why) | Event::CaptureRefused(why)
                    if changes_something =>
                {
                    let (failed, server) = ("a step of the takeover fails", &self.upstream);
                    retry.failed(self.env.now(), remedy::warning(Topic::Retry, failed, why, server));
                }
                _ => {}
            }
        }
    }

    fn start_renewing(&mut self, grant: &Grant) {
        let terms = LeaseTerms {
            duration: self.config.lease(),
            margin: self.config.lease_margin(),
            renew_every: self.config.lease_renew_every(),
        };
        let client = self.client.clone();
        self.epoch = Some(grant.epoch);
        self.write_epoch_file(false);
        let keeper = LeaseKeeper::start(&self.env, client, grant.epoch, self.holder, terms, grant.sent_at);
        self.keeper = Some(keeper);
    }

    /// Records the epoch for the next process on this machine. `served` says whether clients were served under that epoch.
    fn write_epoch_file(&mut self, served: bool) {
        self.served = served;
        if let (Some(epoch_file), Some(epoch)) = (&self.epoch_file, self.epoch) {
            let holder = self.holder;
            epoch_file.write(PreviousEpoch {
                epoch,
                holder,
                served,
            });
        }
    }

    /// Serves one session, from its beginning to its end.
    async fn serve(&mut self, start: SessionStart, stop: impl Future<Output = ()>) -> Event {
        let began = self.env.now();
        let reason = match (
            self.keeper.take(),
            self.performer.take_link(),
            self.performer.settings.take(),
        ) {
            (Some(keeper), Some(link), Some(settings)) => {
                self.run_session(start, keeper, link, settings, stop).await
            }
            // Only a bug can lead here. Starting over is harmless, and uses up one epoch.
            _ => EndReason::ServerChanged("there is no lease or no link to serve with".to_owned()),
        };
        if let Some(fault) = self.service.send_replace(Service::default()).gives_way {
            self.give_way_limit.record(fault, self.env.now());
        }
        if matches!(reason, EndReason::Shutdown | EndReason::ServerChanged(_)) {
            // Release the lease, so that a cell with a working server need not wait until it expires.
            self.release_lease(RELEASE_LEASE_DEADLINE).await;
        }
        Event::Ended {
            reason,
            served: self.env.now().since(began),
        }
    }

    async fn run_session(
        &mut self,
        start: SessionStart,
        keeper: LeaseKeeper,
        link: Link,
        (serving_guard, recorder): (ServingGuard, Recorder),
        stop: impl Future<Output = ()>,
    ) -> EndReason {
        let (grant, run_id, replid) = (start.grant, start.run_id, start.replid);
        let position = grant.position;
        let release_point = match self.config.reads {
            Reads::Lease => ReleasePoint::new(position.tail, keeper.until()),
            Reads::Quorum => ReleasePoint::by_rounds(position.tail),
        };
        let hold = Hold::timed(release_point, self.env.clone(), self.durations.holds.clone());
        let upstream = self.upstream.clone();
        let uncommitted_max = self.config.uncommitted_bytes_max;
        let session = Session::new(grant.epoch, replid, run_id, upstream, hold, uncommitted_max);
        let session = Arc::new(session);
        if self.config.shared_upstream {
            // All clients of a shared connection have the permissions of the default user.
            session.peers.guard(DEFAULT_USER);
        }
        keeper.bind(&session);
        let shard = self.performer.shard.as_mut().map(|shard| shard.start(&session));
        if matches!(shard, Some(None)) {
            return EndReason::ServerChanged("the server does not have its shard's slots".to_owned());
        }
        let _recording = self.env.spawn(recorder.attach(Arc::clone(&session)));
        let _watches = self.start_watchers(&session, &keeper);
        let start = AppendStart {
            epoch: grant.epoch,
            replid,
            start: position.tail,
            chain: position.tail_chain,
        };
        let append = Append::new(self.client.appender(start), Arc::clone(&session), keeper);
        let bounds = Bounds {
            entry_max: ENTRY_PAYLOAD_BYTES_MAX,
            uncommitted_max,
        };
        let terms = CaptureTerms {
            listening_port: self.port,
            unreachable_max: self.config.release_deadline(),
        };
        let buffer = DoubleBuffer::new(position.tail, position.db, bounds);
        let capture = Capture::new(self.env.clone(), Arc::clone(&session), terms, link, buffer);
        let failing_max = self.config.release_deadline();
        let barriers = barrier::run(Arc::clone(&session), self.env.clone(), failing_max);
        let _barriers = self.env.spawn(barriers);
        let (client, holder) = (self.client.clone(), self.holder);
        let rounds = quorum_reads::run(Arc::clone(&session), self.env.clone(), client, holder);
        let _rounds = (self.config.reads == Reads::Quorum).then(|| self.env.spawn(rounds));
        let scripts = self.config.end_scripts_after_ms.map(Duration::from_millis);
        let _scripts = scripts.map(|after| {
            let ends = kill_scripts::kill_long_scripts(Arc::clone(&session), self.env.clone(), after);
            self.env.spawn(ends)
        });
        self.write_epoch_file(true);
        self.sessions.fetch_add(1, Ordering::Relaxed);
        let takeover = self.env.now_for_monitoring().since(grant.sent_at);
        self.durations.takeovers.record_duration(takeover);
        self.serving.send_replace(Some(Arc::clone(&session)));
        tracing::info!(epoch = %grant.epoch, %replid, %run_id, tail = %position.tail, "serving");
        self.hand_over.send_replace(None);
        if self.has_paused_writes.swap(false, Ordering::Relaxed) {
            // The pause may still last. The server times it by its wall clock, which may have been set back.
            let resumed = pause_writes::resume_writes(&session, &self.env);
            drop(self.env.timeout(PROVE_DEADLINE, resumed).await);
        }
        let probe = Probe::new(
            self.env.clone(),
            (self.client.clone(), self.holder),
            Arc::clone(&session),
            self.durations.refusals.clone(),
        );
        let _probe = self
            .env
            .spawn(probe.run(self.give_way_limit.clone(), self.service.clone()));
        let mut hand_over = self.hand_over.subscribe();
        let (env, leaving) = (self.env.clone(), Arc::clone(&session));
        let mut adopted = self
            .performer
            .shard
            .as_mut()
            .and_then(|shard| shard.adopted.take());
        let handed_over = async {
            if let Some(adopted) = &mut adopted {
                adopted
                    .wait_for_handover(hand_over, &self.hand_over_refusal)
                    .await;
            } else if hand_over
                .wait_for(|epoch| *epoch == Some(grant.epoch))
                .await
                .is_err()
            {
                pending::<()>().await;
            }
            tracing::info!(epoch = %grant.epoch, "another cell is to take over");
            leaving.drain_clients();
            // Limit the wait. A client that still has no reply at the deadline is blocked, and may wait for something that never happens.
            let left = env
                .timeout(HAND_OVER_CLIENTS_MAX, leaving.client_count.wait_until_empty())
                .await;
            tracing::debug!(all = left.is_ok(), "clients have left");
            self.has_paused_writes.store(true, Ordering::Relaxed);
            if let Err(error) = pause_writes::pause_writes(&leaving, &env).await {
                tracing::info!(%error, "the server may need a full sync after the handover, should it write by itself meanwhile");
            }
        };
        let stop = async {
            tokio::select! {
                biased;
                () = stop => {}
                () = handed_over => {}
            }
        };
        let reason = capture.run(append, stop).await;
        self.serving.send_replace(None);
        serving_guard.end(&session);
        tracing::info!(epoch = %grant.epoch, %reason, "the session ended");
        if let Some(adopted) = adopted {
            adopted.finish().await;
            self.hand_over_refusal.send_replace(String::new());
        }
        reason
    }

    /// Starts the tasks that watch the session's lease and its server. They run until they are dropped.
    fn start_watchers(&self, session: &Arc<Session>, keeper: &LeaseKeeper) -> [Task<()>; 2] {
        let lapse = LapseWatch {
            env: self.env.clone(),
            client: self.client.clone(),
            endpoints: self.config.endpoints.clone(),
            lease: keeper.lease(),
            period: self.config.lease_renew_every(),
        };
        let stop = StoppedServerWatch {
            env: self.env.clone(),
            client: self.client.clone(),
            holder: self.holder,
            seen: self.server_observation.subscribe(),
        };
        [
            self.env.spawn(lapse.run(Arc::clone(session))),
            self.env.spawn(stop.run(Arc::clone(session))),
        ]
    }

    /// Publishes why the cell waits, and logs the next action. A repeated reason for waiting is logged once.
    fn report_action(&mut self, action: &Action) {
        match action {
            Action::Wait { why, refused, .. } => {
                let standby_reason = StandbyReason {
                    why: why.clone(),
                    refused: *refused,
                };
                self.standby_reason.send_if_modified(|published| {
                    std::mem::replace(published, standby_reason.clone()) != standby_reason
                });
            }
            Action::Look | Action::Describe | Action::Acquire => {}
            // The takeover is making progress, so there is no reason for waiting.
            _ => drop(self.standby_reason.send_replace(StandbyReason::default())),
        }
        match action {
            Action::Look | Action::Describe => {}
            // A standby repeats this request constantly.
            Action::Acquire if self.logged_reason.starts_with(core::STANDBY_REASON) => {}
            Action::Wait { why, .. } if *why == self.logged_reason => {}
            Action::Wait {
                why, refused: true, ..
            } => {
                tracing::error!("refused: {why}");
                self.logged_reason = why.clone();
            }
            Action::Wait { why, .. } => {
                tracing::info!("waiting: {why}");
                self.logged_reason = why.clone();
            }
            action => {
                tracing::info!("next: {action}");
                self.logged_reason.clear();
            }
        }
    }
}

/// If this cell holds an epoch, waits until that epoch is fenced. Otherwise waits forever.
async fn wait_until_fenced(keeper: Option<&LeaseKeeper>) -> String {
    match keeper {
        Some(keeper) => keeper.fenced().await,
        None => pending().await,
    }
}
