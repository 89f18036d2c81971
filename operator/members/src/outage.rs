//! How long each member has been down, or has kept a named journal closed. Pure.
//!
//! An outage pauses while it can't be observed. It ends only when an observation shows that it is over.

use crate::file::MembersFile;
use crate::step::Verb;
use crate::world::{Health, World};
use std::collections::BTreeMap;
use std::time::Duration;

/// Outages of one kind, by peer address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages(BTreeMap<String, Outage>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Outage {
    lasted: Duration,
    /// The part of `lasted` in which the others had a quorum. After a long power cut, the last member to start is not replaced.
    pub(crate) with_quorum: Duration,
    /// The value of `lasted` at the latest restart.
    pub(crate) restarted_at: Option<Duration>,
    host: Option<String>,
    /// See [`Outages::notice_restarts`].
    incarnation: Option<String>,
    is_paused: bool,
}

impl Outages {
    /// The outage, if the last observation confirmed it.
    pub(crate) fn get(&self, address: &str) -> Option<&Outage> {
        self.0.get(address).filter(|outage| !outage.is_paused)
    }

    /// Counts `elapsed` for the members and processes that are down while their host answers.
    pub(crate) fn count_down(&mut self, file: &MembersFile, world: &World, elapsed: Duration) {
        let is_down = |address: &str| match world.member_at(address) {
            // It works for another cluster, and no restart changes that.
            Some(_) if world.is_foreign(address) => false,
            Some(member) => world.health(member) == Health::Down,
            None => world.answer(address).is_none(),
        };
        let members = file
            .members
            .iter()
            .filter(|listed| world.member_at(&listed.address).is_some())
            .filter_map(|listed| Some((&listed.address, world.reachable_host(listed)?)));
        let processes = world.processes.iter().map(|p| (&p.address, &p.host));
        let down = processes.chain(members).filter(|(address, _)| is_down(address));
        self.count(
            world,
            elapsed,
            down.map(|(address, host)| (address, Some(host))).collect(),
            |address, outage| {
                (outage.host.as_ref().and_then(|host| world.hosts.get(host)) == Some(&false)
                    && is_down(address))
                    || (world.report.roster.is_none() && !outage.with_quorum.is_zero())
            },
        );
    }

    /// Counts `elapsed` for the journal nodes that have a closed copy.
    pub(crate) fn count_closed(&mut self, world: &World, elapsed: Duration) {
        let roster = world.report.roster.as_ref();
        let closed = roster
            .into_iter()
            .flat_map(|roster| roster.voters())
            .filter(|voter| !voter.closed.is_empty())
            .map(|voter| (&voter.peer.address, None));
        self.count(world, elapsed, closed.collect(), |address, _| {
            roster.is_none_or(|roster| roster.at(address).is_some() && !roster.unfinished.is_empty())
        });
    }

    /// Counts each new incarnation as a restart, whoever has caused it. Returns whether there was one.
    pub(crate) fn notice_restarts(&mut self, world: &World) -> bool {
        let mut is_any = false;
        for process in world.processes.iter().filter(|process| process.is_running()) {
            let new = &process.container.incarnation;
            if let Some(outage) = self.0.get_mut(&process.address)
                && outage
                    .incarnation
                    .replace(new.clone())
                    .is_some_and(|old| old != *new)
            {
                (outage.restarted_at, is_any) = (Some(outage.lasted), true);
            }
        }
        is_any
    }

    /// `confirmed` maps addresses to hosts. Any other outage pauses if it `may_last`, and else ends.
    fn count(
        &mut self,
        world: &World,
        elapsed: Duration,
        confirmed: BTreeMap<&String, Option<&String>>,
        may_last: impl Fn(&str, &Outage) -> bool,
    ) {
        self.0.retain(|address, outage| {
            outage.is_paused = !confirmed.contains_key(address);
            if outage.is_paused {
                return may_last(address, outage);
            }
            outage.lasted += elapsed;
            if world.report.roster.is_some() {
                outage.with_quorum += elapsed;
            }
            true
        });
        for (address, host) in confirmed {
            self.0.entry(address.clone()).or_default().host = host.cloned();
        }
    }

    /// Records that a host is asked to act on the process at `address`.
    pub(crate) fn attempt(&mut self, address: &str, verb: &Verb) {
        let Some(outage) = self.0.get_mut(address) else {
            return;
        };
        match verb {
            Verb::Revive | Verb::Restart { .. } => outage.restarted_at = Some(outage.lasted),
            // New settings put off the replacement, but not the restart that applies them.
            Verb::Configure if outage.restarted_at.is_some() => outage.with_quorum = Duration::ZERO,
            Verb::Found | Verb::Start | Verb::Configure => self.end(address),
            Verb::Seal | Verb::Discard => {}
        }
    }

    pub(crate) fn end(&mut self, address: &str) {
        self.0.remove(address);
    }
}

impl Outage {
    /// Restarts come after 1, 3, 7, … times `hung_after`, so a member that is only slow to start gets the time that it needs.
    pub(crate) fn is_restart_due(&self, hung_after: Duration) -> bool {
        self.lasted >= hung_after.saturating_add(2 * self.restarted_at.unwrap_or_default())
    }

    /// Whether it has gone on for `duration` after a restart.
    pub(crate) fn has_outlasted_restart(&self, duration: Duration) -> bool {
        self.restarted_at.is_some_and(|at| self.lasted - at >= duration)
    }
}
