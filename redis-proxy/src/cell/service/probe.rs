//! Probes the path of a client's write twice a second: a connection, the server's checks, the barrier, the commit and the lease.
//!
//! The write is `SETRANGE KEY 0 ""`. The server checks it like any write that needs memory. But an empty value changes nothing, whether the
//! key exists or not. So the probe adds no byte to the stream. While it passes, it makes no request to the journal either. It only waits
//! for the commits and renewals that happen anyway.

use super::Service;
use super::activity::{Activity, ConnectionCounts};
use super::fault::{Fault, PATIENCE, Refusal};
use super::meter::{GiveWayLimit, Meter};
use super::refusals::{RefusalCounter, RefusalTotals};
use super::standbys::fit_standbys;
use super::watch::ServerWatch;
use crate::session::Session;
use crate::session::context::CellContext;
use crate::session::hold::ReleasePoint;
use crate::session::upstream::barrier::{BarrierResult, barrier_result_of};
use crate::session::upstream::cause::{Cause, Diagnosis};
use crate::session::upstream::{BARRIER, Control, OWN, PROBE_KEY, ProveError, prove};
use redoubt_client::Cell;
use redoubt_env::{Env, planted};
use redoubt_resp::reply::Value;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::warning::Topic;
use redoubt_types::{BootTime, Offset};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Every second probe opens a new connection, as a client that logs in does.
const CONNECT_EVERY: Duration = Duration::from_millis(750);
/// After this time without a reply to the write, the probe checks whether the server answers other commands.
const HELD_AFTER: Duration = Duration::from_millis(500);
/// A server that needs longer for two replies is working on long commands.
const QUICK: Duration = Duration::from_millis(250);

/// The probe of one session.
pub(crate) struct Probe {
    env: Env,
    context: Arc<CellContext>,
    session: Arc<Session>,
    control: Option<Control>,
    /// When the probe next opens a connection.
    connect_at: BootTime,
    /// The key of the write. It is `None` once the server has said that the proxy may not send the write.
    key: Option<String>,
    refusals: RefusalCounter,
    /// The server's counts at the start of the current probe.
    counts: ConnectionCounts,
}

impl Probe {
    pub(crate) fn new(context: Arc<CellContext>, session: Arc<Session>, totals: RefusalTotals) -> Self {
        Probe {
            connect_at: context.env.now(),
            env: context.env.clone(),
            context,
            session,
            control: None,
            key: Some(PROBE_KEY.to_owned()),
            refusals: RefusalCounter::new(totals),
            counts: ConnectionCounts::default(),
        }
    }

    /// Probes until the session ends or begins to hand over, and publishes the result in `service`.
    pub(crate) async fn run(mut self, limit: GiveWayLimit, service: watch::Sender<Service>) {
        let (env, session) = (self.env.clone(), Arc::clone(&self.session));
        let (mut meter, server) = (Meter::new(limit), &session.upstream);
        loop {
            let began = env.now();
            let result = match self.probe().await {
                // A busy server makes each step fail in its own way.
                Err(_) if session.hold.is_busy() => Err(Fault::Busy),
                Err(Fault::Refused(Refusal::Oom, error)) if self.have_standbys_more_memory().await => {
                    Err(Fault::LessMemory(error))
                }
                result => result,
            };
            if !session.is_open() {
                return;
            }
            let lacks_login = result.as_ref().is_err_and(Fault::is_missing_login);
            let lasting = meter.record(result, began, env.now());
            let measured = match lasting.filter(|_| !planted::on("probe_is_not_reported")) {
                Some(lasting) => {
                    self.refusals.end_series();
                    let mut warning = lasting.fault.warning(server);
                    if lasting.is_held_back {
                        warning.remedy += " This cell recently handed over after a similar fault, so only `redoubt failover` makes it hand \
                             over again.";
                    }
                    Service {
                        warning: Some(warning),
                        gives_way: lasting.gives_way.then(|| lasting.fault.clone()),
                        lacks_login,
                    }
                }
                None => Service {
                    warning: self
                        .refusals
                        .warning(server)
                        .filter(|_| !planted::on("probe_is_not_reported")),
                    gives_way: None,
                    lacks_login,
                },
            };
            service.send_if_modified(|published| publish(published, measured));
            env.sleep_until(began.plus(PROBE_EVERY)).await;
        }
    }

    /// Whether the cells report that every fit standby has a higher `maxmemory` than this server.
    async fn have_standbys_more_memory(&mut self) -> bool {
        let limit = |cell: &Cell| {
            let bytes: u64 = cell
                .settings
                .iter()
                .find_map(|it| it.strip_prefix("maxmemory="))?
                .parse()
                .ok()?;
            Some(if bytes == 0 { u64::MAX } else { bytes })
        };
        let Some((own, standbys)) = fit_standbys(&self.context).await else {
            return false;
        };
        limit(&own).is_some()
            && !standbys.is_empty()
            && standbys.iter().all(|standby| limit(standby) > limit(&own))
    }

    /// Each step has its own time limit, because a slow server makes every step slow.
    async fn probe(&mut self) -> Result<(), Fault> {
        let began = self.env.now();
        if let Some(kind) = self.session.pause.active(began) {
            return Err(Fault::Paused(kind));
        }
        // The connection is dropped after a failure, because a reply may still be on its way.
        let mut control = match self.control.take() {
            Some(control) => control,
            None => {
                let control =
                    connect(&self.session, &self.env)
                        .await
                        .map_err(|error| match error.is_refusal() {
                            true => Fault::NoNewConnection(Diagnosis::of(&error)),
                            false => Fault::Silent(error.to_string()),
                        })?;
                self.connect_at = self.env.now().plus(CONNECT_EVERY);
                control
            }
        };
        let offset = self.read_counts(&mut control).await?;
        let (answered_at, refused) = (self.env.now(), self.write(&mut control).await?);
        self.control = Some(control);
        if let Some((refusal, error)) = refused {
            if refusal == Refusal::NoReplicas {
                let is_quick = self.env.now().since(began) < QUICK;
                // Stalled commits cause this refusal too (H12).
                self.wait_for_commit(offset, answered_at).await?;
                if !is_quick {
                    return Err(Fault::LateAcks(error));
                }
            }
            return Err(Fault::Refused(refusal, error));
        }
        self.wait_for_commit(offset, answered_at).await?;
        // Clients also depend on other connections: the barrier's, a new one, and those that other loops open.
        self.check_barrier().await?;
        if self.env.now() >= self.connect_at {
            self.check_new_connection().await?;
        }
        let mut loops = self.env.failing_loops().into_iter();
        let blocking = loops.find(|warning| warning.topic == Topic::Outage);
        blocking.map_or(Ok(()), |warning| Err(Fault::Loop(warning)))
    }

    async fn check_barrier(&mut self) -> Result<(), Fault> {
        let mut watch = self.watch();
        let (env, session) = (watch.env, watch.session);
        let barrier = watch.during(env.timeout(PATIENCE, session.next_barrier())).await;
        match barrier {
            Ok(()) => Ok(()),
            Err(_) if watch.activity.had_time_for_a_barrier() => Err(Fault::NoBarrier),
            Err(_) => Err(Fault::Silent("it runs one long command after another".to_owned())),
        }
    }

    async fn check_new_connection(&mut self) -> Result<(), Fault> {
        let mut watch = self.watch();
        let connecting = connect(watch.session, watch.env);
        let error = match watch.during(connecting).await {
            Ok(control) => {
                (self.control, self.connect_at) = (Some(control), self.env.now().plus(CONNECT_EVERY));
                return Ok(());
            }
            Err(error) => error,
        };
        watch.ask().await;
        let activity = watch.activity;
        let is_late =
            matches!(&error, ProveError::Unavailable(error) if error.kind() == io::ErrorKind::TimedOut);
        let diagnosis = match () {
            () if error.is_refusal() => Diagnosis::of(&error),
            () if activity.has_rejected_a_connection() => Diagnosis {
                message: "it has reached `maxclients`".to_owned(),
                cause: Cause::TooManyClients,
            },
            // The load would delay a new connection on any server.
            () if activity.has_long_commands() || (is_late && !activity.had_time_for_a_connection()) => {
                return Ok(());
            }
            () => Diagnosis::of(&error),
        };
        Err(Fault::NoNewConnection(diagnosis))
    }

    fn watch(&mut self) -> ServerWatch<'_> {
        ServerWatch {
            env: &self.env,
            session: &self.session,
            control: &mut self.control,
            activity: Activity::new(self.counts),
        }
    }

    /// Reads the server's counts of errors and connections, and returns its offset.
    async fn read_counts(&mut self, control: &mut Control) -> Result<Offset, Fault> {
        let sent_at = self.session.mark(self.env.now());
        let commands = [BARRIER, &[b"INFO", b"errorstats", b"stats", OWN]];
        let replies = control.call_all(&commands, PATIENCE).await;
        let replies = replies.map_err(|error| Fault::Silent(error.to_string()))?;
        if let Some(stats) = replies.get(1).and_then(Value::as_bytes) {
            self.refusals.read(stats, self.env.now());
            self.counts = ConnectionCounts::of(stats);
        }
        let result = barrier_result_of(&self.session, replies.first().unwrap_or(&Value::Null));
        match result {
            BarrierResult::Offset(offset) => {
                self.session.hold.busy_tracker().on_free();
                Ok(offset)
            }
            BarrierResult::Busy(_) => {
                result.record(&self.session, sent_at, self.env.now());
                // Only the barrier task finds the end of the script in time.
                self.session.hold.request_barrier();
                Err(Fault::Busy)
            }
            // The barrier task gets the same reply, and ends the session.
            _ => {
                self.session.hold.request_barrier();
                Err(Fault::NoBarrier)
            }
        }
    }

    /// Sends the write, or else `PING`. Returns the server's refusal, if there is one.
    async fn write(&mut self, control: &mut Control) -> Result<Option<(Refusal, String)>, Fault> {
        let shard = self.session.shard();
        let slots = shard.map(|shard| shard.settled_slots());
        let command: &[&[u8]] = match self.key.as_mut().and_then(|key| key_in(key, slots.as_ref())) {
            Some(key) => &[b"SETRANGE", key.as_bytes(), b"0", b""],
            None => &[b"PING", OWN],
        };
        let is_held = async {
            // The first barrier may have been sent before the write. The server has certainly had the write before the second.
            for _ in 0..2 {
                self.env.sleep(HELD_AFTER).await;
                self.session.next_barrier().await;
            }
            self.env.sleep(HELD_AFTER).await;
        };
        let reply = tokio::select! {
            biased;
            reply = control.call(command, PATIENCE) => reply.map_err(|error| Fault::Silent(error.to_string()))?,
            () = is_held => return Err(Fault::WritesHeld),
        };
        let Some(error) = reply.as_error() else {
            return Ok(None);
        };
        if let Some(refusal) = Refusal::of(error) {
            self.refusals.add_own(refusal);
            return Ok(Some((refusal, error.to_owned())));
        }
        if error.starts_with("MOVED ") {
            let error = "CLUSTERDOWN The server answers MOVED for a slot that its own shard owns";
            return Ok(Some((Refusal::ClusterDown, error.to_owned())));
        }
        if (error.starts_with("NOPERM") || error.contains("unknown command")) && self.key.take().is_some() {
            tracing::info!(
                error,
                "the proxy tests the server with PING instead of a write, so it notices some faults late. Give the proxy's user \
                 `+setrange ~{PROBE_KEY}*`, which takes effect at the next takeover"
            );
        }
        // Any other error, such as `WRONGTYPE`, comes after the server's checks.
        Ok(None)
    }

    /// Waits as a reply does that the server has sent at `offset` and at the time `answered_at`.
    async fn wait_for_commit(&mut self, offset: Offset, answered_at: BootTime) -> Result<(), Fault> {
        let mut release_point = self.session.hold.release_point();
        let is_released = |point: &ReleasePoint| point.is_present(answered_at) && point.committed() >= offset;
        let released = release_point.wait_for(is_released);
        if self.env.timeout(PATIENCE, released).await.is_ok() {
            return Ok(());
        }
        // In quorum mode no lease reaches into the future, so this asks for a renewal within the second half of the wait.
        let has_lease = release_point.borrow().is_present(answered_at.plus(PATIENCE / 2));
        match has_lease {
            true => Err(Fault::NoCommit),
            false => Err(Fault::NoLease),
        }
    }
}

async fn connect(session: &Session, env: &Env) -> Result<Control, ProveError> {
    let proven = env.timeout(PATIENCE, prove(session, env)).await;
    let proven = proven.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, elapsed))??;
    Ok(proven.control)
}

/// Replaces `published`, and logs the change. Returns whether there was one.
fn publish(published: &mut Service, measured: Service) -> bool {
    let remedy = |service: &Service| service.warning.as_ref().map(|warning| warning.remedy.clone());
    match &measured.warning {
        _ if remedy(published) == remedy(&measured) => {}
        Some(warning) => tracing::warn!("{warning}"),
        None => tracing::info!("clients are served again"),
    }
    if measured.gives_way.is_some() && published.gives_way.is_none() {
        tracing::warn!("this faulty cell asks the leader for a handover to a healthy standby");
    }
    std::mem::replace(published, measured) != *published
}

/// Returns `key`, after changing it to a key in `slots` if the server has only those. Returns `None` if it has no slots.
fn key_in<'a>(key: &'a mut String, slots: Option<&Slots>) -> Option<&'a str> {
    if let Some(slots) = slots.filter(|slots| !slots.contains(slot_of(key.as_bytes()))) {
        let mut keys = (0_u32..).map(|number| format!("{PROBE_KEY}:{number}"));
        *key = (!slots.is_empty()).then(|| keys.find(|key| slots.contains(slot_of(key.as_bytes()))))??;
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_key() {
        let keys = (0..200_000).map(|number| slot_of(format!("{PROBE_KEY}:{number}").as_bytes()));
        assert_eq!(
            std::collections::BTreeSet::from_iter(keys).len(),
            Slots::all().len()
        );
        let (mut key, slots) = (PROBE_KEY.to_owned(), Slots::from_iter([7]));
        assert_eq!(
            key_in(&mut key, Some(&slots)).map(|key| slot_of(key.as_bytes())),
            Some(7)
        );
        assert_eq!(key_in(&mut key, Some(&Slots::default())), None);
    }
}
