//! Defines the states of a world with two standbys, and the steps between them.

use super::config::{Budget, Bug};
use crate::graph::Step;

/// A server's data: its offset, and one bit for each wrong key.
type Data = (u8, u8);
/// Counts the events that a server's `INFO` shows. `None` stands for a server that can't qualify.
type Stamp = Option<u8>;

/// Both standbys can get the same wrong keys. Only an unseen fault, such as a flipped bit, differs between them.
const DIRECT_WRITE: u8 = 1;
const SKIPPED_COMMAND: u8 = 2;
const UNSEEN_FAULT: [u8; 2] = [4, 8];

/// A standby and its replay.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Cell {
    data: Data,
    events: u8,
    has_skipped: bool,
    qualified: Stamp,
    /// Whether the server was qualified when the running compaction first read its stamp.
    was_qualified: bool,
    /// The offset at which the replay holds the server.
    limit: Option<u8>,
    /// The stamp before a full sync, and whether the server has loaded the base.
    reload: Option<(Stamp, bool)>,
    /// The stamp that a result on its way will qualify.
    matched: Option<Stamp>,
}

/// One server's part in a compaction.
#[derive(Clone, Copy, Debug, Default, Hash)]
enum Read {
    #[default]
    NotBegun,
    Inspected(Stamp),
    Forked(Stamp, Data),
    /// The stamp is `None` if it has changed meanwhile.
    Done(Stamp, Data),
    /// The replay has restarted, and never answers.
    Lost,
}

impl Read {
    fn data(self) -> Option<Data> {
        match self {
            Read::Forked(_, data) | Read::Done(_, data) => Some(data),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct World {
    budget: Budget,
    tail: u8,
    base_at: u8,
    cells: [Cell; 2],
    /// The compacting cell, and the reads of both cells.
    compaction: Option<(usize, [Read; 2])>,
    pub(super) is_base_wrong: bool,
}

impl World {
    pub(super) fn new(budget: Budget) -> Self {
        World {
            budget,
            ..World::default()
        }
    }

    pub(super) fn have_caught_up(&self) -> bool {
        self.cells.iter().all(|cell| cell.data.0 == self.tail)
    }

    fn end_compaction(&mut self) {
        self.compaction = None;
        for cell in &mut self.cells {
            (cell.limit, cell.was_qualified) = (None, false);
        }
    }

    fn set_read(&mut self, cell: usize, read: Read) {
        if let Some((_, reads)) = &mut self.compaction {
            reads[cell] = read;
        }
    }
}

/// Collects the steps of one cell.
struct Steps<'a> {
    world: &'a World,
    bug: Option<Bug>,
    me: usize,
    all: &'a mut Vec<Step<World>>,
}

pub(super) fn steps(world: &World, bug: Option<Bug>) -> Vec<Step<World>> {
    let mut all = Vec::new();
    for me in 0..2 {
        let all = &mut all;
        let mut steps = Steps { world, bug, me, all };
        steps.faults();
        steps.replay();
        steps.compaction();
    }
    all
}

impl Steps<'_> {
    fn add(&mut self, description: &'static str, change: impl FnOnce(&mut World)) {
        let mut next = self.world.clone();
        change(&mut next);
        self.all.push(Step {
            actor: self.me,
            description,
            is_external: false,
            next,
        });
    }

    /// Adds a step that uses up a part of the budget.
    fn spend(
        &mut self,
        part: fn(&mut Budget) -> &mut u8,
        description: &'static str,
        change: impl FnOnce(&mut World),
    ) {
        let mut budget = self.world.budget;
        if *part(&mut budget) > 0 {
            self.add(description, |world| {
                *part(&mut world.budget) -= 1;
                change(world);
            });
            self.all
                .last_mut()
                .into_iter()
                .for_each(|step| step.is_external = true);
        }
    }

    fn stamp(&self) -> Stamp {
        let cell = self.world.cells[self.me];
        (!cell.has_skipped || self.bug == Some(Bug::SkippingStandbyQualifies)).then_some(cell.events)
    }

    fn faults(&mut self) {
        let me = self.me;
        if me == 0 {
            self.spend(
                |it| &mut it.writes,
                "sees a write commit",
                |world| world.tail += 1,
            );
        }
        self.spend(
            |it| &mut it.damages,
            "gets a direct write, or evicts a key (!)",
            |world| {
                world.cells[me].data.1 |= DIRECT_WRITE;
                world.cells[me].events += 1;
            },
        );
        self.spend(
            |it| &mut it.damages,
            "skips a command (!)",
            |world| {
                world.cells[me].data.1 |= SKIPPED_COMMAND;
                world.cells[me].has_skipped = true;
            },
        );
        self.spend(
            |it| &mut it.unseen,
            "has an unseen fault (!)",
            |world| {
                world.cells[me].data.1 |= UNSEEN_FAULT[me];
            },
        );
        self.spend(
            |it| &mut it.copies,
            "starts from the other server's RDB (!)",
            |world| {
                let (data, cell) = (world.cells[1 - me].data, &mut world.cells[me]);
                (cell.data, cell.events, cell.has_skipped, cell.limit) = (data, cell.events + 1, false, None);
            },
        );
        self.spend(
            |it| &mut it.restarts,
            "restarts its replay (!)",
            |world| {
                let cell = &mut world.cells[me];
                (cell.qualified, cell.reload, cell.matched) = (None, None, None);
                match world.compaction {
                    Some((compacting, _)) if compacting == me => world.end_compaction(),
                    _ => world.set_read(me, Read::Lost),
                }
            },
        );
    }

    fn replay(&mut self) {
        let (me, cell, stamp, bug) = (self.me, self.world.cells[self.me], self.stamp(), self.bug);
        if cell.data.0 < cell.limit.unwrap_or(self.world.tail) {
            self.add("applies a write", |world| world.cells[me].data.0 += 1);
        }
        match cell.reload {
            None => self.spend(
                |it| &mut it.reloads,
                "begins a full sync",
                |world| {
                    world.cells[me].reload = Some((stamp, false));
                },
            ),
            Some((before, false)) => self.add("loads the base", |world| {
                let cell = &mut world.cells[me];
                (cell.data, cell.limit, cell.reload) = ((world.base_at, 0), None, Some((before, true)));
            }),
            Some((before, true)) => self.add("qualifies by its full sync", |world| {
                let stamp = if bug == Some(Bug::StampAfterReload) {
                    stamp
                } else {
                    before
                };
                (world.cells[me].qualified, world.cells[me].reload) = (stamp, None);
            }),
        }
        if let Some(matched) = cell.matched {
            self.add("qualifies as a witness", |world| {
                let stamp = if bug == Some(Bug::ResultQualifiesLaterStamp) {
                    stamp
                } else {
                    matched
                };
                (world.cells[me].qualified, world.cells[me].matched) = (stamp, None);
            });
        }
    }

    fn compaction(&mut self) {
        let (me, cell, stamp) = (self.me, self.world.cells[self.me], self.stamp());
        let Some((compacting, reads)) = self.world.compaction else {
            return self.spend(
                |it| &mut it.compactions,
                "begins a compaction",
                |world| {
                    world.compaction = Some((me, Default::default()));
                },
            );
        };
        let (is_compacting, limit) = (compacting == me, self.world.cells[compacting].limit);
        if is_compacting && self.bug != Some(Bug::EndlessHold) {
            self.add("gives the compaction up", World::end_compaction);
        }
        let fork = |stamp| {
            move |world: &mut World| {
                world.set_read(me, Read::Forked(stamp, cell.data));
                world.cells[me].limit = None;
            }
        };
        match (reads[me], reads[1 - me].data()) {
            (Read::NotBegun, _) => self.add("reads its stamp", |world| {
                world.set_read(me, Read::Inspected(stamp));
                world.cells[me].was_qualified = cell.qualified == stamp;
                world.cells[me].limit = is_compacting.then_some(world.tail);
            }),
            (Read::Inspected(_), _) if !is_compacting && limit.is_none_or(|limit| cell.data.0 < limit) => {}
            (Read::Inspected(before), _) if !is_compacting => self.add("forks as a witness", fork(before)),
            (Read::Inspected(_), Some((at, _))) if limit.is_some_and(|limit| limit < at) => {
                self.add("feeds its standby up to the witness", |world| {
                    world.cells[me].limit = Some(at)
                });
            }
            (Read::Inspected(before), Some((at, _))) if cell.data.0 >= at => self.add("forks", fork(before)),
            (Read::Forked(before, data), _) => {
                let holds = before == stamp || self.bug == Some(Bug::StampOnlyBeforeFork);
                self.add("reads its stamp again", |world| {
                    world.set_read(me, Read::Done(before.filter(|_| holds), data));
                });
            }
            (Read::Done(stamp, data), _) if is_compacting => {
                if let Read::Done(their_stamp, theirs) = reads[1 - me] {
                    self.decide((stamp, data), (their_stamp, theirs));
                }
            }
            _ => {}
        }
    }

    fn decide(&mut self, (stamp, ours): (Stamp, Data), (their_stamp, theirs): (Stamp, Data)) {
        let (me, cells, bug) = (self.me, self.world.cells, self.bug);
        let is_qualified = |cell: usize, stamp: Stamp| {
            let was_qualified = cells[cell].was_qualified || bug == Some(Bug::QualifiedAfterFork);
            (was_qualified && stamp.is_some() && cells[cell].qualified == stamp)
                || bug == Some(Bug::EveryStandbyQualifies)
        };
        let is_equal = ours == theirs || bug == Some(Bug::NoWitness);
        let is_proven = is_equal && is_qualified(me, stamp);
        let (description, base) = match is_proven {
            true => ("commits its standby's RDB", ours),
            false => ("lets a scratch server decide", (ours.0, 0)),
        };
        self.add(description, |world| {
            world.end_compaction();
            if theirs == base {
                world.cells[1 - me].matched = Some(their_stamp);
            }
            if ours == base {
                world.cells[me].qualified = stamp;
                (world.base_at, world.is_base_wrong) = (base.0.max(world.base_at), base.1 != 0);
            }
        });
    }
}
