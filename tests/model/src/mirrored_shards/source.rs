//! Lists the steps of a source: a takeover, writes, moves and Yield.

use super::state::Role;
use super::{Bug, Steps};

impl Steps<'_> {
    pub(super) fn take_over(&mut self) {
        let (world, me, own) = (self.world, self.actor, self.world.journals[self.actor]);
        let is_source = |role| !matches!(role, Role::Mirror | Role::Yielded);
        if own.role == Role::Promoted || self.bug == Some(Bug::ShardServesAtOnce) {
            self.add("disowns superseded slots, and serves", |next| {
                next.journals[me].commit(own.record.slots & !world.later_slots(me, true), 0);
                next.journals[me].role = Role::Serving;
            });
        } else if world.live_journals().all(|(_, it)| is_source(it.role)) {
            self.add("commits Loaded", |next| next.journals[me].role = Role::Promoted);
        }
    }

    pub(super) fn serve(&mut self) {
        let (world, me, own) = (self.world, self.actor, self.world.journals[self.actor]);
        let may_move = |index: usize| {
            let (source, mirror) = (&world.journals[index], &world.journals[index ^ 1]);
            let is_copied =
                mirror.copied >= source.record.revision || self.bug == Some(Bug::MoveIgnoresMirrors);
            world.budget.moves > 0 && source.role == Role::Serving && !world.is_moving(index) && is_copied
        };
        let region = (me % 2..world.journals.len()).step_by(2);
        let targets = Vec::from_iter(region.filter(|it| *it != me && may_move(me) && may_move(*it)));
        for slot in (0..world.latest.len()).filter(|slot| own.serves(*slot)) {
            if world.budget.writes > 0 {
                self.add("commits a client's write", |next| {
                    next.budget.writes -= 1;
                    next.latest[slot] += 1;
                    next.append(me, slot, next.latest[slot]);
                });
            }
            for &target in &targets {
                self.add("commits Open, and its target Accept", |next| {
                    next.budget.moves -= 1;
                    next.journals[me].outgoing = Some((target, slot));
                    next.journals[target].incoming = Some(me);
                    next.journals[me].record.revision += 1;
                    next.journals[target].record.revision += 1;
                });
            }
        }
        if let Some((target, slot)) = own.outgoing {
            self.continue_move(target, slot);
        } else if world.budget.switches > 0 && !world.is_moving(me) && world.journals[me ^ 1].rank == own.rank
        {
            self.add("commits Yield", |next| {
                next.budget.switches -= 1;
                next.journals[me].change_role(Role::Yielded, own.rank + 1);
            });
        }
    }

    fn continue_move(&mut self, target: usize, slot: usize) {
        let (world, me, own) = (self.world, self.actor, self.world.journals[self.actor]);
        let (version, bit) = (world.keys(me)[slot], 1 << slot);
        if own.serves(slot) && world.keys(target)[slot] != version {
            self.add("copies the key", |next| next.append(target, slot, version));
        } else if own.serves(slot) {
            let rest = own.record.slots & !bit;
            self.add("commits Give", |next| next.journals[me].commit(rest, 0));
        } else if world.journals[target].incoming == Some(me) {
            self.add("its target commits Take", |next| {
                let target = &mut next.journals[target];
                target.commit(target.record.slots | bit, own.record.generation + 1);
                (target.incoming, target.record.taken[slot]) = (None, world.latest[slot]);
            });
        } else if version == 0 {
            self.add("commits Close", |next| {
                next.journals[me].outgoing = None;
                next.journals[me].record.revision += 1;
            });
        } else if world.later_slots(me, true) & bit != 0 {
            self.add("deletes the key", |next| next.append(me, slot, 0));
        }
    }
}
