//! Decides which voter should lead because it is nearer to the serving cell. This module is pure.

use super::placement::Probation;
use crate::raft::disk_state::Condition;
use redoubt_types::{BootTime, Zone};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Where a node or a cell runs.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) zone: Option<Zone>,
    /// The host in its address. Empty if it is unknown.
    pub(crate) host: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameHost,
    SameZone,
    Far,
}

impl Location {
    fn distance_to(&self, other: &Location) -> Distance {
        match (&self.zone, &other.zone) {
            (Some(own), Some(other)) if own != other => Distance::Far,
            _ if !self.host.is_empty() && self.host == other.host => Distance::SameHost,
            (Some(_), Some(_)) => Distance::SameZone,
            _ => Distance::Far,
        }
    }
}

/// A voter other than the leader.
pub(crate) struct Voter {
    pub(crate) id: u64,
    pub(crate) location: Location,
    pub(crate) is_up_to_date: bool,
    /// The condition of its disk, or `None` if the voter is silent.
    pub(crate) condition: Option<Condition>,
}

/// The state from which a leader chooses a nearer voter.
#[derive(Debug, Default)]
pub(crate) struct Nearness {
    probation: Probation,
    /// The cell that served last.
    cell: Option<Location>,
    /// The voters to which the rule that spreads named journals must not move the leadership. It would undo this module's choice.
    pub(super) excluded: BTreeSet<u64>,
}

impl Nearness {
    /// Records that this node does not lead. The probations remain, so a voter that failed to take over is not asked again soon.
    pub(crate) fn forget_cell(&mut self) {
        self.cell = None;
        self.excluded.clear();
    }

    /// Returns the voter that should lead instead of `leader`. `serving` is `None` during a takeover, which restarts every probation.
    pub(crate) fn choose(
        &mut self,
        serving: Option<Location>,
        leader: &Location,
        voters: &[Voter],
        now: BootTime,
    ) -> Option<u64> {
        let is_serving = serving.is_some();
        self.cell = serving.or(self.cell.take());
        let cell = self.cell.as_ref()?;
        let own = cell.distance_to(leader);
        let is_uneven = voters
            .iter()
            .any(|voter| cell.distance_to(&voter.location) != own);
        let mut nearer = Vec::new();
        self.excluded.clear();
        for voter in voters {
            if let Some(condition) = voter.condition {
                self.probation
                    .record_response(voter.id, voter.is_up_to_date && is_serving, condition, now);
            }
            let distance = cell.distance_to(&voter.location);
            let order = distance.cmp(&own);
            if order != Ordering::Equal || (is_uneven && !is_serving) {
                self.excluded.insert(voter.id);
            }
            // A voter without a zone takes no part in the placement, and might hand the leadership back.
            let can_lead = voter.condition.is_some() && voter.location.zone.is_some();
            if order == Ordering::Less && is_serving && can_lead {
                nearer.push((distance, voter.id));
            }
        }
        nearer.sort_unstable();
        nearer
            .into_iter()
            .map(|(_, id)| id)
            .find(|id| self.probation.take_if_eligible(*id, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(zone: &str, host: &str) -> Location {
        Location {
            zone: Zone::parse(zone).ok(),
            host: host.to_owned(),
        }
    }

    #[test]
    fn different_zones_are_far_even_on_one_host() {
        let cell = at("a", "h");
        assert_eq!(cell.distance_to(&at("b", "h")), Distance::Far);
        assert_eq!(cell.distance_to(&at("", "h")), Distance::SameHost);
        assert_eq!(cell.distance_to(&at("a", "i")), Distance::SameZone);
        assert_eq!(at("", "").distance_to(&at("", "")), Distance::Far);
    }

    #[test]
    fn a_nearer_voter_leads_once_it_is_well_and_the_cell_serves() {
        // Returns the tick of the first transfer. There are two ticks a second, and the cell does not serve before tick `serves_from`.
        let first = |zone, condition, serves_from| {
            let mut nearness = Nearness::default();
            let voters = [Voter {
                id: 2,
                location: at(zone, "h"),
                is_up_to_date: true,
                condition,
            }];
            (0..200).find(|tick| {
                let now = BootTime::new(Duration::from_millis(500 * tick));
                let serving = (*tick >= serves_from).then(|| at("a", "h"));
                nearness.choose(serving, &at("b", "h"), &voters, now).is_some()
            })
        };
        assert_eq!(first("a", Some(Condition::Well), 0), Some(10));
        assert_eq!(first("a", Some(Condition::Well), 30), Some(40));
        assert_eq!(first("c", Some(Condition::Well), 0), None);
        assert_eq!(first("a", Some(Condition::Slow), 0), None);
        assert_eq!(first("a", None, 0), None);
        assert_eq!(first("", Some(Condition::Well), 0), None);
    }

    #[test]
    fn a_voter_that_did_not_take_over_is_asked_again_only_after_the_long_probation() {
        let mut nearness = Nearness::default();
        let voters = [Voter {
            id: 2,
            location: at("a", "i"),
            is_up_to_date: true,
            condition: Some(Condition::Well),
        }];
        let transfers = (0..100).filter(|tick| {
            let now = BootTime::new(Duration::from_millis(500 * tick));
            let chosen = nearness.choose(Some(at("a", "h")), &at("b", "j"), &voters, now);
            chosen.inspect(|_| nearness.forget_cell()).is_some()
        });
        assert_eq!(Vec::from_iter(transfers), [10, 70]);
    }
}
