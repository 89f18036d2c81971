//! Runs one session: starts its tasks, publishes it to the clients, and ends it for a handover.

use super::Cell;
use super::actions::{Event, SessionStart};
use crate::cell::keep_backlog;
use crate::cell::service::Service;
use crate::cell::service::probe::Probe;
use crate::cell::service::slow_replies::log_slow_replies;
use crate::cell::settings::apply::ServingGuard;
use crate::cell::settings::record::Recorder;
use crate::cell::stopped;
use crate::session::append::renewal::LeaseKeeper;
use crate::session::append::{Append, lapse, quorum_reads};
use crate::session::capture::buffer::{Bounds, DoubleBuffer};
use crate::session::capture::link::Link;
use crate::session::capture::{Capture, CaptureTerms};
use crate::session::config::Reads;
use crate::session::hold::{Hold, ReleasePoint};
use crate::session::limits::{RELEASE_LEASE_DEADLINE, SUBSCRIBER_COUNT_DEADLINE};
use crate::session::subscribers::{LAST_MESSAGES_MAX, Silence};
use crate::session::upstream::{DEFAULT_USER, barrier, kill_scripts, pause_writes, unblock};
use crate::session::watched::wait_until;
use crate::session::{EndReason, Session, outage};
use futures_util::future::OptionFuture;
use redoubt_client::AppendStart;
use redoubt_env::{Env, planted};
use redoubt_types::limits::{DRAIN_CLIENTS_MAX, ENTRY_PAYLOAD_BYTES_MAX, PROVE_DEADLINE};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long a cell that can't serve waits for its clients' outstanding replies. The time is enough for one commit and one ordinary command.
const GIVE_WAY_CLIENTS_MAX: Duration = Duration::from_millis(100);

impl Cell {
    /// Serves one session, from its beginning to its end.
    pub(super) async fn serve(&mut self, start: SessionStart, stop: impl Future<Output = ()>) -> Event {
        let context = Arc::clone(&self.context);
        let began = context.env.now();
        let reason = match (
            self.lease.keeper.take(),
            self.performer.take_link(),
            self.performer.settings.take(),
        ) {
            (Some(keeper), Some(link), Some(settings)) => {
                self.run_session(start, keeper, link, settings, stop).await
            }
            // Only a bug can lead here. Starting over is harmless, and uses up one epoch.
            _ => EndReason::ServerChanged(
                "the takeover ended without a lease or a replication link, which is a bug".to_owned(),
            ),
        };
        if let Some(fault) = self.signals.service.send_replace(Service::default()).gives_way {
            self.give_way_limit.record(fault, context.env.now());
        }
        if matches!(reason, EndReason::Shutdown | EndReason::ServerChanged(_)) {
            // Release the lease, so that a cell with a working server need not wait until it expires.
            self.lease.release(RELEASE_LEASE_DEADLINE).await;
        }
        Event::Ended {
            reason,
            served: context.env.now().since(began),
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
        let (context, env) = (&self.context, &self.context.env);
        let (grant, run_id, replid) = (start.grant, start.run_id, start.replid);
        let position = grant.position;
        let release_point = match context.config.reads {
            Reads::Lease => ReleasePoint::new(position.tail, keeper.until()),
            Reads::Quorum => ReleasePoint::by_rounds(position.tail),
        };
        let hold = Hold::timed(release_point, env.clone(), self.durations.holds.clone());
        let upstream = context.upstream.clone();
        let uncommitted_max = context.config.uncommitted_bytes_max;
        let session = Session::new(grant.epoch, replid, run_id, upstream, hold, uncommitted_max);
        let session = Arc::new(session);
        if context.config.shared_upstream {
            // All clients of a shared connection have the permissions of the default user.
            session.peers.guard(DEFAULT_USER);
        }
        let mut backlog = self.performer.server.backlog;
        backlog.is_adopted = grant.lineage.is_adopted(replid);
        keep_backlog::publish(backlog, &session);
        keeper.bind(&session);
        let shard = self.performer.shard.as_mut().map(|shard| shard.start(&session));
        if matches!(shard, Some(None)) {
            return EndReason::ServerChanged(
                "the takeover did not give the server the shard's slots".to_owned(),
            );
        }
        let _recording = env.spawn(recorder.attach(Arc::clone(&session)));
        let seen = self.signals.server_observation.subscribe();
        let _watches = [
            env.spawn(lapse::run(
                Arc::clone(context),
                Arc::clone(&session),
                keeper.lease(),
            )),
            env.spawn(outage::run(Arc::clone(&session), env.clone())),
            env.spawn(stopped::run(Arc::clone(context), Arc::clone(&session), seen)),
        ];
        let start = AppendStart {
            epoch: grant.epoch,
            replid,
            start: position.tail,
            chain: position.tail_chain,
        };
        let append = Append::new(context.client.appender(start), Arc::clone(&session), keeper);
        let bounds = Bounds {
            entry_max: ENTRY_PAYLOAD_BYTES_MAX,
            uncommitted_max,
        };
        let terms = CaptureTerms {
            listening_port: context.port,
            unreachable_max: context.config.release_deadline(),
        };
        let buffer = DoubleBuffer::new(position.tail, position.db, bounds);
        let capture = Capture::new(env.clone(), Arc::clone(&session), terms, link, buffer)
            .with_common_time(context.client.clone());
        let failing_max = context.config.release_deadline();
        let barriers = barrier::run(Arc::clone(&session), env.clone(), failing_max);
        let _barriers = env.spawn(barriers);
        let _unblocker = env.spawn(unblock::run(Arc::clone(&session), env.clone()));
        let (client, holder) = (context.client.clone(), context.holder);
        let rounds = quorum_reads::run(Arc::clone(&session), env.clone(), client, holder);
        let _rounds = (context.config.reads == Reads::Quorum).then(|| env.spawn(rounds));
        let scripts = context.config.end_scripts_after_ms.map(Duration::from_millis);
        let _scripts = scripts.map(|after| {
            let ends = kill_scripts::kill_long_scripts(Arc::clone(&session), env.clone(), after);
            env.spawn(ends)
        });
        self.lease.write_epoch_file(true);
        self.sessions.fetch_add(1, Ordering::Relaxed);
        let takeover = env.now_for_monitoring().since(grant.sent_at);
        self.durations.takeovers.record_duration(takeover);
        let awaited = self.performer.awaited.take();
        if let Some(awaited) = awaited {
            session.services.arrivals.expect(awaited);
        }
        self.serving.send_replace(Some(Arc::clone(&session)));
        tracing::info!(epoch = %grant.epoch, %replid, %run_id, tail = %position.tail, "serving");
        self.signals.hand_over.send_replace(None);
        if self.has_paused_writes.swap(false, Ordering::Relaxed) && awaited.is_none() {
            // The pause may still last. The server times it by its wall clock, which may have been set back.
            resume_writes(&session, env).await;
        }
        let refusals = self.durations.refusals.clone();
        let probe = Probe::new(Arc::clone(context), Arc::clone(&session), refusals);
        let probe = probe.run(self.give_way_limit.clone(), self.signals.service.clone());
        let opening = awaited.map(|_| admit_subscribers(Arc::clone(&session), env.clone()));
        let _probe = env.spawn(async move {
            OptionFuture::from(opening).await;
            probe.await;
        });
        // Another task would change the run of every simulated seed.
        let _slow_replies = (!redoubt_env::simulation::is_active())
            .then(|| env.spawn(log_slow_replies(Arc::clone(context), Arc::clone(&session))));
        let mut hand_over = self.signals.hand_over.subscribe();
        let shard_takeover = self.performer.shard.as_mut();
        let mut adopted = shard_takeover.and_then(|shard| shard.adopted.take());
        let is_asked = async {
            match &mut adopted {
                Some(adopted) => {
                    adopted
                        .wait_for_handover(hand_over, &self.signals.hand_over_refusal)
                        .await
                }
                None => wait_until(&mut hand_over, |epoch| *epoch == Some(grant.epoch)).await,
            }
        };
        let handed_over = async {
            // When the proxy stops, a kept subscriber asks for the same steps. The stop then ends the session.
            let mut leaving = session.leaving();
            let stops = tokio::select! {
                biased;
                () = is_asked => false,
                () = wait_until(&mut leaving, |is_leaving| *is_leaving) => true,
            };
            let service = self.signals.service.subscribe();
            prepare_handover(&session, env, service, &self.has_paused_writes).await;
            if stops {
                std::future::pending::<()>().await;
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
        let released = session.services.departures.released(env.now());
        if released > 0 && reason == EndReason::Shutdown {
            // If the leader misses the number, the next master closes these subscribers.
            let client = &context.client;
            drop(
                client
                    .released_subscribers(grant.epoch, released, SUBSCRIBER_COUNT_DEADLINE)
                    .await,
            );
        }
        serving_guard.end(&session);
        tracing::info!(epoch = %grant.epoch, %reason, "the session ended, so this cell no longer serves");
        if let Some(adopted) = adopted {
            adopted.finish().await;
            self.signals.hand_over_refusal.send_replace(String::new());
        }
        reason
    }
}

async fn resume_writes(session: &Session, env: &Env) {
    // If this fails, the pause soon ends by itself.
    drop(
        env.timeout(PROVE_DEADLINE, pause_writes::resume_writes(session, env))
            .await,
    );
}

/// Waits for the former master's subscribers, and then ends the promotion's pause.
async fn admit_subscribers(session: Arc<Session>, env: Env) {
    let missing = session.services.arrivals.wait_for_all(&env).await;
    if missing > 0 {
        tracing::info!(
            missing,
            "some subscribers of the former master have not come in time, so they will be closed"
        );
    }
    resume_writes(&session, &env).await;
    session.services.arrivals.open();
}

/// Answers every command that has run. Then pauses the server's writes, so that the server can follow its successor without a full sync.
/// The kept subscribers leave last, when no further message can come.
async fn prepare_handover(
    session: &Session,
    env: &Env,
    mut service: watch::Receiver<Service>,
    has_paused_writes: &AtomicBool,
) {
    tracing::info!(epoch = %session.epoch, "handing over to another cell");
    session.drain_clients();
    let gives_way = async {
        wait_until(&mut service, |service| service.gives_way.is_some()).await;
        env.sleep(GIVE_WAY_CLIENTS_MAX).await;
    };
    tokio::select! {
        biased;
        () = session.clients.closed() => {}
        () = std::future::ready(()), if planted::on("handover_does_not_wait") => {}
        () = gives_way => {}
        () = env.sleep(DRAIN_CLIENTS_MAX) => tracing::warn!(
            "some clients still wait for replies after {DRAIN_CLIENTS_MAX:?}: the proxy closes them, and hands over"
        ),
    }
    // A later end of the promotion's pause would also end this one.
    session.services.arrivals.opened().await;
    has_paused_writes.store(true, Ordering::Relaxed);
    let silence = &session.services.departures.silence;
    let length = pause_writes::PAUSE + LAST_MESSAGES_MAX * u32::from(!silence.is_closed());
    let until = env.now().plus(length);
    let paused = pause_writes::pause_writes(session, env, length).await;
    silence.send_replace(match paused {
        Ok(()) => Silence::Until(until),
        Err(error) => {
            tracing::info!(%error, "can't pause the server's writes: it may need a full sync after the handover");
            Silence::Failed
        }
    });
    let _may_be_late = env.timeout(LAST_MESSAGES_MAX, silence.closed()).await;
}
