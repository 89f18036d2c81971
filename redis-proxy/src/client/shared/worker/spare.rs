//! Keeps spare connections for clients that will need a dedicated one.
//!
//! No connection can be proven while a script keeps the server busy (H11), but clients must still be able to kill that script. So the last
//! spare is reserved for that.

use super::Worker;
use crate::upstream::{Proven, prove_for_client};
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::{SPARES_MAX, UPSTREAM_RETRY_PAUSE};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

impl Worker {
    /// Takes a spare for a client whose next command is `first`, if one is available to it.
    pub(super) fn take_spare(&mut self, first: Option<&RequestHead>) -> Option<Proven> {
        // The server may have closed some spares since the last check.
        self.watch_spares(&mut Context::from_waker(Waker::noop()));
        let for_anyone = self.spares.len() > 1 || first.is_some_and(ends_a_script);
        if for_anyone { self.spares.pop() } else { None }
    }

    fn watch_spares(&mut self, cx: &mut Context<'_>) {
        self.spares.retain_mut(|spare| spare.control.poll_is_idle(cx));
    }

    /// Keeps a few proven connections.
    pub(super) fn keep_spares(&mut self, cx: &mut Context<'_>) {
        self.watch_spares(cx);
        let has_had_clients = self.next_id > 0;
        if !has_had_clients {
            return;
        }
        if self.spares.len() >= SPARES_MAX {
            return;
        }
        let (session, env) = (Arc::clone(&self.session), self.common.env.clone());
        let sparing = self.sparing.get_or_insert_with(|| {
            self.common.env.spawn(async move {
                match prove_for_client(&session, &env).await {
                    Ok(proven) => Some(proven),
                    Err(error) => {
                        tracing::debug!(%error, "no spare connection");
                        env.sleep(UPSTREAM_RETRY_PAUSE).await;
                        None
                    }
                }
            })
        });
        if let Poll::Ready(made) = Pin::new(sparing).poll(cx) {
            self.sparing = None;
            self.spares.extend(made.flatten());
            // Poll again, to watch the new spare or to retry.
            cx.waker().wake_by_ref();
        }
    }
}

/// Whether the command kills the running script. A busy server accepts such a command.
fn ends_a_script(head: &RequestHead) -> bool {
    (head.is(0, "script") || head.is(0, "function")) && head.is(1, "kill")
}
