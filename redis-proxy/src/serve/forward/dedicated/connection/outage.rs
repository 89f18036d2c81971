//! Drops the waiting request of a dedicated connection's client, if that client closes during an [outage](crate::session::outage).

use super::{ClientRead, Connection};
use crate::serve::accept::abandoned::InputWatch;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::keep::Keeper;
use crate::session::Session;
use crate::session::watched::Watched;
use redoubt_env::simulation;
use std::sync::Arc;
use std::task::Context;

/// One connection's view of the outages.
pub(super) struct OutageWatch {
    is_on: Watched<bool>,
    keeper: Option<Arc<Keeper>>,
    /// Set during an outage.
    input: Option<InputWatch>,
}

impl OutageWatch {
    pub(super) fn new(common: &ThreadContext, session: &Session) -> Self {
        OutageWatch {
            is_on: Watched::new(session.outage.subscribe()),
            keeper: common.keeper.clone(),
            input: None,
        }
    }

    /// Whether the last call of [`Connection::has_abandoned_request`] has found an outage.
    pub(super) fn is_on(&self) -> bool {
        self.input.is_some()
    }
}

impl Connection {
    /// Whether the client's input has ended during an outage, behind a request that the server has not got. Call this before forwarding.
    pub(super) fn has_abandoned_request(&mut self, cx: &mut Context<'_>) -> bool {
        let outage = &mut self.outage;
        let is_on = outage.is_on.follow(cx);
        // The input is read once more after the outage, because the client may have closed just before its end.
        let new_watch = || is_on.then(|| InputWatch::new(outage.keeper.as_deref()));
        let Some(mut watch) = outage.input.take().or_else(new_watch) else {
            return false;
        };
        let known = self.input.len();
        let may_read = self.client_read_side == ClientRead::Requests && !self.drain.is_leaving();
        let has_ended = may_read && watch.poll_end(cx, &mut self.client, &mut self.input).is_ready();
        if self.input.len() > known {
            self.last_read_at = self.env.now();
        }
        outage.input = is_on.then_some(watch);
        let is_abandoned = has_ended && (!self.input.is_empty() || self.requests.has_pending());
        if is_abandoned {
            simulation::reached("a request that was abandoned during an outage is dropped");
        }
        is_abandoned
    }
}
