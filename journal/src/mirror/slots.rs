//! Gives a shard's mirror its slots, at the offsets at which the source has gained and lost them. `rules` decides each step.

mod rules;
#[cfg(test)]
mod tests;

pub(crate) use rules::mirrored_part;

use super::copier::Copier;
use crate::admission::RegionChange;
use crate::copy::JournalCopy;
use crate::region_link::Reading;
use crate::warnings::failing_loop;
use redoubt_env::net::BoxFuture;
use redoubt_shards::SlotRecord;
use redoubt_types::{Offset, RegionRole};
use rules::{Comparison, Step};
use std::convert::Infallible;
use std::sync::Arc;

/// Asks for this node's slot records of the dataset's other shards.
pub(crate) type OtherShards<'a> = &'a (dyn Fn() -> BoxFuture<'a, Vec<Arc<SlotRecord>>> + Sync);

fn compare<T>(copy: &JournalCopy, source: &Reading, decide: impl FnOnce(Comparison<'_>) -> T) -> T {
    let state = copy.state();
    decide(Comparison {
        own: &state.shard,
        copied: state.admission.region().copied_slots,
        tail: state.admission.position().tail,
        source: &source.slots,
        source_tail: source.state.tail,
    })
}

/// Waits until the mirror has the slots that the source had after `offset`.
pub(super) async fn wait_until_known(copier: &Copier<'_>, offset: Offset) {
    copier
        .source(|source| compare(copier.copy, source, |it| it.stream_limit()) > offset)
        .await;
}

/// Makes the mirror's slots unknown, unless they also hold at the offset `at`.
pub(super) async fn prepare_reset(copier: &Copier<'_>, at: Offset) -> Result<(), String> {
    let source = copier.source(|_| true).await;
    let may_keep = copier.record.role == RegionRole::Mirror
        && compare(copier.copy, &source, |it| it.stream_limit()) >= at;
    match source.slots.revision == 0 || may_keep {
        true => Ok(()),
        false => copier.commit(RegionChange::Slots(Box::default())).await,
    }
}

pub(super) async fn run(copier: &Copier<'_>, other_shards: OtherShards<'_>) -> Infallible {
    let (copy, env) = (copier.copy, copier.copy.env());
    let (mut retry, mut readings) = (env.retry(), copier.readings.clone());
    loop {
        copier
            .source(|source| compare(copy, source, |it| it.next_step(&[])).is_some())
            .await;
        let others = other_shards().await;
        // An older reading could undo `prepare_reset`, and leave the mirror with slots whose keys its new base lacks.
        let source = copier.source(|_| true).await;
        match compare(copy, &source, |it| it.next_step(&others)) {
            Some(Step::Commit(record)) => match copier.commit(RegionChange::Slots(record)).await {
                Ok(()) => retry.succeeded(),
                Err(why) => {
                    copier
                        .failed(&mut retry, &format!("can't copy the shard's slots: {why}"))
                        .await
                }
            },
            Some(Step::AwaitOwner(slots)) => {
                let cause = format!(
                    "the mirror copies nothing until the mirror of their new shard has the slots {slots:.60}"
                );
                let remedy = "Fix the other shards' problems in both regions. If a shard has no mirror, run `redoubt mirror add --dataset`.";
                retry.failed(env.now(), failing_loop(copy.journal(), &cause, remedy));
                drop(readings.changed().await);
            }
            None => {}
        }
    }
}
