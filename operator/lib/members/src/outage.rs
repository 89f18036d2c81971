//! Measures *outages*. An outage is the time for which a member has been down, or for which its copy of a named journal has been closed
//! after a failure. This module does no I/O.
//!
//! The clock of an outage pauses while the operator can't observe the member. An outage ends only when an observation shows that the member
//! has recovered.

use crate::file::MembersFile;
use crate::observed::{Health, Observation};
use crate::step::HostAction;
use std::collections::BTreeMap;
use std::time::Duration;

/// Outages of one kind, by peer address.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages(BTreeMap<String, Outage>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Outage {
    duration: Duration,
    /// The part of `duration` during which the other members had a quorum. The operator counts only this time when it decides whether to
    /// replace the member. Otherwise, after a long power cut, it would replace the member that starts last.
    pub(crate) duration_with_quorum: Duration,
    /// The value of `duration` at the latest restart.
    pub(crate) restarted_at: Option<Duration>,
    host: Option<String>,
    /// The process's most recently observed incarnation (an id that changes at each start). [`Outages::notice_restarts`] uses it to detect
    /// restarts.
    incarnation: Option<String>,
    is_paused: bool,
}

impl Outages {
    /// The outage, if the last observation confirmed it.
    pub(crate) fn get(&self, address: &str) -> Option<&Outage> {
        self.0.get(address).filter(|outage| !outage.is_paused)
    }

    /// Adds `elapsed` to the outage of each member or process that is down although its host is reachable.
    pub(crate) fn update_down_members(
        &mut self,
        file: &MembersFile,
        observed: &Observation,
        elapsed: Duration,
    ) {
        let is_down = |address: &str| match observed.member_at(address) {
            // The process belongs to another cluster. Don't count it as down, because a restart would not help.
            Some(_) if observed.is_foreign(address) => false,
            Some(member) => observed.health(member) == Health::Down,
            None => observed.response_from(address).is_none(),
        };
        let members = file
            .members
            .iter()
            .filter(|listed| observed.member_at(&listed.address).is_some())
            .filter_map(|listed| Some((&listed.address, observed.reachable_host(listed)?)));
        let processes = observed.processes.iter().map(|p| (&p.address, &p.host));
        let down = processes.chain(members).filter(|(address, _)| is_down(address));
        self.update(
            observed,
            elapsed,
            down.map(|(address, host)| (address, Some(host))).collect(),
            |address, outage| {
                (outage.host.as_ref().and_then(|host| observed.hosts.get(host)) == Some(&false)
                    && is_down(address))
                    || (observed.report.roster.is_none() && !outage.duration_with_quorum.is_zero())
            },
        );
    }

    /// Adds `elapsed` to the outage of each journal node that has a closed copy.
    pub(crate) fn update_closed_copies(&mut self, observed: &Observation, elapsed: Duration) {
        let roster = observed.report.roster.as_ref();
        let closed = roster
            .into_iter()
            .flat_map(|roster| roster.voters())
            .filter(|voter| !voter.failed_copies.is_empty())
            .map(|voter| (&voter.peer.address, None));
        self.update(observed, elapsed, closed.collect(), |address, _| {
            roster.is_none_or(|roster| {
                roster.member_at(address).is_some() && !roster.lagging_journals.is_empty()
            })
        });
    }

    /// Records each new incarnation as a restart, even if this operator did not cause it. Returns whether there was a restart.
    pub(crate) fn notice_restarts(&mut self, observed: &Observation) -> bool {
        let mut has_restart = false;
        for process in observed.processes.iter().filter(|process| process.is_running()) {
            let new = &process.container.incarnation;
            if let Some(outage) = self.0.get_mut(&process.address)
                && outage
                    .incarnation
                    .replace(new.clone())
                    .is_some_and(|old| old != *new)
            {
                (outage.restarted_at, has_restart) = (Some(outage.duration), true);
            }
        }
        has_restart
    }

    /// Extends or starts the outages in `confirmed`, which maps addresses to hosts. Any other outage pauses if `may_continue` returns true,
    /// and ends otherwise.
    fn update(
        &mut self,
        observed: &Observation,
        elapsed: Duration,
        confirmed: BTreeMap<&String, Option<&String>>,
        may_continue: impl Fn(&str, &Outage) -> bool,
    ) {
        self.0.retain(|address, outage| {
            outage.is_paused = !confirmed.contains_key(address);
            if outage.is_paused {
                return may_continue(address, outage);
            }
            outage.duration += elapsed;
            if observed.report.roster.is_some() {
                outage.duration_with_quorum += elapsed;
            }
            true
        });
        for (address, host) in confirmed {
            self.0.entry(address.clone()).or_default().host = host.cloned();
        }
    }

    /// Records that a host is asked to act on the process at `address`.
    pub(crate) fn record_attempt(&mut self, address: &str, verb: &HostAction) {
        let Some(outage) = self.0.get_mut(address) else {
            return;
        };
        match verb {
            HostAction::Revive | HostAction::Restart { .. } => outage.restarted_at = Some(outage.duration),
            // A restart has not helped the member, and now the member gets new settings. Reset only `duration_with_quorum`, so that the
            // member's replacement is postponed. Keep the outage itself, because a new outage would delay the restart that applies the
            // settings.
            HostAction::Configure if outage.restarted_at.is_some() => {
                outage.duration_with_quorum = Duration::ZERO
            }
            HostAction::Found | HostAction::Start | HostAction::Configure => self.end(address),
            HostAction::Seal | HostAction::Discard => {}
        }
    }

    pub(crate) fn end(&mut self, address: &str) {
        self.0.remove(address);
    }
}

impl Outage {
    /// Whether the next restart is due. The wait doubles after each restart, so a member that is only slow to start gets the time that it
    /// needs. For example, if `hung_after` is 10 s, the restarts come 10 s, 30 s and 70 s after the outage began.
    pub(crate) fn is_restart_due(&self, hung_after: Duration) -> bool {
        self.duration >= hung_after.saturating_add(2 * self.restarted_at.unwrap_or_default())
    }

    /// Whether the outage has continued for `duration` since the latest restart.
    pub(crate) fn has_outlasted_restart(&self, duration: Duration) -> bool {
        self.restarted_at.is_some_and(|at| self.duration - at >= duration)
    }
}
