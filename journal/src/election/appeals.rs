//! Decides when a leader yields because the cells don't get through to it. This module is pure.
//!
//! A cell whose reports or appends get no answer sends an *appeal* to all nodes twice a second. Each follower relays the appeal to the
//! leader. The leader yields to such a follower if the relays go on, and nothing shows that a cell gets through:
//!
//! | the appeals come from | the leader stays if it gets |
//! |---|---|
//! | the writer | the writer's own appeal, an append or a new writer |
//! | a standby | a report of any fit cell, or any cell's own appeal |
//!
//! So a standby that is cut off beside a working writer moves no leader. Neither do slow disks, because the leader gets those appeals too.

use redoubt_types::{BootTime, Epoch, Offset};
use std::collections::BTreeMap;
use std::time::Duration;

/// The leader yields once the relays have gone on for this long.
const YIELD_AFTER: Duration = Duration::from_millis(900);
/// A longer pause between two relays begins a new series.
const RELAY_PAUSE_MAX: Duration = Duration::from_millis(2500);
/// The leader asks the same follower again only after this time, so that the other followers get their turn.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The kind of cell that appeals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Appellant {
    Writer,
    Standby,
}

/// The leader's term, the writer's epoch and the journal's end. Each change shows that the earlier relays are outdated.
pub(crate) type Situation = (u64, Option<Epoch>, Offset);

#[derive(Debug, Default)]
pub(crate) struct Appeals {
    situation: Situation,
    /// The times of the first and the last relay in each series.
    relays: BTreeMap<Appellant, (BootTime, BootTime)>,
    asked_at: BTreeMap<u64, BootTime>,
    /// The follower to which this leader should yield.
    pub(crate) successor: Option<u64>,
    /// Whether this node has yielded, and the writer has not reached it since. No leader moves here of its own accord meanwhile.
    pub(crate) awaits_writer: bool,
}

impl Appeals {
    /// Records that a cell of this kind has got through to this node. The writer's arrival also ends the standbys' series.
    pub(crate) fn record_arrival(&mut self, from: Appellant) {
        self.relays.retain(|kind, _| *kind < from);
    }

    /// Records that `follower` has relayed an appeal to this leader.
    pub(crate) fn record_relay(
        &mut self,
        follower: u64,
        from: Appellant,
        situation: Situation,
        now: BootTime,
    ) {
        if std::mem::replace(&mut self.situation, situation) != situation {
            self.relays.clear();
        }
        let series = self
            .relays
            .get(&from)
            .filter(|(_, last)| now.since(*last) < RELAY_PAUSE_MAX);
        let first = series.map_or(now, |(first, _)| *first);
        self.relays.insert(from, (first, now));
        self.asked_at.retain(|_, at| now.since(*at) < ASK_AGAIN_AFTER);
        if now.since(first) >= YIELD_AFTER
            && self.successor.is_none()
            && !self.asked_at.contains_key(&follower)
        {
            self.asked_at.insert(follower, now);
            self.successor = Some(follower);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Appellant::{Standby, Writer};
    use super::*;

    /// Node 2 relays an appeal twice a second. Returns the ticks at which the leader yields. `meanwhile` returns the journal's end.
    fn yields(from: Appellant, meanwhile: impl Fn(&mut Appeals, u64) -> u64) -> Vec<u64> {
        let mut appeals = Appeals::default();
        let yields = |tick: &u64| {
            let situation = (1, None, Offset::new(meanwhile(&mut appeals, *tick)));
            appeals.record_relay(
                2,
                from,
                situation,
                BootTime::new(Duration::from_millis(500 * tick)),
            );
            appeals.successor.take().is_some()
        };
        (0..30).filter(yields).collect()
    }

    fn beside(arrival: Appellant) -> impl Fn(&mut Appeals, u64) -> u64 {
        move |appeals, _| {
            appeals.record_arrival(arrival);
            0
        }
    }

    #[test]
    fn the_leader_yields_if_only_followers_hear_the_cell() {
        assert_eq!(yields(Standby, |_, _| 0), [2, 22]);
        assert_eq!(yields(Writer, beside(Standby)), [2, 22]);
    }

    #[test]
    fn the_leader_stays_while_a_cell_gets_through() {
        for (from, arrival) in [(Standby, Standby), (Standby, Writer), (Writer, Writer)] {
            assert_eq!(yields(from, beside(arrival)), [0; 0]);
        }
        assert_eq!(yields(Writer, |_, tick| tick), [0; 0]);
    }
}
