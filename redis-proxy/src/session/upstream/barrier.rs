//! Sends the barrier, one `INFO replication` for each batch of replies, and interprets the server's reply. The replication offset in that
//! reply is the barrier offset. The proxy holds the batch until the journal has committed that offset.
//!
//! A batch gets its barrier offset only from a single well-formed reply that contains the role, the replid and the offset. The barrier is
//! sent only after the batch is sealed, which means that no more replies can join it. The barrier uses a connection on which the server has
//! reported the session's run_id (H9).
//!
//! If the server is busy, this task repeats the barrier without a time limit (H11, H25). If the connection is lost, the task reconnects,
//! checks the run_id again and repeats the barrier. Repeating is safe, because a later barrier covers every write that the earlier barrier
//! would have covered.
//!
//! Barriers can also fail for other reasons, such as a hang, an ACL or a renamed command. The session then ends after a while, because its
//! replies could never be released. The next takeover reports the cause to the administrator.
//!
//! Long commands delay a new connection more than an open one. So the task gives up a slow connection only if the server keeps answering
//! on others.
//!
//! One barrier is in flight at a time, and the next batch fills meanwhile. So with more clients, each barrier covers more replies.
//!
//! The same task runs the rounds of invalidations for caching clients ([`crate::session::hold::Hold::run_invalidation_rounds`]).

use super::{BARRIER, Control, ProveError, load_commands, prove_open};
use crate::session::hold::BatchId;
use crate::session::{EndReason, Mark, Session};
use redoubt_env::{Env, planted};
use redoubt_resp::info::{BarrierReply, classify_barrier_reply};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{BARRIER_REPLY_WAIT_MAX, UPSTREAM_RETRY_PAUSE};
use redoubt_types::{BootTime, Offset};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// If the server still answers on other connections, the time limit for an unanswered barrier is multiplied by this factor.
const SLOW_SERVER_FACTOR: u32 = 4;
/// While the task waits for the server, it looks for replies on other connections after each such pause.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// After this many checks that found such a reply, the server has had time for the task's request, even on a new TLS connection.
const OTHER_REPLIES_MAX: u32 = 10;
/// The deadline of a request that [`BarrierTask::wait_for_server`] limits instead.
const NO_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// The meaning of a barrier's reply for the batch that waits for the barrier.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BarrierResult {
    /// The barrier offset.
    Offset(Offset),
    /// A script keeps the server busy, and this is its error. The batch waits without a time limit.
    Busy(String),
    /// The server is unreachable or does not reply. The batch waits.
    NoReply,
    /// The reply is not a valid barrier reply, for this reason.
    Failed(String),
    /// The server is no longer the master that this session began with.
    Changed(String),
}

impl BarrierResult {
    /// Records in `session` the result of a barrier that was sent at `sent_at` and answered by `now`. Call it before using the barrier
    /// offset.
    pub(crate) fn record(&self, session: &Session, sent_at: Mark, now: BootTime) {
        match self {
            BarrierResult::Busy(says) => session.refused_as_busy(says, sent_at, now),
            BarrierResult::Offset(_) => {
                session
                    .services
                    .longest_server_time
                    .record(now.since(sent_at.at), now);
                session.hold.busy_tracker().on_barrier_offset(sent_at.at);
            }
            BarrierResult::NoReply | BarrierResult::Failed(_) | BarrierResult::Changed(_) => {
                session.hold.busy_tracker().on_silent()
            }
        }
    }
}

/// Limits how long a server may give invalid replies to barriers.
#[derive(Debug)]
pub(crate) struct BarrierTimeout {
    failing_max: Duration,
    failing_since: Option<BootTime>,
}

impl BarrierTimeout {
    pub(crate) fn new(failing_max: Duration) -> Self {
        BarrierTimeout {
            failing_max,
            failing_since: None,
        }
    }

    /// Returns the barrier offset in `result`, or `None` if there is none yet.
    ///
    /// # Errors
    /// When the server has changed, or its replies were invalid for too long. The session must then end.
    pub(crate) fn offset_of(
        &mut self,
        result: BarrierResult,
        now: BootTime,
    ) -> Result<Option<Offset>, EndReason> {
        let failing_since = self.failing_since.take().unwrap_or(now);
        let why = match result {
            BarrierResult::Failed(why) => why,
            BarrierResult::Changed(why) => return Err(EndReason::ServerChanged(why)),
            BarrierResult::Offset(offset) => return Ok(Some(offset)),
            BarrierResult::Busy(_) | BarrierResult::NoReply => return Ok(None),
        };
        self.failing_since = Some(failing_since);
        let failing = now.since(failing_since);
        tracing::debug!(
            why,
            ?failing,
            "the server's reply to the proxy's offset query (INFO replication) is invalid"
        );
        if failing > self.failing_max {
            let why = format!("it has not reported its replication offset for {failing:?}: {why}");
            return Err(EndReason::ServerChanged(why));
        }
        Ok(None)
    }
}

/// Sends barriers while the session lasts. This task ends the session when the server's role, replid or process changes, or when the
/// server's offset decreases. It also ends the session when barriers keep failing for `failing_max` although the server is not busy.
pub async fn run(session: Arc<Session>, env: Env, failing_max: Duration) {
    // Without barriers no reply is ever released. So the session must end with this task, however the task ends.
    let _end =
        session.end_with_guard("the proxy's task that reads the server's replication offset has ended");
    let mut barrier_task = BarrierTask {
        session: &session,
        env: &env,
        failing_max,
        link: None,
        silent_since: None,
    };
    tokio::select! {
        // Check for the session's end first, so that an ended session gets no barrier offset.
        biased;
        _ = session.wait_end() => {}
        reason = barrier_task.send_barriers() => session.end(reason),
        () = session.hold.run_invalidation_rounds() => {}
    }
}

struct BarrierTask<'a> {
    session: &'a Session,
    env: &'a Env,
    failing_max: Duration,
    link: Option<Control>,
    /// When the task first found that the current batch's barrier is late or has failed. It is not the time at which the barrier was sent.
    /// The proxy itself may have been paused between those two times, and that pause must not count as the server's silence.
    silent_since: Option<BootTime>,
}

impl BarrierTask<'_> {
    /// Sends a barrier for each batch. Returns why the session must end.
    async fn send_barriers(&mut self) -> EndReason {
        // Request a barrier now, so that the task connects and reads the command table at the start of the session. Later, a client's
        // script may keep the server busy, and the task can do neither while such a script runs.
        self.session.hold.request_barrier();
        loop {
            let batch = self.session.hold.next_batch().await;
            if let Err(reason) = self.get_barrier_offset(batch).await {
                return reason;
            }
        }
    }

    /// Gets the barrier offset of one sealed batch, however many attempts that takes.
    async fn get_barrier_offset(&mut self, batch: BatchId) -> Result<(), EndReason> {
        let mut timeout = BarrierTimeout::new(self.failing_max);
        self.silent_since = None;
        loop {
            while planted::held("pause_before_fence") {
                self.env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
            let sent_at = self.session.mark(self.env.now());
            let result = self.send_barrier().await?;
            result.record(self.session, sent_at, self.env.now());
            if result == BarrierResult::NoReply {
                self.check_silence()?;
            }
            if let Some(offset) = timeout.offset_of(result, self.env.now())? {
                let recorded = self.session.hold.on_barrier_reply(batch, offset);
                self.session.pressure.on_barrier_offset(offset, sent_at.passed);
                return recorded.map_err(|e| EndReason::ServerChanged(e.to_string()));
            }
            self.env.sleep(UPSTREAM_RETRY_PAUSE).await;
        }
    }

    /// Fails once the server has been silent for too long. If the server still answers on other connections, it may only be slow, so it
    /// gets more time.
    fn check_silence(&mut self) -> Result<(), EndReason> {
        let now = self.env.now();
        let since = *self.silent_since.get_or_insert(now);
        let barrier_silence = now.since(self.session.deadline_start(since));
        let total_silence = barrier_silence.min(now.since(self.session.hold.busy_tracker().free_at()));
        if total_silence > self.failing_max || barrier_silence / SLOW_SERVER_FACTOR > self.failing_max {
            let why = format!("it has not answered for {barrier_silence:.1?}");
            return Err(EndReason::ServerChanged(why));
        }
        Ok(())
    }

    /// Waits for `request`. Returns `None` if its connection must be replaced, because the server answers only on other connections.
    ///
    /// # Errors
    /// When the server has been silent for too long.
    async fn wait_for_server<T>(&mut self, request: impl Future<Output = T>) -> Result<Option<T>, EndReason> {
        let (mut request, tracker) = (pin!(request), self.session.hold.busy_tracker());
        let (began, mut free_at, mut other_replies) = (self.env.now(), tracker.free_at(), 0);
        loop {
            if let Ok(result) = self.env.timeout(CHECK_EVERY, &mut request).await {
                return Ok(Some(result));
            }
            other_replies += u32::from(std::mem::replace(&mut free_at, tracker.free_at()) < free_at);
            if self.env.now().since(self.session.deadline_start(began)) >= BARRIER_REPLY_WAIT_MAX {
                if other_replies >= OTHER_REPLIES_MAX {
                    return Ok(None);
                }
                tracker.on_silent();
                self.check_silence()?;
            }
        }
    }

    /// Runs the rewrites (H23), commits changed users and parameters (H32), and then sends one barrier. Opens a connection first if there is none.
    async fn send_barrier(&mut self) -> Result<BarrierResult, EndReason> {
        let mut control = match self.link.take() {
            Some(control) => control,
            None => match self.wait_for_server(connect(self.session, self.env)).await? {
                Some(Ok(control)) => control,
                Some(Err(ProveError::Changed(why))) => return Ok(BarrierResult::Changed(why)),
                Some(Err(error @ ProveError::Refused(_))) => {
                    return Ok(BarrierResult::Failed(error.to_string()));
                }
                Some(Err(ProveError::Unavailable(error))) => return Ok(not_reached(&error)),
                None => return Ok(BarrierResult::NoReply),
            },
        };
        let services = &self.session.services;
        let mut prepared = Ok(());
        services.rewrites.begin();
        while prepared.is_ok()
            && let Some(part) = services.rewrites.next_part()
        {
            let running = services.rewrites.run(&part, &mut control, NO_DEADLINE);
            prepared = self
                .wait_for_server(running)
                .await?
                .unwrap_or(Err(BarrierResult::NoReply));
        }
        if let (Ok(()), Some(work)) = (&prepared, services.before_barrier.get()) {
            prepared = work.run(self.session.epoch, &mut control).await;
        }
        if let Err(result) = prepared {
            // No new connection can be checked while the server is busy.
            self.link = matches!(result, BarrierResult::Busy(_)).then_some(control);
            return Ok(result);
        }
        let reply = self.wait_for_server(control.call(BARRIER, NO_DEADLINE)).await?;
        Ok(match reply {
            Some(Ok(reply)) => {
                self.link = Some(control);
                barrier_result_of(self.session, &reply)
            }
            Some(Err(error)) => not_reached(&error),
            None => BarrierResult::NoReply,
        })
    }
}

/// Opens the barrier's connection. Also reads the server's command table, if the session lacks it. The caller limits the time.
async fn connect(session: &Session, env: &Env) -> Result<Control, ProveError> {
    let connect = || async {
        let mut control = Control::connect(env, &session.upstream, NO_DEADLINE).await?;
        control.deadline_min = NO_DEADLINE;
        Ok::<_, ProveError>(prove_open(session, env, control).await?.control)
    };
    let mut control = connect().await?;
    load_commands(session, &mut control, connect()).await?;
    control.deadline_min = Duration::ZERO;
    Ok(control)
}

/// The probe reports a barrier that keeps failing.
fn not_reached(error: &io::Error) -> BarrierResult {
    tracing::debug!(%error, "the connection for INFO replication to the server failed");
    BarrierResult::NoReply
}

/// Returns what a reply to `INFO replication` means for the session.
pub(crate) fn barrier_result_of(session: &Session, reply: &Value) -> BarrierResult {
    // H14: after the session ends, the proxy gives up the lease, but the code that releases replies still treats the lease as valid. So
    // return no barrier offset. Otherwise a thread that has not yet noticed the end could release replies that arrived after the end.
    if let Some(reason) = session.ended() {
        return BarrierResult::Changed(reason.to_string());
    }
    match classify_barrier_reply(reply) {
        BarrierReply::Master { replid, offset } => {
            // H9: offsets of different histories can't be compared. If someone else sends REPLICAOF and then REPLICAOF NO ONE, the server
            // keeps its run_id but continues in a new history. Its offset there need not be lower, so only the replid shows the change.
            if replid != session.replid && !planted::on("h09_fence_ignores_replid") {
                return BarrierResult::Changed(format!("its replid is now {replid}, not {}", session.replid));
            }
            BarrierResult::Offset(offset)
        }
        // H11: a busy server is still alive, so `BUSY` must not end the session.
        BarrierReply::Busy if planted::on("h11_busy_is_gone") => {
            BarrierResult::Changed("it is busy".to_owned())
        }
        // H25: a `BUSY` reply must not count as a barrier. A running script can publish messages before its writes are in the replication
        // stream, so no known offset covers those messages.
        BarrierReply::Busy if planted::on("h25_busy_is_a_fence") => {
            BarrierResult::Offset(session.hold.committed())
        }
        BarrierReply::Busy => BarrierResult::Busy(reply.as_error().unwrap_or("BUSY").to_owned()),
        BarrierReply::NotMaster if planted::on("h25_any_role_is_a_fence") => {
            BarrierResult::Offset(session.hold.committed())
        }
        BarrierReply::NotMaster => BarrierResult::Changed("it has become a replica".to_owned()),
        BarrierReply::Malformed => {
            let said = reply.as_error().unwrap_or("an unreadable reply");
            tracing::warn!(
                said,
                "the server's reply to INFO replication has no offset, so clients get no replies: let the proxy's user run INFO, \
                 and don't rename that command"
            );
            BarrierResult::Failed(format!("INFO replication was answered with {said}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::hold::Hold;
    use redoubt_types::{Epoch, ReplId, RunId};

    fn id(n: u8) -> ReplId {
        ReplId::from_random([n; 20])
    }

    fn session() -> Session {
        let env = Env::real();
        let hold = Hold::new(Offset::ZERO, env.now(), env);
        let (run_id, upstream) = (RunId::from_random([2; 20]), "127.0.0.1:1".to_owned().into());
        Session::new(Epoch::FIRST, id(1), run_id, upstream, hold, u64::MAX)
    }

    fn info(role: &str, replid: ReplId, offset: u64) -> Value {
        let zeros = "0".repeat(40);
        let text = format!(
            "# Replication\r\nrole:{role}\r\nconnected_slaves:0\r\nmaster_failover_state:no-failover\r\n\
             master_replid:{replid}\r\nmaster_replid2:{zeros}\r\nmaster_repl_offset:{offset}\r\n\
             second_repl_offset:-1\r\nrepl_backlog_active:1\r\nrepl_backlog_size:1048576\r\n\
             repl_backlog_first_byte_offset:1\r\nrepl_backlog_histlen:{offset}\r\n"
        );
        Value::Bulk(text.into())
    }

    #[tokio::test]
    async fn h09_a_barrier_needs_the_sessions_role_and_replid() {
        let session = session();
        let result = |role, n| barrier_result_of(&session, &info(role, id(n), 42));
        assert_eq!(result("master", 1), BarrierResult::Offset(Offset::new(42)));
        assert!(matches!(result("master", 3), BarrierResult::Changed(_)));
        assert!(matches!(result("slave", 1), BarrierResult::Changed(_)));
    }

    #[tokio::test]
    async fn h14_a_reply_after_the_sessions_end_gives_no_offset() {
        let session = session();
        session.end(EndReason::Shutdown);
        let result = barrier_result_of(&session, &info("master", id(1), 42));
        assert!(matches!(result, BarrierResult::Changed(_)), "{result:?}");
    }

    #[tokio::test]
    async fn h11_a_busy_reply_only_delays_the_barrier() {
        let session = session();
        let error = "BUSY Redis is busy running a script.";
        let result = barrier_result_of(&session, &Value::Error(error.into()));
        assert_eq!(result, BarrierResult::Busy(error.to_owned()));
    }

    #[tokio::test]
    async fn h25_a_malformed_reply_gives_no_barrier_offset() {
        let session = session();
        for invalid in [
            Value::Null,
            Value::Int(7),
            Value::Bulk("role:master\r\n".into()),
            Value::Error("NOAUTH".into()),
        ] {
            let result = barrier_result_of(&session, &invalid);
            assert!(
                matches!(result, BarrierResult::Failed(_)),
                "{invalid:?}: {result:?}"
            );
        }
    }
}
