//! Implements CLIENT PAUSE in the proxy.
//!
//! The server would pause the proxy's own connections too, and with them every barrier. So the server never gets the command, and the proxy
//! holds the clients' requests instead. It follows the server's rules: the latest end and the stronger kind win, and UNPAUSE ends any
//! pause. The server's command table says which commands may write.
//!
//! A pause begins only after the server has confirmed that the client has the permission. This module must not know a client's connection.

mod writes;

pub use writes::Writes;

use crate::session::Session;
use crate::upstream::{OWN, ProveError, busy_is_no_answer, prove};
use crate::watched::Watched;
use redoubt_env::{Env, Task, Timer};
use redoubt_resp::request::RequestHead;
use redoubt_types::BootTime;
use redoubt_types::limits::{PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use std::sync::{Arc, OnceLock};
use std::task::Context;
use std::time::Duration;
use tokio::sync::watch;

/// The commands that a pause covers. The weaker kind comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Commands that write, or may.
    Write,
    /// Every command.
    All,
}

/// A pause in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Paused {
    until: BootTime,
    kind: Kind,
}

/// A client's request to pause or unpause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// A pause of this many milliseconds.
    Pause(Kind, u64),
    /// The end of any pause.
    Unpause,
}

/// What to do with a `CLIENT PAUSE` or `UNPAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judged {
    /// The proxy executes it.
    Asks(Asked),
    /// It is invalid, and the server returns the error.
    Wrong,
    /// Some servers would execute it, and others refuse it.
    Odd,
}

/// Judges a `CLIENT PAUSE` or `UNPAUSE`. Returns `None` for any other command.
pub fn judge(head: &RequestHead) -> Option<Judged> {
    if !head.is(0, "client") {
        return None;
    }
    let hidden = head.is_partial() && head.args.len() < head.arg_count.min(4);
    match head.arg_count {
        2 if head.is(1, "unpause") => return Some(Judged::Asks(Asked::Unpause)),
        _ if head.is(1, "unpause") => return Some(Judged::Wrong),
        _ if !head.is(1, "pause") => return None,
        0..=2 => return Some(Judged::Wrong),
        _ if hidden => return Some(Judged::Odd),
        _ => {}
    }
    let text = std::str::from_utf8(head.arg(2)).unwrap_or_default();
    // Parse as strictly as the server does: no `+` and no leading zero.
    let number = text.parse::<i64>().ok().filter(|n| n.to_string() == text);
    let Some(ms) = number.and_then(|n| u64::try_from(n).ok()) else {
        return Some(Judged::Wrong);
    };
    Some(match head.arg_count {
        3 => Judged::Asks(Asked::Pause(Kind::All, ms)),
        4 if head.is(3, "all") => Judged::Asks(Asked::Pause(Kind::All, ms)),
        4 if head.is(3, "write") => Judged::Asks(Asked::Pause(Kind::Write, ms)),
        4 => Judged::Wrong,
        _ => Judged::Odd,
    })
}

impl Asked {
    /// Encodes the request as the code of a marker.
    pub fn code(self) -> String {
        match self {
            Asked::Pause(Kind::All, ms) => format!("pause-all-{ms}"),
            Asked::Pause(Kind::Write, ms) => format!("pause-write-{ms}"),
            Asked::Unpause => "unpause".to_owned(),
        }
    }

    /// Decodes the code of a marker.
    pub fn of_code(code: &str) -> Option<Self> {
        if code == "unpause" {
            return Some(Asked::Unpause);
        }
        let (kind, ms) = match code.strip_prefix("pause-all-") {
            Some(ms) => (Kind::All, ms),
            None => (Kind::Write, code.strip_prefix("pause-write-")?),
        };
        Some(Asked::Pause(kind, ms.parse().ok()?))
    }
}

/// The pause state of a session's clients.
#[derive(Debug)]
pub struct Pause {
    paused: watch::Sender<Option<Paused>>,
    writes: OnceLock<Arc<Writes>>,
    learning: OnceLock<Task<()>>,
}

impl Default for Pause {
    fn default() -> Self {
        Pause {
            paused: watch::Sender::new(None),
            writes: OnceLock::new(),
            learning: OnceLock::new(),
        }
    }
}

impl Pause {
    /// Applies a client's request, which the server has allowed.
    pub fn ask(&self, asked: Asked, now: BootTime) {
        self.paused.send_modify(|paused| {
            let current = paused.filter(|p| now < p.until);
            *paused = match asked {
                Asked::Unpause => None,
                Asked::Pause(kind, ms) => {
                    let until = now.plus(Duration::from_millis(ms));
                    Some(Paused {
                        until: current.map_or(until, |p| p.until.max(until)),
                        kind: current.map_or(kind, |p| p.kind.max(kind)),
                    })
                }
            };
        });
    }

    /// Returns the commands that may write, once they are known.
    pub fn writes(&self) -> Option<&Arc<Writes>> {
        self.writes.get()
    }
}

/// Waits until every thread sees the new pause state, and then for a new barrier.
pub(crate) async fn spread(session: Arc<Session>, env: Env) {
    env.sleep_on_all_threads(Duration::ZERO).await;
    let mut waiter = session.hold.waiter();
    let ticket = waiter.ticket();
    waiter.released(ticket).await;
}

/// Starts the task that asks the server which commands may write, unless it was started before.
fn learn(session: &Arc<Session>, env: &Env) {
    session.pause.learning.get_or_init(|| {
        let (session, env) = (Arc::clone(session), env.clone());
        env.clone().spawn(async move {
            while session.ended().is_none() {
                match ask(&session, &env).await {
                    Ok(writes) => {
                        let _first = session.pause.writes.set(Arc::new(writes));
                        // Wake the waiting clients, so that they check again.
                        session.pause.paused.send_modify(|_| {});
                        return;
                    }
                    Err(error) => tracing::debug!(%error, "the server was not asked which commands write"),
                }
                env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
        })
    });
}

async fn ask(session: &Session, env: &Env) -> Result<Writes, ProveError> {
    let mut control = prove(session, env).await?.control;
    let questions: &[&[&[u8]]] = &[&[b"PING", OWN], &[b"COMMAND"]];
    let answers = control.call_all(questions, PROVE_DEADLINE).await?;
    busy_is_no_answer(&answers)?;
    Ok(answers.get(1).map(Writes::of).unwrap_or_default())
}

/// One task's view of the pause.
pub struct Watcher {
    env: Env,
    session: Arc<Session>,
    paused: Watched<Option<Paused>>,
    /// The timer for the end of the pause.
    end: Option<(BootTime, Timer)>,
}

impl Watcher {
    /// Creates a view of this session's pause.
    pub fn new(session: Arc<Session>, env: Env) -> Self {
        let paused = Watched::new(session.pause.paused.subscribe());
        Watcher {
            env,
            session,
            paused,
            end: None,
        }
    }

    /// Returns the current pause, and wakes the task when that changes. Until the writing commands are known, a write pause covers all
    /// commands.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Option<Kind> {
        let Some(Paused { until, kind }) = self.paused.follow(cx) else {
            self.end = None;
            return None;
        };
        if self.end.as_ref().is_none_or(|(at, _)| *at != until) {
            self.end = Some((until, self.env.timer_until(until)));
        }
        // Check this first, because an expired timer must not be polled again.
        if self.env.now() >= until {
            return None;
        }
        if let Some((_, timer)) = &mut self.end
            && timer.as_mut().poll(cx).is_ready()
        {
            self.end = None;
            return None;
        }
        if kind == Kind::Write && self.session.pause.writes().is_none() {
            learn(&self.session, &self.env);
            return Some(Kind::All);
        }
        Some(kind)
    }

    /// Returns the commands that may write, if they are paused.
    pub fn held_writes(&self, paused: Option<Kind>) -> Option<Arc<Writes>> {
        paused.and(self.session.pause.writes().cloned())
    }
}

#[cfg(test)]
mod tests;
