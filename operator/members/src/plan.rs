//! Decides the next step for either service. Pure.
//!
//! The first rule that applies wins. For example, the file `1 2 3` becomes `1 2 4`:
//!
//! | members (learner) | processes | step |
//! |---|---|---|
//! | 1 2 3 | 1 2 3 | start 4 |
//! | 1 2 3 | 1 2 3 4 | add 4 as a learner; etcd needs this before the start |
//! | 1 2 3 (4) | 1 2 3 4 | promote 4, once it has caught up |
//! | 1 2 3 4 | 1 2 3 4 | remove 3, if all others are well |
//! | 1 2 4 | 1 2 3 4 | discard 3, once all named journals have followed |
//!
//! Invariants:
//!
//! - After a change of members, a majority of the voters is well.
//! - A working voter is removed or restarted only while all others are well.
//! - A cluster is created only if every host answers and none has data.
//! - Data is discarded only if a quorum confirms that no member owns it.

mod bootstrap;
mod membership;
mod processes;

#[cfg(test)]
mod tests;

use crate::Service;
use crate::file::MembersFile;
use crate::outage::Outages;
use crate::step::{Plan, Request, Step, Verb};
use crate::world::{Process, World};
use redoubt_workload::Workload;

/// All that a decision depends on.
pub(crate) struct Planner<'a> {
    pub(crate) file: &'a MembersFile,
    pub(crate) world: &'a World,
    pub(crate) outages: &'a Outages,
    /// A random number for a new etcd.
    pub(crate) nonce: u64,
}

impl Planner<'_> {
    pub(crate) fn plan(&self) -> Plan {
        // The first two rules take nothing but a duration from the file, so they apply even if it is refused.
        self.seal()
            .or_else(|| self.restart_failed())
            .or_else(|| self.contradiction().map(Plan::Refuse))
            .or_else(|| self.finish_bootstrap())
            .unwrap_or_else(|| match &self.world.report.roster {
                Some(roster) => self.with_quorum(roster),
                None => self.without_quorum(),
            })
    }

    /// Why the file can't describe what is there.
    fn contradiction(&self) -> Option<String> {
        for listed in &self.file.members {
            let name = &listed.name;
            if let Some(host) = listed
                .host
                .as_ref()
                .filter(|host| !self.world.hosts.contains_key(*host))
            {
                return Some(format!("the host {host} of {name} is not in the declaration"));
            }
            if let Some(answer) = self
                .world
                .answer(&listed.address)
                .filter(|answer| answer.address != listed.address)
            {
                return Some(format!(
                    "{name} has the address {}: write that instead of {}",
                    answer.address, listed.address
                ));
            }
        }
        let answers = self.world.report.answers.iter();
        let mut clusters = answers.filter_map(|(address, answer)| Some((address, answer.cluster.as_ref()?)));
        let (first, cluster) = clusters.next()?;
        let (second, other) = clusters.find(|(_, other)| *other != cluster)?;
        Some(format!(
            "{first} and {second} belong to different clusters, {cluster} and {other}"
        ))
    }

    fn is_overdue(&self, address: &str) -> bool {
        self.outages
            .get(address)
            .is_some_and(|outage| outage.with_quorum >= self.file.replace_after)
    }

    /// The lease lives in the journal, so the steps that bring the journal up can't wait for it.
    fn without_lease(&self, mut plan: Plan) -> Plan {
        if let (Plan::Take { step, .. }, Service::Journal) = (&mut plan, self.world.service) {
            step.needs_lease = false;
        }
        plan
    }
}

fn take(request: Request, why: impl Into<String>) -> Plan {
    let step = Step {
        request: Box::new(request),
        needs_lease: true,
    };
    Plan::Take {
        step,
        why: why.into(),
    }
}

fn on_host(verb: Verb, host: &str, workload: Workload, why: impl Into<String>) -> Plan {
    let host = host.to_owned();
    take(Request::Host { host, workload, verb }, why)
}

fn on_process(verb: Verb, process: &Process, why: impl Into<String>) -> Plan {
    on_host(verb, &process.host, process.workload.clone(), why)
}
