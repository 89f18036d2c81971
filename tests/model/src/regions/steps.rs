//! Lists the steps from a state of a world with two regions.

use super::config::Bug;
use super::state::{Append, Reading, Region, Reset, Role, World, bits};
use crate::graph::Step;

/// Collects the steps of one region.
struct Steps<'a> {
    world: &'a World,
    at: usize,
    own: &'a Region,
    remote: &'a Region,
    bug: Option<Bug>,
    is_external: bool,
    found: &'a mut Vec<Step<World>>,
}

pub(super) fn steps(world: &World, bug: Option<Bug>) -> Vec<Step<World>> {
    let mut found = Vec::new();
    for (at, own) in world.regions.iter().enumerate() {
        let mut steps = Steps {
            world,
            at,
            own,
            remote: &world.regions[1 - at],
            bug,
            is_external: false,
            found: &mut found,
        };
        steps.cells();
        steps.copier();
        // A fenced journal waits for its administrator, so progress may depend on a rejoin.
        steps.rejoin();
        steps.is_external = true;
        steps.client();
        steps.administrator();
        steps.faults();
    }
    found
}

impl Steps<'_> {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Adds a step. The caller changes the returned state.
    fn step(&mut self, description: &'static str) -> &mut World {
        let index = self.found.len();
        self.found.push(Step {
            actor: self.at,
            description,
            is_external: self.is_external,
            next: self.world.clone(),
        });
        &mut self.found[index].next
    }

    /// Adds a step that changes only this region.
    fn local_step(&mut self, description: &'static str) -> &mut Region {
        let at = self.at;
        &mut self.step(description).regions[at]
    }

    fn cells(&mut self) {
        let (at, own, role) = (self.at, self.own, self.own.record.role);
        if own.has_lease {
            self.local_step("the lease ends").has_lease = false;
        } else if role == Role::Source {
            let next = self.local_step("a cell gets an epoch");
            next.end_epoch();
            next.has_lease = true;
        }
        let Some(append) = own.append else { return };
        self.local_step("an append is lost").append = None;
        let admits = match role {
            Role::Source => append.is_current,
            Role::Yielded => false,
            Role::Mirror => self.has(Bug::MirrorAdmitsAppends),
            Role::Fenced => self.has(Bug::FenceKeepsWriter),
        };
        if admits && append.offset == own.stream.len() {
            let next = self.step("commits an append");
            next.acknowledged |= u8::from(role != Role::Mirror) << append.write;
            next.regions[at].stream.push(append.write);
            next.regions[at].append = None;
        }
    }

    /// A journal reads the remote journal in every role. Admission decides about each entry with the record that it has at that time.
    fn copier(&mut self) {
        let (own, remote) = (self.own, self.remote);
        if remote.record.leads() && remote.record.rank >= own.record.rank {
            self.local_step("reads the remote journal").reading = Some(Reading {
                record: remote.record,
                stream: remote.stream,
            });
        }
        for reading in [own.reading, own.stalled_reading].into_iter().flatten() {
            self.act_on(reading);
        }
    }

    fn act_on(&mut self, Reading { record, stream }: Reading) {
        let own = self.own;
        let (role, is_prefix) = (own.record.role, stream.starts_with(&own.stream));
        if record.rank > own.record.rank {
            let may_follow = is_prefix || self.has(Bug::FollowsWithoutComparing);
            match role {
                Role::Source if record.role == Role::Yielded && self.has(Bug::IgnoresYieldedRemote) => {}
                Role::Mirror | Role::Yielded if may_follow => {
                    self.local_step("commits Follow")
                        .change(Role::Mirror, record.rank);
                }
                _ => self.local_step("commits Fence").change(Role::Fenced, record.rank),
            }
        }
        let is_followed = record.rank == own.record.rank;
        if role != Role::Mirror || !is_prefix {
            return;
        }
        let next_write = stream.get(own.stream.len());
        if let Some(write) = next_write.filter(|_| is_followed || self.has(Bug::CopyNamesNoRank)) {
            self.local_step("commits Mirrored").stream.push(*write);
        }
        if is_followed
            && record.role == Role::Yielded
            && (next_write.is_none() || self.has(Bug::PromotesEarly))
        {
            self.local_step("commits Promote")
                .change(Role::Source, record.rank + 1);
        }
    }

    fn rejoin(&mut self) {
        let (at, own, remote) = (self.at, self.own, self.remote);
        let may_join = match remote.record.role {
            Role::Yielded if self.has(Bug::RejoinNeedsASource) => false,
            _ => remote.record.leads() && remote.record.rank >= own.record.rank,
        };
        if own.record.role == Role::Fenced && may_join {
            let pairs = own.stream.iter().zip(remote.stream.iter());
            let fork = pairs.take_while(|(own, remote)| own == remote).count();
            let unmirrored = if self.has(Bug::ResetsByItself) {
                0
            } else {
                bits(&own.stream[fork..])
            };
            // The journal may have no base at the fork. It then copies the stream before the fork again.
            for kept in [0, fork] {
                let next = self.step("a rejoin saves the writes after the fork");
                next.saved |= unmirrored;
                next.regions[at].reset = Some(Reset {
                    seen: own.record,
                    rank: remote.record.rank,
                    kept,
                });
            }
        }
        let Some(reset) = own.reset else { return };
        if reset.seen == own.record || (own.record.role == Role::Fenced && self.has(Bug::ResetNamesNoRecord))
        {
            let next = self.local_step("commits Reset");
            next.stream.truncate(reset.kept);
            next.change(Role::Mirror, reset.rank.max(own.record.rank));
            next.reset = None;
        }
    }

    fn client(&mut self) {
        let (at, own) = (self.at, self.own);
        if self.world.budget.writes > 0 && own.has_lease && own.append.is_none() {
            let next = self.step("a client writes");
            next.budget.writes -= 1;
            next.regions[at].append = Some(Append {
                write: next.budget.writes,
                offset: own.stream.len(),
                is_current: own.record.role == Role::Source,
            });
        }
    }

    fn faults(&mut self) {
        let at = self.at;
        if self.world.budget.stalls > 0 && self.own.reading.is_some() {
            let next = self.step("a copier stalls");
            next.budget.stalls -= 1;
            next.regions[at].stalled_reading = next.regions[at].reading.take();
        }
    }

    /// The commands' own checks may be outdated when their entries commit. So only the rules of admission apply here.
    fn administrator(&mut self) {
        let (at, own, budget) = (self.at, self.own, self.world.budget);
        let (is_source, rank) = (own.record.role == Role::Source, own.record.rank);
        if budget.switches > 0 && is_source && (!own.has_lease || self.has(Bug::YieldsUnderLease)) {
            let next = self.step("commits Yield");
            next.budget.switches -= 1;
            next.regions[at].change(Role::Yielded, rank + 1);
        }
        if budget.forces > 0 && !is_source {
            let period = if self.has(Bug::ForcesAnyRank) { 2 } else { 4 };
            let own_ranks = (1 + 2 * at as u8) % period;
            let new_rank = rank + 1 + (period + own_ranks - (rank + 1) % period) % period;
            let next = self.step("commits Force");
            (next.budget.forces, next.was_forced) = (budget.forces - 1, true);
            next.regions[at].change(Role::Source, new_rank);
        }
    }
}
