//! Waits until the replay has fed the server to the journal's tail, and releases the lease if the replay stalls (H16, H18).

use super::phase::{Feed, HeldEpoch, Phase};
use super::{FEED_STALL_MAX, FeedFailure, INSPECT_EVERY, NO_REPLY_PAUSE, Takeover};
use crate::cell::server_state::{LastWriter, NotPromotable, ServerState};
use crate::session::upstream::remedy::stall_reason;
use crate::takeover::actions::{Action, Moment};
use redoubt_env::planted;
use std::time::Duration;

/// How often to inspect a server at the start of feeding. The interval is short, because the server usually lacks only the bytes that were
/// in flight.
const FAST_INSPECT_EVERY: Duration = Duration::from_millis(5);

/// How long the interval `FAST_INSPECT_EVERY` is used.
const FAST_INSPECT_FOR: Duration = Duration::from_millis(500);

impl Takeover {
    /// Checks a replay that failed earlier, and asks for the lease again if the replay works now.
    pub(super) fn check_replay(&mut self, state: &ServerState, last_writer: &LastWriter) -> Action {
        if let Some(why) = state.why_stream_is_foreign(last_writer) {
            return self.refuse(why);
        }
        let at = (state.replication.offset, state.replication.replid);
        let has_not_moved = matches!(self.feed_failure, Some(FeedFailure::StalledAt(offset, replid)) if (offset, replid) == at);
        if has_not_moved && at != (last_writer.tail, last_writer.lineage.last().replid) {
            let why = stall_reason(&self.replay, at.0);
            // The cell reports itself unfit, so that no handover chooses this cell. The pause is short all the same, because the replay may
            // resume at any moment.
            return self.refuse_for(NO_REPLY_PAUSE, why);
        }
        self.feed_failure = None;
        self.acquire(None)
    }

    pub(super) fn begin_feeding(
        &mut self,
        held: HeldEpoch,
        state: Box<ServerState>,
        moment: Moment,
    ) -> Action {
        let feed = Feed {
            held,
            run_id: state.server.run_id,
            at: None,
            since: moment.now,
        };
        self.check_feed_progress(feed, state, moment)
    }

    /// Checks whether the replica holds exactly the journal's bytes (H16).
    pub(super) fn check_feed_progress(
        &mut self,
        mut feed: Feed,
        state: Box<ServerState>,
        moment: Moment,
    ) -> Action {
        let (held, run_id) = (&feed.held, feed.run_id);
        if state.why_stream_is_foreign(&held.last_writer).is_some() {
            // There are two possible causes. Either the replay feeds the server from another journal, or this epoch is fenced and the
            // server has the next epoch's bytes. The next description of the journal shows the actual cause.
            self.feed_failure = Some(FeedFailure::Foreign);
            let why = format!(
                "the server has data that the journal lacked when this cell got the lease. The server is {state}"
            );
            return self.release(held.grant.epoch, why, false);
        }
        match state.promotable(&held.promotion(run_id)) {
            Ok(()) => match state.not_to_be_promoted(held.last_writer.session.as_ref()) {
                Some(why) => {
                    self.poisoned = Some((run_id, why.clone()));
                    self.release(held.grant.epoch, why, true)
                }
                None => self.record_session(feed.held, state),
            },
            Err(NotPromotable::Changed(why)) => self.start_over(why),
            Err(NotPromotable::Feeding(why)) => {
                let replication = &state.replication;
                let at = Some((replication.link_up, replication.offset, replication.replid));
                if feed.at != at {
                    (feed.at, feed.since) = (at, moment.now);
                }
                self.keep_feeding(feed, why, moment)
            }
        }
    }

    pub(super) fn keep_feeding(&mut self, feed: Feed, why: String, moment: Moment) -> Action {
        if moment.now.since(feed.since) > FEED_STALL_MAX && !planted::on("h18_hung_replay_keeps_the_lease") {
            self.feed_failure = feed
                .at
                .map(|(_, offset, replid)| FeedFailure::StalledAt(offset, replid));
            let why = format!("the replay has not brought the server to the journal's tail: {why}");
            return self.release(feed.held.grant.epoch, why, false);
        }
        let pause = match moment.now.since(feed.since) < FAST_INSPECT_FOR {
            true => FAST_INSPECT_EVERY,
            false => INSPECT_EVERY,
        };
        self.wait_in(Phase::Feeding(feed), pause, why)
    }
}
