//! How long each member has been down. Pure.
//!
//! This is the planner's only memory. An operator that loses it repairs later, never sooner.

use crate::file::MembersFile;
use crate::step::{Change, Request, Step, Verb};
use crate::world::{Health, World};
use crate::{Service, flags};
use std::collections::BTreeMap;
use std::time::Duration;

/// The current outages, by peer address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages(BTreeMap<String, Outage>);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outage {
    pub(crate) lasted: Duration,
    /// The part of `lasted` in which the others had a quorum. After a long power cut, the last member to start is not replaced.
    pub(crate) with_quorum: Duration,
    /// The value of `lasted` at the latest restart.
    pub(crate) restarted_at: Option<Duration>,
}

impl Outages {
    pub(crate) fn get(&self, address: &str) -> Option<&Outage> {
        self.0.get(address)
    }

    /// Records an observation, made `elapsed` after the previous one. Time counts only while the member's host answers.
    pub(crate) fn observe(&mut self, file: &MembersFile, world: &World, elapsed: Duration) {
        let roster = world.report.roster.as_ref();
        let member_at = |address: &str| roster.and_then(|roster| roster.at(address));
        let is_down = |address: &&String| match member_at(address) {
            Some(member) => world.health(member) == Health::Down,
            None => world.answer(address).is_none(),
        };
        let listed = file
            .members
            .iter()
            .filter(|listed| world.reachable_host(listed).is_some());
        let members = listed
            .map(|listed| &listed.address)
            .filter(|address| member_at(address).is_some());
        let watched = world
            .processes
            .iter()
            .map(|process| &process.address)
            .chain(members);
        let continued = watched.filter(is_down).map(|address| {
            let outage = self.get(address).map(|outage| Outage {
                lasted: outage.lasted + elapsed,
                with_quorum: outage.with_quorum + roster.map_or(Duration::ZERO, |_| elapsed),
                ..*outage
            });
            (address.clone(), outage.unwrap_or_default())
        });
        self.0 = continued.collect();
    }

    /// Records that a step is being taken.
    pub(crate) fn attempt(&mut self, service: Service, step: &Step) {
        match &*step.request {
            Request::Host { workload, verb, .. } => {
                let Some((address, _)) = flags::addresses(service, workload) else {
                    return;
                };
                match (verb, self.0.get_mut(address)) {
                    (Verb::Revive | Verb::Restart { .. }, Some(outage)) => {
                        outage.restarted_at = Some(outage.lasted)
                    }
                    (Verb::Found | Verb::Start | Verb::Configure, _) => drop(self.0.remove(address)),
                    _ => {}
                }
            }
            Request::Change(Change::Add { address, .. }) => drop(self.0.remove(address)),
            _ => {}
        }
    }
}

impl Outage {
    /// Restarts come after 1, 3, 7, … times `hung_after`, so a member that is only slow to start gets the time that it needs.
    pub(crate) fn is_restart_due(&self, hung_after: Duration) -> bool {
        self.lasted >= hung_after.saturating_add(2 * self.restarted_at.unwrap_or_default())
    }
}
