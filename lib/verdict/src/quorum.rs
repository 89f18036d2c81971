//! Explains why no leader with a quorum answers.

use crate::failures::{
    Explanation, Failure, IF_IT_RUNS, RECIPES, closed_copies, failure_at, failures, name_at,
};
use crate::{Facts, Kind, Problem, regions, slow_disks};
use redoubt_client::NodeStatus;
use redoubt_types::Unavailable;

/// Returns a follower that proves the quorum of a leader that gives no status, and the problem of that leader.
///
/// A follower gets its confirmation from the leader, and the leader first asks a majority. The followers and the cells keep their
/// connections, so writes can go on while the leader accepts no new connection.
pub(crate) fn silent_leader<'a>(facts: &Facts<'a>) -> Option<(&'a NodeStatus, Problem)> {
    let mut confirmed = facts.statuses().filter(|status| status.confirmed().is_some());
    let (follower, failure) =
        confirmed.find_map(|status| Some((status, failure_at(facts, status.leader.as_deref()?)?)))?;
    let address = failure.endpoint;
    let leader = match name_at(facts, address) {
        Some(name) => format!("Node {name} at {address}"),
        None => format!("The node at {address}"),
    };
    let mut message = format!(
        "{leader} leads with a quorum, but does not answer this command. So the cells and the members are unchecked."
    );
    let remedy = match failure.explain() {
        Some(Explanation { cause, remedy }) => {
            message += &format!(" {cause}");
            remedy
        }
        None => format!(
            "If that node logs `can't accept connections`, it has reached its limit of open files. Then run \
             `prlimit --pid PID --nofile=262144` as root on its host, and raise its `LimitNOFILE` or `ulimit -Hn` for the next start. \
             Otherwise, in the firewall, allow connections to {address} from this host."
        ),
    };
    Some((follower, Problem::new(Kind::LeaderSilent, message, remedy)))
}

/// Returns the problems of a journal for which no node proves a quorum.
pub(crate) fn without_quorum(facts: &Facts<'_>) -> Vec<Problem> {
    let no_quorum = why_no_quorum(facts);
    let mut problems = regions::without_quorum(facts, no_quorum.clone());
    // A promotion of the mirror loses writes too, so it has the same condition as a recovery.
    if !may_need_recovery(facts) {
        problems.retain(|problem| problem.kind != Kind::NoQuorum);
        problems.push(no_quorum);
    }
    problems
}

fn has_copy(facts: &Facts<'_>) -> bool {
    facts.statuses().any(|status| status.identity.cluster.is_some())
}

/// Whether so many nodes may have lost their disks that the others are no majority. One node is never enough.
fn may_need_recovery(facts: &Facts<'_>) -> bool {
    use Unavailable::{CopyFailed, CopyRepairing, CopyReverted, NoAddress, Other};
    let may_be_lost = |it: &Failure<'_>| {
        matches!(
            it.code,
            Other | NoAddress | CopyFailed | CopyRepairing | CopyReverted
        )
    };
    let empty = facts
        .statuses()
        .filter(|status| status.identity.cluster.is_none());
    let lost = failures(facts).filter(may_be_lost).count() + empty.count();
    let members = facts.statuses().map(|status| status.members.len()).max();
    has_copy(facts) && lost > 1 && 2 * lost >= members.unwrap_or(0)
}

fn why_no_quorum(facts: &Facts<'_>) -> Problem {
    let closed = closed_copies(facts).first().map(|copy| copy.explain());
    let unreached = failures(facts).find_map(Failure::explain);
    let silent = failures(facts).filter(|it| !it.code.is_closed_copy() && it.explain().is_none());
    let silent = Vec::from_iter(silent.map(|failure| failure.endpoint)).join(", ");
    let is_explained = closed.is_some() || unreached.is_some();
    if !is_explained && !has_copy(facts) {
        return without_copy(facts, &silent);
    }
    // The nodes that this command can't reach may have a quorum.
    let headline = match unreached {
        Some(_) => "No leader with a quorum answers.",
        None => "No leader has a quorum.",
    };
    let (mut causes, mut remedies) = (vec![headline.to_owned()], Vec::new());
    if !silent.is_empty() {
        causes.push(format!("There is no answer from {silent}."));
        remedies.push(format!("Start redoubt-journal at {silent}. {IF_IT_RUNS}"));
    } else if unreached.is_none() {
        remedies.push(
            "Start redoubt-journal on each member that `redoubt member list` shows and that is down."
                .to_owned(),
        );
    }
    for Explanation { cause, remedy } in unreached.into_iter().chain(closed) {
        causes.push(cause);
        remedies.push(remedy);
    }
    if may_need_recovery(facts) {
        remedies.push(format!(
            "If most nodes have lost their disks, or their disks were reverted, follow `redoubt recover --help`. {RECIPES}"
        ));
    } else if !is_explained && !slow_disks::are_most_slow(facts) {
        remedies.push("Open each member's port to all other members.".to_owned());
    }
    Problem::new(Kind::NoQuorum, causes.join(" "), remedies.join(" "))
}

/// Returns the problem if no node that answers has a copy of the journal. `silent` lists the other endpoints.
fn without_copy(facts: &Facts<'_>, silent: &str) -> Problem {
    let (message, remedy) = if facts.statuses().next().is_none() {
        (
            "No journal node answers.",
            format!(
                "Start redoubt-journal at {silent}. If the nodes run, give this command their `--listen` addresses in `--endpoints`. \
                 If they use TLS, give it `--cluster-ca`, `--cluster-cert` and `--cluster-key` too."
            ),
        )
    } else if facts.journal.is_default() {
        (
            "No node that answers belongs to a cluster.",
            "If all nodes are new, run `redoubt bootstrap`. Never bootstrap a member that has lost its data: \
             mount its volume, or add the other nodes to `--endpoints`.".to_owned(),
        )
    } else {
        (
            "No node that answers has a copy of the journal.",
            format!(
                "Start redoubt-journal on each node that is down. If `redoubt journal list` lacks the journal, correct its name, \
                 or run `redoubt journal create {}`.",
                facts.journal
            ),
        )
    };
    Problem::new(Kind::NoQuorum, message, remedy)
}
