//! Decides whether the processes that a task has started run. A site accepts an action before it carries the action out, so its answer does
//! not show a failed start. This module is pure.

use crate::declaration::{Declaration, SiteAccess};
use crate::observed::{ObservedContainer, ObservedInstance, SiteState};
use crate::stored::TaskResult;
use crate::task::{Restart, Task};
use redoubt_workload::Status;
use std::time::Duration;

/// A start has succeeded once its processes have run for this long.
const RUNNING_MIN: Duration = Duration::from_secs(2);
/// After this time the task ends without a known result of the start. The site still finishes the action.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The containers that a task starts.
pub(super) struct Start {
    site: String,
    /// The restart that the task asks for. `None` means all containers of the site.
    restarted: Option<Restart>,
}

impl Start {
    /// Returns `None` if the task starts nothing. `observed` is the state before the task.
    pub(super) fn of(task: &Task, declaration: &Declaration, observed: &ObservedInstance) -> Option<Start> {
        let (site, restarted) = match task {
            Task::Deploy { site, .. } if observed.sites.get(site)?.state == SiteState::Empty => (site, None),
            // In Kubernetes this task starts nothing, because the kubelet restarts ended processes at its own pace.
            Task::Revive { site } if matches!(declaration.sites.get(site)?.access, SiteAccess::Agent(_)) => {
                (site, None)
            }
            Task::Restart(restart) => (&restart.site, Some(restart.clone())),
            _ => return None,
        };
        let site = site.clone();
        Some(Start { site, restarted })
    }

    /// Returns the task's result and outcome, or `None` while they are open. The site accepted the task `waited` ago, with the outcome
    /// `accepted`. `observed` must be newer than that.
    pub(super) fn result(
        &self,
        observed: &ObservedInstance,
        waited: Duration,
        accepted: &str,
    ) -> Option<(TaskResult, String)> {
        let is_started = |container: &&ObservedContainer| {
            let is_new = |restart: &Restart| {
                container.name() == restart.container && container.report.incarnation != restart.incarnation
            };
            container.is_reported && container.site == self.site && self.restarted.as_ref().is_none_or(is_new)
        };
        let started = Vec::from_iter(observed.containers.iter().filter(is_started));
        for container in &started {
            if let Status::Ended(why) = &container.report.status {
                let outcome = format!("{} did not start: {why}", container.name());
                return Some((TaskResult::Failed, outcome));
            }
        }
        let is_up = |container: &&ObservedContainer| {
            container.is_running() && container.unchanged_for.min(waited) >= RUNNING_MIN
        };
        if !started.is_empty() && started.iter().all(is_up) {
            return Some((TaskResult::Done, accepted.to_owned()));
        }
        let outcome =
            || format!("{accepted}, but the site did not report running processes within {WAIT_MAX:?}");
        (waited >= WAIT_MAX).then(|| (TaskResult::Done, outcome()))
    }
}
