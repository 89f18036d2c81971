//! Sends the barrier, one `INFO replication` for each batch of replies, and interprets the server's reply.
//!
//! A batch gets its barrier offset only from a single well-formed reply that contains the role, the replid and the offset. The barrier is
//! sent after the batch was sealed, on a connection on which the server has reported the session's run_id (H9).
//!
//! A busy server is asked again, without a time limit (H11, H25). A lost connection is opened and checked again, and the barrier is
//! repeated. That is safe, because a later barrier covers at least as much. Barriers can also fail for other reasons, such as a hang, an
//! ACL or a renamed command. The session then ends after a while, because its replies could never be released. The next takeover reports
//! the cause to the administrator.
//!
//! One barrier is in flight at a time, and the next batch fills meanwhile. So more clients mean more replies per barrier.
//!
//! The same task runs the rounds of invalidations for caching clients ([`Hold::tell_caches`](crate::hold::Hold::tell_caches)).

use super::{Control, OWN, ProveError, busy_is_no_answer, prove};
use crate::hold::{BatchId, ServerCommands};
use crate::session::{EndReason, Mark, Session};
use redoubt_env::{Env, planted};
use redoubt_resp::info::{FenceAnswer, fence_of};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{FENCE_ANSWER_MAX, PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use redoubt_types::{BootTime, Offset};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// If the server answers on other connections, barriers may go unanswered this many times longer than usual.
const SLOW_SERVER_FACTOR: u32 = 4;

/// The barrier's command.
pub(crate) const FENCE: &[&[u8]] = &[b"INFO", b"replication", OWN];

/// What a barrier's reply means for the batch that waits for it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The barrier offset.
    Point(Offset),
    /// A script keeps the server busy, and this is its error. The batch waits without a time limit.
    Busy(String),
    /// The server is unreachable or does not reply. The batch waits.
    NotYet,
    /// The reply is not a valid barrier reply, for this reason.
    Failed(String),
    /// The server is no longer the master that this session began with.
    Changed(String),
}

impl Meaning {
    /// Records in `session` the result of a barrier that was sent at `asked` and answered by `now`. Call it before using the barrier.
    pub(crate) fn record(&self, session: &Session, asked: Mark, now: BootTime) {
        match self {
            Meaning::Busy(says) => session.refused_as_busy(says, asked, now),
            Meaning::Point(_) => session.hold.server_is_free(),
            Meaning::NotYet | Meaning::Failed(_) | Meaning::Changed(_) => session.hold.server_is_silent(),
        }
    }
}

/// Limits how long a server may give invalid replies to barriers.
#[derive(Debug)]
pub(crate) struct Patience {
    failing_max: Duration,
    failing_since: Option<BootTime>,
}

impl Patience {
    pub(crate) fn new(failing_max: Duration) -> Self {
        Patience {
            failing_max,
            failing_since: None,
        }
    }

    /// Returns the barrier offset in `meaning`, or `None` if there is none yet.
    ///
    /// # Errors
    /// When the server has changed, or its replies were invalid for too long. The session must then end.
    pub(crate) fn point(&mut self, meaning: Meaning, now: BootTime) -> Result<Option<Offset>, EndReason> {
        let why = match meaning {
            Meaning::Failed(why) => why,
            Meaning::Changed(why) => return Err(EndReason::ServerChanged(why)),
            Meaning::Point(offset) => {
                self.failing_since = None;
                return Ok(Some(offset));
            }
            Meaning::Busy(_) | Meaning::NotYet => {
                self.failing_since = None;
                return Ok(None);
            }
        };
        let failing = now.since(*self.failing_since.get_or_insert(now));
        tracing::debug!(why, ?failing, "no fence");
        if failing > self.failing_max {
            let why = format!("it gave no fence for {failing:?}: {why}");
            return Err(EndReason::ServerChanged(why));
        }
        Ok(None)
    }
}

/// Sends barriers while the session lasts. Ends the session when the server's role, replid or process changes, or its offset goes back. It
/// also ends it when barriers fail for `failing_max` although the server is not busy.
pub async fn run(session: Arc<Session>, env: Env, failing_max: Duration) {
    // Without barriers no reply is ever released. So the session must end with this task, however the task ends.
    let _end = session.end_with_guard("nobody asks it for fences any more");
    let mut fencer = Fencer {
        session: &session,
        env: &env,
        failing_max,
        link: None,
    };
    tokio::select! {
        // Check for the end first, so that a session that is over gets no barrier offset.
        biased;
        _ = session.wait_end() => {}
        reason = fencer.fence_batches() => session.end(reason),
        () = session.hold.tell_caches() => {}
    }
}

struct Fencer<'a> {
    session: &'a Session,
    env: &'a Env,
    failing_max: Duration,
    link: Option<Control>,
}

impl Fencer<'_> {
    /// Sends a barrier for each batch. Returns why the session must end.
    async fn fence_batches(&mut self) -> EndReason {
        // Connect and read the command table now. Once a script keeps the server busy, it is too late for both.
        self.session.hold.ask_for_fence();
        loop {
            let batch = self.session.hold.next_batch().await;
            if let Err(reason) = self.fence(batch).await {
                return reason;
            }
        }
    }

    /// Gets the barrier offset of one sealed batch, however many attempts that takes.
    async fn fence(&mut self, batch: BatchId) -> Result<(), EndReason> {
        let mut patience = Patience::new(self.failing_max);
        let mut silent_since = None;
        loop {
            while planted::held("pause_before_fence") {
                self.env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
            let asked = self.session.mark(self.env.now());
            let meaning = self.ask().await;
            meaning.record(self.session, asked, self.env.now());
            if meaning == Meaning::NotYet {
                // Count from the first failure and not from its request, because the proxy itself may have been paused.
                self.bear_silence(*silent_since.get_or_insert(self.env.now()))?;
            }
            if let Some(offset) = patience.point(meaning, self.env.now())? {
                let fenced = self.session.hold.fenced(batch, offset);
                self.session.pressure.written(offset, asked.passed);
                return fenced.map_err(|e| EndReason::ServerChanged(e.to_string()));
            }
            self.env.sleep(UPSTREAM_RETRY_PAUSE).await;
        }
    }

    /// Fails once the server has been silent for too long. A server that answers on other connections may only be slow.
    fn bear_silence(&self, since: BootTime) -> Result<(), EndReason> {
        let now = self.env.now();
        let here = now.since(self.session.counts_from(since));
        let everywhere = here.min(now.since(self.session.hold.free_at()));
        if everywhere > self.failing_max || here / SLOW_SERVER_FACTOR > self.failing_max {
            return Err(EndReason::ServerChanged(format!(
                "it has not answered for {here:.1?}"
            )));
        }
        Ok(())
    }

    /// Sends one barrier. Opens a connection first if there is none.
    async fn ask(&mut self) -> Meaning {
        let mut control = match self.link.take() {
            Some(control) => control,
            None => match prove(self.session, self.env).await {
                Ok(proven) => match know_server(self.session, proven.control).await {
                    Ok(control) => control,
                    Err(error) => return not_reached(&error),
                },
                Err(ProveError::Changed(why)) => return Meaning::Changed(why),
                Err(error @ ProveError::Refused(_)) => return Meaning::Failed(error.to_string()),
                Err(ProveError::Unavailable(error)) => return not_reached(&error),
            },
        };
        match control.call(FENCE, FENCE_ANSWER_MAX).await {
            Ok(answer) => {
                self.link = Some(control);
                meaning_of(self.session, &answer)
            }
            Err(error) => not_reached(&error),
        }
    }
}

/// Reads the server's command table, once per session.
async fn know_server(session: &Session, mut control: Control) -> io::Result<Control> {
    if session.server_commands().is_none() {
        let questions: &[&[&[u8]]] = &[&[b"PING", OWN], &[b"COMMAND"]];
        let answers = control.call_all(questions, PROVE_DEADLINE).await?;
        busy_is_no_answer(&answers)?;
        let commands = answers
            .get(1)
            .inspect(|commands| session.peers.set_arities(commands));
        let commands = commands.map(ServerCommands::of);
        session.know_server(commands.unwrap_or_default());
    }
    Ok(control)
}

fn not_reached(error: &io::Error) -> Meaning {
    tracing::debug!(%error, "fence connection");
    Meaning::NotYet
}

/// Returns what a reply to `INFO replication` means for the session.
pub(crate) fn meaning_of(session: &Session, answer: &Value) -> Meaning {
    // H14: the lease is released after the session ends, but the release point still treats it as valid. A thread that has not noticed the
    // end yet must not release the replies that it has received since.
    if let Some(reason) = session.ended() {
        return Meaning::Changed(reason.to_string());
    }
    match fence_of(answer) {
        FenceAnswer::Master { replid, offset } => {
            // H9: offsets of different histories can't be compared. If someone else sends REPLICAOF and then REPLICAOF NO ONE, the server
            // keeps its run_id but continues in a new history. Its offset there need not be lower, so only the replid shows the change.
            if replid != session.replid && !planted::on("h09_fence_ignores_replid") {
                return Meaning::Changed(format!("its replid is {replid}, not {}", session.replid));
            }
            Meaning::Point(offset)
        }
        // H11: a busy server is not gone.
        FenceAnswer::Busy if planted::on("h11_busy_is_gone") => Meaning::Changed("it is busy".to_owned()),
        // H25: `BUSY` gives no barrier offset. A script's published messages go out before its effects are in the stream.
        FenceAnswer::Busy if planted::on("h25_busy_is_a_fence") => Meaning::Point(session.hold.committed()),
        FenceAnswer::Busy => Meaning::Busy(answer.as_error().unwrap_or("BUSY").to_owned()),
        FenceAnswer::NotMaster if planted::on("h25_any_role_is_a_fence") => {
            Meaning::Point(session.hold.committed())
        }
        FenceAnswer::NotMaster => Meaning::Changed("it is no master any more".to_owned()),
        FenceAnswer::Malformed => {
            let said = answer.as_error().unwrap_or("what is no fence");
            tracing::warn!(said, "INFO replication was not answered with a fence");
            Meaning::Failed(format!("INFO replication was answered with {said}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hold::Hold;
    use redoubt_types::{Epoch, ReplId, RunId};

    fn id(n: u8) -> ReplId {
        ReplId::from_random([n; 20])
    }

    fn session() -> Session {
        let env = Env::real();
        let hold = Hold::new(Offset::ZERO, env.now(), env);
        Session::new(
            Epoch::FIRST,
            id(1),
            RunId::from_random([2; 20]),
            "127.0.0.1:1".to_owned().into(),
            hold,
            u64::MAX,
        )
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
    async fn h09_a_fence_is_role_replid_and_offset_of_the_session() {
        let session = session();
        assert_eq!(
            meaning_of(&session, &info("master", id(1), 42)),
            Meaning::Point(Offset::new(42))
        );
        assert!(matches!(
            meaning_of(&session, &info("master", id(3), 42)),
            Meaning::Changed(_)
        ));
        assert!(matches!(
            meaning_of(&session, &info("slave", id(1), 42)),
            Meaning::Changed(_)
        ));
    }

    #[tokio::test]
    async fn h14_an_answer_after_the_end_of_the_session_is_no_fence() {
        let session = session();
        session.end(EndReason::Shutdown);
        let meaning = meaning_of(&session, &info("master", id(1), 42));
        assert!(matches!(meaning, Meaning::Changed(_)), "{meaning:?}");
    }

    #[tokio::test]
    async fn h11_busy_means_not_yet() {
        let session = session();
        let busy = Value::Error("BUSY Redis is busy running a script.".into());
        let meaning = meaning_of(&session, &busy);
        assert_eq!(
            meaning,
            Meaning::Busy("BUSY Redis is busy running a script.".to_owned())
        );
    }

    #[tokio::test]
    async fn h25_what_is_no_masters_answer_is_no_fence() {
        let session = session();
        for odd in [
            Value::Null,
            Value::Int(7),
            Value::Bulk("role:master\r\n".into()),
            Value::Error("NOAUTH".into()),
        ] {
            let meaning = meaning_of(&session, &odd);
            assert!(matches!(meaning, Meaning::Failed(_)), "{odd:?}: {meaning:?}");
        }
    }
}
