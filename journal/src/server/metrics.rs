//! Builds a node's metrics page, which gives the information of `redoubt status` as numbers. docs/reference/metrics.md lists the metrics.
//!
//! A repair closes this node's copy of a journal and opens it again. The page stays available during a repair, and always describes the
//! current copy.

use super::authorize::is_open_to_all;
use crate::copy::JournalCopy;
use crate::host::{CopyHandle, CopyState, Host};
use crate::open_copy::OpenCopy;
use crate::reports::replicas::ReplicaReports;
use crate::storage::DiskTally;
use redoubt_metrics::{Page, Value};
use redoubt_proto::ADOPTING;
use redoubt_types::{Base, Offset, RegionRole};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The roles of a node. The first role is shown while the node has not yet opened its copy of the journal.
const ROLES: [&str; 7] = [
    "opening",
    "not bootstrapped",
    "learner",
    "follower",
    "candidate",
    "leader",
    "stopped",
];
const CONDITIONS: [&str; 4] = ["well", "slow", "low", "full"];
const COMPACTION_STATES: [&str; 4] = ["idle", "wanted", "folding", "failed"];

/// Returns the samples of all journals.
pub(crate) async fn page(host: Arc<Host>) -> Page {
    let mut page = match host.default.open_copy() {
        Ok(open) => {
            let editlogs = open.copy.editlogs_bytes().await.ok();
            open_page(&open, editlogs)
        }
        Err(_) => closed_page(&host.default),
    };
    let named = host.named();
    page.gauge(
        "named_journals",
        "Named journals on this node",
        named.len() as u64,
    );
    page.gauge(
        "reader_memory_bytes",
        "Memory that the node holds for readers",
        host.budget.used() as u64,
    );
    let jobs = host.jobs(&named, |open| {
        // A slow disk measurement for one journal must not delay the whole page. So a named journal reports the size that was last measured.
        let editlogs = open.copy.usage().editlogs_bytes;
        open_page(&open, Some(editlogs))
    });
    let pages = host.run_jobs(jobs).await;
    for (handle, own) in named.iter().zip(pages) {
        let own = own.unwrap_or_else(|| closed_page(handle));
        page.merge(own.of_journal(&handle.name));
    }
    page
}

fn closed_page(handle: &CopyHandle) -> Page {
    let has_failed = matches!(
        &*handle.state.borrow(),
        CopyState::Failed(_) | CopyState::Reverted
    );
    role_page(if has_failed { "stopped" } else { ROLES[0] }, false)
}

fn role_page(role: &'static str, is_leader: bool) -> Page {
    let mut page = Page::of("redoubt_journal");
    page.state(
        "role",
        "The node's role: 1 for the current role, 0 for the others",
        "role",
        &ROLES,
        role,
    );
    page.gauge("is_leader", "Whether this node is the leader", is_leader);
    page
}

fn open_page(open: &OpenCopy, editlogs: Option<u64>) -> Page {
    let copy = &open.copy;
    let is_leader = copy.consensus.is_leader();
    let mut page = role_page(copy.role(), is_leader);
    page.gauge(
        "is_open_to_all",
        "Whether any client that reaches the node can read and write the journal, because TLS is off",
        is_open_to_all(copy.config()),
    );
    let tail = copy.state().admission.position().tail;
    add_stream_metrics(&mut page, copy, is_leader);
    base(&mut page, copy, tail);
    if is_leader {
        add_compaction_metrics(&mut page, copy, &open.replica_reports);
    }
    add_disk_metrics(&mut page, copy, open.disk_counters());
    add_replica_metrics(&mut page, copy, &open.replica_reports, tail);
    add_quota_metrics(&mut page, copy);
    add_histograms(&mut page, copy);
    crate::mirror::status::add_metrics(&mut page, open);
    page.gauge_if(
        "editlogs_bytes",
        "Size of the editlogs on this node's disk",
        editlogs,
    );
    let bases = copy.bases_bytes();
    page.gauge("bases_bytes", "Size of the bases on this node's disk", bases);
    page
}

fn add_histograms(page: &mut Page, copy: &JournalCopy) {
    page.histogram(
        "sync_duration_seconds",
        "Time of one sync of the log",
        &copy.storage.sync_durations(),
    );
    // A node may follow hundreds of journals that it never leads. Their empty histograms would be thousands of series.
    if copy.appends.durations.count() > 0 {
        page.histogram(
            "commit_duration_seconds",
            "Time from reading an append to its commit, while this node leads",
            &copy.appends.durations,
        );
        page.histogram(
            "batch_size_bytes",
            "Bytes of the stream in one append, while this node leads",
            &copy.appends.sizes,
        );
    }
}

fn add_quota_metrics(page: &mut Page, copy: &JournalCopy) {
    let usage = *copy.usage();
    page.gauge_if(
        "disk_quota_bytes",
        "The journal's disk quota",
        usage.quota.disk_bytes,
    );
    page.gauge_if(
        "rate_quota_bytes",
        "Bytes that the journal may append each second",
        usage.quota.bytes_per_second,
    );
    page.counter(
        "throttled_appends",
        "Appends that waited for the rate quota",
        usage.throttled,
    );
}

fn add_stream_metrics(page: &mut Page, copy: &JournalCopy, is_leader: bool) {
    let state = copy.state();
    let position = state.admission.position();
    page.gauge(
        "beginning_offset_bytes",
        "The first offset that this node can give to readers",
        state.beginning(),
    );
    page.gauge(
        "tail_offset_bytes",
        "End offset of the last whole transaction on this node",
        position.tail,
    );
    page.gauge(
        "pending_end_offset_bytes",
        "End offset of the committed bytes, including an unfinished transaction",
        position.pending_end,
    );
    page.counter("groups", "Transactions since the journal began", position.groups);
    let writer = state.admission.writer();
    let epoch = writer.map_or(0, |w| w.epoch.get());
    page.gauge(
        "epoch",
        "The writer's epoch, 0 if there has been no writer",
        epoch,
    );
    // Only the leader tracks how much of the lease remains. A mirror needs no writer.
    let now = copy.env().now();
    let is_held = || writer.is_some_and(|w| !w.released && state.lease.remaining(w, now) > Duration::ZERO);
    page.gauge_if(
        "lease_held",
        "Whether a writer holds the lease (leader only)",
        (is_leader && state.admission.region().role == RegionRole::Source).then(is_held),
    );
}

fn base(page: &mut Page, copy: &JournalCopy, tail: Offset) {
    let base = copy.state().admission.base().cloned();
    let at = base.as_ref().map_or(Offset::ZERO, Base::at);
    page.gauge(
        "base_offset_bytes",
        "Offset of the journal's base, 0 before the first base",
        at,
    );
    page.gauge(
        "since_base_bytes",
        "Bytes written since the journal's base",
        tail.since(at).unwrap_or(0),
    );
    let Some(base) = base else { return };
    let age_ms = copy.env().wall().ms().saturating_sub(base.captured.ms());
    page.gauge(
        "base_age_seconds",
        "Age of the newest write in the journal's base",
        Duration::from_millis(age_ms),
    );
    let holds = copy.bases().holds(&base);
    page.gauge("holds_base", "Whether this node holds the base", holds);
}

fn add_compaction_metrics(page: &mut Page, copy: &JournalCopy, replica_reports: &ReplicaReports) {
    let schedule = copy.compaction_schedule();
    page.state(
        "compaction_state",
        "State of compaction: 1 for the current state, 0 for the others (leader only)",
        "state",
        &COMPACTION_STATES,
        schedule.state(),
    );
    let failures = u64::from(schedule.failures());
    page.gauge(
        "compaction_failures",
        "Compactions that failed in a row (leader only)",
        failures,
    );
    page.gauge(
        "differing_replicas",
        "Live replicas that differ from the journal (leader only)",
        replica_reports.differing(copy.env(), &schedule).len() as u64,
    );
}

fn add_disk_metrics(page: &mut Page, copy: &JournalCopy, counters: DiskTally) {
    page.state(
        "disk_condition",
        "Condition of this node's disk: 1 for the current condition, 0 for the others",
        "condition",
        &CONDITIONS,
        copy.condition().name(),
    );
    page.counter(
        "rot_met",
        "Times that the node found a damaged file",
        counters.rot_met,
    );
    page.counter(
        "ranges_repaired",
        "Damaged ranges of the log that were repaired from other nodes",
        counters.ranges_repaired,
    );
    page.counter(
        "copies_mended",
        "Repairs of the files that store this node's Raft vote and its identity",
        counters.copies_mended,
    );
    page.counter(
        "scrubs",
        "Completed scrubs, which read all files to find damage",
        counters.passes,
    );
}

fn add_replica_metrics(page: &mut Page, copy: &JournalCopy, replica_reports: &ReplicaReports, tail: Offset) {
    let reports = replica_reports.recent_reports(copy.env());
    let adopting = reports.iter().flat_map(|status| &status.report);
    page.gauge(
        "adopting",
        "Whether a running server is being adopted, and nothing is durable yet",
        copy.state().admission.base().is_none()
            && adopting.into_iter().any(|report| report.state == ADOPTING),
    );
    // Emit only one series for each combination of replay service and replica, even if that combination was reported twice.
    let lags: BTreeMap<_, _> = reports
        .into_iter()
        .filter_map(|status| Some((status.replay, status.report?)))
        .map(|(replay, report)| {
            let lag = tail.since(Offset::new(report.acked)).unwrap_or(0);
            ((replay, report.address), lag)
        })
        .collect();
    let samples = lags
        .into_iter()
        .map(|((replay, replica), lag)| (vec![("replay", replay), ("replica", replica)], Value::Whole(lag)));
    page.gauges(
        "replica_lag_bytes",
        "Bytes between a replica's acknowledged offset and this node's tail",
        samples,
    );
}
