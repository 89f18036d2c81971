//! Measures how long a gate holds each batch, from the barrier's reply to the release. This module is pure.

use super::{BatchId, Released};
use redoubt_types::limits::HOLD_BATCHES_MAX;
use redoubt_types::{BootTime, Histogram, RecentPeak};
use std::collections::VecDeque;
use std::sync::Arc;

/// Times the batches of one gate.
pub(crate) struct HoldTimer {
    durations: Arc<Histogram>,
    pub(super) longest: Arc<RecentPeak>,
    /// The held batches, oldest first, with the time of each barrier's reply.
    held: VecDeque<(BatchId, BootTime)>,
}

impl HoldTimer {
    pub(super) fn new(durations: Arc<Histogram>) -> Self {
        HoldTimer {
            durations,
            longest: Arc::default(),
            held: VecDeque::new(),
        }
    }

    /// Returns a timer for another gate, which adds to the same measurements.
    pub(super) fn for_other_gate(&self) -> Self {
        HoldTimer {
            longest: Arc::clone(&self.longest),
            ..HoldTimer::new(Arc::clone(&self.durations))
        }
    }

    /// Starts timing a batch, unless too many batches are held already.
    pub(crate) fn start(&mut self, batch: BatchId, at: BootTime) {
        if self.held.len() < HOLD_BATCHES_MAX {
            self.held.push_back((batch, at));
        }
    }

    /// Records the released batches. Calls `read_clock` once, and only if there is such a batch.
    pub(crate) fn finish(&mut self, released: Released, read_clock: impl FnOnce() -> BootTime) {
        let end = released.end.min(released.invalidated_end);
        let count = self.held.partition_point(|(batch, _)| batch.get() < end);
        if count > 0 {
            let now = read_clock();
            for (_, since) in self.held.drain(..count) {
                self.durations.record_duration(now.since(since));
                self.longest.record(now.since(since), now);
            }
        }
    }

    /// Stops timing the held batches, and records nothing.
    pub(crate) fn clear(&mut self) {
        self.held.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::hold::{Gate, ReleasePoint, Round};
    use redoubt_types::Offset;
    use std::time::Duration;

    #[test]
    fn each_batch_is_timed_once_from_its_barrier_to_its_release() {
        let at = |seconds| BootTime::new(Duration::from_secs(seconds));
        let mut gate = Gate::before(ReleasePoint::new(Offset::ZERO, at(100)));
        let mut timer = HoldTimer::new(Arc::new(Histogram::of_latencies()));
        for n in 1..=3 {
            let batch = gate.seal_now();
            gate.on_barrier_reply(batch, Offset::new(n), at(n), Round::default())
                .unwrap();
            timer.start(batch, at(n));
        }
        gate.committed(Offset::new(2));
        timer.finish(gate.released(), || at(5));
        timer.finish(gate.released(), || panic!("no batch needs the clock"));
        assert_eq!((timer.durations.count(), timer.durations.sum()), (2, 7.0));
    }
}
