//! Checks a journal's pair of regions. Each region's verdict names the problems of the link, and of its own journal.

mod commands;
mod stuck;

use crate::{Facts, Kind, Problem};
use commands::{
    Commands,
    Side::{Here, There},
};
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
    if let Some(two_writers) = stuck::two_writers(facts, leader) {
        return vec![two_writers];
    }
    let Some(status) = leader.vitals.region.as_ref() else {
        return Vec::new();
    };
    let run = &Commands::new(facts, status);
    if status.own.partner.is_none() {
        return vec![rebuilt(run)];
    } else if let Some(stuck) = stuck::problem(run, status) {
        return vec![stuck];
    }
    let mut problems = Vec::from_iter(role_problem(run, status));
    match status.answering_remote() {
        Some(remote) => {
            problems.extend(partner_problem(run, status, remote));
            problems.extend(
                status
                    .setting_difference
                    .as_ref()
                    .map(|text| differing_cell(facts, text)),
            );
            // Each of those nodes may become the leader.
            let others = facts
                .statuses()
                .filter_map(|node| Some((node, node.vitals.region.as_ref()?)));
            let cut_off = others
                .filter(|(_, status)| status.silence > RegionStatus::SILENCE_MAX && status.error.is_some());
            problems.extend(
                cut_off.map(|(node, status)| Problem::new(Kind::RemoteSilent, silence(node, status), REACH)),
            );
        }
        None => {
            let remedy = if_silent(facts, run, status);
            problems.push(Problem::new(Kind::RemoteSilent, silence(leader, status), remedy));
        }
    }
    problems
}

fn if_silent(facts: &Facts<'_>, run: &Commands, status: &RegionStatus) -> String {
    let (if_lost, opposite) = match status.own.role {
        Source => (run.remove(Here), "a promotion"),
        _ => (run.promote(Here, &status.own), "a removal or a promotion"),
    };
    let is_retired = facts.shard().is_some_and(|(_, record)| record.is_retired);
    if is_retired && status.own.role != Source {
        format!(
            "The source has removed this shard. Run `redoubt journal delete {}`.",
            facts.journal
        )
    } else if status.error.as_deref() == Some(RegionStatus::OTHER_JOURNAL) {
        format!(
            "Correct `--remote-endpoints`. If that region was built again or recovered, send no client there, because its data may differ. \
             Then run {if_lost}, and add a new mirror."
        )
    } else {
        format!(
            "{REACH} If that region is lost for good, run {if_lost}. If it is only cut off, its own verdict advises {opposite}. Follow only \
             one of the two, because both regions would keep taking writes."
        )
    }
}

/// Returns the effect of a lack of space.
pub(crate) fn if_full(facts: &Facts<'_>) -> &'static str {
    let mut known = facts.regions();
    match known.any(|it| matches!(it.own.role, Joining | Mirror)) {
        true => "The mirror copies nothing",
        false => "Writes wait",
    }
}

/// Adds a surviving node's knowledge of the other region.
pub(crate) fn without_quorum(facts: &Facts<'_>, mut no_quorum: Problem) -> Vec<Problem> {
    let mut known = facts.regions();
    let Some((status, remote)) = known.find_map(|it| Some((it, it.answering_remote()?))) else {
        return vec![no_quorum];
    };
    let (own, run) = (&status.own, Commands::new(facts, status));
    if own.role == Fenced || (remote.forced_at.is_some() && remote.rank > own.rank) {
        return vec![fenced(&run), no_quorum];
    } else if own.role.leads() && remote.role == Mirror {
        let promote = run.try_promotion(There);
        no_quorum.remedy +=
            &format!(" The mirror may have more writes than a recovery keeps: see {promote}.");
    }
    vec![no_quorum]
}

fn rebuilt(run: &Commands) -> Problem {
    let remedy = format!(
        "Follow that region's verdict until it is a source without a mirror. Then run {}. An independent journal needs another name, or \
         nodes without `--remote-endpoints`.",
        run.add_this_journal()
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

fn fenced(run: &Commands) -> Problem {
    let message = "The other region was promoted, or this one has given up. So this journal takes no writes. It may have writes that the \
                   other region lacks.";
    let remedy = format!(
        "Send the clients to the other region, and run {} here.",
        run.rejoin(Here)
    );
    Problem::new(Kind::Fenced, message, remedy)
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

fn role_problem(run: &Commands, status: &RegionStatus) -> Option<Problem> {
    let remote = status
        .answering_remote()
        .filter(|remote| remote.partner.is_some());
    let is_switching = match status.own.role {
        Yielded => remote.is_none_or(|remote| remote.role != Source),
        role => role != Source && remote.is_some_and(|remote| remote.role == Yielded),
    };
    if status.own.role == Fenced {
        return Some(fenced(run));
    }
    let remedy = format!(
        "Fix the problems of the region that takes over, and the switch finishes by itself. If that region is lost, run {} in the other.",
        run.promote(Here, &status.own)
    );
    is_switching.then(|| {
        Problem::new(
            Kind::NoSource,
            "A switch has begun, and no region is known to take writes yet.",
            remedy,
        )
    })
}

fn partner_problem(run: &Commands, status: &RegionStatus, remote: &RegionState) -> Option<Problem> {
    let wait = "Wait while the lag falls. Otherwise fix the other problems of the mirror's region, or give the link more bandwidth.";
    let (kind, message, remedy) = match (status.own.role, remote.role) {
        (Source, _) if remote.partner.is_none() => (
            Kind::MirrorLags,
            "The other journal has left the pair.".to_owned(),
            format!("Run {} here.", run.remove(Here)),
        ),
        _ if remote.partner.is_none() => return Some(stuck::removed(run, &status.own, remote)),
        (Fenced | Yielded, _) | (_, Yielded) => return None,
        (_, Fenced) => (
            Kind::MirrorLags,
            "The other region is fenced, and copies nothing.".to_owned(),
            format!("Run {}.", run.rejoin(There)),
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
            Some(_) if status.own.master.is_some() && remote.fit_cells == 0 && !remote.is_new_leader => (
                Kind::FewStandbys,
                "No cell of the mirror can take over.".to_owned(),
                "Start a cell in the mirror's region, or follow that region's verdict.".to_owned(),
            ),
            Some(_) => return None,
        },
    };
    Some(Problem::new(kind, message, remedy))
}
