//! Notices that the journal does not commit. During such an *outage*, no new write may reach the server (H38).
//!
//! The proxy could release no reply to that write. Its client would give up and repeat it, and every attempt would take effect once the
//! journal is back.
//!
//! An outage begins when the stream or a renewal of the lease has waited too long for a commit. It ends with that commit. Each part of a
//! large write counts as one.

use super::Session;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted, simulation};
use redoubt_types::BootTime;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The shortest wait that counts as an outage.
const WAIT_MIN: Duration = Duration::from_millis(500);
/// With slow disks or a distant leader, a wait must also last this many usual commits.
const USUAL_COMMITS: u32 = 4;
/// The usual commit is the median of this many recent ones. So the long commit that ends one outage does not hide the next outage.
const RECENT_COMMITS: usize = 9;

/// The waits for commits. This type reads no clock.
#[derive(Debug, Default)]
struct Waits {
    /// Since when the server's stream has waited without progress.
    stream: Option<BootTime>,
    renewal: Option<BootTime>,
    recent_commits: VecDeque<Duration>,
}

impl Waits {
    fn time_commit(&mut self, took: Duration) {
        self.recent_commits.truncate(RECENT_COMMITS - 1);
        self.recent_commits.push_front(took);
    }

    /// Returns when an outage begins, unless a commit comes first.
    fn outage_at(&self) -> Option<BootTime> {
        let since = self.stream.into_iter().chain(self.renewal).min()?;
        let mut sorted = Vec::from_iter(self.recent_commits.iter().copied());
        sorted.sort_unstable();
        let usual = sorted.get(sorted.len().saturating_sub(1) / 2).copied();
        Some(since.plus(WAIT_MIN.max(usual.unwrap_or_default() * USUAL_COMMITS)))
    }
}

/// Knows whether one session has an outage.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    waits: Mutex<Waits>,
    is_on: watch::Sender<bool>,
}

impl Outage {
    /// Records whether bytes of the server's stream wait for a commit.
    pub(super) fn on_stream(&self, is_waiting: bool, now: BootTime) {
        self.change(now, |waits| {
            waits.stream = is_waiting.then(|| waits.stream.unwrap_or(now));
        });
    }

    /// Records the commit of an append, which `took` this long if it was timed.
    pub(super) fn on_appended(&self, took: Option<Duration>, now: BootTime) {
        self.change(now, |waits| {
            took.into_iter().for_each(|took| waits.time_commit(took));
            (waits.stream, waits.renewal) = (None, None);
        });
    }

    pub(super) fn on_renewing(&self, now: BootTime) {
        self.change(now, |waits| waits.renewal = waits.renewal.or(Some(now)));
    }

    /// Records the commit of a renewal. That does not end the stream's wait, because a full journal still commits renewals.
    pub(super) fn on_renewed(&self, sent_at: BootTime, now: BootTime) {
        self.change(now, |waits| {
            waits.time_commit(now.since(sent_at));
            waits.renewal = None;
        });
    }

    /// Returns a receiver whose value is `true` during an outage.
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_on.subscribe()
    }

    fn change(&self, now: BootTime, change: impl FnOnce(&mut Waits)) {
        let mut waits = lock(&self.waits);
        change(&mut waits);
        if *self.is_on.borrow() && waits.outage_at().is_none_or(|at| now < at) {
            tracing::info!("the journal commits again, so the proxy forwards writes again");
            self.is_on.send_replace(false);
        }
    }

    /// Begins an outage if one is due. Returns the time of the next check. No wait that begins later can be due before that time.
    fn check(&self, now: BootTime) -> BootTime {
        let (waits, latest) = (lock(&self.waits), now.plus(WAIT_MIN));
        let at = waits.outage_at().unwrap_or(latest);
        if now < at {
            return at.min(latest);
        }
        if !planted::on("h38_writes_run_in_an_outage") && !*self.is_on.borrow() {
            simulation::reached("a proxy holds writes back during an outage");
            tracing::info!("the journal does not commit, so the proxy holds new writes back");
            self.is_on.send_replace(true);
        }
        latest
    }
}

/// Begins each outage of `session` when it is due, for ever.
pub(crate) async fn run(session: Arc<Session>, env: Env) {
    loop {
        env.sleep_until(session.outage.check(env.now())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::at;

    /// Returns a session's record after commits that took these times, in milliseconds.
    fn after_commits(times: &[u64]) -> Outage {
        let outage = Outage::default();
        for took in times {
            outage.on_appended(Some(Duration::from_millis(*took)), at(0));
        }
        outage
    }

    fn is_on_at(outage: &Outage, ms: u64) -> bool {
        outage.check(at(ms));
        *outage.subscribe().borrow()
    }

    #[test]
    fn h38_an_outage_begins_after_half_a_second_or_four_usual_commits() {
        for (commits, wait) in [
            (&[][..], 500),
            (&[1, 2, 1], 500),
            (&[1, 60_000], 500),
            (&[300, 1, 400], 1200),
        ] {
            let outage = after_commits(commits);
            assert!(!is_on_at(&outage, 9000), "nothing waits");
            outage.on_stream(true, at(10_000));
            outage.on_stream(true, at(10_400));
            assert_eq!(outage.check(at(9_999 + wait)), at(10_000 + wait));
            assert!(!is_on_at(&outage, 9_999 + wait) && is_on_at(&outage, 10_000 + wait));
            outage.on_appended(None, at(20_000));
            assert!(!*outage.subscribe().borrow());
        }
    }

    #[cfg(feature = "planted-bugs")]
    #[test]
    fn catches_writes_that_run_in_an_outage() {
        planted::assert_catches(
            "h38_an_outage_begins_after_half_a_second_or_four_usual_commits",
            "h38_writes_run_in_an_outage",
        );
    }

    #[test]
    fn each_part_of_a_large_write_counts_as_a_commit() {
        let outage = after_commits(&[1]);
        for ms in (0..10_000).step_by(400) {
            outage.on_appended(None, at(ms));
            outage.on_stream(true, at(ms));
            assert!(!is_on_at(&outage, ms + 399));
        }
    }

    #[test]
    fn a_renewal_shows_an_idle_sessions_outage_but_does_not_hide_the_streams() {
        let outage = after_commits(&[1]);
        outage.on_renewing(at(0));
        outage.on_renewing(at(400));
        assert!(is_on_at(&outage, 500));
        outage.on_renewed(at(600), at(601));
        assert!(!is_on_at(&outage, 602));
        outage.on_stream(true, at(1000));
        assert!(is_on_at(&outage, 1500));
        outage.on_renewed(at(1600), at(1601));
        assert!(*outage.subscribe().borrow());
    }
}
