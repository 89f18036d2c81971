//! Lists the steps of a mirror. The comparisons repeat those of journal/src/mirror/slots/rules.rs, under the same names.

use super::state::{Budget, Journal, Reading, Record, Role};
use super::{Bug, Steps};

impl Journal {
    fn has_same_slots(&self, source: Reading) -> bool {
        (self.record.slots, self.record.generation) == (source.record.slots, source.record.generation)
    }

    fn transfer_at(&self, source: Reading) -> Option<u8> {
        let is_next = source.record.before == Some((self.record.slots, self.record.generation));
        (is_next || self.record.generation == 0).then_some(source.record.transfer_at)
    }

    fn stream_limit(&self) -> u8 {
        match self.has_same_slots(self.reading) {
            true => self.reading.tail,
            false => self.transfer_at(self.reading).unwrap_or(0),
        }
    }

    /// Returns the record to commit. `later` has the slots of the region's later owners.
    fn next_step(&self, source: Reading, later: u8) -> Option<Record> {
        let unowned = self.record.slots & !source.record.slots & !later;
        match self.transfer_at(source) {
            _ if source.record.revision <= self.copied || source.tail < self.tail => None,
            _ if self.has_same_slots(source) => Some(source.record),
            None => Some(Record::default()),
            Some(at) => (self.tail >= at && unowned == 0).then_some(source.record),
        }
    }
}

impl Steps<'_> {
    pub(super) fn follow(&mut self) {
        let (world, me) = (self.world, self.actor);
        let (own, remote) = (world.journals[me], world.journals[me ^ 1]);
        if world.budget.forces > 0 || world.promoted.is_some() {
            self.add("commits Force", |next| {
                (next.budget, next.promoted) = (Budget::default(), Some(me % 2));
                // No step reads the rank or the partner of a forced journal, so one value stands for all.
                next.journals[me].change_role(Role::Loading, 0);
                next.journals[me ^ 1] = Journal::default();
            });
        }
        if remote.rank > own.rank {
            self.add("commits Follow", |next| {
                next.journals[me].change_role(Role::Mirror, remote.rank);
                next.journals[me].reading = remote.read();
            });
        } else if own.role == Role::Mirror && own.reading != remote.read() {
            self.add("reads its source", |next| {
                next.journals[me].reading = remote.read()
            });
        } else if remote.role == Role::Yielded
            && own.tail == remote.tail
            && own.copied >= remote.record.revision
        {
            self.add("commits Promote", |next| {
                next.journals[me].change_role(Role::Promoted, own.rank + 1)
            });
        }
        if own.role == Role::Mirror {
            self.copy(own);
            self.reset(own);
            self.elect(own);
        }
    }

    fn copy(&mut self, own: Journal) {
        let (world, me) = (self.world, self.actor);
        if own.tail < own.stream_limit() {
            self.add("commits Mirrored", |next| next.journals[me].tail += 1);
        }
        let later = match self.bug {
            Some(Bug::MirrorGivesAtOnce) => u8::MAX,
            _ => world.later_slots(me, false),
        };
        if let Some(held) = own.held_reading {
            self.add("its slots job acts on the held reading", |next| {
                next.journals[me].held_reading = None;
                if let Some(record) = own.next_step(held, later) {
                    next.journals[me].copy_slots(record);
                }
            });
            return;
        }
        if let Some(record) = own.next_step(own.reading, later) {
            self.add("commits Slots", |next| next.journals[me].copy_slots(record));
        }
        if world.budget.stalls > 0 && own.next_step(own.reading, u8::MAX).is_some() {
            self.add("its slots job stalls, and holds its reading (!)", |next| {
                next.budget.stalls -= 1;
                next.journals[me].held_reading = Some(own.reading);
            });
        }
    }

    /// The preparation and the Reset are two entries, so the leader's other jobs may commit between them.
    fn reset(&mut self, own: Journal) {
        let me = self.actor;
        if let Some(at) = own.reset_at.filter(|at| *at > own.tail) {
            self.add("commits Reset", |next| {
                let own = &mut next.journals[me];
                (own.tail, own.reset_at, own.held_reading) = (at, None, None);
            });
        } else if self.world.budget.resets > 0 {
            for at in own.tail + 1..=own.reading.tail {
                let may_keep = own.stream_limit() >= at || self.bug == Some(Bug::ResetKeepsSlots);
                self.add("prepares a Reset at a base (!)", |next| {
                    next.budget.resets -= 1;
                    next.journals[me].reset_at = Some(at);
                    if !may_keep {
                        next.forgotten |= own.record.slots;
                        next.journals[me].copy_slots(Record::default());
                    }
                });
            }
        }
    }

    fn elect(&mut self, own: Journal) {
        let me = self.actor;
        if let Some(reading) = own.follower_reading {
            self.add("the follower leads, with its old reading", |next| {
                next.journals[me].change_role(Role::Mirror, own.rank);
                next.journals[me].reading = reading;
            });
        } else if self.world.budget.elections > 0 {
            self.add("a follower stops reading the source (!)", |next| {
                next.budget.elections -= 1;
                next.journals[me].follower_reading = Some(own.reading);
            });
        }
    }
}
