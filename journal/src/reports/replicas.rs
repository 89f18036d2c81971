//! Keeps the replays' latest reports on their replicas, in memory only.

use crate::compaction::CompactionSchedule;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::net::{host_of, is_loopback};
use redoubt_proto::v1;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{ArchiveStatus, BootTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

/// The maximum number of replays that are remembered. The replay with the oldest report is dropped first.
const REPLAYS_MAX: usize = 64;
/// The age at which a report is outdated.
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);

/// A cell's report that is older than this is too old to show the current role of the cell's server. Cells report twice a second.
const UPSTREAM_AGE_MAX_MS: u64 = 2000;

/// Returns the servers of the cells that reported recently.
pub(crate) fn upstreams(cells: Vec<v1::CellStatus>) -> Vec<v1::Upstream> {
    let fresh = cells
        .into_iter()
        .filter(|cell| cell.age_ms <= UPSTREAM_AGE_MAX_MS);
    fresh.filter_map(|status| status.cell?.upstream).collect()
}

/// One replay's report.
struct Report {
    received_at: BootTime,
    request: v1::ReportReplicasRequest,
    warnings: Vec<Warning>,
    archive: Option<ArchiveStatus>,
}

/// Returns the reports that are not outdated, in the order of their replays' names.
fn fresh(reports: &BTreeMap<String, Report>, now: BootTime) -> impl Iterator<Item = &Report> {
    let is_fresh = move |report: &&Report| now.since(report.received_at) <= REPORT_AGE_MAX;
    reports.values().filter(is_fresh)
}

/// The latest report of each replay, by name.
#[derive(Default)]
pub(crate) struct ReplicaReports(Mutex<BTreeMap<String, Report>>);

impl ReplicaReports {
    pub(crate) fn put(
        &self,
        env: &Env,
        request: v1::ReportReplicasRequest,
        warnings: Vec<Warning>,
        archive: Option<ArchiveStatus>,
    ) {
        let mut reports = lock(&self.0);
        let received_at = env.now();
        reports.insert(
            request.replay.clone(),
            Report {
                received_at,
                request,
                warnings,
                archive,
            },
        );
        if reports.len() > REPLAYS_MAX
            && let Some(oldest) = reports
                .iter()
                .min_by_key(|(_, report)| report.received_at)
                .map(|(name, _)| name.clone())
        {
            reports.remove(&oldest);
        }
    }

    /// Whether any replica has a loopback address, and so is reachable only from its own host. The caller uses this to choose which replay
    /// runs a compaction. A replay that has no replica of its own compares its result with another replay's replica, and must be able to
    /// reach that replica. So if this function returns true, a replay without a replica is chosen last.
    ///
    /// A replica that is still catching up counts too, so that the replay that feeds this replica is preferred even then. That replay waits
    /// for the replica to catch up.
    pub(crate) fn has_loopback_replica(&self, env: &Env) -> bool {
        let statuses = self.recent_reports(env).into_iter();
        let mut reports = statuses.filter_map(|status| status.report);
        reports.any(|replica| is_loopback(host_of(&replica.address)))
    }

    pub(crate) fn recent_reports(&self, env: &Env) -> Vec<v1::ReplicaStatus> {
        let (reports, now) = (lock(&self.0), env.now());
        let mut statuses = Vec::new();
        for report in fresh(&reports, now) {
            statuses.extend(report.request.replicas.iter().map(|replica| v1::ReplicaStatus {
                replay: report.request.replay.clone(),
                report: Some(replica.clone()),
                age_ms: now.since(report.received_at).as_millis() as u64,
            }));
        }
        statuses
    }

    /// Returns the warnings that replays reported recently, each with its replay's name.
    pub(crate) fn warnings(&self, env: &Env) -> Vec<(String, Warning)> {
        let named = |report: &Report, warning: &Warning| (report.request.replay.clone(), warning.clone());
        fresh(&lock(&self.0), env.now())
            .flat_map(|report| report.warnings.iter().map(move |it| named(report, it)))
            .collect()
    }

    /// Whether a replay has recently reported a warning about `topic`.
    pub(crate) fn has_warning(&self, env: &Env, topic: Topic) -> bool {
        fresh(&lock(&self.0), env.now()).any(|report| report.warnings.iter().any(|it| it.topic == topic))
    }

    /// Returns the latest facts that replays reported recently about the archive.
    pub(crate) fn archive(&self, env: &Env) -> Option<ArchiveStatus> {
        fresh(&lock(&self.0), env.now())
            .filter_map(|report| report.archive.clone())
            .reduce(ArchiveStatus::merge)
    }

    /// Returns those warnings as the replays have worded them, each after its replay's name.
    pub(crate) fn warning_texts(&self, env: &Env) -> Vec<String> {
        fresh(&lock(&self.0), env.now())
            .map(|report| &report.request)
            .flat_map(|r| r.warnings.iter().map(move |text| format!("{}: {text}", r.replay)))
            .collect()
    }

    /// Whether a replay other than `replay` has recently reported that it feeds `replica`.
    pub(crate) fn is_fed_by_another(&self, env: &Env, replay: &str, replica: &str) -> bool {
        let fed = self.recent_reports(env).into_iter();
        let mut others = fed.filter(|status| status.replay != replay);
        others.any(|status| status.report.is_some_and(|report| report.address == replica))
    }

    /// Returns the live replicas that differ from the journal, according to their own replays or to `schedule`.
    pub(crate) fn differing(&self, env: &Env, schedule: &CompactionSchedule) -> Vec<String> {
        let reports = lock(&self.0);
        let known = fresh(&reports, env.now()).flat_map(|report| &report.request.differing);
        let all: BTreeSet<_> = known.chain(schedule.differing()).collect();
        all.into_iter().cloned().collect()
    }
}
