//! Checks a journal's pair of regions. Each region's verdict names the problems of the link, and of its own journal.

use crate::{Facts, Kind, Problem};
use redoubt_client::NodeStatus;
use redoubt_types::RegionRole::{Fenced, Joining, Mirror, Source, Yielded};
use redoubt_types::warning::rough_duration;
use redoubt_types::{RegionState, RegionStatus};
use std::time::Duration;

/// An election in either region causes less lag.
const LAG_MAX: Duration = Duration::from_secs(5);
const REACH: &str = "Start the other region's journal nodes, and check the network between the regions. Give every node the other \
                     region's nodes in `--remote-endpoints`, and with TLS a `--remote-cert` from `redoubt certs --mirror`.";

pub(crate) fn problems(facts: &Facts<'_>, leader: &NodeStatus) -> Vec<Problem> {
    let Some(status) = facts.region_of(leader) else {
        return Vec::new();
    };
    if status.own.partner.is_none() {
        return vec![rebuilt(facts)];
    }
    let mut problems = Vec::from_iter(role_problem(facts, status));
    match status.answering_remote() {
        Some(remote) => {
            problems.extend(partner_problem(facts, status, remote));
            problems.extend(
                status
                    .setting_difference
                    .as_ref()
                    .map(|text| differing_cell(facts, text)),
            );
            // Each of those nodes may become the leader.
            let others = facts
                .statuses()
                .filter_map(|node| Some((node, facts.region_of(node)?)));
            let cut_off = others
                .filter(|(_, status)| status.silence > RegionStatus::SILENCE_MAX && status.error.is_some());
            problems.extend(
                cut_off.map(|(node, status)| Problem::new(Kind::RemoteSilent, silence(node, status), REACH)),
            );
        }
        None => {
            let if_lost = mirror_command(
                facts,
                if status.own.role == Source {
                    "mirror remove"
                } else {
                    "mirror promote"
                },
            );
            let is_retired = facts.shard().is_some_and(|(_, record)| record.is_retired);
            let remedy = match is_retired && status.own.role != Source {
                true => format!(
                    "The source has removed this shard. Run `redoubt journal delete {}`.",
                    facts.journal
                ),
                false if status.error.as_deref() == Some(RegionStatus::OTHER_JOURNAL) => {
                    format!(
                        "Correct `--remote-endpoints`. If that region was built again or recovered, send no client there, because its data may differ. \
                     Then run {if_lost}, and add a new mirror."
                    )
                }
                false => format!("{REACH} If that region is lost for good, run {if_lost}."),
            };
            problems.push(Problem::new(Kind::RemoteSilent, silence(leader, status), remedy));
        }
    }
    problems
}

/// Adds a surviving node's knowledge of the other region.
pub(crate) fn without_quorum(facts: &Facts<'_>, mut no_quorum: Problem) -> Vec<Problem> {
    let mut known = facts.statuses().filter_map(|node| facts.region_of(node));
    let Some((own, remote)) = known.find_map(|it| Some((&it.own, it.answering_remote()?))) else {
        return vec![no_quorum];
    };
    if own.role == Fenced || (remote.forced_at.is_some() && remote.rank > own.rank) {
        return vec![fenced(facts), no_quorum];
    } else if own.role.leads() && remote.role == Mirror {
        let promote = mirror_command(facts, "mirror promote");
        no_quorum.remedy +=
            &format!(" The mirror may have more writes than a recovery keeps: see {promote} in its region.");
    }
    vec![no_quorum]
}

fn rebuilt(facts: &Facts<'_>) -> Problem {
    let [promote, remove, add] =
        ["mirror promote", "mirror remove", "mirror add"].map(|words| mirror_command(facts, words));
    let remedy = format!(
        "In that region, run {promote} if it is the mirror, then {remove} and {add}. An independent journal needs another name, or nodes \
         without `--remote-endpoints`."
    );
    Problem::new(
        Kind::NoSource,
        "This journal is empty and serves no client, because the other region has its data.",
        remedy,
    )
}

fn differing_cell(facts: &Facts<'_>, difference: &str) -> Problem {
    let remedy = format!(
        "Send a `CONFIG SET` for each parameter to a proxy of the source, which changes both regions. For users, compare `ACL LIST` at \
         the servers, and send `ACL SETUSER` or `ACL DELUSER` in the same way. The proxy's own user must have one password in the configuration of \
         both regions. For lines, give the mirror's servers those that {} prints at the source, and restart them.",
        facts.command("settings lines")
    );
    Problem::new(
        Kind::Setting,
        format!("A switch is refused, because {difference}."),
        remedy,
    )
}

fn fenced(facts: &Facts<'_>) -> Problem {
    let rejoin = mirror_command(facts, "mirror rejoin --save FILE");
    let message = "The other region was promoted, so this journal takes no writes. It may have writes that the other region lacks.";
    Problem::new(
        Kind::Fenced,
        message,
        format!("Send the clients to the other region, and run {rejoin} here."),
    )
}

/// A shard's command names its whole dataset.
fn mirror_command(facts: &Facts<'_>, words: &str) -> String {
    match facts.shard() {
        Some((dataset, _)) => format!("`redoubt {words} --dataset {}`", dataset.name),
        None => facts.command(words),
    }
}

fn silence(node: &NodeStatus, status: &RegionStatus) -> String {
    let (name, time) = (&node.identity.name, rough_duration(status.silence));
    let cause = status
        .error
        .as_ref()
        .map(|why| format!(": {why}"))
        .unwrap_or_default();
    format!("The other region has not answered node {name} for {time}{cause}.")
}

fn role_problem(facts: &Facts<'_>, status: &RegionStatus) -> Option<Problem> {
    let remote = status
        .answering_remote()
        .filter(|remote| remote.partner.is_some());
    let is_switching = match status.own.role {
        Yielded => remote.is_none_or(|remote| remote.role != Source),
        role => role != Source && remote.is_some_and(|remote| remote.role == Yielded),
    };
    if status.own.role == Fenced {
        return Some(fenced(facts));
    }
    let remedy = format!(
        "Fix the problems of the region that takes over, and the switch finishes by itself. If that region is lost, run {} in the other.",
        mirror_command(facts, "mirror promote")
    );
    is_switching.then(|| {
        Problem::new(
            Kind::NoSource,
            "A switch has begun, and no region is known to take writes yet.",
            remedy,
        )
    })
}

fn partner_problem(facts: &Facts<'_>, status: &RegionStatus, remote: &RegionState) -> Option<Problem> {
    let command = |words| mirror_command(facts, words);
    let wait = "Wait while the lag falls. Otherwise fix the other problems of the mirror's region, or give the link more bandwidth.";
    let (kind, message, remedy) = match (status.own.role, remote.role) {
        (Source, _) if remote.partner.is_none() => (
            Kind::MirrorLags,
            "The other journal has left the pair.".to_owned(),
            format!(
                "Send all clients to one region, because both may take writes. Then run {} here.",
                command("mirror remove")
            ),
        ),
        _ if remote.partner.is_none() => (
            Kind::NoSource,
            "The source does not have this journal as its mirror.".to_owned(),
            format!(
                "Run {} at the source. To let this journal serve by itself, run {}.",
                command("mirror add"),
                command("mirror promote")
            ),
        ),
        (Fenced | Yielded, _) | (_, Yielded) => return None,
        _ if status.has_diverged => (
            Kind::MirrorLags,
            "The source lacks writes that the mirror has, so the mirror copies nothing. The source's disks may be from a snapshot."
                .to_owned(),
            format!(
                "To keep the mirror's data, stop the source's nodes, and run {} at the mirror. Then start those nodes, and run {} there, \
                 which saves the source's later writes. To keep the source's data, run {} at the source, and add a new mirror.",
                command("mirror promote"),
                command("mirror rejoin --save FILE"),
                command("mirror remove")
            ),
        ),
        (_, Fenced) => (
            Kind::MirrorLags,
            "The other region is fenced, and copies nothing.".to_owned(),
            format!("Run {} in that region.", command("mirror rejoin --save FILE")),
        ),
        (Source, Source) => (
            Kind::MirrorLags,
            "Both regions take writes, because the former source has not learnt of the promotion.".to_owned(),
            "Let the former source's nodes reach the promoted region. Until then, stop its proxies."
                .to_owned(),
        ),
        (Joining, _) | (_, Joining) => (
            Kind::MirrorLags,
            "The mirror still gets the source's base.".to_owned(),
            wait.to_owned(),
        ),
        _ => match status.lag() {
            None => (
                Kind::MirrorLags,
                "The mirror has not caught up.".to_owned(),
                wait.to_owned(),
            ),
            Some(lag) if lag > LAG_MAX => (
                Kind::MirrorLags,
                format!(
                    "The mirror may lack the writes of the last {}.",
                    rough_duration(lag)
                ),
                wait.to_owned(),
            ),
            Some(_) => return None,
        },
    };
    Some(Problem::new(kind, message, remedy))
}
