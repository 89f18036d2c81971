//! Asks a quorum for the journal's tail. One such request is a *round*.
//!
//! A read never uses a round that has begun before the read arrived, because that round's tail may lack an acknowledged write (H33). One
//! round is in flight, and the next covers all reads that have arrived meanwhile. An idle replica needs no rounds.

use crate::session::context::CellContext;
use redoubt_client::ConfirmedTail;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// After this time, the round's reads go to the master, which may still reach a quorum.
const DEADLINE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A round that has ended.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    /// The first round has the number 1.
    number: u64,
    /// `None` if no quorum has answered.
    tail: Option<ConfirmedTail>,
}

impl Round {
    fn has_failed(&self) -> bool {
        self.number > 0 && self.tail.is_none()
    }
}

/// The rounds of one cell.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    begun: AtomicU64,
    /// The highest number that a caller waits for.
    requested: AtomicU64,
    has_request: Notify,
    last: watch::Sender<Round>,
}

impl Rounds {
    /// Returns the number of a round that begins after this call. Any later round serves the caller too.
    fn request(&self) -> u64 {
        let begun = self.begun();
        if self.requested.fetch_max(begun + 1, SeqCst) <= begun {
            self.has_request.notify_one();
        }
        begun + 1
    }

    pub(super) fn begun(&self) -> u64 {
        self.begun.load(SeqCst)
    }

    pub(super) fn are_failing(&self) -> bool {
        self.last.borrow().has_failed()
    }

    /// Returns the result of a round that begins after this call. While rounds fail, returns `None` at once.
    pub(super) async fn next(&self) -> Option<ConfirmedTail> {
        let (number, mut rounds) = (self.request(), self.last.subscribe());
        let round = rounds.wait_for(|round| round.number >= number || round.has_failed());
        round.await.ok()?.tail
    }

    /// Waits until a caller needs a new round, and returns its number.
    async fn begin(&self) -> u64 {
        while self.requested.load(SeqCst) <= self.begun() {
            self.has_request.notified().await;
        }
        self.begun.fetch_add(1, SeqCst) + 1
    }

    /// Runs the rounds, for ever. The cell's report names the cause of a failure.
    pub(super) async fn run(self: Arc<Self>, context: Arc<CellContext>) {
        let mut confirmer = context.client.tail_confirmer();
        loop {
            let number = self.begin().await;
            let tail = confirmer.confirm(DEADLINE).await.ok();
            self.last.send_replace(Round { number, tail });
            if tail.is_none() {
                // The next read must not find an old failure.
                self.request();
                context.env.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_read_never_joins_a_round_that_has_begun() {
        let rounds = Rounds::default();
        assert_eq!(
            rounds.begin().now_or_never(),
            None,
            "an idle replica needs no round"
        );
        assert_eq!([rounds.request(), rounds.request()], [1, 1]);
        assert_eq!(rounds.begin().now_or_never(), Some(1));
        assert_eq!([rounds.request(), rounds.request()], [2, 2]);
        assert!(rounds.next().now_or_never().is_none());
        assert_eq!(rounds.begin().now_or_never(), Some(2));
        assert_eq!(rounds.begin().now_or_never(), None);
    }

    #[test]
    fn no_read_waits_while_rounds_fail() {
        let rounds = Rounds::default();
        rounds.last.send_replace(Round {
            number: 1,
            tail: None,
        });
        assert_eq!(rounds.next().now_or_never(), Some(None));
    }
}
