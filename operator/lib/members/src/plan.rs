//! Decides the next step in managing the members of the journal or of etcd. This module does no I/O.
//!
//! The planner tries its rules in order, and uses the first rule that applies. For example, these are the steps after the members file
//! changes from `1 2 3` to `1 2 4`:
//!
//! | members (learner) | processes | step |
//! |---|---|---|
//! | 1 2 3 | 1 2 3 | start 4 |
//! | 1 2 3 | 1 2 3 4 | add 4 as a learner; etcd needs this step before 4 starts |
//! | 1 2 3 (4) | 1 2 3 4 | promote 4, once it has caught up |
//! | 1 2 3 4 | 1 2 3 4 | remove 3, if all others are healthy |
//! | 1 2 4 | 1 2 3 4 | discard 3, once all named journals have applied the change |
//!
//! Invariants:
//!
//! - After a change of members, a majority of the voters is healthy.
//! - A working voter is removed or restarted only while all other voters are healthy.
//! - A listed member that may only be slow is never replaced.
//! - A cluster is created only if every host answers and no host has data.
//! - Data is discarded only if a quorum confirms that no member owns it.

mod bootstrap;
mod copies;
mod membership;
mod processes;

#[cfg(test)]
mod tests;

use crate::Service;
use crate::file::{ListedMember, MembersFile};
use crate::memory::PlannerMemory;
use crate::observed::{Observation, Process};
use crate::step::{HostAction, Plan, Request, Step};
use redoubt_workload::Workload;
use std::slice::Iter;

/// All inputs of a decision.
pub(crate) struct Planner<'a> {
    pub(crate) file: &'a MembersFile,
    pub(crate) observed: &'a Observation,
    pub(crate) memory: &'a PlannerMemory,
    /// A random number that is used when a new etcd cluster is created.
    pub(crate) nonce: u64,
}

impl Planner<'_> {
    pub(crate) fn plan(&self) -> Plan {
        let plan = self.first_rule();
        self.reason_to_wait(&plan)
            .map_or(plan, |why| Plan::Wait(why.to_owned()))
    }

    fn first_rule(&self) -> Plan {
        // `seal` and `restart_failed` read nothing from the members file except the duration `hung_after`. So these two rules apply even if
        // `find_contradiction` refuses the file.
        self.seal()
            .or_else(|| self.restart_failed())
            .or_else(|| self.find_contradiction().map(Plan::Refuse))
            .or_else(|| self.finish_bootstrap())
            .unwrap_or_else(|| match &self.observed.report.roster {
                Some(roster) => self.plan_with_quorum(roster),
                None => self.plan_without_quorum(),
            })
    }

    /// Returns the reason why the plan's step must wait, if there is one. These checks apply to the steps of all rules.
    fn reason_to_wait(&self, plan: &Plan) -> Option<&'static str> {
        let Plan::Take { step, .. } = plan else {
            return None;
        };
        match &*step.request {
            Request::Bootstrap { cluster: None, .. } if self.observed.has_instances => Some(
                "instances are running, so a journal has existed, and the operator does not bootstrap another: list the \
                 journal's nodes in the members file, or run `redoubt bootstrap` to begin an empty journal",
            ),
            Request::Host {
                verb: HostAction::Restart { .. },
                ..
            } if !self.memory.restart_pause.is_zero() => {
                Some("a member has just been restarted, so the next restart waits")
            }
            _ => None,
        }
    }

    /// Returns the first plan whose step has not failed recently. If this function skips all steps of a rule, the later rules run. So a
    /// rule may use this function only if no later rule depends on the skipped steps.
    fn first_not_postponed(&self, mut plans: impl Iterator<Item = Plan>) -> Option<Plan> {
        plans.find(|plan| !self.is_postponed(plan))
    }

    fn is_postponed(&self, plan: &Plan) -> bool {
        matches!(plan, Plan::Take { step, .. } if self.memory.is_postponed(step))
    }

    /// If the file contradicts the observed hosts and members, returns a message that says how.
    fn find_contradiction(&self) -> Option<String> {
        for listed in &self.file.members {
            let name = &listed.name;
            if let Some(host) = &listed.host
                && !self.observed.hosts.contains_key(host)
            {
                return Some(format!(
                    "the host {host} of member {name} is not in the declaration"
                ));
            }
            if let Some(response) = self.observed.response_from(&listed.address)
                && response.address != listed.address
            {
                return Some(format!(
                    "{name} reports its own address as {}: write that in the members file instead of {}",
                    response.address, listed.address
                ));
            }
        }
        let mut clusters = self.observed.report.clusters();
        let (first, cluster) = clusters.next()?;
        if let Some((second, other)) = clusters.find(|(_, other)| *other != cluster) {
            return Some(format!(
                "{first} and {second} belong to different clusters, {cluster} and {other}"
            ));
        }
        let foreign = self.observed.report.foreign.as_ref()?;
        let followed = &self.memory.roster.as_ref()?.cluster;
        Some(format!(
            "{first} belongs to the cluster {foreign}, not {followed}: stop that node, or restart the operator if {followed} is gone for good"
        ))
    }

    fn processes(&self) -> Iter<'_, Process> {
        self.observed.processes.iter()
    }

    fn listed(&self) -> Iter<'_, ListedMember> {
        self.file.members.iter()
    }

    fn is_overdue(&self, address: &str) -> bool {
        let outage = self.memory.down_outages.get(address);
        outage.is_some_and(|outage| outage.duration_with_quorum >= self.file.replace_after)
    }

    /// If the managed service is the journal, marks the plan's step as not needing the operator's lease. That lease is stored in the
    /// journal, so the steps that start the journal can't wait for the lease.
    fn without_lease(&self, mut plan: Plan) -> Plan {
        if let (Plan::Take { step, .. }, Service::Journal) = (&mut plan, self.observed.service) {
            step.needs_lease = false;
        }
        plan
    }
}

fn plan_step(request: Request, why: impl Into<String>) -> Plan {
    let step = Step {
        request: Box::new(request),
        needs_lease: true,
    };
    Plan::Take {
        step,
        why: why.into(),
    }
}

fn host_step(verb: HostAction, host: &str, workload: Workload, why: impl Into<String>) -> Plan {
    let host = host.to_owned();
    plan_step(Request::Host { host, workload, verb }, why)
}

fn process_step(verb: HostAction, process: &Process, why: impl Into<String>) -> Plan {
    host_step(verb, &process.host, process.workload.clone(), why)
}
