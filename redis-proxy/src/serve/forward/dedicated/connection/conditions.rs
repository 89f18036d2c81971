//! Fetches the conditions for a command that the proxy may have to [mend](crate::serve::mend).

use super::{Connection, Step};
use crate::serve::mend::command_names;
use crate::session::upstream::conditions::{self, Conditions};
use redoubt_env::{Task, Timer};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// The longest wait for the reply to an earlier command. That reply may never arrive, because the client may not read before it has sent
/// all its commands.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The progress of one command's wait for a reply, and then for its conditions.
#[derive(Default)]
pub(super) struct ConditionWait {
    reply_timer: Option<Timer>,
    /// Other clients wait for the same server connection. So the question has its own task, which runs even if this client stalls.
    question: Option<Task<Arc<Conditions>>>,
}

impl Connection {
    /// Waits for the reply to an earlier command. The proxy reads nothing from the client meanwhile.
    pub(super) fn wait_for_reply(&mut self, cx: &mut Context<'_>) -> Step {
        let timer = &mut self.pauses.conditions.get_or_insert_default().reply_timer;
        let timer = timer.get_or_insert_with(|| self.env.timer(REPLY_WAIT_MAX));
        if timer.as_mut().poll(cx).is_pending() {
            return Step::Idle;
        }
        self.requests.stop_waiting_for_reply();
        self.pauses.conditions = None;
        Step::Progress
    }

    /// Waits for the next command's conditions. The proxy reads nothing from the client meanwhile, because the conditions count only for
    /// the commands that arrived before the question.
    pub(super) fn wait_for_conditions(&mut self, cx: &mut Context<'_>) -> Step {
        let wait = self.pauses.conditions.get_or_insert_default();
        let question = wait.question.get_or_insert_with(|| {
            let subject = (self.requests.user(), command_names as fn() -> _);
            let (session, env) = (Arc::clone(&self.session), self.env.clone());
            self.env
                .spawn(conditions::read(session, env, subject, self.release_deadline))
        });
        let Poll::Ready(answer) = Pin::new(question).poll(cx) else {
            return Step::Idle;
        };
        self.requests.set_conditions(answer.unwrap_or_default());
        self.pauses.conditions = None;
        Step::Progress
    }
}
