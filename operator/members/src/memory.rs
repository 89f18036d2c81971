//! What an operator remembers from one plan to the next. None of it is stored. Pure.

use crate::file::MembersFile;
use crate::outage::Outages;
use crate::step::{Change, Request, Step, Verb};
use crate::world::{Member, Roster, World};
use crate::{Service, flags};
use std::collections::BTreeSet;
use std::time::Duration;

/// For this long after a restart, what the journal's leader knows may describe the earlier process.
const RESTART_PAUSE: Duration = Duration::from_secs(7);
/// For so many plans, a step that has failed lets others go first. A duration would not do: two steps that fail slowly would use it up
/// for each other.
const POSTPONED_PLANS: u32 = 40;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// The last confirmed roster of the cluster that this operator follows.
    pub(crate) roster: Option<Roster>,
    pub(crate) down: Outages,
    pub(crate) closed: Outages,
    /// What is left of [`RESTART_PAUSE`].
    pub(crate) restart_pause: Duration,
    /// The addresses that were restarted while down, if neither they nor a quorum have answered since.
    pub(crate) unanswered_restarts: BTreeSet<String>,
    /// The steps that have failed, each with the number of plans for which it still waits.
    postponed: Vec<(Step, u32)>,
}

impl Memory {
    /// Remembers the report's roster. If that is another cluster's, it is taken out of the report, so that no rule acts on it.
    pub(crate) fn follow(&mut self, file: Option<&MembersFile>, world: &mut World) {
        let Some(new) = world.report.roster.take() else {
            return;
        };
        let is_alone = world
            .report
            .clusters()
            .all(|(_, cluster)| *cluster == new.cluster);
        let is_ours = match &self.roster {
            Some(old) => old.cluster == new.cluster || (is_alone && has_ended(old, &new, file, world)),
            None => is_alone,
        };
        if is_ours {
            world.report.roster = Some(self.roster.insert(new).clone());
        } else {
            world.report.foreign = Some(new.cluster);
        }
    }

    /// Records the observation for a plan, made `elapsed` after the previous one.
    pub(crate) fn observe(&mut self, file: &MembersFile, world: &World, elapsed: Duration) {
        self.down.count_down(file, world, elapsed);
        self.closed.count_closed(world, elapsed);
        self.restart_pause = self.restart_pause.saturating_sub(elapsed);
        self.unanswered_restarts.retain(|address| {
            world.report.roster.is_none()
                && world.answer(address).is_none()
                && self
                    .down
                    .get(address)
                    .is_none_or(|outage| outage.restarted_at.is_some())
        });
        self.postponed.retain_mut(|(_, plans)| {
            *plans -= 1;
            *plans > 0
        });
    }

    /// Records that a step is being taken. It may be interrupted, and then has no outcome.
    pub(crate) fn attempt(&mut self, service: Service, step: &Step) {
        match &*step.request {
            Request::Host { workload, verb, .. } => {
                if let Some((address, _)) = flags::addresses(service, workload) {
                    self.down.attempt(address, verb);
                    self.closed.attempt(address, verb);
                }
                match verb {
                    Verb::Restart { .. } if service == Service::Journal => self.restart_pause = RESTART_PAUSE,
                    Verb::Found => self.roster = None,
                    _ => {}
                }
            }
            Request::Bootstrap { cluster: None, .. } => self.roster = None,
            Request::Change(Change::Add { address, .. }) => self.down.end(address),
            _ => {}
        }
    }

    /// Records whether a host has accepted a step.
    pub(crate) fn outcome(&mut self, service: Service, step: &Step, is_accepted: bool) {
        self.postponed
            .retain(|(failed, _)| failed.request != step.request);
        if !is_accepted {
            self.postponed.push((step.clone(), POSTPONED_PLANS));
        } else if let Request::Host {
            workload,
            verb: Verb::Restart { .. },
            ..
        } = &*step.request
            && let Some((address, _)) = flags::addresses(service, workload)
        {
            self.unanswered_restarts.insert(address.clone());
        }
    }

    pub(crate) fn is_postponed(&self, step: &Step) -> bool {
        self.postponed
            .iter()
            .any(|(failed, _)| failed.request == step.request)
    }
}

/// Whether `new` was recovered from `old`, or nothing is left of `old`.
///
/// `redoubt recover` keeps the node's id, so the lost nodes still list the survivor. Only its own answer says where it belongs.
fn has_ended(old: &Roster, new: &Roster, file: Option<&MembersFile>, world: &World) -> bool {
    let is_recovered = |member: &Member| {
        let mut answers = world.report.answers.values();
        answers.any(|answer| answer.id == member.peer.id && answer.cluster.as_ref() == Some(&new.cluster))
    };
    let may_return = |voter: &Member| {
        world.answer(&voter.peer.address).is_none()
            && (world.hosts.values().any(|answers| !answers)
                || world
                    .process_of(voter)
                    .is_some_and(|process| process.container.has_data)
                || file.is_none_or(|file| file.entry(voter).is_some_and(|listed| listed.host.is_none())))
    };
    old.members.iter().any(is_recovered) || !old.voters().any(may_return)
}
