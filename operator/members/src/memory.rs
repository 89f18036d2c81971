//! Holds the state that an operator keeps from one plan to the next. None of it is persisted. This module is pure.

use crate::file::MembersFile;
use crate::outage::Outages;
use crate::step::{Change, Request, Step, Verb};
use crate::world::{Member, Roster, World};
use crate::{Service, flags};
use std::collections::BTreeMap;
use std::time::Duration;

/// For this long after a node's restart, the journal's leader may still report the state of the old process.
const RESTART_PAUSE: Duration = Duration::from_secs(7);
/// After a step fails, other steps go first for this many plans. A duration would not work: if two steps both fail slowly, the delay of
/// each step would expire while the other step runs.
const POSTPONED_PLANS: u32 = 40;

#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// The latest confirmed roster (list of members) of the cluster that this operator manages.
    pub(crate) roster: Option<Roster>,
    pub(crate) down: Outages,
    pub(crate) closed: Outages,
    /// The remaining part of [`RESTART_PAUSE`].
    pub(crate) restart_pause: Duration,
    /// A restart that tests whether silent members hang or are only unreachable. It holds the address of the process that was restarted
    /// while it was down, and the time since then. The trial ends when that process or a quorum responds, or after `replace-after`.
    pub(crate) trial: Option<(String, Duration)>,
    /// The steps that have failed, each with the number of plans for which it still waits.
    postponed: Vec<(Step, u32)>,
}

impl Memory {
    /// Remembers the report's roster. A roster of another cluster is instead removed from the report, so that no rule acts on it.
    pub(crate) fn follow(&mut self, file: Option<&MembersFile>, world: &mut World) {
        if let Some(recovered) = self.roster.as_ref().and_then(|old| recovered(old, world)) {
            self.roster = Some(recovered);
        }
        if let Some(new) = world.report.roster.take() {
            let is_alone = world
                .report
                .clusters()
                .all(|(_, cluster)| *cluster == new.cluster);
            let is_ours = match &self.roster {
                Some(old) => old.cluster == new.cluster || (is_alone && is_gone(old, file, world)),
                None => is_alone,
            };
            if is_ours {
                world.report.roster = Some(self.roster.insert(new).clone());
            } else {
                world.report.foreign = Some(new.cluster);
            }
        }
        if let Some(ours) = &self.roster {
            world.report.quorums.retain(|cluster| *cluster == ours.cluster);
        }
    }

    /// Records the observation for a plan. `elapsed` is the time since the previous observation.
    pub(crate) fn observe(&mut self, file: &MembersFile, world: &World, elapsed: Duration) {
        self.down.count_down(file, world, elapsed);
        self.closed.count_closed(world, elapsed);
        self.restart_pause = match self.closed.notice_restarts(world) {
            true => RESTART_PAUSE,
            false => self.restart_pause.saturating_sub(elapsed),
        };
        self.trial.take_if(|(address, age)| {
            *age += elapsed;
            world.report.roster.is_some() || world.answer(address).is_some() || *age >= file.replace_after
        });
        self.postponed.retain_mut(|(_, plans)| {
            *plans -= 1;
            *plans > 0
        });
    }

    /// Records the start of a step. If the step is interrupted, no outcome is recorded later.
    pub(crate) fn attempt(&mut self, service: Service, step: &Step) {
        match &*step.request {
            Request::Host { workload, verb, .. } => {
                if let Some((address, _)) = flags::addresses(service, workload) {
                    if matches!(verb, Verb::Restart { .. }) && self.down.get(address).is_some() {
                        self.trial = Some((address.clone(), Duration::ZERO));
                    }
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
    pub(crate) fn outcome(&mut self, step: &Step, is_accepted: bool) {
        self.postponed
            .retain(|(failed, _)| failed.request != step.request);
        if !is_accepted {
            self.postponed.push((step.clone(), POSTPONED_PLANS));
        }
    }

    pub(crate) fn is_postponed(&self, step: &Step) -> bool {
        self.postponed
            .iter()
            .any(|(failed, _)| failed.request == step.request)
    }
}

/// Returns the roster of the new cluster, if `redoubt recover` has made a cluster from a member of `old`. That member keeps its id, so the
/// lost nodes still list it. Only the member's own response shows which cluster it belongs to.
fn recovered(old: &Roster, world: &World) -> Option<Roster> {
    world.report.answers.values().find_map(|answer| {
        let cluster = answer.cluster.clone().filter(|cluster| *cluster != old.cluster)?;
        let survivor = old.members.iter().find(|member| member.peer.id == answer.id)?;
        Some(Roster {
            cluster,
            members: vec![Member {
                votes: true,
                ..survivor.clone()
            }],
            unfinished: BTreeMap::new(),
        })
    })
}

/// Whether it is certain that no voter of `old` has any data left.
fn is_gone(old: &Roster, file: Option<&MembersFile>, world: &World) -> bool {
    let may_return = |voter: &Member| {
        world.answer(&voter.peer.address).is_none()
            && (world.hosts.values().any(|answers| !answers)
                || world
                    .process_of(voter)
                    .is_some_and(|process| process.container.has_data)
                || file.is_none_or(|file| file.entry(voter).is_some_and(|listed| listed.host.is_none())))
    };
    !old.voters().any(may_return)
}
