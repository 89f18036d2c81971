//! Decides whether the processes that a task has started run. A site accepts an action before it carries the action out, so its answer does
//! not show a failed start. This module is pure.

use crate::declaration::{Declaration, SiteAccess};
use crate::observed::{ObservedContainer, ObservedInstance, SiteState};
use crate::stored::TaskResult;
use crate::task::Task;
use redoubt_workload::Status;
use std::time::Duration;

/// A start has succeeded once its processes have run for this long.
const RUNNING_MIN: Duration = Duration::from_secs(2);
/// After this time the task ends without a known result of the start. The site still finishes the action.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether the task starts processes. `observed` is the state before the task.
pub(super) fn starts_processes(task: &Task, declaration: &Declaration, observed: &ObservedInstance) -> bool {
    match task {
        Task::Deploy { site, .. } => observed
            .sites
            .get(site)
            .is_some_and(|site| site.state == SiteState::Empty),
        // In Kubernetes this task starts nothing, because the kubelet restarts ended processes at its own pace.
        Task::Revive { site } => matches!(declaration.access(site), Some(SiteAccess::Agent(_))),
        Task::Restart(_) => true,
        _ => false,
    }
}

/// Returns the task's result and outcome, or `None` while they are open. The site accepted the task `waited` ago, with the outcome
/// `accepted`. `observed` must be newer than that.
pub(super) fn result(
    task: &Task,
    observed: &ObservedInstance,
    waited: Duration,
    accepted: &str,
) -> Option<(TaskResult, String)> {
    let is_started = |container: &&ObservedContainer| match task {
        _ if !container.is_reported => false,
        Task::Deploy { site, .. } | Task::Revive { site } => container.site == *site,
        Task::Restart(restart) => {
            container.site == restart.site
                && container.name() == restart.container
                && container.report.incarnation != restart.incarnation
        }
        _ => false,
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
    let outcome = || format!("{accepted}, but the site did not report running processes within {WAIT_MAX:?}");
    (waited >= WAIT_MAX).then(|| (TaskResult::Done, outcome()))
}
