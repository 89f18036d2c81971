//! Checks for a second cluster after a recovery.

use crate::{Facts, Kind, Level, Problem};
use redoubt_client::TwoClusters;

const CHOOSE_FIRST: &str =
    "First choose one cluster, as the problem of the two clusters says. Then run `redoubt health` again.";

/// Puts the one problem about a second cluster before the other `problems`. Those may include the warnings of programs that see it.
pub(crate) fn add_problem(facts: &Facts<'_>, problems: &mut Vec<Problem>) {
    let reported = problems.iter().find(|it| it.kind == Kind::OldCluster).cloned();
    problems.retain(|it| it.kind != Kind::OldCluster);
    let Some(two) = old_quorum(facts).or_else(|| rivals(facts)).or(reported) else {
        problems.splice(..0, old_nodes(facts));
        return;
    };
    // Their remedies would add nodes and cells to a cluster that the administrator may not keep.
    let follows_from_split = |kind| {
        use Kind::{CellSilent, FewMembers, FewStandbys, MemberMissing, NoQuorum, NoWriter};
        matches!(
            kind,
            NoQuorum | NoWriter | MemberMissing | FewMembers | FewStandbys | CellSilent
        )
    };
    for problem in problems.iter_mut().filter(|it| follows_from_split(it.kind)) {
        CHOOSE_FIRST.clone_into(&mut problem.remedy);
    }
    let level = Level::Down;
    problems.insert(0, Problem { level, ..two });
}

/// The recovery may have been a mistake, so the remedy offers both clusters.
fn old_quorum(facts: &Facts<'_>) -> Option<Problem> {
    let old = facts.old_quorum.filter(|old| !old.recovered_nodes.is_empty())?;
    let nodes = facts.recovery?.old_nodes.join(", ");
    let writes = match old.is_ahead {
        true => {
            "may have acknowledged writes that the recovered cluster lacks. A cell that starts joins neither cluster"
        }
        false => "so both clusters can take writes",
    };
    let remedy = format!(
        "Choose one cluster for all journals. If the recovery was a mistake, keep the old cluster: stop {} \
         Otherwise keep the recovered cluster: stop {} {}",
        retire(&old.recovered_nodes.join(", "), "replace NAME HOST:PORT"),
        retire(&nodes, "add HOST:PORT"),
        TwoClusters::AFTER_CHOICE
    );
    let message = format!("{}. It has a quorum, and {writes}.", runs_at(&nodes));
    Some(Problem::new(Kind::OldCluster, message, remedy))
}

/// Reports two clusters of which either may be the old one.
fn rivals(facts: &Facts<'_>) -> Option<Problem> {
    let message = format!("Two clusters may take writes: {}.", facts.two_clusters?);
    Some(Problem::new(Kind::OldCluster, message, TwoClusters::remedy()))
}

/// Reports nodes from before a recovery that have no quorum.
fn old_nodes(facts: &Facts<'_>) -> Option<Problem> {
    let nodes = facts.recovery?.old_nodes.join(", ");
    let message = format!(
        "{}. A cell that reaches no recovered node may write there.",
        runs_at(&nodes)
    );
    let remedy = format!(
        "Stop {} {}",
        retire(&nodes, "add HOST:PORT"),
        TwoClusters::AFTER_CHOICE
    );
    Some(Problem::new(Kind::OldCluster, message, remedy))
}

fn runs_at(nodes: &str) -> String {
    format!("The old cluster from before the recovery still runs at {nodes}")
}

fn retire(nodes: &str, command: &str) -> String {
    format!(
        "redoubt-journal at {nodes}, and rename each `--dir`. Start each node on an empty directory, and run \
         `redoubt member {command}` for it."
    )
}
