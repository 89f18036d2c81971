//! Reports the archive's progress to the nodes, so that `redoubt status` lists it with the replicas. Warns if the archive is late or
//! damaged, or if its drill has failed.

use super::job::{Condition, Job, WriterProgress};
use crate::limits::{LATE_GRACE, LATE_INTERVALS, LATE_SAMPLES, REPORT_EVERY};
use redoubt_client::ReplicaReport;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning, rough_duration};
use redoubt_types::{ArchiveStatus, BootTime, Offset};
use std::collections::VecDeque;
use std::time::Duration;

/// The state that `redoubt status` shows while this replay leaves the archive to another replay.
pub(super) const STANDBY: &str = "standby";

pub(super) async fn run(job: Job) {
    let (env, client, config) = (&job.env, &job.client, &job.config);
    let mut deadlines = Deadlines::new(config.age_max);
    let mut sampled_at = env.now_for_monitoring();
    loop {
        env.sleep(REPORT_EVERY).await;
        let now = env.now_for_monitoring();
        if now.since(sampled_at) >= deadlines.delay_max / LATE_SAMPLES {
            sampled_at = now;
            if let Ok(journal) = client.describe(RPC_DEADLINE).await {
                deadlines.tails.push_back((now, journal.position.tail));
            }
        }
        let (progress, condition) = (job.progress.borrow().clone(), job.condition.borrow().clone());
        let mut warnings = Vec::from_iter(deadlines.warning(&progress, now));
        warnings.extend(warnings_about(&job, &condition));
        let (failing, standby) = (progress.failing, progress.standby);
        let must_show = failing || progress.needs_single_writer || !warnings.is_empty();
        let newest = progress.last.as_ref().map(|last| (last.end.at, last.captured));
        let restorable = condition.restorable(newest);
        let (at, replid, gaps) = match progress.last {
            Some(last) => (last.end.at, last.lineage.last().replid, last.gaps.len()),
            // The archive is still empty, but the status or another replay needs the report.
            None if must_show => match client.describe(RPC_DEADLINE).await {
                Ok(journal) => (Offset::ZERO, journal.lineage.last().replid, 0),
                Err(_) => continue,
            },
            None => continue,
        };
        let report = ReplicaReport {
            address: job.url.clone(),
            acked: restorable.map_or(Offset::ZERO, |(at, _)| at),
            sent: at,
            replid,
            state: match (failing, gaps) {
                _ if standby => STANDBY.to_owned(),
                (true, _) => "failing".to_owned(),
                (false, 0) => "archive".to_owned(),
                (false, 1) => "archive with a gap".to_owned(),
                (false, gaps) => format!("archive with {gaps} gaps"),
            },
            full_syncs: 0,
        };
        let mut status = ArchiveStatus::default();
        (status.restorable_until, status.drill) = (restorable.map(|(_, time)| time), condition.drill);
        let reporting = client.report_archive(&config.name, report, &status, &warnings);
        let _timed_out = env.timeout(RPC_DEADLINE, reporting).await;
    }
}

/// Returns the warnings about the results of the inspection, the verification and the drill.
fn warnings_about(job: &Job, condition: &Condition) -> Vec<Warning> {
    let url = &job.url;
    let command = |name: &str| {
        format!(
            "`redoubt archive {name} {url} --journal {} --cluster {}`",
            job.config.journal, job.cluster
        )
    };
    let mut warnings = Vec::new();
    if let Some(obstacle) = condition.shortfall.as_ref().and_then(|it| it.obstacle.as_ref()) {
        let remedy = "The replay uploads the missing objects again. If this problem stays, write a key, and run `redoubt compact`. If a \
                      lifecycle rule of the bucket removes the objects, let it keep them for longer.";
        warnings.push(Warning::new(
            Topic::DamagedArchive,
            format!("{url}: {obstacle}"),
            remedy,
        ));
    }
    if let Some(damage) = condition.verification.as_ref().and_then(|it| it.failure.as_ref()) {
        let remedy = format!(
            "Run `redoubt compact`, so that new writes can be restored. Put an intact copy of that object back, such as an earlier \
             version in the bucket. Then run {}, which lists all damage, and ends this problem if it finds none. Without a copy, set the \
             replays' `archive` to a new place, restart them, and keep the old place for earlier moments.",
            command("verify")
        );
        warnings.push(Warning::new(
            Topic::DamagedArchive,
            format!("{url}: {damage}"),
            remedy,
        ));
    }
    if let Some(failure) = condition.drill.as_ref().and_then(|it| it.failure.as_ref()) {
        let remedy = format!(
            "Run `redoubt compact`, and wait until `redoubt archive list` shows the new base. Then run {}, whose result replaces this \
             one. If the dataset needs a module, add `--redis-module PATH` to that command.",
            command("drill")
        );
        warnings.push(Warning::new(Topic::Drill, format!("{url}: {failure}"), remedy));
    }
    warnings
}

/// Compares the archive with earlier tails of the journal. This needs no other host's clock, and works while an upload hangs.
struct Deadlines {
    /// How long a write may be missing from the archive.
    delay_max: Duration,
    /// The recent tails of the journal, oldest first.
    tails: VecDeque<(BootTime, Offset)>,
    /// The archive should have reached this offset by now.
    due_end: Offset,
}

impl Deadlines {
    fn new(upload_interval: Duration) -> Self {
        Deadlines {
            delay_max: upload_interval
                .saturating_mul(LATE_INTERVALS)
                .saturating_add(LATE_GRACE),
            tails: VecDeque::new(),
            due_end: Offset::ZERO,
        }
    }

    fn warning(&mut self, progress: &WriterProgress, now: BootTime) -> Option<Warning> {
        while let Some(&(at, tail)) = self.tails.front()
            && now.since(at) >= self.delay_max
        {
            self.due_end = tail;
            self.tails.pop_front();
        }
        let end = progress.last.as_ref().map_or(Offset::ZERO, |last| last.end.at);
        // A failure has its own report, and a standby does not know the archive's end.
        (end < self.due_end && !progress.failing && !progress.standby).then(|| {
            let delay = rough_duration(self.delay_max);
            let remedy = "Restart redoubt-replay, which ends an upload that hangs. If the archive stays late, set the replay's `archive` \
                          to a store that accepts uploads faster than the clients write.";
            Warning::new(Topic::LateArchive, format!("it lacks writes that are older than {delay}"), remedy)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_late_while_it_lacks_an_old_write() {
        let at = |seconds| BootTime::new(Duration::from_secs(seconds));
        let until = |end| WriterProgress {
            last: Some(crate::tests::span(0, end)),
            ..WriterProgress::default()
        };
        let mut deadlines = Deadlines::new(Duration::from_secs(60));
        deadlines
            .tails
            .extend([(at(0), Offset::new(10)), (at(100), Offset::new(20))]);
        let mut is_late = |progress, seconds| deadlines.warning(&progress, at(seconds)).is_some();
        assert!(!is_late(WriterProgress::default(), 239));
        assert!(is_late(WriterProgress::default(), 240), "the first upload hangs");
        assert!(!is_late(until(10), 241));
        assert!(is_late(until(19), 340), "the uploads are too slow");
        assert!(!is_late(
            WriterProgress {
                standby: true,
                ..until(19)
            },
            340
        ));
        assert!(!is_late(until(20), 9000), "the journal is idle");
    }
}
