//! Holds the state that an operator keeps from one plan to the next. None of it is persisted. This module is pure.

use crate::file::MembersFile;
use crate::observed::{Member, Observation, Roster};
use crate::outage::Outages;
use crate::step::{Change, HostAction, Request, Step};
use crate::{Service, flags};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause after a node's restart. During the pause, the journal's leader may still report the state of the node's old process.
const RESTART_PAUSE: Duration = Duration::from_secs(7);
/// The number of plans for which a failed step is postponed, so that other steps can run first.
///
/// A delay in seconds would not work. If two steps both take long to fail, the delay of each step would expire while the other step runs.
/// The two steps would then alternate, and no third step would run.
const POSTPONED_PLANS: u32 = 40;

#[derive(Debug, Default)]
pub(crate) struct PlannerMemory {
    /// The latest confirmed roster (list of members) of the cluster that this operator manages.
    pub(crate) roster: Option<Roster>,
    pub(crate) down_outages: Outages,
    pub(crate) closed_copy_outages: Outages,
    /// The remaining part of [`RESTART_PAUSE`].
    pub(crate) restart_pause: Duration,
    /// The trial restart that is in progress, if any. The operator restarts one silent member to find out whether the silent members hang
    /// or are only unreachable. The field holds the address of that member and the time since its restart. The trial ends when that member
    /// or a quorum responds, or after `replace-after`.
    pub(crate) trial_restart: Option<(String, Duration)>,
    /// The steps that have failed. Each has the number of further plans for which it is postponed.
    postponed: Vec<(Step, u32)>,
}

impl PlannerMemory {
    /// Remembers the roster in `observed.report`. If the roster belongs to another cluster, this function removes it from the report
    /// instead, so that no planning rule acts on it.
    pub(crate) fn track_cluster(&mut self, file: Option<&MembersFile>, observed: &mut Observation) {
        let old = self.roster.as_ref();
        if let Some(recovered) = old.and_then(|old| recovered_roster(old, observed)) {
            self.roster = Some(recovered);
        }
        if let Some(new) = observed.report.roster.take() {
            let report = &observed.report;
            let is_only_cluster = report.clusters().all(|(_, cluster)| *cluster == new.cluster);
            let is_ours = match &self.roster {
                Some(old) => old.cluster == new.cluster || (is_only_cluster && is_gone(old, file, observed)),
                None => is_only_cluster,
            };
            if is_ours {
                observed.report.roster = Some(self.roster.insert(new).clone());
            } else {
                observed.report.foreign = Some(new.cluster);
            }
        }
        if let Some(followed) = &self.roster {
            let quorums = &mut observed.report.quorums;
            quorums.retain(|cluster| *cluster == followed.cluster);
        }
    }

    /// Records the observation for a plan. `elapsed` is the time since the previous observation.
    pub(crate) fn record_observation(
        &mut self,
        file: &MembersFile,
        observed: &Observation,
        elapsed: Duration,
    ) {
        self.down_outages.update_down_members(file, observed, elapsed);
        self.closed_copy_outages.update_closed_copies(observed, elapsed);
        self.restart_pause = match self.closed_copy_outages.notice_restarts(observed) {
            true => RESTART_PAUSE,
            false => self.restart_pause.saturating_sub(elapsed),
        };
        self.trial_restart.take_if(|(address, age)| {
            *age += elapsed;
            observed.report.roster.is_some()
                || observed.response_from(address).is_some()
                || *age >= file.replace_after
        });
        self.postponed.retain_mut(|(_, plans)| {
            *plans -= 1;
            *plans > 0
        });
    }

    /// Records the start of a step. If the step is interrupted, no outcome is recorded later.
    pub(crate) fn record_attempt(&mut self, service: Service, step: &Step) {
        match &*step.request {
            Request::Host { workload, verb, .. } => {
                if let Some((address, _)) = flags::addresses(service, workload) {
                    if matches!(verb, HostAction::Restart { .. }) && self.down_outages.get(address).is_some()
                    {
                        self.trial_restart = Some((address.clone(), Duration::ZERO));
                    }
                    self.down_outages.record_attempt(address, verb);
                    self.closed_copy_outages.record_attempt(address, verb);
                }
                match verb {
                    HostAction::Restart { .. } if service == Service::Journal => {
                        self.restart_pause = RESTART_PAUSE
                    }
                    HostAction::Found => self.roster = None,
                    _ => {}
                }
            }
            Request::Bootstrap { cluster: None, .. } => self.roster = None,
            Request::Change(Change::Add { address, .. }) => self.down_outages.end(address),
            _ => {}
        }
    }

    /// Records whether a host has accepted a step.
    pub(crate) fn record_outcome(&mut self, step: &Step, is_accepted: bool) {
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

/// Returns the roster of the new cluster, if `redoubt recover` has made a new cluster from a member of `old`. The recovered member keeps
/// its id, so the other nodes of `old` still list it as their member. Only the recovered member's own response shows which cluster it
/// belongs to.
fn recovered_roster(old: &Roster, observed: &Observation) -> Option<Roster> {
    observed.report.responses.values().find_map(|response| {
        let cluster = response.cluster.clone().filter(|id| *id != old.cluster)?;
        let survivor = old.members.iter().find(|member| member.peer.id == response.id)?;
        Some(Roster {
            cluster,
            members: vec![Member {
                is_voter: true,
                ..survivor.clone()
            }],
            lagging_journals: BTreeMap::new(),
        })
    })
}

/// Whether it is certain that no voter of `old` has any data left.
fn is_gone(old: &Roster, file: Option<&MembersFile>, observed: &Observation) -> bool {
    let may_return = |voter: &Member| {
        observed.response_from(&voter.peer.address).is_none()
            && (observed.hosts.values().any(|is_responding| !is_responding)
                || observed
                    .process_of(voter)
                    .is_some_and(|process| process.container.has_data)
                || file.is_none_or(|file| file.entry(voter).is_some_and(|listed| listed.host.is_none())))
    };
    !old.voters().any(may_return)
}
