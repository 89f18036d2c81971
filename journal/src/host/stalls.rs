//! Records which threads are *stalled*, that is, late with their jobs. Decides how long a stall prevents elections. This module is pure.

use redoubt_types::BootTime;
use redoubt_types::limits::{HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::time::Duration;

/// A thread is stalled if its jobs take this long. A busy runtime still begins a task from another thread early.
pub(super) const STALLED_AFTER: Duration = HEARTBEAT_INTERVAL;
/// How long a stall counts after it was last noticed. The thread needs this time to read the heartbeats that have arrived meanwhile.
const STALL_COUNTS_FOR: Duration = STALLED_AFTER.saturating_mul(2);
/// How long one stall may prevent elections. By then a leader has given up a connection that does not answer, and has made a new one.
const NO_ELECTIONS_FOR_MAX: Duration = RPC_DEADLINE.saturating_mul(2);
/// A stall has ended once no thread was late for this long. So several ticks may start elections between two stalls.
const STALL_ENDS_AFTER: Duration = RPC_DEADLINE;

#[derive(Default)]
pub(super) struct Stalls {
    /// When each thread was last late.
    late_at: BTreeMap<usize, BootTime>,
    /// When the latest stall began. The threads share it, because they may be late in turn.
    began: BootTime,
}

impl Stalls {
    pub(super) fn record_late(&mut self, thread: usize, now: BootTime) {
        if !self.was_any_late(STALL_ENDS_AFTER, now) {
            self.began = now;
        }
        self.late_at.insert(thread, now);
    }

    /// Whether `thread` is stalled, or was a moment ago.
    pub(super) fn is_stalled(&self, thread: usize, now: BootTime) -> bool {
        let late_at = self.late_at.get(&thread);
        late_at.is_some_and(|at| now.since(*at) < STALL_COUNTS_FOR)
    }

    /// A stalled thread may serve the connection on which a leader's heartbeats wait, so a leader's silence proves nothing at first.
    pub(super) fn prevents_elections(&self, now: BootTime) -> bool {
        self.was_any_late(STALL_COUNTS_FOR, now) && now.since(self.began) < NO_ELECTIONS_FOR_MAX
    }

    fn was_any_late(&self, within: Duration, now: BootTime) -> bool {
        self.late_at.values().any(|at| now.since(*at) < within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    #[test]
    fn a_short_stall_counts_briefly_and_marks_only_its_thread() {
        let mut stalls = Stalls::default();
        assert!(!stalls.prevents_elections(at(0)));
        stalls.record_late(2, at(9000));
        assert!(stalls.prevents_elections(at(9499)) && stalls.is_stalled(2, at(9499)));
        assert!(!stalls.is_stalled(1, at(9499)));
        assert!(!stalls.prevents_elections(at(9500)) && !stalls.is_stalled(2, at(9500)));
    }

    #[test]
    fn an_unbroken_stall_prevents_elections_only_at_first() {
        for (late_every_ms, threads) in [(250, 1), (250, 3), (750, 1)] {
            let mut stalls = Stalls::default();
            for (turn, ms) in (10_000..30_000_u64).step_by(late_every_ms).enumerate() {
                stalls.record_late(turn % threads, at(ms));
                assert!(stalls.is_stalled(turn % threads, at(ms)));
                assert_eq!(stalls.prevents_elections(at(ms)), ms < 14_000, "{ms}");
            }
            stalls.record_late(1, at(32_000));
            assert!(stalls.prevents_elections(at(32_000)));
        }
    }
}
