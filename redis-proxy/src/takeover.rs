//! Runs the takeover, which is the only way for a server to become the master that serves clients.
//!
//! [`core`] decides the next action. [`Cell`] performs the action and returns its result as an event. While the takeover holds an epoch,
//! the epoch's lease is renewed. The renewals stop if the cell can't serve under that epoch. A session is available to clients only while
//! the core's current action is to serve. This module only publishes the session; other modules handle the clients' connections.
//!
//! `perform` does the I/O of the actions, `lease` keeps the lease, and `serving` runs a session. `signals` has the channels to
//! the other tasks.

mod action_log;
pub(crate) mod actions;
pub mod adopt;
pub mod core;
mod epoch_file;
mod lease;
mod perform;
mod reporting;
mod save_diverged;
mod serving;
pub(crate) mod shard;
mod signals;

pub use actions::{Action, CaptureStart, Event, Moment, SessionStart};

use self::core::Takeover;
use crate::cell::durations::Durations;
use crate::cell::holder;
use crate::cell::service::meter::GiveWayLimit;
use crate::cell::shard::ShardCell;
use crate::session::Session;
use crate::session::config::Config;
use crate::session::context::CellContext;
use crate::session::upstream::Upstream;
use crate::session::upstream::remedy;
use crate::takeover::shard::ShardTakeover;
use action_log::{ActionLog, publish_reason};
use lease::CellLease;
use perform::Performer;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use signals::Signals;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::watch;

/// One cell: a server, its proxy, and the journal.
pub struct Cell {
    pub(crate) context: Arc<CellContext>,
    signals: Signals,
    give_way_limit: GiveWayLimit,
    /// Whether a handover has paused the server's writes since the last session began.
    has_paused_writes: AtomicBool,
    serving: watch::Sender<Option<Arc<Session>>>,
    /// How many sessions have begun.
    pub(crate) sessions: Arc<AtomicU64>,
    pub(crate) durations: Durations,
    performer: Performer,
    lease: CellLease,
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
        let context = Arc::new(CellContext {
            env,
            config,
            client,
            upstream,
            holder,
            port,
            reached_at,
        });
        Cell {
            signals: Signals::new(&context),
            give_way_limit: GiveWayLimit::default(),
            has_paused_writes: AtomicBool::new(false),
            serving,
            sessions,
            durations: Durations::default(),
            performer: Performer::new(Arc::clone(&context)),
            lease: CellLease::new(Arc::clone(&context)),
            context,
        }
    }

    /// Makes the cell serve a shard.
    pub(crate) fn with_shard(mut self, shard: Option<Arc<ShardCell>>) -> Self {
        self.performer.shard = shard.map(|shard| ShardTakeover::new(shard, self.context.upstream.clone()));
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
        self.lease.release(RPC_DEADLINE).await;
    }

    async fn run_takeover(&mut self, mut stopped: watch::Receiver<bool>) {
        self.lease.release_predecessors().await;
        let mut core = Takeover::new(self.context.config.replay.clone());
        core.is_read_replica = self.context.config.is_read_replica();
        core.is_shard = self.performer.shard.is_some();
        if self.context.config.wait_for_adoption {
            core.await_adoption();
        }
        let mut event = Event::Started;
        let mut writer_changes = self.signals.writer_location.subscribe();
        let (mut log, mut retry) = (ActionLog::default(), self.context.env.retry());
        while !*stopped.borrow() {
            let waits_for_lease = matches!(event, Event::LeaseHeld(..));
            // The journal records the common time, which a clock that is far behind would not pass.
            let wall = self.context.env.wall().max(self.context.client.common_time());
            let now = self.context.env.now();
            if let Event::Looked(state) = &event {
                let refusal = self.performer.applier.refusal(state.server.run_id);
                core.refusal = refusal.or_else(|| self.signals.awaited_compaction.borrow().clone());
            }
            let action = core.step(event, Moment { now, wall });
            publish_reason(&action, &self.signals.standby_reason);
            log.write(&action, waits_for_lease);
            if !core.holds_epoch() {
                // This cell has restarted its takeover and no longer uses the epoch. Stop renewing the lease, so that other cells need not
                // keep waiting.
                self.lease.keeper = None;
                self.performer.settings = None;
            }
            if core.serves_reads() {
                retry.succeeded();
            }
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
                    // An error means that the sender is gone, and the program with it.
                    let stop = async { drop(stopped.wait_for(|stops| *stops).await) };
                    self.serve(*start, stop).await
                }
                action => tokio::select! {
                    biased;
                    _ = stopped.wait_for(|stops| *stops) => return,
                    // The lease may be released before it expires, so stop waiting when the writer changes.
                    Ok(()) = writer_changes.changed(), if waits_for_lease => Event::Done,
                    why = self.lease.fenced() => Event::Fenced(why),
                    event = self.performer.perform(action) => event,
                },
            };
            let cause = self.performer.take_cause();
            match &event {
                Event::Granted(grant) => self.lease.start_renewing(grant),
                Event::LeaseHeld(..) => {
                    retry.succeeded();
                    self.lease.release_pending_predecessor().await;
                }
                Event::Failed(why) | Event::Refused(why) | Event::CaptureRefused(why)
                    if changes_something =>
                {
                    let failed = format!("a step of the takeover fails: {why}");
                    let remedy = remedy::for_cause(&cause, &self.context.upstream);
                    retry.failed(self.context.env.now(), Warning::new(Topic::Retry, failed, remedy));
                }
                _ => {}
            }
        }
    }
}
