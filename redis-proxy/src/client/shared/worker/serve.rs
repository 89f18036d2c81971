//! Follows the journal's progress, and writes the replies that it releases to the shared clients.

use super::clients::ClientTable;
use super::receive::SharedConnection;
use super::timer::poll_pause;
use crate::hold::{Horizon, Round};
use crate::session::Session;
use crate::watched::Watched;
use redoubt_env::{Env, Timer};
use redoubt_types::Offset;
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use std::task::Context;

/// Watches the values that a worker's held replies wait for.
pub(super) struct ReplyReleaser {
    env: Env,
    pub(super) horizon: Watched<Horizon>,
    indexed: Watched<Offset>,
    /// The last round of invalidations that all caching clients have received.
    heard: Watched<Round>,
    /// The timer for repeating a barrier.
    again: Option<Timer>,
}

impl ReplyReleaser {
    pub(super) fn new(session: &Session, env: Env) -> Self {
        ReplyReleaser {
            env,
            horizon: Watched::new(session.hold.horizon()),
            indexed: Watched::new(session.clean.indexed()),
            heard: Watched::new(session.hold.heard()),
            again: None,
        }
    }

    /// Writes the replies that the journal's progress releases, and repeats a barrier that failed.
    pub(super) fn release(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
    ) -> bool {
        if server.flights.is_holding() {
            server
                .flights
                .follow(self.horizon.get(), self.indexed.get(), self.heard.get());
        }
        let mut progress = false;
        while let Some(slot) = server.flights.next_released() {
            clients.serve(slot, &server.flights);
            progress = true;
        }
        // A worker that holds no replies need not wake for commits.
        if server.flights.is_holding() {
            self.horizon.wake_on_change(cx);
            self.heard.wake_on_change(cx);
        }
        if server.flights.wants_index() {
            self.indexed.wake_on_change(cx);
        }
        if server.flights.wants_fence() && server.flights.in_the_air() == 0 && server.link.takes_more() {
            if poll_pause(cx, &mut self.again, &self.env, UPSTREAM_RETRY_PAUSE) {
                server.send_fence();
                return true;
            }
        } else {
            self.again = None;
        }
        progress
    }
}
