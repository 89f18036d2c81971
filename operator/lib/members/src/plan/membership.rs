//! Plans the next membership step for a service (the journal or etcd) that currently has a quorum.

use super::processes::{configure, seal};
use super::{Planner, host_step, plan_step};
use crate::file::{ListedMember, MEMBERS_MAX};
use crate::observed::{Health, Member, Process, Roster};
use crate::step::{Change, HostAction, Plan, Request};
use crate::{Service, flags};
use redoubt_config::duration_shown;

impl Planner<'_> {
    pub(super) fn plan_with_quorum(&self, roster: &Roster) -> Plan {
        let is_alive = |voter: &Member| self.observed.health(voter) != Health::Down;
        self.refuse_too_few(roster, "", |_| true)
            .or_else(|| self.correct_settings())
            // Remove useless members before waiting for the previous membership change to finish, because a dead member may be blocking
            // that change.
            .or_else(|| self.remove_useless(roster))
            .or_else(|| self.refuse_too_few(roster, " alive", is_alive))
            .or_else(|| self.repair_copies(roster))
            .or_else(|| roster.lagging_journals.values().next().cloned().map(Plan::Wait))
            .or_else(|| self.discard_leftover(roster))
            .or_else(|| self.advance_learner(roster))
            .or_else(|| self.remove_surplus(roster))
            .or_else(|| self.add_missing(roster))
            .or_else(|| self.wait_for_voters(roster, None))
            .or_else(|| self.wait_for_hosts())
            .or_else(|| self.roll_out_settings())
            .or_else(|| self.wait_for_strays(roster))
            .unwrap_or(Plan::Settled)
    }

    /// Refuses a members file that keeps fewer than half of the current voters. The limit is half and not a majority, for two reasons. Two
    /// voters must be able to shrink to one. And the user must be able to change the file while there is temporarily a fourth voter.
    fn refuse_too_few(
        &self,
        roster: &Roster,
        state: &str,
        is_counted: impl Fn(&Member) -> bool,
    ) -> Option<Plan> {
        let (listed, dropped): (Vec<_>, Vec<_>) = roster
            .voters()
            .partition(|voter| self.file.entry(voter).is_some());
        let kept = listed.into_iter().filter(|voter| is_counted(voter)).count();
        let voter_count = roster.voters().count();
        let dropped: Vec<_> = dropped.iter().map(|voter| voter.peer.to_string()).collect();
        (2 * kept < voter_count && !dropped.is_empty()).then(|| {
            Plan::Refuse(format!(
                "the members file drops or moves {}, and keeps only {kept} of the {voter_count} voters{state}: keep at least half, and change the rest later",
                dropped.join(", ")
            ))
        })
    }

    /// Removes a member that contributes nothing to the quorum.
    ///
    /// A dead voter is removed before its successor is added. Suppose that one of three voters is dead. The quorum needs both live voters
    /// before the removal and after it, so the removal adds no risk. The opposite order does add a risk: if the successor became a fourth
    /// voter and then failed, only two of four voters would be alive, which is no quorum.
    fn remove_useless(&self, roster: &Roster) -> Option<Plan> {
        roster.members.iter().find_map(|member| {
            // An unlisted voter is removed here only after it has been down for `hung_after` while the other voters had a quorum. During a
            // shorter outage, a restart may still bring the voter back, so keep the voter until its successor is a voter.
            let outage = self.memory.down_outages.get(&member.peer.address);
            let is_down = self.observed.health(member) == Health::Down
                && outage.is_none_or(|outage| outage.duration_with_quorum >= self.file.hung_after);
            let why = match self.file.entry(member) {
                _ if self.observed.has_lost_its_data(member) => "it has lost its data".to_owned(),
                None if is_down || !member.is_voter => unlisted_reason(member),
                Some(listed)
                    if self.observed.reachable_host(listed).is_some()
                        && self.is_overdue(&listed.address)
                        && !self.observed.may_be_slow(member) =>
                {
                    format!("it has been down for {}", duration_shown(self.file.replace_after))
                }
                _ => return None,
            };
            let others = || roster.voters().filter(|voter| voter.peer != member.peer);
            let healthy_voters = others().filter(|voter| self.observed.health(voter) == Health::Healthy);
            (2 * healthy_voters.count() > others().count())
                .then(|| change(Change::Remove(member.peer.clone()), why))
        })
    }

    fn advance_learner(&self, roster: &Roster) -> Option<Plan> {
        let learner = roster.members.iter().find(|member| !member.is_voter)?;
        let listed = self.file.entry(learner);
        let step = listed.and_then(|listed| match learner.peer.name {
            None => self.start_learner(roster, listed),
            Some(_) => self.promote(listed, learner),
        });
        Some(step.unwrap_or_else(|| self.wait_for_member(learner)))
    }

    /// Starts an etcd learner. The learner's command-line flags must name exactly the current members.
    fn start_learner(&self, roster: &Roster, listed: &ListedMember) -> Option<Plan> {
        if listed.host.is_none() {
            return Some(Plan::Wait(format!(
                "{} is a learner without a host in the members file: start it yourself with --initial-cluster-state=existing",
                listed.name
            )));
        }
        let host = self.observed.reachable_host(listed)?;
        let peers = roster.members.iter().map(|member| &member.peer);
        let workload = flags::joining_workload(listed, peers.map(|peer| (peer.id, &*peer.address)));
        match self.observed.process(listed) {
            Some(process) if process.has_ended() && !flags::is_sealed(&process.workload) => {
                configure(process, workload)
            }
            None if !self.processes().any(|process| process.obstructs(listed)) => {
                let why = "it is a learner that has never run";
                Some(host_step(HostAction::Start, host, workload, why))
            }
            _ => None,
        }
    }

    fn promote(&self, listed: &ListedMember, learner: &Member) -> Option<Plan> {
        if self.observed.health(learner) != Health::Healthy {
            return None;
        }
        // A learner must be sealed before it votes: it must have flags that keep it from starting without its data. Only the learner's host
        // can confirm the seal, so wait until the host reports the learner's process. Also apply any new settings before the promotion,
        // because restarting a learner does not affect the quorum.
        let update = match listed.host {
            Some(_) => self.update(listed, self.observed.process(listed)?),
            None => None,
        };
        update.or_else(|| Some(change(Change::Promote(learner.peer.clone()), "it has caught up")))
    }

    /// Removes a voter that still works but is no longer listed, once its successor has become a voter.
    fn remove_surplus(&self, roster: &Roster) -> Option<Plan> {
        let unlisted_voters = roster.voters().filter(|voter| self.file.entry(voter).is_none());
        let voter = unlisted_voters.min_by_key(|voter| self.observed.health(voter) == Health::Healthy)?;
        (roster.voters().count() > self.file.members.len()
            && self.wait_for_voters(roster, Some(voter)).is_none())
        .then(|| change(Change::Remove(voter.peer.clone()), unlisted_reason(voter)))
    }

    fn add_missing(&self, roster: &Roster) -> Option<Plan> {
        let missing = self
            .listed()
            .filter(|listed| !roster.members.iter().any(|member| listed.describes(member)));
        let (free, obstructed): (Vec<_>, Vec<_>) =
            missing.partition(|listed| self.blocking_member(roster, listed).is_none());
        // Some new members can be added only after an old member is removed. Add all other new members first, so that the cluster never
        // lacks more than one voter.
        let next = if free.is_empty() { obstructed } else { free };
        next.into_iter()
            .map(|listed| self.add(roster, listed))
            .min_by_key(|plan| (matches!(plan, Plan::Wait(_)), self.is_postponed(plan)))
    }

    /// Returns the member that must be removed before `listed` can be added.
    fn blocking_member<'r>(&self, roster: &'r Roster, listed: &ListedMember) -> Option<&'r Member> {
        let is_unlisted = |member: &&Member| self.file.entry(member).is_none();
        let leaving = || roster.members.iter().filter(is_unlisted);
        let obstructs = |member: &&Member| {
            let process = self.observed.process_of(member);
            listed.uses_address(&member.peer.address)
                || process.is_some_and(|process| process.obstructs(listed))
        };
        leaving()
            .find(obstructs)
            .or_else(|| leaving().next().filter(|_| roster.members.len() >= MEMBERS_MAX))
    }

    fn add(&self, roster: &Roster, listed: &ListedMember) -> Plan {
        let (observed, name) = (self.observed, &listed.name);
        if let Some(wait) = self.wait_for_host(listed) {
            return wait;
        }
        if let Some(old) = self.blocking_member(roster, listed) {
            let why = format!(
                "{}, and {name} can be added only after that member is removed",
                unlisted_reason(old)
            );
            return self
                .wait_for_voters(roster, Some(old))
                .unwrap_or_else(|| change(Change::Remove(old.peer.clone()), why));
        }
        let is_in_the_way = |p: &&Process| {
            p.obstructs(listed) || (observed.service == Service::Etcd && p.matches_entry(listed))
        };
        if let Some(process) = observed.processes.iter().find(is_in_the_way) {
            return Plan::Wait(format!(
                "{process} still uses the name or the address of the new member {name}"
            ));
        }
        let why = "it is in the members file, but not a member yet";
        let (prerequisite, id) = match (observed.service, &listed.host) {
            // etcd refuses to add a learner unless all voters are connected.
            (Service::Etcd, _) => (
                self.wait_for_voters(roster, None)
                    .or_else(|| self.seal_founder(roster)),
                None,
            ),
            (Service::Journal, Some(host)) if observed.process(listed).is_none() => {
                let workload = flags::workload(observed.service, listed);
                return host_step(HostAction::Start, host, workload, why);
            }
            (Service::Journal, _) => (
                self.wait_for_node(listed),
                observed
                    .response_from(&listed.address)
                    .map(|response| response.id),
            ),
        };
        let (name, address) = (name.clone(), listed.address.clone());
        prerequisite.unwrap_or_else(|| change(Change::Add { name, address, id }, why))
    }

    /// Seals the first member of etcd, so that this member can't start again without its data. No second member is added until the first
    /// member's host confirms the seal.
    fn seal_founder(&self, roster: &Roster) -> Option<Plan> {
        let [founder] = &roster.members[..] else {
            return None;
        };
        self.wait_for_host(self.file.entry(founder)?)
            .or_else(|| seal(self.observed.process_of(founder)?))
    }

    pub(super) fn wait_for_voters(&self, roster: &Roster, except: Option<&Member>) -> Option<Plan> {
        let mut voters = roster
            .voters()
            .filter(|voter| except.is_none_or(|except| except.peer != voter.peer));
        voters
            .find(|voter| self.observed.health(voter) != Health::Healthy)
            .map(|voter| self.wait_for_member(voter))
    }

    fn wait_for_member(&self, member: &Member) -> Plan {
        let (peer, listed) = (&member.peer, self.file.entry(member));
        let host_wait = listed.and_then(|listed| self.wait_for_host(listed));
        host_wait.unwrap_or_else(|| {
            let why = self.observed.failure_reason(&peer.address);
            let remedy = match self.is_overdue(&peer.address) && self.observed.may_be_slow(member) {
                true => ". Its process runs and may only be slow: to replace it, give it another port or host in the members file",
                false => "",
            };
            Plan::Wait(format!("{peer} is not healthy: {why}{remedy}"))
        })
    }

    fn wait_for_host(&self, listed: &ListedMember) -> Option<Plan> {
        let host = listed
            .host
            .as_ref()
            .filter(|_| self.observed.reachable_host(listed).is_none())?;
        Some(Plan::Wait(format!(
            "{host} is silent: if that host is gone for good, give {} another host in the members file",
            listed.name
        )))
    }

    /// Waits until each listed member that has a host is run by that host.
    fn wait_for_hosts(&self) -> Option<Plan> {
        let lacks_process = |listed: &&ListedMember| self.observed.process(listed).is_none();
        self.listed().filter(lacks_process).find_map(|listed| {
            let host = listed.host.as_ref()?;
            let why = format!(
                "{} runs outside the control of the agent on {host}: stop its process, and the operator will replace it",
                listed.name
            );
            self.wait_for_host(listed).or(Some(Plan::Wait(why)))
        })
    }

    /// Waits while a host still runs a process that is not a member.
    fn wait_for_strays(&self, roster: &Roster) -> Option<Plan> {
        let is_stray = |process: &&Process| !self.observed.may_run_any(process, roster);
        let stray = self.processes().find(is_stray)?;
        Some(Plan::Wait(match self.discard(roster, stray) {
            _ if stray.removing => {
                format!("{stray} is not a member, so its process and data are being removed")
            }
            Some(_) => format!("{stray} is not a member, but its host has failed to discard its process"),
            None => format!("{stray} is not a member, but is kept: it may have the data of another cluster"),
        }))
    }
}

fn change(change: Change, why: impl Into<String>) -> Plan {
    plan_step(Request::Change(change), why)
}

fn unlisted_reason(member: &Member) -> String {
    format!("the members file has no such member at {}", member.peer.address)
}
