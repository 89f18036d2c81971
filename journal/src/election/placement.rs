//! Decides which node should lead a named journal. All nodes compute the same preference, so leaders spread without a coordinator. This
//! module is pure.

use crate::raft::disk_state::Condition;
use crate::raft::types::Membership;
use redoubt_types::BootTime;
use redoubt_types::limits::ELECTION_TIMEOUT_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// The probation: how long a follower must be up to date before it is asked to lead.
const PROBATION: Duration = Duration::from_secs(5);
/// The probation of a follower whose disk was slow or full, or of a follower that was already asked to lead. The longer wait keeps the
/// leadership from moving back and forth between two nodes.
const LONG_PROBATION: Duration = Duration::from_secs(30);

pub(super) fn voters_by_name(membership: &Membership) -> Vec<u64> {
    let mut voters: Vec<u64> = membership.voter_ids().collect();
    voters.sort_by_key(|id| membership.get_node(id).map(|peer| &peer.name));
    voters
}

/// Returns the voters in the order in which they should lead the journal `number`. Journals that have the same first choice differ in their
/// second choice. So if a node fails, its journals spread over the remaining nodes. `spread.rs` corrects this order for a dataset's shards.
pub(super) fn order_by_number(voters_by_name: &[u64], number: u64) -> Vec<u64> {
    let mut voters = voters_by_name.to_vec();
    let count = voters.len() as u64;
    if count > 1 {
        voters.rotate_left((number % count) as usize);
        voters[1..].rotate_left((number / count % (count - 1)) as usize);
    }
    voters
}

/// The earliest time at which each follower may be asked to lead.
#[derive(Debug, Default)]
pub(super) struct Probation(BTreeMap<u64, Follower>);

#[derive(Debug)]
struct Follower {
    responded_at: BootTime,
    eligible_at: BootTime,
}

impl Follower {
    fn is_silent(&self, now: BootTime) -> bool {
        now.since(self.responded_at) >= ELECTION_TIMEOUT_MAX
    }
}

impl Probation {
    /// Records a follower's response to the heartbeat that all named journals share.
    pub(super) fn record_response(
        &mut self,
        id: u64,
        is_up_to_date: bool,
        condition: Condition,
        now: BootTime,
    ) {
        let follower = self.0.entry(id).or_insert(Follower {
            responded_at: now,
            eligible_at: now.plus(PROBATION),
        });
        if condition != Condition::Well {
            follower.eligible_at = now.plus(LONG_PROBATION);
        } else if !is_up_to_date || follower.is_silent(now) {
            follower.eligible_at = follower.eligible_at.max(now.plus(PROBATION));
        }
        follower.responded_at = now;
    }

    /// Whether the follower may be asked to lead now. If so, its next probation begins.
    pub(super) fn take_if_eligible(&mut self, id: u64, now: BootTime) -> bool {
        match self.0.get_mut(&id) {
            Some(follower) if follower.eligible_at <= now && !follower.is_silent(now) => {
                follower.eligible_at = now.plus(LONG_PROBATION);
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Peer;

    #[test]
    fn first_and_second_choices_are_spread_evenly_by_name() {
        let peer = |name: &str| Peer {
            name: name.into(),
            ..Peer::default()
        };
        let nodes = BTreeMap::from([
            (9, peer("a")),
            (1, peer("b")),
            (5, peer("c")),
            (7, peer("learner")),
        ]);
        let membership = Membership::new(vec![[1, 5, 9].into()], nodes).unwrap();
        let orders: Vec<_> = (0..6)
            .map(|number| order_by_number(&voters_by_name(&membership), number))
            .collect();
        assert_eq!(
            orders,
            [[9, 1, 5], [1, 5, 9], [5, 9, 1], [9, 5, 1], [1, 9, 5], [5, 1, 9]]
        );
    }

    #[test]
    fn a_follower_leads_only_after_it_was_well_for_a_while() {
        // Simulates four heartbeats a second, and returns the first heartbeat at which the follower may be asked to lead. The follower
        // answers heartbeats 8 to 12 with `response`.
        let passes = |response: Option<(bool, Condition)>| {
            let mut probation = Probation::default();
            (0..1000).find(|heartbeat| {
                let now = BootTime::new(Duration::from_millis(250 * heartbeat));
                let response = if (8..=12).contains(heartbeat) {
                    response
                } else {
                    Some((true, Condition::Well))
                };
                if let Some((is_up_to_date, condition)) = response {
                    probation.record_response(1, is_up_to_date, condition, now);
                }
                probation.take_if_eligible(1, now)
            })
        };
        assert_eq!(passes(Some((true, Condition::Well))), Some(20));
        assert_eq!(passes(Some((false, Condition::Well))), Some(12 + 20));
        assert_eq!(passes(None), Some(13 + 20));
        assert_eq!(passes(Some((true, Condition::Slow))), Some(12 + 120));
    }
}
