//! Tells a tail that follows the leader when to move to another node.

use crate::client::Client;
use crate::confirm::TailConfirmer;
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use std::time::Duration;

/// How often a tail asks which node leads.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How soon a tail moves to the same leader again. That leader may be unable to serve the tail, because its copy is damaged or trimmed.
const RETURN_AFTER: Duration = Duration::from_secs(10);

/// Asks a quorum for the leader, because a leader that is cut off does not know that it was replaced.
pub(super) struct LeaderWatch {
    client: Client,
    confirmer: TailConfirmer,
    /// The leader to which the tail last moved, and the time of that move.
    last_move: Option<(usize, BootTime)>,
}

impl LeaderWatch {
    pub(super) fn new(client: &Client) -> Self {
        LeaderWatch {
            client: client.clone(),
            confirmer: client.tail_confirmer(),
            last_move: None,
        }
    }

    /// Waits until a configured node other than `node` leads, and returns that leader.
    pub(super) async fn other_leader(&mut self, node: usize) -> usize {
        let inner = &self.client.inner;
        // An archive is a single node, and confirms no tail.
        if inner.nodes.len() == 1 {
            return std::future::pending().await;
        }
        loop {
            inner.env.sleep(CHECK_EVERY).await;
            // While no leader is confirmed, the tail stays at its node.
            let _confirmed = self.confirmer.confirm(RPC_DEADLINE).await;
            let leader = self.confirmer.leader();
            let Some(leader) = leader.filter(|leader| *leader != node && *leader < inner.nodes.len()) else {
                continue;
            };
            let now = inner.env.now();
            if self
                .last_move
                .is_none_or(|(to, at)| to != leader || now.since(at) >= RETURN_AFTER)
            {
                self.last_move = Some((leader, now));
                return leader;
            }
        }
    }
}
