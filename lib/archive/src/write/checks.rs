//! Verifies the whole archive periodically, and follows the results that the archive stores.

use super::job::Job;
use super::refill::refill;
use crate::limits::{VERIFY_BYTES_PER_SECOND, VERIFY_LOOKS};
use crate::store::{ArchiveError, CheckKind};
use crate::verify::verify_with_holes;
use redoubt_types::ArchiveCheck;
use std::num::NonZeroU64;
use std::time::Duration;

/// Reads each new result of a drill or a verification, for the report. Runs for ever.
pub(super) async fn follow_results(job: Job) {
    let mut known = [(CheckKind::Drill, None), (CheckKind::Verification, None)];
    loop {
        for (kind, number) in &mut known {
            match job.archive.check_after(*kind, *number).await {
                Ok(None) => {}
                Ok(Some((newest, check))) => {
                    *number = Some(newest);
                    show(&job, *kind, check);
                }
                // The inspection lists the store as often, and reports its failures.
                Err(error) => tracing::debug!("can't read the results of the archive's checks: {error}"),
            }
        }
        job.env.sleep(job.inspection_pause()).await;
    }
}

fn show(job: &Job, kind: CheckKind, check: ArchiveCheck) {
    job.condition.send_modify(|condition| match kind {
        CheckKind::Drill => condition.drill = Some(check),
        CheckKind::Verification => condition.verification = Some(check),
    });
}

/// Verifies the archive whenever the last verification, of any replay, has reached the age `every`. Runs for ever.
pub(super) async fn verify_periodically(job: Job, every: Duration) {
    loop {
        // Replays that have started together look at different times, so usually only one of them verifies.
        job.env.sleep_about(every / VERIFY_LOOKS).await;
        let condition = job.condition.borrow().clone();
        let age = |last: &ArchiveCheck| Duration::from_millis(last.ended.ms().abs_diff(job.env.wall().ms()));
        let is_due = condition
            .verification
            .as_ref()
            .is_none_or(|last| age(last) >= every);
        // The inspection reports and mends an archive that can't restore its newest moment.
        let is_whole = job.progress.borrow().last.is_some() && condition.shortfall.is_none();
        if is_due
            && is_whole
            && let Err(error) = verify_and_record(&job).await
        {
            tracing::warn!("the archive's verification has not finished, and is repeated: {error}");
        }
    }
}

async fn verify_and_record(job: &Job) -> Result<(), ArchiveError> {
    let (env, rate, began) = (&job.env, NonZeroU64::new(VERIFY_BYTES_PER_SECOND), job.env.now());
    let (mut found, holes) = verify_with_holes(env, &job.archive, rate, drop).await?;
    if !found.damage.is_empty() {
        // The result stays until the next verification, so report only damage that the repairs leave.
        if let Err(error) = refill(job, &holes, None).await {
            tracing::warn!("can't upload the archive's lost objects again: {error}");
        }
        // The second inspection begins after the repairs of the first.
        let count = job.condition.borrow().inspections;
        drop(
            job.condition
                .subscribe()
                .wait_for(|condition| condition.inspections >= count + 2)
                .await,
        );
        (found, _) = verify_with_holes(env, &job.archive, rate, drop).await?;
    }
    for problem in &found.damage {
        tracing::error!("the archive is damaged (see `redoubt health` for the remedy): {problem}");
    }
    if found.damage.is_empty() {
        tracing::info!(bytes = found.bytes, bases = found.bases, until = %found.end, "the archive was verified, and is intact");
    }
    let check = found.to_check(env.wall(), env.now().since(began));
    show(job, CheckKind::Verification, check.clone());
    job.archive.put_check(CheckKind::Verification, &check).await
}
