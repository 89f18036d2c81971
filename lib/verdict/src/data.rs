//! Checks the quota, compaction, the replicas and the archive.

use crate::cells::sentence_end;
use crate::{Facts, Kind, Problem};
use redoubt_client::{NodeStatus, ReplicaReport, Writer};
use redoubt_types::Offset;
use std::collections::BTreeSet;

/// The share of the disk quota from which a journal counts as nearly full.
const NEAR_QUOTA_PERCENT: u128 = 90;
/// A new archive is reported only after its first upload, which usually takes a minute.
const FIRST_UPLOAD_MS: u64 = 120_000;

pub(crate) fn problems(facts: &Facts<'_>, leader: &NodeStatus, writer: &Writer) -> Vec<Problem> {
    let mut problems = Vec::from_iter(quota_problem(facts));
    problems.extend(archive_problems(facts, writer));
    if let Some(compaction) = &leader.fold {
        if compaction.failures > 0 {
            // While the next attempt runs, the message is its progress.
            let why = match &*compaction.state {
                "failed" => format!(": {}", sentence_end(&compaction.message)),
                _ => ".".to_owned(),
            };
            problems.push(Problem::new(
                Kind::CompactionFails,
                format!("Compaction fails, so the journal keeps growing{why}"),
                format!(
                    "Read the log of replay {}, then run {}.",
                    compaction.replay,
                    facts.command("compact")
                ),
            ));
        }
        problems.extend(compaction.differing.iter().map(|replica| {
            Problem::new(
                Kind::ReplicaDiffers,
                format!("The data of server {replica} differs from the journal."),
                "Its replay reloads it. Find the client that writes to it directly.",
            )
        }));
    }
    // A replay reports to every node.
    let warnings = BTreeSet::from_iter(facts.statuses().flat_map(|status| &status.replay_warnings));
    problems.extend(
        warnings
            .into_iter()
            .map(|text| Problem::from_warning(facts, "Replay ", text)),
    );
    problems
}

fn quota_problem(facts: &Facts<'_>) -> Option<Problem> {
    let name = facts.journal;
    let listed = facts.listed.iter().find(|listed| listed.name == *name)?;
    let percent =
        u128::from(listed.leader()?.disk_bytes?) * 100 / u128::from(listed.quota.disk_bytes?.max(1));
    let (kind, message) = match percent {
        ..NEAR_QUOTA_PERCENT => return None,
        NEAR_QUOTA_PERCENT..100 => (
            Kind::NearQuota,
            format!("The journal uses {percent} % of its disk quota."),
        ),
        _ => (
            Kind::NoSpace,
            "Writes wait, because the journal has reached its disk quota.".to_owned(),
        ),
    };
    let compact = facts.command("compact");
    let remedy = format!("Run {compact}, or `redoubt journal quota {name} --disk-quota SIZE`.");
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

/// Returns the offset up to which the journal is archived, if a replay reports an archive.
pub fn archived_end(facts: &Facts<'_>) -> Option<Offset> {
    archive_reports(facts).map(|(_, report)| report.acked).max()
}

fn archive_problems(facts: &Facts<'_>, writer: &Writer) -> Vec<Problem> {
    let failing = archive_reports(facts).filter(|(_, report)| report.state == "failing");
    let failing = BTreeSet::from_iter(failing.map(|(replay, report)| (replay, &report.address)));
    let problem = |(replay, url): (&str, &String)| {
        let message = format!("Replay {replay} can't write the archive {url}.");
        Problem::new(
            Kind::ArchiveFails,
            message,
            "Read its log, and check the store and the credentials.",
        )
    };
    let mut problems = Vec::from_iter(failing.into_iter().map(problem));
    let served_ms = writer.renewed_wall.ms().saturating_sub(writer.since.ms());
    if facts.needs_archive && served_ms >= FIRST_UPLOAD_MS && archive_reports(facts).next().is_none() {
        let remedy = "Check that the replays run, and read their logs.";
        problems.push(Problem::new(
            Kind::ArchiveFails,
            "No replay reports the archive.",
            remedy,
        ));
    }
    problems
}
