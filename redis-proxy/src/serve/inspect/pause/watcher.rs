//! Reports the state of `CLIENT PAUSE` to the tasks that read from clients.

use super::{PauseKind, WriteCommands};
use crate::session::Session;
use crate::session::pause::ActivePause;
use crate::session::watched::Watched;
use redoubt_env::{Env, Timer};
use redoubt_types::BootTime;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

/// Waits until every thread sees the new pause state, and then waits until a new barrier has completed.
pub(crate) async fn propagate_pause(session: Arc<Session>, env: Env) {
    env.sleep_on_all_threads(Duration::ZERO).await;
    session.commit_barrier().await;
}

/// One task's view of the pause.
pub(crate) struct Watcher {
    env: Env,
    session: Arc<Session>,
    paused: Watched<Option<ActivePause>>,
    /// The timer for the end of the pause.
    end: Option<(BootTime, Timer)>,
}

impl Watcher {
    /// Creates a view of this session's pause.
    pub(crate) fn new(session: Arc<Session>, env: Env) -> Self {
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
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Option<PauseKind> {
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
        if self.session.pause.writes().is_none() {
            return Some(PauseKind::All);
        }
        Some(kind)
    }

    /// Returns the commands that may write, if they are paused.
    pub(crate) fn held_writes(&self, paused: Option<PauseKind>) -> Option<Arc<WriteCommands>> {
        paused.and(self.session.pause.writes()).cloned()
    }
}
