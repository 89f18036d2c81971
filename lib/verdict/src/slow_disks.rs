//! Names slow disks, and puts them before the problems that they cause.

use crate::{Facts, Kind, Problem};
use redoubt_client::NodeStatus;
use redoubt_types::limits::SYNC_TIME_MAX;
use std::time::Duration;

/// Returns the problem of a disk that has been slow for some seconds. One long sync alone is no problem.
pub(crate) fn problem(status: &NodeStatus) -> Option<Problem> {
    let name = &status.identity.name;
    let message = format!("The disk of node {name} is slow.");
    (status.disk.condition == "slow").then(|| Problem::new(Kind::Disk, message, remedy(name)))
}

pub(crate) fn remedy(name: &str) -> String {
    format!(
        "Stop the other programs that `pidstat -d 1` shows writing on its host. Or stop {name}, move its `--dir` to a faster disk, and start it."
    )
}

/// Whether the node's disk is slow or hangs, so that it can explain another problem.
pub(crate) fn is_slow(status: &NodeStatus) -> bool {
    status.disk.condition == "slow" || status.vitals.sync_time >= SYNC_TIME_MAX
}

/// Whether most nodes that answer have a slow disk.
pub(crate) fn are_most_slow(facts: &Facts<'_>) -> bool {
    2 * facts.statuses().filter(|status| is_slow(status)).count() > facts.statuses().count()
}

/// Returns a text such as ` (a sync takes 1.4 s)`. It is empty if the node reports no time.
pub(crate) fn sync_note(status: &NodeStatus) -> String {
    match status.vitals.sync_time {
        Duration::ZERO => String::new(),
        time => format!(" (a sync takes {:.1} s)", time.as_secs_f64()),
    }
}

/// If most disks are slow, makes them the first cause of an outage, and the first of the other problems.
pub(crate) fn put_first(facts: &Facts<'_>, problems: &mut [Problem]) {
    if !are_most_slow(facts) {
        return;
    }
    problems.sort_by_key(|problem| problem.kind != Kind::Disk);
    let slow = facts.statuses().filter(|status| is_slow(status));
    let slow = slow.map(|status| format!("{}{}", status.identity.name, sync_note(status)));
    let slow = Vec::from_iter(slow).join(", ");
    for problem in problems.iter_mut().filter(|it| {
        matches!(
            it.kind,
            Kind::NoQuorum | Kind::NoWriter | Kind::NotServed | Kind::WritesFail
        )
    }) {
        problem.message = format!("The disks of these nodes are slow: {slow}. {}", problem.message);
        problem.remedy = format!(
            "Mend the disks first, because a sync must take less than {SYNC_TIME_MAX:?}. Stop the other programs that `pidstat -d 1` shows \
             writing on those hosts, or move each node's `--dir` to a faster disk. If the problem lasts, take the next steps. {}",
            problem.remedy
        );
    }
}
