//! Checks the members, their disks and their certificates.

use crate::failures::{
    Explanation, Failure, IF_IT_RUNS, NEW_NODE, RECIPES, closed_copy_of, failure_at, renew, replace,
};
use crate::{Facts, Kind, Problem, slow_disks};
use redoubt_client::{Description, Follows, Member, MemberStanding, NodeStatus, leader_among};
use redoubt_types::warning::{Topic, rough_duration};
use redoubt_types::{HostPort, Unavailable};

/// The fewest voters that survive the loss of a node.
const VOTERS_MIN: usize = 3;

/// Returns the leader and its description of the journal, if a quorum confirms that description.
pub(crate) fn confirmed_leader<'a>(facts: &Facts<'a>) -> Option<(&'a NodeStatus, &'a Description)> {
    let leader = leader_among(facts.responses)?;
    Some((leader, leader.confirmed()?))
}

/// Returns how well a member follows. A new leader has not heard from its members yet, so their answers to the caller count instead.
fn follows(facts: &Facts<'_>, leader: &NodeStatus, standing: &MemberStanding) -> Follows {
    let is_reverted =
        failure_at(facts, &standing.member.address).is_some_and(|it| it.code == Unavailable::CopyReverted);
    if is_reverted || is_stalled(leader, &standing.member) {
        return Follows::Missing;
    }
    let is_new = leader.vitals.is_new_leader;
    let may_run =
        status_of(facts, &standing.member).is_some() || facts.statuses().count() == facts.responses.len();
    match is_new && may_run {
        true => Follows::Level,
        false => standing.follows(),
    }
}

/// Whether a member answers the leader's heartbeats, but takes no entries.
fn is_stalled(leader: &NodeStatus, member: &Member) -> bool {
    leader.vitals.stalled_members.contains(&member.node)
}

fn status_of<'a>(facts: &Facts<'a>, member: &Member) -> Option<&'a NodeStatus> {
    facts
        .statuses()
        .find(|status| status.identity.node == member.node)
}

/// Returns the problems that the leader sees in the members.
pub(crate) fn member_problems(facts: &Facts<'_>, leader: &NodeStatus) -> Vec<Problem> {
    let voters = || leader.standings.iter().filter(|standing| standing.votes);
    let majority = voters().count() / 2 + 1;
    let level = voters()
        .filter(|voter| follows(facts, leader, voter) == Follows::Level)
        .count();
    let margin = match level.saturating_sub(majority) {
        0 => " The loss of another node would stop all writes.",
        _ => "",
    };
    let standings = leader.standings.iter();
    let mut problems =
        Vec::from_iter(standings.filter_map(|standing| member_problem(facts, leader, standing, margin)));
    if (1..VOTERS_MIN).contains(&voters().count()) {
        problems.push(Problem::new(
            Kind::FewMembers,
            "The journal has fewer than three voters, so the loss of one node would stop all writes.",
            format!("Start {NEW_NODE} on another host, and run `redoubt member add HOST:PORT`. Repeat that until there are three."),
        ));
    }
    let has_space = |voter: &&MemberStanding| {
        follows(facts, leader, voter) != Follows::Missing
            && !status_of(facts, &voter.member).is_some_and(lacks_space)
    };
    if facts.statuses().any(lacks_space) && voters().filter(has_space).count() < majority {
        let full = facts.statuses().filter(|status| lacks_space(status));
        let full = Vec::from_iter(full.map(|status| status.identity.name.as_str()));
        problems.push(Problem::new(
            Kind::NoSpace,
            format!(
                "{}, because no majority of the nodes has space.",
                crate::regions::if_full(facts)
            ),
            free_space(&full.join(", ")),
        ));
    }
    problems
}

fn member_problem(
    facts: &Facts<'_>,
    leader: &NodeStatus,
    standing: &MemberStanding,
    margin: &str,
) -> Option<Problem> {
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
            format!(
                "Run `redoubt member replace {name} {address}`. If the node's volume is intact but not mounted, mount it and \
                 restart that node instead."
            ),
        ));
    }
    let (kind, Explanation { cause, remedy }) = match follows(facts, leader, standing) {
        // The leader's connection outlasts the member's certificate, but no new connection works.
        Follows::Level => {
            let expired = failure_at(facts, &member.address)
                .filter(|it| it.code == Unavailable::PeerCertificateExpired);
            let Explanation { cause, remedy } = expired?.explain()?;
            return Some(Problem::new(Kind::NodeCertificate, cause, remedy));
        }
        Follows::Lags => (Kind::MemberLags, why_lagging(facts, member)),
        Follows::Missing => match closed_copy_of(facts, member) {
            Some(copy) => (Kind::MemberMissing, copy.explain()),
            None if is_stalled(leader, member) => (Kind::MemberLags, why_stalled(facts, leader, member)),
            None => (Kind::MemberMissing, why_missing(facts, leader, member)),
        },
    };
    Some(Problem::new(kind, format!("{cause}{margin}"), remedy))
}

fn why_lagging(facts: &Facts<'_>, member: &Member) -> Explanation {
    let name = &member.name;
    let remedy = match status_of(facts, member).is_some_and(lacks_space) {
        true => free_space(name),
        false => format!(
            "Wait while `redoubt member list` shows that the node is catching up. If it is not, its disk or network is too \
             slow: on a faster host, {}.",
            replace(name)
        ),
    };
    let cause = format!("Node {name} lags behind the leader.");
    Explanation { cause, remedy }
}

fn why_stalled(facts: &Facts<'_>, leader: &NodeStatus, member: &Member) -> Explanation {
    let (name, host) = (&member.name, HostPort::host_of(&member.address));
    let (reason, remedy) = match status_of(facts, member) {
        Some(status) if lacks_space(status) => {
            (", because its disk has no space".to_owned(), free_space(name))
        }
        Some(status) if slow_disks::is_slow(status) => (
            format!(
                ", because its disk is slow or hangs{}",
                slow_disks::sync_note(status)
            ),
            slow_disks::remedy(name),
        ),
        _ => (
            String::new(),
            format!(
                "The link to it probably drops large packets. On the host of node {}, run `ping -M do -s 1472 {host}`, which tests an MTU of \
                 1500. If that fails, give both hosts an MTU that the link passes. Otherwise read the log of {name}, and check its disk.",
                leader.identity.name
            ),
        ),
    };
    let cause = format!("Node {name} answers the leader, but takes no entries{reason}.");
    Explanation { cause, remedy }
}

fn why_missing(facts: &Facts<'_>, leader: &NodeStatus, member: &Member) -> Explanation {
    let (name, address) = (&member.name, &member.address);
    let silence = format!("Node {name} at {address} does not answer the leader.");
    let unreached = failure_at(facts, address).and_then(Failure::explain);
    let (cause, remedy) = match (status_of(facts, member), unreached) {
        (Some(status), _) if slow_disks::is_slow(status) => (
            format!(
                "{silence} Its disk is slow or hangs{}.",
                slow_disks::sync_note(status)
            ),
            slow_disks::remedy(name),
        ),
        (Some(_), _) => (
            format!("Node {name} runs, but at {address} it does not answer the leader."),
            format!(
                "In the firewall, allow connections to {address} from node {}. Check that the leader's host can look up that address, and \
                 that neither node's certificate has expired. If {name} has another address now, run `redoubt member move {name} HOST:PORT`.",
                leader.identity.name
            ),
        ),
        (None, Some(Explanation { cause, remedy })) => (format!("{silence} {cause}"), remedy),
        (None, None) => (
            silence,
            format!(
                "Start redoubt-journal at {address}. {IF_IT_RUNS} If its disk is gone, {}. {RECIPES}",
                replace(name)
            ),
        ),
    };
    Explanation { cause, remedy }
}

fn free_space(nodes: &str) -> String {
    format!(
        "Delete other files from the disk that holds the `--dir` of {nodes}, or enlarge that disk. No restart is needed. \
         `redoubt journal list` shows the journals' sizes."
    )
}

fn lacks_space(status: &NodeStatus) -> bool {
    matches!(&*status.disk.condition, "low" | "full")
}

fn space_problem(facts: &Facts<'_>, status: &NodeStatus) -> Option<Problem> {
    let disk = format!("The disk of node {}", status.identity.name);
    let remedy = free_space(&status.identity.name);
    if lacks_space(status) {
        let remedy = format!(
            "{remedy} {} shrinks a journal, if the disk has space for a base.",
            facts.command("compact")
        );
        return Some(Problem::new(
            Kind::Disk,
            format!("{disk} has no space for more writes."),
            remedy,
        ));
    }
    if status.vitals.is_disk_full {
        let message =
            format!("{disk} is full. The node can write only until its preallocated files are used up.");
        return Some(Problem::new(Kind::Disk, message, remedy));
    }
    let time = rough_duration(status.vitals.disk_full_in?);
    let message = format!("{disk} will be full in about {time}.");
    Some(Problem::new(Kind::DiskFilling, message, remedy))
}

fn own_host(status: &NodeStatus) -> &str {
    let own = status
        .members
        .iter()
        .find(|member| member.node == status.identity.node);
    own.map_or("HOST", |member| HostPort::host_of(&member.address))
}

/// Returns the problems that the nodes report about themselves.
pub(crate) fn own_problems(facts: &Facts<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for status in facts.statuses() {
        let name = &status.identity.name;
        problems.extend(space_problem(facts, status));
        problems.extend(slow_disks::problem(status));
        let subject = format!("Node {name}: ");
        problems.extend(status.vitals.warnings.iter().map(|warning| {
            let problem = Problem::from_warning(facts, &subject, warning);
            match warning.topic {
                Topic::Certificate => {
                    Problem::new(Kind::NodeCertificate, problem.message, renew(own_host(status)))
                }
                _ => problem,
            }
        }));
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
            "Run `redoubt certs DIRECTORY --node HOST` for each node, and the same with `--cell HOST` for each cell. Then restart every \
             redoubt-journal, redoubt-proxy and redoubt-replay with its files in `--cluster-ca`, `--cluster-cert` and `--cluster-key`.",
        ));
    }
    problems
}
