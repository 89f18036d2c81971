//! Ends a source's stream for a switch. The leader does that by itself, so an interrupted command does not leave the lease reserved.

use super::copier::{CHECK_EVERY, Copier};
use crate::admission::RegionChange;
use crate::open_copy::OpenCopy;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use std::convert::Infallible;

/// Asks the writer to stop as in a handover, and keeps the lease from all cells.
pub(super) fn request(open: &OpenCopy) {
    let (own, now) = (&open.copy.state().admission, open.copy.env().now());
    let until = open
        .cells
        .reserve_lease(own.writer().map(|writer| writer.epoch), now);
    lock(&open.copy.consensus.link).switch = Some((own.region().revision, until));
}

/// Returns the entry that yields, if a switch is requested and the lease is free (R2).
fn due_yield(open: &OpenCopy) -> Option<RegionChange> {
    let (state, now) = (open.copy.state(), open.copy.env().now());
    let writer = state.admission.writer();
    let is_free = writer.is_none_or(|it| it.released || state.lease.remaining(it, now).is_zero());
    let is_due = lock(&open.copy.consensus.link).is_switching(state.admission.region(), now);
    (is_due && (is_free || planted::on("r02_yields_under_a_lease"))).then(|| {
        let ended = writer.map(|it| {
            (
                open.cells.time_to_pass(it, now),
                open.cells.served_after_renewal(it),
            )
        });
        let (renewed, served) = ended.unwrap_or_default();
        RegionChange::Yield {
            seen_renewals: state.admission.renewals(),
            ended: renewed.plus(served),
        }
    })
}

pub(super) async fn run(open: &OpenCopy, copier: &Copier<'_>) -> Infallible {
    let mut writers = open.copy.writer_changes();
    loop {
        let _either = open.copy.env().timeout(CHECK_EVERY, writers.changed()).await;
        // The command reports a switch that does not happen.
        if let Some(change) = due_yield(open)
            && let Err(why) = copier.commit(change).await
        {
            tracing::info!("can't yield to the other region yet: {why}");
        }
    }
}
