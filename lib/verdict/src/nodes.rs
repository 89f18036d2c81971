//! Checks the quorum, the members, their disks and their certificates.

use crate::{Facts, Kind, Problem};
use redoubt_client::{ClientError, Description, Follows, Member, MemberStanding, NodeStatus, leader_among};
use redoubt_types::warning::{Topic, rough_duration, split_remedy};
use redoubt_types::{HostPort, Unavailable, Vitals};

/// The fewest voters that survive the loss of a node.
const VOTERS_MIN: usize = 3;
/// The command that starts a node for `redoubt member`.
const NEW_NODE: &str = "`redoubt-journal --name NAME --dir EMPTY-DIRECTORY --listen HOST:PORT`";
const RECIPES: &str = "For hosts of `redoubt setup`, see docs/run/disasters.md.";

/// Returns the leader and its description of the journal, if a quorum confirms that description.
pub(crate) fn confirmed_leader<'a>(facts: &Facts<'a>) -> Option<(&'a NodeStatus, &'a Description)> {
    let leader = leader_among(facts.responses)?;
    Some((leader, leader.confirmed()?))
}

pub(crate) fn why_no_quorum(facts: &Facts<'_>) -> Problem {
    let failed = facts.responses.iter().filter(|(_, status)| status.is_err());
    let failed = Vec::from_iter(failed.map(|(endpoint, _)| endpoint.as_str()));
    let has_copy = facts.statuses().any(|status| status.identity.cluster.is_some());
    let (message, remedy) = if let Some((name, why, code)) = troubles(facts).next() {
        (
            format!(
                "No leader has a quorum. Node {name} runs, but its copy of the journal is closed: {why}."
            ),
            format!(
                "Start redoubt-journal on each node that is down. {}",
                reopen(name, code)
            ),
        )
    } else if let Some((endpoint, why)) =
        failures(facts).find_map(|(at, why, code)| (code == Unavailable::Tls).then_some((at, why)))
    {
        (
            format!("No leader with a quorum answers. TLS fails with {endpoint}: {why}."),
            format!(
                "Give this command and the node at {endpoint} certificates from the same CA, in `--cluster-ca`, `--cluster-cert` and \
                 `--cluster-key`. \
                 `redoubt certs DIRECTORY --node HOST` issues the node's files, and HOST must be the host in its `--listen`."
            ),
        )
    } else if failed.len() == facts.responses.len() {
        (
            "No journal node answers.".to_owned(),
            format!(
                "Start redoubt-journal at {}. If the nodes run, give this command their `--listen` addresses in `--endpoints`. \
                 If they use TLS, give it `--cluster-ca`, `--cluster-cert` and `--cluster-key` too.",
                failed.join(", ")
            ),
        )
    } else if !has_copy && facts.journal.is_default() {
        (
            "No node that answers belongs to a cluster.".to_owned(),
            "If all nodes are new, run `redoubt bootstrap`. Never bootstrap a member that has lost its data: \
             mount its volume, or add the other nodes to `--endpoints`.".to_owned(),
        )
    } else if !has_copy {
        (
            "No node that answers has a copy of the journal.".to_owned(),
            format!(
                "Start redoubt-journal on each node that is down. If `redoubt journal list` lacks the journal, correct its name, \
                 or run `redoubt journal create {}`.",
                facts.journal
            ),
        )
    } else if failed.is_empty() {
        (
            "No leader has a quorum.".to_owned(),
            "Start redoubt-journal on each member that `redoubt member list` shows and that is down. \
             Open each member's port to all other members."
                .to_owned(),
        )
    } else {
        let failed = failed.join(", ");
        (
            format!("No leader has a quorum. There is no answer from {failed}."),
            format!(
                "Start redoubt-journal at {failed}. If most nodes have lost their disks, follow `redoubt recover --help`. {RECIPES}"
            ),
        )
    };
    Problem::new(Kind::NoQuorum, message, remedy)
}

/// Returns each endpoint that gave no status, with the reason and its code.
fn failures<'a>(facts: &Facts<'a>) -> impl Iterator<Item = (&'a String, &'a str, Unavailable)> + use<'a> {
    let codes = facts.unavailable;
    facts
        .responses
        .iter()
        .filter_map(move |(at, status)| match status {
            Err(ClientError::Unavailable(why)) => Some((at, why.as_str(), *codes.get(at)?)),
            _ => None,
        })
}

/// Returns the name of each running node whose copy of the journal is closed, with the node's reason and its code.
fn troubles<'a>(facts: &Facts<'a>) -> impl Iterator<Item = (&'a str, &'a str, Unavailable)> + use<'a> {
    let (journal, closed) = (facts.journal, facts.closed);
    let own = facts.listed.iter().filter(move |listed| listed.name == *journal);
    own.flat_map(|listed| &listed.troubles).map(move |(name, why)| {
        // A caller that was written for version 0.1.0 passes no codes.
        let code = closed.get(&(journal.clone(), name.clone())).copied();
        let code = code.unwrap_or_else(|| Unavailable::of_older_node(why));
        (name.as_str(), why.as_str(), code)
    })
}

/// Returns why a running member's copy is closed. A node whose copy of `default` is closed lists nothing, but its refusal has the reason.
fn trouble_of<'a>(facts: &Facts<'a>, member: &Member) -> Option<(&'a str, Unavailable)> {
    let listed = troubles(facts).find(|(name, ..)| *name == member.name);
    let refusal = || {
        let (_, why, code) = failures(facts).find(|(at, ..)| **at == member.address)?;
        code.is_closed_copy().then_some((why, code))
    };
    listed.map(|(_, why, code)| (why, code)).or_else(refusal)
}

/// Returns the remedy for the closed copy of node `name`.
fn reopen(name: &str, code: Unavailable) -> String {
    let replace = format!("start {NEW_NODE}, and run `redoubt member replace {name} HOST:PORT`");
    match code {
        Unavailable::CopyWaitsForSpace => format!(
            "Free space on the disk of node {name}, or enlarge it. The node then reopens its journal by itself."
        ),
        Unavailable::CopyRepairing => format!(
            "Keep all other nodes running, because {name} fetches the damaged part from them. If its disk keeps failing, {replace}."
        ),
        Unavailable::CopyOpening => format!(
            "Wait until {name} has read its editlogs. If that never ends, make its `--dir` writable for the user of redoubt-journal, or {replace}."
        ),
        _ => format!(
            "Make the `--dir` of {name} and all files in it writable for the user of redoubt-journal, and then restart that node. If its disk is broken, {replace}."
        ),
    }
}

/// Returns how well a member follows. A new leader has not heard from its members yet, so their answers to the caller count instead.
fn follows(facts: &Facts<'_>, leader: &NodeStatus, standing: &MemberStanding) -> Follows {
    let is_new = facts.vitals_of(leader).is_some_and(|it| it.is_new_leader);
    let may_run =
        status_of(facts, &standing.member).is_some() || facts.statuses().count() == facts.responses.len();
    match is_new && may_run {
        true => Follows::Level,
        false => standing.follows(),
    }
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
    let (address, status) = (&member.address, status_of(facts, member));
    let replace = format!("start {NEW_NODE}, and run `redoubt member replace {name} HOST:PORT`");
    let (kind, fault, remedy) = match (follows(facts, leader, standing), trouble_of(facts, member)) {
        (Follows::Level, _) => return None,
        (Follows::Lags, _) if status.is_some_and(lacks_space) => (
            Kind::MemberLags,
            "lags behind the leader".to_owned(),
            free_space(name),
        ),
        (Follows::Lags, _) => (
            Kind::MemberLags,
            "lags behind the leader".to_owned(),
            format!(
                "Wait while `redoubt member list` shows that the node is catching up. If it is not, its disk or network is too \
                 slow: on a faster host, {replace}."
            ),
        ),
        (Follows::Missing, Some((why, code))) => (
            Kind::MemberMissing,
            format!("runs, but its copy of the journal is closed: {why}"),
            reopen(name, code),
        ),
        (Follows::Missing, None) if status.is_some() => (
            Kind::MemberMissing,
            format!("runs, but at {address} it does not answer the leader"),
            format!(
                "In the firewall, allow connections to {address} from node {}. If {name} has another address now, \
                 run `redoubt member move {name} HOST:PORT`.",
                leader.identity.name
            ),
        ),
        (Follows::Missing, None) => (
            Kind::MemberMissing,
            format!("at {address} does not answer the leader"),
            format!("Start redoubt-journal at {address}. If its disk is gone, {replace}. {RECIPES}"),
        ),
    };
    Some(Problem::new(
        kind,
        format!("Node {name} {fault}.{margin}"),
        remedy,
    ))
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

fn space_problem(facts: &Facts<'_>, status: &NodeStatus, vitals: &Vitals) -> Option<Problem> {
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
    if vitals.is_disk_full {
        let message =
            format!("{disk} is full. The node can write only until its preallocated files are used up.");
        return Some(Problem::new(Kind::Disk, message, remedy));
    }
    let time = rough_duration(vitals.disk_full_in?);
    let message = format!("{disk} will be full in about {time}.");
    Some(Problem::new(Kind::DiskFilling, message, remedy))
}

fn renew(status: &NodeStatus) -> String {
    let own = status
        .members
        .iter()
        .find(|member| member.node == status.identity.node);
    let host = own.map_or("HOST", |member| HostPort::host_of(&member.address));
    format!(
        "Run `redoubt certs DIRECTORY --node {host}`, where DIRECTORY holds the CA. Add any other names of that host after commas. If the \
         CA's own certificate expires, name a new DIRECTORY, and append its ca.pem to every `--cluster-ca`. Then copy the new files over \
         those of the node's `--cluster-cert` and `--cluster-key`. No restart is needed."
    )
}

/// Returns the problems that the nodes report about themselves.
pub(crate) fn own_problems(facts: &Facts<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for status in facts.statuses() {
        let vitals = facts.vitals_of(status).cloned().unwrap_or_default();
        let name = &status.identity.name;
        problems.extend(space_problem(facts, status, &vitals));
        if status.disk.condition == "slow" {
            problems.push(Problem::new(
                Kind::Disk,
                format!("The disk of node {name} is slow."),
                format!("Stop the other programs that `pidstat -d 1` shows writing on its host. Or stop {name}, move its `--dir` to a faster disk, and start it."),
            ));
        }
        for warning in &vitals.certificate_warnings {
            let message = format!("Node {name}: {}.", split_remedy(warning).0);
            problems.push(Problem::new(Kind::NodeCertificate, message, renew(status)));
        }
        let subject = format!("Node {name}: ");
        let others = vitals
            .node_warnings
            .iter()
            .filter(|it| it.topic != Topic::Certificate);
        problems.extend(others.map(|it| Problem::from_warning(facts, &subject, it)));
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
