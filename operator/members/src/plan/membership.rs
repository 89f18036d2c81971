//! The rules for a service with a quorum.

use super::processes::{configure, seal};
use super::{Planner, on_host, take};
use crate::file::{Listed, MEMBERS_MAX};
use crate::step::{Change, Plan, Request, Verb};
use crate::world::{Health, Member, Process, Roster};
use crate::{Service, flags};
use redoubt_config::duration_shown;

impl Planner<'_> {
    pub(super) fn with_quorum(&self, roster: &Roster) -> Plan {
        self.refuse_too_few(roster, "", |_| true)
            .or_else(|| self.correct_settings())
            // This rule comes before the wait for the last change to finish, because a dead member may be blocking that change.
            .or_else(|| self.remove_useless(roster))
            .or_else(|| {
                self.refuse_too_few(roster, " alive", |voter| self.world.health(voter) != Health::Down)
            })
            .or_else(|| self.repair_copies(roster))
            .or_else(|| roster.unfinished.values().next().cloned().map(Plan::Wait))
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

    /// Refuses a file that keeps fewer than half of the voters. The limit is half, not a majority, so that two voters can shrink to one,
    /// and so that the file may change while there is temporarily a fourth voter.
    fn refuse_too_few(&self, roster: &Roster, state: &str, counts: impl Fn(&Member) -> bool) -> Option<Plan> {
        let (listed, dropped): (Vec<_>, Vec<_>) = roster
            .voters()
            .partition(|voter| self.file.entry(voter).is_some());
        let (kept, all) = (
            listed.into_iter().filter(|voter| counts(voter)).count(),
            roster.voters().count(),
        );
        let dropped: Vec<_> = dropped.iter().map(|voter| voter.peer.to_string()).collect();
        (2 * kept < all && !dropped.is_empty()).then(|| {
            Plan::Refuse(format!(
                "it drops or moves {}, and keeps only {kept} of the {all} voters{state}: keep at least half, and change the rest afterwards",
                dropped.join(", ")
            ))
        })
    }

    /// Removes a member that contributes nothing to the quorum.
    ///
    /// A dead voter is removed before its successor is added. With one of three voters dead, the quorum needs both live voters, with or
    /// without the removal. But if the successor became a fourth voter and then failed, only two of four voters would be alive, which is no
    /// quorum.
    fn remove_useless(&self, roster: &Roster) -> Option<Plan> {
        roster.members.iter().find_map(|member| {
            // If a restart may still bring the voter back, keep it until its successor is a voter.
            let outage = self.memory.down.get(&member.peer.address);
            let is_down = self.world.health(member) == Health::Down
                && outage.is_none_or(|outage| outage.with_quorum >= self.file.hung_after);
            let why = match self.file.entry(member) {
                _ if self.world.has_lost_its_data(member) => "it has lost its data".to_owned(),
                None if is_down || !member.votes => unlisted(member),
                Some(listed)
                    if self.world.reachable_host(listed).is_some() && self.is_overdue(&listed.address) =>
                {
                    format!("it has been down for {}", duration_shown(self.file.replace_after))
                }
                _ => return None,
            };
            let others = || roster.voters().filter(|voter| voter.peer != member.peer);
            let well = others().filter(|voter| self.world.health(voter) == Health::Well);
            (2 * well.count() > others().count()).then(|| change(Change::Remove(member.peer.clone()), why))
        })
    }

    fn advance_learner(&self, roster: &Roster) -> Option<Plan> {
        let learner = roster.members.iter().find(|member| !member.votes)?;
        let step = self
            .file
            .entry(learner)
            .and_then(|listed| match learner.peer.name {
                None => self.start_learner(roster, listed),
                Some(_) => self.promote(listed, learner),
            });
        Some(step.unwrap_or_else(|| self.wait_for(learner)))
    }

    /// Starts a learner of etcd, whose flags must name exactly the current members.
    fn start_learner(&self, roster: &Roster, listed: &Listed) -> Option<Plan> {
        if listed.host.is_none() {
            return Some(Plan::Wait(format!(
                "{} is a learner without a host: start it with --initial-cluster-state=existing",
                listed.name
            )));
        }
        let (host, workload) = (self.world.reachable_host(listed)?, flags::joining(listed, roster));
        match self.world.process(listed) {
            Some(process) if process.has_ended() && !flags::is_sealed(&process.workload) => {
                configure(process, workload)
            }
            None if !self
                .world
                .processes
                .iter()
                .any(|process| process.obstructs(listed)) =>
            {
                Some(on_host(
                    Verb::Start,
                    host,
                    workload,
                    "it is a learner that has never run",
                ))
            }
            _ => None,
        }
    }

    fn promote(&self, listed: &Listed, learner: &Member) -> Option<Plan> {
        if self.world.health(learner) != Health::Well {
            return None;
        }
        // Only the host can confirm that the learner is sealed, which means that it can't start without its data. Apply new settings now,
        // because restarting a learner does not affect the quorum.
        let update = match listed.host {
            Some(_) => self.update(listed, self.world.process(listed)?),
            None => None,
        };
        update.or_else(|| Some(change(Change::Promote(learner.peer.clone()), "it has caught up")))
    }

    /// Removes a working voter once its successor votes.
    fn remove_surplus(&self, roster: &Roster) -> Option<Plan> {
        let unlisted_voters = roster.voters().filter(|voter| self.file.entry(voter).is_none());
        let voter = unlisted_voters.min_by_key(|voter| self.world.health(voter) == Health::Well)?;
        (roster.voters().count() > self.file.members.len()
            && self.wait_for_voters(roster, Some(voter)).is_none())
        .then(|| change(Change::Remove(voter.peer.clone()), unlisted(voter)))
    }

    fn add_missing(&self, roster: &Roster) -> Option<Plan> {
        let missing = self
            .file
            .members
            .iter()
            .filter(|listed| !roster.members.iter().any(|member| listed.is(member)));
        let (free, obstructed): (Vec<_>, Vec<_>) =
            missing.partition(|listed| self.obstacle(roster, listed).is_none());
        // Some new members can be added only after an old member is removed. Add all other new members first, so that the cluster never
        // lacks more than one voter.
        let next = if free.is_empty() { obstructed } else { free };
        next.into_iter()
            .map(|listed| self.add(roster, listed))
            .min_by_key(|plan| (matches!(plan, Plan::Wait(_)), self.is_postponed(plan)))
    }

    /// Returns the member that must be removed before `listed` can be added.
    fn obstacle<'r>(&self, roster: &'r Roster, listed: &Listed) -> Option<&'r Member> {
        let leaving = || {
            roster
                .members
                .iter()
                .filter(|member| self.file.entry(member).is_none())
        };
        let obstructs = |member: &&Member| {
            listed.uses(&member.peer.address)
                || self
                    .world
                    .process_of(member)
                    .is_some_and(|process| process.obstructs(listed))
        };
        leaving()
            .find(obstructs)
            .or_else(|| leaving().next().filter(|_| roster.members.len() >= MEMBERS_MAX))
    }

    fn add(&self, roster: &Roster, listed: &Listed) -> Plan {
        let (world, name) = (self.world, &listed.name);
        if let Some(wait) = self.wait_for_host(listed) {
            return wait;
        }
        if let Some(old) = self.obstacle(roster, listed) {
            let why = format!("{}, and {name} needs its place", unlisted(old));
            return self
                .wait_for_voters(roster, Some(old))
                .unwrap_or_else(|| change(Change::Remove(old.peer.clone()), why));
        }
        let is_in_the_way =
            |p: &&Process| p.obstructs(listed) || (world.service == Service::Etcd && p.is(listed));
        if let Some(process) = world.processes.iter().find(is_in_the_way) {
            return Plan::Wait(format!("{process} still has the place of the new {name}"));
        }
        let why = "it is listed, but not a member";
        let (first, id) = match (world.service, &listed.host) {
            // etcd refuses a learner unless all voters are connected.
            (Service::Etcd, _) => (
                self.wait_for_voters(roster, None)
                    .or_else(|| self.seal_founder(roster)),
                None,
            ),
            (Service::Journal, Some(host)) if world.process(listed).is_none() => {
                return on_host(Verb::Start, host, flags::workload(world.service, listed), why);
            }
            (Service::Journal, _) => (
                self.wait_for_node(listed),
                world.answer(&listed.address).map(|answer| answer.id),
            ),
        };
        let (name, address) = (name.clone(), listed.address.clone());
        first.unwrap_or_else(|| change(Change::Add { name, address, id }, why))
    }

    /// Seals the first member of etcd. No second member is added until the first member's host confirms the seal.
    fn seal_founder(&self, roster: &Roster) -> Option<Plan> {
        let [founder] = &roster.members[..] else {
            return None;
        };
        self.wait_for_host(self.file.entry(founder)?)
            .or_else(|| seal(self.world.process_of(founder)?))
    }

    pub(super) fn wait_for_voters(&self, roster: &Roster, except: Option<&Member>) -> Option<Plan> {
        let mut voters = roster
            .voters()
            .filter(|voter| except.is_none_or(|except| except.peer != voter.peer));
        voters
            .find(|voter| self.world.health(voter) != Health::Well)
            .map(|voter| self.wait_for(voter))
    }

    fn wait_for(&self, member: &Member) -> Plan {
        let for_host = self
            .file
            .entry(member)
            .and_then(|listed| self.wait_for_host(listed));
        let peer = &member.peer;
        for_host.unwrap_or_else(|| {
            Plan::Wait(format!(
                "{peer} is not well: {}",
                self.world.symptom(&peer.address)
            ))
        })
    }

    fn wait_for_host(&self, listed: &Listed) -> Option<Plan> {
        let host = listed
            .host
            .as_ref()
            .filter(|_| self.world.reachable_host(listed).is_none())?;
        Some(Plan::Wait(format!(
            "{host} is silent: if it is gone for good, give {} another host",
            listed.name
        )))
    }

    /// Waits until the hosts run the members.
    fn wait_for_hosts(&self) -> Option<Plan> {
        self.file.members.iter().find_map(|listed| {
            let host = listed
                .host
                .as_ref()
                .filter(|_| self.world.process(listed).is_none())?;
            let why = format!(
                "{} works, but {host} does not run it: stop it, and it is replaced",
                listed.name
            );
            self.wait_for_host(listed).or(Some(Plan::Wait(why)))
        })
    }

    /// Waits until the hosts run no process that is not a member.
    fn wait_for_strays(&self, roster: &Roster) -> Option<Plan> {
        let is_member = |process| {
            roster
                .members
                .iter()
                .any(|member| self.world.may_run(process, member))
        };
        let stray = self.world.processes.iter().find(|process| !is_member(process))?;
        Some(Plan::Wait(match self.discard(roster, stray) {
            _ if stray.removing => format!("{stray} is being discarded"),
            Some(_) => format!("{stray} is no member, but its host has failed to discard it"),
            None => format!("{stray} is no member, but may have the data of another cluster"),
        }))
    }
}

fn change(change: Change, why: impl Into<String>) -> Plan {
    take(Request::Change(change), why)
}

fn unlisted(member: &Member) -> String {
    format!("the file does not list it at {}", member.peer.address)
}
