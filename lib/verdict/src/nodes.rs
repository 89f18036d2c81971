//! Checks the quorum, the members, their disks and their certificates.

use crate::{Facts, Kind, Problem, RENEW_CERTIFICATE};
use redoubt_client::{Description, Follows, MemberStanding, NodeStatus};
use redoubt_types::Vitals;
use redoubt_types::warning::rough_duration;

/// The fewest voters that survive the loss of a node.
const VOTERS_MIN: usize = 3;

/// Returns the leader and its description of the journal, if a quorum confirms that description.
pub(crate) fn confirmed_leader<'a>(facts: &Facts<'a>) -> Option<(&'a NodeStatus, &'a Description)> {
    let mut leaders = facts.statuses().filter(|status| status.role == "leader");
    leaders.find_map(|leader| Some((leader, leader.description.as_ref().filter(|d| d.confirmed)?)))
}

pub(crate) fn why_no_quorum(facts: &Facts<'_>) -> Problem {
    let failed = facts.responses.iter().filter(|(_, status)| status.is_err());
    let failed = Vec::from_iter(failed.map(|(endpoint, _)| endpoint.as_str()));
    let has_copy = facts.statuses().any(|status| status.identity.cluster.is_some());
    let (message, remedy) = if failed.len() == facts.responses.len() {
        (
            "No journal node answers.".to_owned(),
            "Start the nodes, and check --endpoints and the certificates.",
        )
    } else if !has_copy && facts.journal.is_default() {
        (
            "No node that answers belongs to a cluster.".to_owned(),
            "If all nodes are new, run `redoubt bootstrap`. Never bootstrap a member that has lost its data.",
        )
    } else if !has_copy {
        (
            "No node that answers has a copy of the journal.".to_owned(),
            "Run `redoubt journal list` for the reason.",
        )
    } else if failed.is_empty() {
        (
            "No leader has a quorum.".to_owned(),
            "Check that a majority of the nodes run and reach each other.",
        )
    } else {
        (
            format!(
                "No leader has a quorum. There is no answer from {}.",
                failed.join(", ")
            ),
            "Start the missing nodes. If most nodes have lost their disks, see `redoubt recover --help`.",
        )
    };
    Problem::new(Kind::NoQuorum, message, remedy)
}

/// Returns the problems that the leader sees in the members.
pub(crate) fn member_problems(facts: &Facts<'_>, leader: &NodeStatus) -> Vec<Problem> {
    let voters = || leader.standings.iter().filter(|standing| standing.votes);
    let majority = voters().count() / 2 + 1;
    let level = voters().filter(|voter| voter.follows() == Follows::Level).count();
    let margin = match level.saturating_sub(majority) {
        0 => " The loss of another node would stop all writes.",
        _ => "",
    };
    let standings = leader.standings.iter();
    let mut problems =
        Vec::from_iter(standings.filter_map(|standing| member_problem(facts, standing, margin)));
    if (1..VOTERS_MIN).contains(&voters().count()) {
        problems.push(Problem::new(
            Kind::FewMembers,
            "The journal has fewer than three voters, so the loss of one node would stop all writes.",
            "Start another node, and run `redoubt member add HOST:PORT`.",
        ));
    }
    let has_space = |voter: &&MemberStanding| {
        let status = facts.statuses().find(|s| s.identity.node == voter.member.node);
        voter.follows() != Follows::Missing && !status.is_some_and(lacks_space)
    };
    if facts.statuses().any(lacks_space) && voters().filter(has_space).count() < majority {
        problems.push(Problem::new(
            Kind::NoSpace,
            "Writes wait, because no majority of the nodes has space for them.",
            "Free space on the nodes' disks, or enlarge them.",
        ));
    }
    problems
}

fn member_problem(facts: &Facts<'_>, standing: &MemberStanding, margin: &str) -> Option<Problem> {
    let (member, name) = (&standing.member, &standing.member.name);
    let margin = if standing.votes { margin } else { "" };
    let is_wiped = |status: &&NodeStatus| {
        let found = &status.identity;
        found.cluster.is_none() && found.name == *name && found.node != member.node
    };
    if let Some(wiped) = facts.statuses().find(is_wiped) {
        let address = &wiped.identity.address;
        return Some(Problem::new(
            Kind::MemberMissing,
            format!("Node {name} has lost its data.{margin}"),
            format!("Mount its volume, or run `redoubt member replace {name} {address}`."),
        ));
    }
    match standing.follows() {
        Follows::Level => None,
        Follows::Lags => Some(Problem::new(
            Kind::MemberLags,
            format!("Node {name} lags behind the leader.{margin}"),
            "Read its log, unless `redoubt member list` shows that it is catching up.",
        )),
        Follows::Missing => Some(Problem::new(
            Kind::MemberMissing,
            format!(
                "Node {name} at {} does not answer the leader.{margin}",
                member.address
            ),
            format!("Start it. If its disk is gone, run `redoubt member replace {name} HOST:PORT`."),
        )),
    }
}

fn lacks_space(status: &NodeStatus) -> bool {
    matches!(&*status.disk.condition, "low" | "full")
}

fn space_problem(facts: &Facts<'_>, status: &NodeStatus, vitals: &Vitals) -> Option<Problem> {
    let disk = format!("The disk of node {}", status.identity.name);
    if lacks_space(status) {
        let remedy = format!("Free space there, or run {}.", facts.command("compact"));
        return Some(Problem::new(
            Kind::Disk,
            format!("{disk} has no space for more writes."),
            remedy,
        ));
    }
    let remedy = "Free space there, or enlarge the disk. `redoubt journal list` shows the journals' sizes.";
    if vitals.is_disk_full {
        let message = format!("{disk} is full. The node has only the space that it allocated earlier.");
        return Some(Problem::new(Kind::Disk, message, remedy));
    }
    let time = rough_duration(vitals.disk_full_in?);
    let message = format!("{disk} will be full in about {time}.");
    Some(Problem::new(Kind::DiskFilling, message, remedy))
}

/// Returns the problems that the nodes report about themselves.
pub(crate) fn own_problems(facts: &Facts<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for status in facts.statuses() {
        let vitals = facts
            .vitals
            .get(&status.identity.node)
            .cloned()
            .unwrap_or_default();
        let name = &status.identity.name;
        problems.extend(space_problem(facts, status, &vitals));
        if status.disk.condition == "slow" {
            problems.push(Problem::new(
                Kind::Disk,
                format!("The disk of node {name} is slow."),
                "Look for other programs that use the disk.",
            ));
        }
        for warning in &vitals.certificate_warnings {
            let message = format!("Node {name}: {warning}.");
            problems.push(Problem::new(Kind::NodeCertificate, message, RENEW_CERTIFICATE));
        }
    }
    let open = facts.statuses().filter(|status| status.is_open_to_all);
    let open = Vec::from_iter(open.map(|status| status.identity.name.as_str()));
    if !open.is_empty() {
        problems.push(Problem::new(
            Kind::Setting,
            format!(
                "Any host that reaches {} can read and write the journal.",
                open.join(", ")
            ),
            "Turn TLS on, with certificates from `redoubt certs`.",
        ));
    }
    problems
}
