//! Lists the steps from a state. This file has the steps of journals, clients, administrators and takeovers.

use super::config::Bug;
use super::records::{Record, Records, Request};
use super::state::{Effect, Listing, Master, Stage, World};
use crate::graph::Step;

/// Collects the steps that concern one master.
pub(super) struct Steps<'a> {
    pub(super) world: &'a World,
    pub(super) at: usize,
    pub(super) master: &'a Master,
    pub(super) records: &'a mut Records,
    pub(super) bug: Option<Bug>,
    is_external: bool,
    found: &'a mut Vec<Step<World>>,
}

pub(super) fn steps(world: &World, bug: Option<Bug>, records: &mut Records) -> Vec<Step<World>> {
    let mut found = Vec::new();
    for (at, master) in world.masters.iter().enumerate() {
        let mut steps = Steps {
            world,
            at,
            master,
            records,
            bug,
            is_external: false,
            found: &mut found,
        };
        steps.session();
        if master.has_begun {
            steps.source();
            steps.target();
        }
        if world.is_current(at) {
            steps.journal();
            steps.is_external = true;
            steps.clients();
            steps.administrator();
            steps.faults();
        }
    }
    found
}

impl Steps<'_> {
    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Adds a step. The caller changes the returned state.
    pub(super) fn step(&mut self, description: &'static str) -> &mut World {
        let index = self.found.len();
        self.found.push(Step {
            actor: self.at,
            description,
            is_external: self.is_external,
            next: self.world.clone(),
        });
        &mut self.found[index].next
    }

    /// Adds a step that changes only the master.
    pub(super) fn local_step(&mut self, description: &'static str) -> &mut Master {
        let at = self.at;
        &mut self.step(description).masters[at]
    }

    pub(super) fn send(&mut self, description: &'static str, request: Request) -> &mut Master {
        let (at, next) = (self.at, self.step(description));
        next.send(at, request);
        &mut next.masters[at]
    }

    fn commit(&mut self, description: &'static str, request: Request) -> Option<&mut World> {
        let record = self
            .records
            .changed(self.world.journals[self.at].record, request)?;
        let (at, next) = (self.at, self.step(description));
        next.journals[at].record = record;
        next.journals[at].requests.clear();
        Some(next)
    }

    fn session(&mut self) {
        let master = self.master;
        let record = self.world.journals[usize::from(master.shard)].record;
        // A master ignores the records of its successors.
        let is_own = record.epoch <= master.epoch || self.has(Bug::FormerSourceLinks);
        if record != master.record && is_own {
            self.read_record(record);
        }
        if let Some(copy) = master.late_copy {
            let next = self.local_step("its server executes a late copy");
            next.late_copy = None;
            next.execute(Effect::Copy, copy);
        }
        if let (Some(request), []) = (master.decision, &master.uncommitted[..]) {
            self.send("sends its decision", request);
        }
        if master.has_begun {
            return;
        }
        if master.record.epoch != master.epoch {
            self.send("sends Begin", Request::Begin { epoch: master.epoch });
            return;
        }
        let has_slot = match self.bug {
            Some(Bug::MasterTrustsTheMap) => self.records.history(record).iter().any(|old| old.owns),
            Some(Bug::ResumesWithOldSlots) => master.server_has_slot,
            _ => master.record.owns,
        };
        let late_copy = master.late_copy.filter(|_| self.has(Bug::KeepsOldConnections));
        let next = self.local_step("closes old connections, sets its server's slots, and serves");
        (next.has_begun, next.server_has_slot, next.late_copy) = (true, has_slot, late_copy);
    }

    fn read_record(&mut self, record: Record) {
        let next = self.local_step("reads its record");
        let has_export_ended = next
            .export
            .take_if(|export| Some(export.open) != record.open)
            .is_some();
        if next.has_begun && record.owns && (has_export_ended || !next.record.owns) {
            next.server_has_slot = true;
        }
        (next.record, next.decision) = (record, None);
    }

    fn journal(&mut self) {
        for request in &self.world.journals[self.at].requests {
            let description = match request {
                Request::Begin { .. } => "its journal commits Begin",
                Request::Accept(_) => "its journal commits Accept",
                Request::Give => "its journal commits Give",
                Request::Drop => "its journal commits Drop",
                Request::Take { .. } => "its journal commits Take",
                Request::Abandon => "its journal commits Abandon",
                Request::Close => "its journal commits Close",
                Request::Create { .. } | Request::Open { .. } => unreachable!("a master sent {request:?}"),
            };
            self.commit(description, *request);
        }
        if !self.master.uncommitted.is_empty() {
            self.commit_effect();
        }
    }

    /// The proxy sees an effect in its stream at the latest possible time, which is the commit.
    fn commit_effect(&mut self) {
        let (at, bug, next) = (self.at, self.bug, self.step("its journal commits an effect"));
        let master = &mut next.masters[at];
        let (effect, value) = master.uncommitted.remove(0);
        next.journals[at].value = value;
        if !matches!(effect, Effect::Copy | Effect::Flush { had_slot: false }) {
            next.acknowledged = value;
            next.committed_writes |= value.map_or(0, |write| 1 << write);
        }
        match (effect, master.export.as_mut().filter(|export| export.is_noting)) {
            (Effect::Write, Some(export)) => export.must_copy = true,
            (Effect::UnknownKeys, Some(export)) => export.listing = Listing::Outdated,
            (Effect::Flush { .. }, Some(_)) if bug != Some(Bug::SourceIgnoresFlush) => master.end_export(),
            (Effect::Flush { .. }, None) if bug != Some(Bug::TargetIgnoresFlush) => {
                master
                    .link
                    .take_if(|link| matches!(link.stage, Stage::Copying | Stage::Confirming));
            }
            _ => {}
        }
    }

    fn clients(&mut self) {
        let (at, world, master) = (self.at, self.world, self.master);
        if !master.has_begun {
            return;
        }
        let had_slot = master.server_has_slot;
        if had_slot && world.budget.writes > 0 {
            for (description, effect, value) in [
                ("a client sets the key", Effect::Write, Some(world.budget.writes)),
                ("a client deletes the key", Effect::Write, None),
                (
                    "a client deletes the key with an unknown command",
                    Effect::UnknownKeys,
                    None,
                ),
            ] {
                let next = self.step(description);
                next.budget.writes -= 1;
                next.masters[at].execute(effect, value);
            }
        }
        if world.budget.flushes > 0 {
            let next = self.step("a client flushes the shard");
            next.budget.flushes -= 1;
            next.may_be_flushed |= world.serving().next().is_none();
            next.masters[at].execute(Effect::Flush { had_slot }, None);
        }
        // No other read changes the state. The invariants check the result of a read in every state.
        if had_slot && world.may_be_flushed && master.uncommitted.is_empty() {
            let next = self.step("a client reads the key");
            (next.acknowledged, next.may_be_flushed) = (master.value, false);
        }
    }

    fn administrator(&mut self) {
        let budget = self.world.budget;
        for target in 0..self.world.journals.len() as u8 {
            if budget.moves > 0
                && target != self.master.shard
                && let Some(next) = self.commit("an administrator commits Open", Request::Open { target })
            {
                next.budget.moves -= 1;
            }
        }
        if budget.cancels > 0
            && let Some(next) = self.commit("an administrator commits Drop", Request::Drop)
        {
            next.budget.cancels -= 1;
        }
    }

    fn faults(&mut self) {
        let (at, world, old) = (self.at, self.world, self.master);
        let successor = Master {
            shard: old.shard,
            epoch: old.epoch + 1,
            record: world.journals[at].record,
            ..Master::default()
        };
        if world.budget.takeovers > 0 {
            let next = self.step("another cell takes over, and this master goes on (!)");
            next.budget.takeovers -= 1;
            next.journals[at].requests.clear();
            // A promoted server has all slots.
            next.masters[at] = Master {
                server_has_slot: true,
                value: world.journals[at].value,
                ..successor.clone()
            };
            next.masters.extend(old.has_begun.then(|| old.clone()));
        }
        if world.budget.restarts > 0 {
            let next = self.step("the proxy restarts, and resumes its server (!)");
            next.budget.restarts -= 1;
            next.journals[at].requests.clear();
            next.masters[at] = Master {
                server_has_slot: old.server_has_slot,
                value: old.value,
                uncommitted: old.uncommitted.clone(),
                late_copy: old.link.and_then(|link| link.copy).or(old.late_copy),
                ..successor
            };
        }
    }
}
