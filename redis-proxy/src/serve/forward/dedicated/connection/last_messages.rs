//! Gives a kept subscriber every message of the old master (see [`subscribers`](crate::session::subscribers)).
//!
//! The subscriber stays until the server is paused. The proxy then sends `QUIT`, whose reply follows the last message.

use super::{ClientRead, Connection, Step, UpstreamWrite};
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::keep::ending::Ending;
use crate::session::subscribers::Silence;
use crate::session::watched::Watched;
use redoubt_env::simulation;
use redoubt_resp::stream::encode_command;
use std::task::Context;
use tokio::sync::watch;

/// The proxy that would take a subscriber to the next master.
#[derive(Default)]
pub(super) enum Keeping {
    #[default]
    None,
    /// This proxy does, unless it stops.
    Here(watch::Receiver<bool>),
    Elsewhere,
}

impl Keeping {
    pub(super) fn of(arrival: &IncomingClient, common: &ThreadContext) -> Self {
        match () {
            // The other shards publish while this one has no master.
            () if common.shard.is_some() => Keeping::None,
            () if arrival.wants_ending => Keeping::Elsewhere,
            () if arrival.is_kept => Keeping::Here(common.draining.clone()),
            () => Keeping::None,
        }
    }
}

/// A subscriber's wait for the pause. The handover waits until this value is dropped.
pub(super) struct LastMessages {
    silence: Watched<Silence>,
    has_asked: bool,
}

impl Connection {
    /// Takes the next step of a kept subscriber's drain. Returns `None` if the client needs the ordinary drain.
    pub(super) fn ask_for_last_messages(&mut self, cx: &mut Context<'_>) -> Option<Step> {
        let reply_count = self.replies.reply_count();
        let is_kept = match &self.drain.keeping {
            Keeping::None => false,
            Keeping::Here(is_stopping) => !*is_stopping.borrow(),
            Keeping::Elsewhere => true,
        };
        let is_idle = self.requests.replies_owed(reply_count) == Some(reply_count)
            && self.requests.has_last_receipt()
            && !self.requests.is_midway()
            && self.client_read_side == ClientRead::Requests;
        let is_subscriber = self.requests.is_subscribed() && self.caching.is_none();
        if !(is_kept && is_idle && is_subscriber && self.drain.is_leaving()) {
            return None;
        }
        let last_messages = self.drain.last_messages.get_or_insert_with(|| {
            let silence = Watched::new(self.session.services.departures.silence.subscribe());
            // A stop has not begun the handover's steps.
            self.session.drain_clients();
            LastMessages {
                silence,
                has_asked: false,
            }
        });
        match last_messages.silence.follow(cx) {
            Silence::Awaited => return Some(Step::Idle),
            Silence::Failed => return None,
            Silence::Until(_) => last_messages.has_asked = true,
        }
        encode_command(&[b"QUIT"], &mut self.outbound);
        self.replies.drop_last_reply(reply_count + 1, b"");
        self.stop_requests(UpstreamWrite::Open);
        Some(Step::Progress)
    }

    /// Returns the ending of a connection whose replies are all released.
    pub(super) fn proven_ending(&self) -> Ending {
        if self.drain.ending != Ending::Drained || !self.requests.is_subscribed() {
            return self.drain.ending;
        }
        if !self.drain.last_messages.as_ref().is_some_and(|it| it.has_asked) {
            return Ending::Interrupted;
        }
        simulation::reached("a subscriber gets its last messages");
        self.session.services.departures.count_released();
        Ending::Drained
    }
}
