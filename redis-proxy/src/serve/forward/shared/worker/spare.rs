//! Keeps spare connections to the server, for clients that will need a dedicated connection.
//!
//! A new connection must be *proven*: the proxy checks that the connection reaches the session's server process. That check is impossible
//! while a script keeps the server busy (H11), but clients must still be able to kill that script. So the last spare is reserved for a
//! command that kills a script.

use crate::session::Session;
use crate::session::hold::kills_script;
use crate::session::upstream::{Proven, prove_for_client};
use redoubt_env::{Env, Task};
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::{SPARES_MAX, UPSTREAM_RETRY_PAUSE};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The spare connections of one worker.
#[derive(Default)]
pub(super) struct Spares {
    spares: Vec<Proven>,
    /// The task that opens the next spare.
    spare_task: Option<Task<Option<Proven>>>,
}

impl Spares {
    /// Closes all spares, including the one that is being opened.
    pub(super) fn clear(&mut self) {
        self.spares.clear();
        self.spare_task = None;
    }

    /// Takes a spare for a client whose next command is `first`. The client gets the last spare only if that command kills a script.
    pub(super) fn take_spare(&mut self, first: Option<&RequestHead>) -> Option<Proven> {
        // The server may have closed some spares since the last check.
        self.drop_closed_spares(&mut Context::from_waker(Waker::noop()));
        let may_take = self.spares.len() > 1 || first.is_some_and(kills_script);
        if may_take { self.spares.pop() } else { None }
    }

    fn drop_closed_spares(&mut self, cx: &mut Context<'_>) {
        self.spares.retain_mut(|spare| spare.control.poll_is_idle(cx));
    }

    /// Keeps a few proven connections.
    pub(super) fn keep_spares(
        &mut self,
        cx: &mut Context<'_>,
        session: &Arc<Session>,
        env: &Env,
        wants_spares: bool,
    ) {
        self.drop_closed_spares(cx);
        if !wants_spares || self.spares.len() >= SPARES_MAX {
            return;
        }
        let spare_task = self.spare_task.get_or_insert_with(|| {
            let (session, task_env) = (Arc::clone(session), env.clone());
            env.spawn(async move {
                match prove_for_client(&session, &task_env).await {
                    Ok(proven) => Some(proven),
                    Err(error) => {
                        tracing::debug!(%error, "can't open a spare server connection for future clients");
                        task_env.sleep(UPSTREAM_RETRY_PAUSE).await;
                        None
                    }
                }
            })
        });
        if let Poll::Ready(proven) = Pin::new(spare_task).poll(cx) {
            self.spare_task = None;
            self.spares.extend(proven.flatten());
            // Poll again, to watch the new spare or to retry.
            cx.waker().wake_by_ref();
        }
    }
}
