//! Reports the state of `CLIENT PAUSE` to the tasks that read from clients. This module also asks the server which commands a write pause
//! covers.

use super::{PauseKind, WriteCommands};
use crate::session::Session;
use crate::session::pause::ActivePause;
use crate::session::upstream::prove_with_commands;
use crate::session::upstream::remedy;
use crate::session::watched::Watched;
use redoubt_env::{Env, Timer};
use redoubt_types::BootTime;
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use redoubt_types::warning::Topic;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

/// Waits until every thread sees the new pause state, and then waits until a new barrier has completed.
pub(crate) async fn propagate_pause(session: Arc<Session>, env: Env) {
    env.sleep_on_all_threads(Duration::ZERO).await;
    session.commit_barrier().await;
}

/// Starts the task that asks the server which commands may write, unless it was started before.
fn start_loading_writes(session: &Arc<Session>, env: &Env) {
    session.pause.load_task.get_or_init(|| {
        let (session, env) = (Arc::clone(session), env.clone());
        env.clone().spawn(async move {
            let mut retry = env.retry();
            while session.ended().is_none() {
                match prove_with_commands(&session, &env).await {
                    Ok((_, commands)) => {
                        let writes = WriteCommands::of(&commands);
                        let _first = session.pause.writes.set(Arc::new(writes));
                        // Wake the waiting clients, so that they check again.
                        session.pause.paused.send_modify(|_| {});
                        return;
                    }
                    Err(error) => {
                        let failed = "can't ask the server which commands write, so `CLIENT PAUSE WRITE` holds all commands";
                        let warning = remedy::warning(Topic::Retry, failed, &error, &session.upstream);
                        retry.failed(env.now(), warning);
                    }
                }
                env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
        })
    });
}

/// One task's view of the pause.
pub struct Watcher {
    env: Env,
    session: Arc<Session>,
    paused: Watched<Option<ActivePause>>,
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

    /// Returns the kind of the current pause, and wakes the task when the pause changes. Until the proxy knows which commands may write, a
    /// write pause covers all commands.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Option<PauseKind> {
        let Some(ActivePause { until, kind }) = self.paused.follow(cx) else {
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
        if kind == PauseKind::Write && self.session.pause.writes().is_none() {
            start_loading_writes(&self.session, &self.env);
            return Some(PauseKind::All);
        }
        Some(kind)
    }

    /// Returns the commands that may write, if they are paused.
    pub fn held_writes(&self, paused: Option<PauseKind>) -> Option<Arc<WriteCommands>> {
        paused.and(self.session.pause.writes().cloned())
    }
}
