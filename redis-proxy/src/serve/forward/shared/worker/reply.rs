//! Follows the journal's progress, which releases held replies. Writes the released replies to the clients that share a server connection.

use super::clients::ClientTable;
use super::connection::SharedConnection;
use super::timer::poll_timer;
use crate::session::Session;
use crate::session::hold::{ReleasePoint, Round};
use crate::session::watched::Watched;
use redoubt_env::{Env, Timer};
use redoubt_types::Offset;
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use std::task::Context;

/// Watches the values that a worker's held replies wait for.
pub(super) struct ReplyReleaser {
    env: Env,
    pub(super) release_point: Watched<ReleasePoint>,
    indexed: Watched<Offset>,
    /// The last round of invalidations that all caching clients have received.
    confirmed_round: Watched<Round>,
    /// The timer for repeating a barrier.
    retry_timer: Option<Timer>,
}

impl ReplyReleaser {
    pub(super) fn new(session: &Session, env: Env) -> Self {
        ReplyReleaser {
            env,
            release_point: Watched::new(session.hold.release_point()),
            indexed: Watched::new(session.clean.indexed()),
            confirmed_round: Watched::new(session.hold.confirmed_round()),
            retry_timer: None,
        }
    }

    /// Writes the replies that the journal's progress releases, and repeats a barrier that failed.
    pub(super) fn release(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
    ) -> bool {
        if server.pipeline.is_holding() {
            let (point, indexed) = (self.release_point.get(), self.indexed.get());
            let round = self.confirmed_round.get();
            server.pipeline.gate.follow(point, indexed, round);
            let released = server.pipeline.released();
            server
                .hold_timer
                .finish(released, || self.env.now_for_monitoring());
        }
        let mut progress = false;
        while let Some(slot) = server.pipeline.next_released() {
            clients.serve(slot, &server.pipeline);
            progress = true;
        }
        // A worker that holds no replies need not wake for commits.
        if server.pipeline.is_holding() {
            self.release_point.wake_on_change(cx);
            self.confirmed_round.wake_on_change(cx);
        } else {
            // The remaining batches have no replies, and this worker would see their release late.
            server.hold_timer.clear();
        }
        if server.pipeline.wants_index() {
            self.indexed.wake_on_change(cx);
        }
        if server.pipeline.wants_barrier()
            && server.pipeline.batches_in_flight() == 0
            && server.link.accepts_commands()
        {
            if poll_timer(cx, &mut self.retry_timer, &self.env, UPSTREAM_RETRY_PAUSE) {
                server.send_barrier();
                return true;
            }
        } else {
            self.retry_timer = None;
        }
        progress
    }
}
