//! Decides when a follower has caught up with the journal's tail (H29). Here a *follower* is a Redis server that receives the journal's
//! stream, not a Raft follower.
//!
//! A busy journal's tail keeps moving, so a follower may never be exactly at the tail. The follower therefore gets a goal: a tail that a
//! quorum has confirmed. The follower has caught up if it reaches the goal within [`GOAL_AGE_MAX`]. If the follower takes longer, the
//! current tail becomes its next goal.

use crate::client::Client;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

/// How long a follower may take to reach its goal. This time must exceed one second, because a Redis replica acknowledges its offset only
/// once a second.
const GOAL_AGE_MAX: Duration = Duration::from_secs(2);

/// One follower's progress towards the tail. Create a new one when the follower loses its link.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUp {
    /// A confirmed tail, and when it was requested.
    goal: Option<(Offset, BootTime)>,
    is_done: bool,
}

impl CatchUp {
    /// Whether a follower at offset `held` has caught up, now or earlier. Waits at most `deadline` for a quorum.
    pub async fn check(&mut self, client: &Client, held: Offset, deadline: Duration) -> bool {
        let now = client.inner.env.now();
        match self.goal {
            _ if self.is_done => {}
            Some((tail, _)) if held < tail => {}
            Some((_, requested)) if now.since(requested) <= GOAL_AGE_MAX => self.is_done = true,
            _ => {
                if let Some(journal) = client.describe(deadline).await.ok().filter(|j| j.confirmed) {
                    self.goal = Some((journal.position.tail, now));
                    self.is_done = held >= journal.position.tail;
                }
            }
        }
        self.is_done
    }
}
