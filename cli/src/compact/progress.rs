//! Decides from the leader's reports whether a requested compaction has failed, or must be requested again. This module is pure.

use redoubt_client::CompactionStatus;
use redoubt_types::BootTime;
use redoubt_types::limits::COMPACTION_OFFER_EVERY;
use std::time::Duration;

/// How long a new leader may take to hear of the running compaction. An earlier request would cause a second compaction.
const IDLE_MAX: Duration = COMPACTION_OFFER_EVERY.saturating_mul(3);

/// The command's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Request,
    Fail,
}

/// The observations since the request.
pub(super) struct Progress {
    /// Whether a compaction was seen running.
    pub(super) has_begun: bool,
    /// The lowest number of failures in a row that the leader has reported.
    fewest_failures: u32,
    idle_since: Option<BootTime>,
}

impl Progress {
    /// `failures` is the leader's count from before the request, if it is known.
    pub(super) fn new(failures: Option<u32>) -> Self {
        Progress {
            has_begun: false,
            fewest_failures: failures.unwrap_or(u32::MAX),
            idle_since: None,
        }
    }

    /// `has_early_base` says whether the journal has a new base that ends before the requested tail.
    pub(super) fn observe(&mut self, status: &CompactionStatus, has_early_base: bool, now: BootTime) -> Step {
        self.has_begun |= status.state == "folding";
        self.fewest_failures = self.fewest_failures.min(status.failures);
        // The state `failed` may be left over from an earlier compaction. With no failures, it means that no replay can compact.
        let is_news = self.has_begun || status.failures > self.fewest_failures || status.failures == 0;
        if status.state == "failed" && is_news {
            return Step::Fail;
        }
        // The state is idle if a new leader has not seen the request, or if the base was taken from a server that lagged.
        self.idle_since = (status.state == "idle").then(|| self.idle_since.unwrap_or(now));
        match self.idle_since {
            Some(since) if has_early_base || now.since(since) >= IDLE_MAX => Step::Request,
            _ => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Fail, Request, Wait};
    use super::*;

    /// Observes one state a second, each with its number of failures.
    fn steps(before: Option<u32>, has_early_base: bool, reports: &[(&str, u32)]) -> Vec<Step> {
        let (mut progress, mut steps) = (Progress::new(before), Vec::new());
        for (second, &(state, failures)) in (0..).zip(reports) {
            let status = CompactionStatus {
                state: state.to_owned(),
                replay: "r".to_owned(),
                message: String::new(),
                bytes_since_base: 1,
                failures,
                differing: Vec::new(),
            };
            let now = BootTime::new(Duration::from_secs(second));
            steps.push(progress.observe(&status, has_early_base, now));
        }
        steps
    }

    #[test]
    fn only_a_failure_since_the_request_counts() {
        assert_eq!(
            steps(Some(0), false, &[("failed", 1)]),
            [Fail],
            "it fails between two polls"
        );
        assert_eq!(
            steps(Some(2), false, &[("failed", 2), ("failed", 3)]),
            [Wait, Fail]
        );
        assert_eq!(steps(None, false, &[("failed", 2), ("failed", 3)]), [Wait, Fail]);
        assert_eq!(
            steps(Some(0), false, &[("failed", 0)]),
            [Fail],
            "no replay can compact"
        );
    }

    #[test]
    fn a_request_is_repeated_only_if_the_leader_is_idle() {
        assert_eq!(
            steps(Some(0), false, &[("idle", 0); 4]),
            [Wait, Wait, Wait, Request]
        );
        let reports = [("wanted", 0), ("folding", 0), ("idle", 0)];
        assert_eq!(steps(Some(0), true, &reports), [Wait, Wait, Request]);
    }
}
