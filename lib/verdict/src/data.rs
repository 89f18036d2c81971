//! Checks the quota, compaction, the replicas and the archive.

use crate::cells::sentence_end;
use crate::{Facts, Kind, Problem};
use redoubt_client::{CompactionStatus, NodeStatus, ReplicaReport, Writer};
use redoubt_types::Offset;
use redoubt_types::warning::{Topic, Warning, split_remedy};
use std::collections::{BTreeMap, BTreeSet};

/// The share of the disk quota from which a journal counts as nearly full.
const NEAR_QUOTA_PERCENT: u128 = 90;
/// A new archive is reported only after its first upload, which usually takes a minute.
const FIRST_UPLOAD_MS: u64 = 120_000;
/// An election or a restart can interrupt a compaction, and the next attempt then succeeds. So a failure without a remedy counts only once
/// this many attempts have failed.
const INTERRUPTIONS_MAX: u32 = 3;
const RELOAD_REPLICA: &str = "The replay reloads that server's data as soon as the server is connected as a replica. If it has become \
                              the master, run `redoubt failover`, which saves its dataset. Without a standby, run `redoubt repair-keys` \
                              instead, which keeps its values. Run `CONFIG SET replica-read-only yes` on that server, so that no client \
                              can write to it directly. If you have removed that server, restart its `redoubt-replay`.";

pub(crate) fn problems(facts: &Facts<'_>, leader: &NodeStatus, writer: &Writer) -> Vec<Problem> {
    let mut problems = Vec::from_iter(quota_problem(facts));
    problems.extend(archive_problems(facts, writer));
    if let Some(compaction) = &leader.compaction {
        problems.extend(compaction_problem(facts, leader, compaction));
        problems.extend(compaction.differing.iter().map(|replica| {
            Problem::new(
                Kind::ReplicaDiffers,
                format!("The data of server {replica} differs from the journal."),
                facts.name_journal(RELOAD_REPLICA),
            )
        }));
    }
    for (replay, warning) in replay_warnings(facts) {
        problems.push(Problem::from_warning(
            facts,
            &format!("Replay {replay}: "),
            &warning,
        ));
    }
    let vitals = facts.statuses().map(|node| &node.vitals);
    for (program, cause) in BTreeSet::from_iter(vitals.flat_map(|it| &it.other_certificates)) {
        let warning = Warning::new(Topic::Certificate, cause, "");
        problems.push(Problem::from_warning(facts, &format!("{program}: "), &warning));
    }
    problems
}

/// Returns each warning of a replay once, with the replay's name. A replay reports to every node.
fn replay_warnings(facts: &Facts<'_>) -> impl Iterator<Item = (String, Warning)> {
    let all = facts
        .statuses()
        .flat_map(|node| node.vitals.replay_warnings.clone());
    BTreeMap::from_iter(all.map(|it| (format!("{}: {}", it.0, it.1), it))).into_values()
}

fn compaction_problem(
    facts: &Facts<'_>,
    leader: &NodeStatus,
    compaction: &CompactionStatus,
) -> Option<Problem> {
    let CompactionStatus { replay, message, .. } = compaction;
    let (cause, remedy) = split_remedy(message);
    // A mirror gets the source's bases.
    let is_mirror = facts.regions().any(|it| !it.own.role.leads());
    let effect = if is_mirror {
        "the journal would keep growing as the source"
    } else {
        "the journal keeps growing"
    };
    let has_failed = compaction.state == "failed";
    // The replays' trials say that none could compact, or the leader says that none offers to.
    let obstacle = &leader.vitals.compaction_obstacle;
    if is_mirror && obstacle.as_ref().is_some_and(|it| it.topic == Topic::Upgrade) {
        return None;
    }
    if let Some(obstacle) = obstacle
        && matches!(obstacle.topic, Topic::Compaction | Topic::Upgrade)
        && (has_failed || replay.is_empty())
    {
        let subject = match replay.is_empty() {
            true => "The journal keeps growing, because ".to_owned(),
            false => format!("No replay can compact, so {effect}. At replay {replay}, "),
        };
        return Some(Problem::from_warning(facts, &subject, obstacle));
    }
    let compact = facts.command("compact");
    let remedy = match remedy.filter(|_| has_failed && compaction.failures > 0) {
        Some(remedy) => format!("{} Then run {compact}.", facts.name_journal(remedy)),
        None if compaction.failures < INTERRUPTIONS_MAX => return None,
        None => format!(
            "Run {compact}, which tries again and prints the result. If the replay or its scratch server is killed, give its host \
             memory for one more copy of the dataset."
        ),
    };
    // While the next attempt runs, the message is its progress.
    let why = match has_failed {
        true => format!(": {}", sentence_end(cause)),
        false => ".".to_owned(),
    };
    let message = format!("Compaction fails at replay {replay}, so {effect}{why}");
    Some(Problem::new(Kind::CompactionFails, message, remedy))
}

fn quota_problem(facts: &Facts<'_>) -> Option<Problem> {
    let name = facts.journal;
    let listed = facts.listed.iter().find(|listed| listed.name == *name)?;
    let (used, quota) = (listed.leader()?.disk_bytes, listed.quota.disk_bytes?.max(1));
    let percent = u128::from(used) * 100 / u128::from(quota);
    let (kind, message) = match percent {
        ..NEAR_QUOTA_PERCENT => return None,
        NEAR_QUOTA_PERCENT..100 => (
            Kind::NearQuota,
            format!("The journal uses {percent} % of its disk quota."),
        ),
        _ => (
            Kind::NoSpace,
            format!(
                "{}, because the journal has reached its disk quota.",
                crate::regions::if_full(facts)
            ),
        ),
    };
    let compact = facts.command("compact");
    let doubled_mib = used.max(quota).div_ceil(1 << 19);
    let remedy = format!(
        "Run `redoubt journal quota {name} --disk-quota {doubled_mib}MiB`. If the dataset is much smaller than the quota, {compact} is enough."
    );
    Some(Problem::new(kind, message, remedy))
}

/// Returns each replay's reports on its archive. A replay lists the archive among its replicas, with states that no server has.
fn archive_reports<'a>(facts: &Facts<'a>) -> impl Iterator<Item = (&'a str, &'a ReplicaReport)> + use<'a> {
    let reports = facts.statuses().flat_map(|status| &status.replicas);
    let reports = reports.map(|(replay, report, _)| (replay.as_str(), report));
    reports.filter(|(_, report)| is_archived(report) || matches!(&*report.state, "failing" | "standby"))
}

fn is_archived(report: &ReplicaReport) -> bool {
    report.state.starts_with("archive")
}

/// Returns the offset up to which the archive can restore the journal, if a replay reports an archive.
pub fn archived_end(facts: &Facts<'_>) -> Option<Offset> {
    archive_reports(facts).map(|(_, report)| report.acked).max()
}

fn archive_problems(facts: &Facts<'_>, writer: &Writer) -> Vec<Problem> {
    let failing = archive_reports(facts).filter(|(_, report)| report.state == "failing");
    let mut failing = BTreeSet::from_iter(failing.map(|(replay, report)| (replay, &report.address)));
    // After a few seconds the replay itself warns, and names the cause.
    for (warner, _) in replay_warnings(facts).filter(|(_, warning)| warning.topic == Topic::Archive) {
        failing.retain(|(replay, _)| replay.trim_end_matches("-archive") != warner);
    }
    let problem = |(replay, url): (&str, &String)| {
        let message = format!("Replay {replay} can't write the archive {url}.");
        let remedy = "Mend the cause after `archiving failed` in that replay's log. Under systemd, run `journalctl --unit 'redoubt-replay*'` on its host.";
        Problem::new(Kind::ArchiveFails, message, remedy)
    };
    let mut problems = Vec::from_iter(failing.into_iter().map(problem));
    let served_ms = writer.renewed_wall.ms().saturating_sub(writer.since.ms());
    if facts.needs_archive && served_ms >= FIRST_UPLOAD_MS && archive_reports(facts).next().is_none() {
        let remedy =
            "Start the redoubt-replay of a cell, with the `archive` setting that the instance declares.";
        problems.push(Problem::new(
            Kind::ArchiveFails,
            "No replay reports that it archives the journal, so new writes may have no backup.",
            remedy,
        ));
    }
    problems
}
