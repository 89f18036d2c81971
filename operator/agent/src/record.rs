//! What the agent stores about a workload, and how actions and starts change that.
//!
//! A record states the goal, not the progress, so an agent that starts after a crash simply pursues it again. The record outlives its
//! workload, because the token must.

#[cfg(test)]
mod tests;

use crate::render::{Rendering, Role};
use redoubt_executor::Failure;
use redoubt_workload::{Action, Kind, Token, Workload};
use serde::{Deserialize, Serialize};
use std::mem::discriminant;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The highest token of an accepted action. `None` if the host has never had this workload.
    pub(crate) token: Option<Token>,
    /// `None` once the workload is removed.
    pub(crate) workload: Option<Workload>,
    pub(crate) goal: Goal,
    /// Empty before the first start.
    pub(crate) incarnation: String,
    /// What the processes were started with. It is stored before they start.
    pub(crate) started: Option<Rendering>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Goal {
    #[default]
    Run,
    Restart,
    Remove,
}

impl Record {
    /// The description, unless the workload is removed or being removed.
    pub(crate) fn current(&self) -> Option<&Workload> {
        self.workload.as_ref().filter(|_| self.goal != Goal::Remove)
    }

    /// The workload's processes, in order.
    pub(crate) fn roles(&self) -> &'static [Role] {
        self.workload
            .as_ref()
            .map_or(&[], |workload| Role::all_of(&workload.kind))
    }

    /// Whether the workload is a member of a quorum.
    pub(crate) fn is_member(&self) -> bool {
        self.roles().iter().any(|role| role.is_member())
    }

    /// The record after an action on the host called `host`.
    pub(crate) fn after_action(&self, host: &str, token: Token, action: &Action) -> Result<Record, Failure> {
        self.check_token(token, action).map_err(Failure::Refused)?;
        let (_, name) = action.verb_and_workload();
        let mut next = self.clone();
        next.token = self.token.max(Some(token));
        match action {
            Action::Apply(_) if self.goal == Goal::Remove => {
                return Err(Failure::Transient(format!("{name} is still being removed")));
            }
            Action::Apply(new) => {
                let old = next.workload.replace(new.clone());
                if old.is_some_and(|old| discriminant(&old.kind) != discriminant(&new.kind)) {
                    return Err(Failure::Refused(format!("the kind of {name} can't change")));
                }
            }
            Action::Revive { .. } | Action::Restart { .. } if self.current().is_none() => {
                return Err(Failure::Refused(format!("{host} has no workload {name}")));
            }
            Action::Restart { container, .. } if container != host => {
                return Err(Failure::Refused(format!("{host} has no container {container:?}")));
            }
            Action::Restart { incarnation, .. } if *incarnation == self.incarnation => {
                next.goal = Goal::Restart
            }
            Action::Remove { .. } if self.workload.is_some() => next.goal = Goal::Remove,
            // A revival needs no record: an agent that starts revives everything.
            Action::Revive { .. } | Action::Restart { .. } | Action::Route { .. } | Action::Remove { .. } => {
            }
        }
        Ok(next)
    }

    fn check_token(&self, token: Token, action: &Action) -> Result<(), String> {
        if token == Token::NONE {
            let is_node = |workload: &Workload| matches!(workload.kind, Kind::Node(_));
            let is_allowed = match action {
                // An equal description repeats the creation, and changes nothing.
                Action::Apply(new) => {
                    is_node(new) && (self.token <= Some(Token::NONE) || self.current() == Some(new))
                }
                Action::Revive { .. } | Action::Restart { .. } => self.current().is_some_and(is_node),
                Action::Route { .. } | Action::Remove { .. } => false,
            };
            let (verb, name) = action.verb_and_workload();
            return is_allowed
                .then_some(())
                .ok_or_else(|| format!("an operator needs the lease to {verb} {name}"));
        }
        match self.token {
            Some(highest) if token < highest => Err(format!(
                "the token is outdated: task {} of epoch {} is older than task {} of epoch {}",
                token.task, token.epoch, highest.task, highest.epoch
            )),
            _ => Ok(()),
        }
    }

    /// Prepares the start of a container that has no process left. That also fulfils a pending restart.
    pub(crate) fn start_whole(&mut self, wanted: Rendering, incarnation: String) {
        self.started = Some(wanted);
        self.incarnation = incarnation;
        if self.goal == Goal::Restart {
            self.goal = Goal::Run;
        }
    }

    /// Prepares the start of `roles` beside processes that still run. They get the current description, since the old one may be why they
    /// ended. If the ports or the secret have changed, they keep the old one, or they could not work with the others.
    pub(crate) fn start_part(&mut self, wanted: Rendering, roles: &[Role]) {
        if let Some(started) = &mut self.started
            && (&started.address, &started.secret) == (&wanted.address, &wanted.secret)
        {
            let renewed = wanted
                .processes
                .into_iter()
                .filter(|(role, _)| roles.contains(role));
            started.processes.extend(renewed);
        }
    }

    /// The record once the processes and the data are gone.
    pub(crate) fn after_removal(&self) -> Record {
        Record {
            token: self.token,
            ..Record::default()
        }
    }
}
