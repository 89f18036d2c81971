//! Defines the record that the agent stores for each workload, and how actions and process starts change the record.
//!
//! A record states the goal, not the progress, so after a crash the agent simply works towards that goal again. Each action carries a
//! *token*, a number that orders the actions on one workload. The agent refuses an action as outdated if its token is lower than the
//! highest accepted token. The record stays after its workload is removed, because the agent must still remember that highest token.

#[cfg(test)]
mod tests;

use crate::render::{Rendering, Role};
use redoubt_executor::Failure;
use redoubt_workload::{Action, Kind, ParsedWorkload, Token, Workload};
use serde::{Deserialize, Serialize};
use std::mem::discriminant;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The highest token of an accepted action. `None` if the host has never had this workload.
    pub(crate) token: Option<Token>,
    /// `None` once the workload is removed.
    pub(crate) workload: Option<ParsedWorkload>,
    pub(crate) goal: Goal,
    /// A random id that changes whenever all processes of the container start together. A *container* is the set of processes that one
    /// workload has on this host. The id is empty before the first start.
    pub(crate) incarnation: String,
    /// The command lines and configuration that the processes were started with. They are stored before the processes start.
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
    /// Returns the workload's description, unless the workload is removed or being removed.
    pub(crate) fn current_workload(&self) -> Option<&ParsedWorkload> {
        self.workload.as_ref().filter(|_| self.goal != Goal::Remove)
    }

    /// The workload's processes, in order.
    pub(crate) fn roles(&self) -> &'static [Role] {
        let kind = self.workload.as_ref().map(|workload| &workload.kind);
        kind.map_or(&[], Role::all_of)
    }

    /// Whether the workload is a member of a quorum.
    pub(crate) fn is_member(&self) -> bool {
        self.roles().iter().any(|role| role.is_member())
    }

    /// Returns the record that results from `action`. `host` is this host's name.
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
                let parsed = ParsedWorkload::try_from(new.clone()).map_err(Failure::Refused)?;
                let old = next.workload.replace(parsed);
                if old.is_some_and(|old| discriminant(&old.kind) != discriminant(&new.kind)) {
                    return Err(Failure::Refused(format!(
                        "the kind of {name} can't change (cell, plain server, node or etcd)"
                    )));
                }
            }
            Action::Revive { .. } | Action::Restart { .. } if self.current_workload().is_none() => {
                return Err(Failure::Refused(format!("{host} has no workload {name}")));
            }
            Action::Restart { container, .. } if container != host => {
                return Err(Failure::Refused(format!("{host} has no container {container:?}")));
            }
            Action::Restart { incarnation, .. } if *incarnation == self.incarnation => {
                next.goal = Goal::Restart
            }
            Action::Remove { .. } if self.workload.is_some() => next.goal = Goal::Remove,
            // `Revive` need not be stored, because a restarted agent starts all ended processes anyway.
            Action::Revive { .. } | Action::Restart { .. } | Action::Route { .. } | Action::Remove { .. } => {
            }
        }
        Ok(next)
    }

    fn check_token(&self, token: Token, action: &Action) -> Result<(), String> {
        if token == Token::NONE {
            let current = self.current_workload().map(|parsed| &**parsed);
            let is_node = |workload: &Workload| matches!(workload.kind, Kind::Node(_));
            let is_allowed = match action {
                // An operator without the lease sends `Token::NONE`. That operator may create or change a journal node only if the agent
                // has accepted no other token for the node. Applying the node's current description again is always allowed, because that
                // action changes nothing.
                Action::Apply(new) => {
                    is_node(new) && (self.token <= Some(Token::NONE) || current == Some(new))
                }
                Action::Revive { .. } | Action::Restart { .. } => current.is_some_and(is_node),
                Action::Route { .. } | Action::Remove { .. } => false,
            };
            let (verb, name) = action.verb_and_workload();
            return is_allowed.then_some(()).ok_or_else(|| {
                format!("can't {verb} {name}: this operator is not the active one, and needs the lease first")
            });
        }
        match self.token {
            Some(highest) if token < highest => Err(format!(
                "the operator's request is outdated: it is for task {} of epoch {}, and the agent has seen task {} of epoch {}",
                token.task, token.epoch, highest.task, highest.epoch
            )),
            _ => Ok(()),
        }
    }

    /// Prepares the start of a container that has no process left. This start also fulfils a pending restart.
    pub(crate) fn prepare_full_start(&mut self, wanted: Rendering, incarnation: String) {
        self.started = Some(wanted);
        self.incarnation = incarnation;
        if self.goal == Goal::Restart {
            self.goal = Goal::Run;
        }
    }

    /// Prepares the start of `roles` while the container's other processes still run. The restarted processes get the current description,
    /// because the old description may have caused them to end. But if the ports or the secret have changed, the restarted processes keep
    /// the old description. With new ports or a new secret, they could not work with the processes that still run.
    pub(crate) fn prepare_partial_start(&mut self, wanted: Rendering, roles: &[Role]) {
        if let Some(started) = &mut self.started
            && (&started.address, &started.secret) == (&wanted.address, &wanted.secret)
        {
            let all = wanted.processes.into_iter();
            let renewed = all.filter(|(role, _)| roles.contains(role));
            started.processes.extend(renewed);
        }
    }

    /// Returns the record that remains once the processes and the data are gone. It holds only the token.
    pub(crate) fn after_removal(&self) -> Record {
        Record {
            token: self.token,
            ..Record::default()
        }
    }
}
