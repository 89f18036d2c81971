//! Lists the loops of a program that keep failing, so that no loop retries unseen.
//!
//! A loop holds a [`Retry`] and tells it of each failure. Once the failures have lasted for three seconds, the program logs one warning, and
//! [`Env::failing_loops`] lists it for the program's report. Loops with the same remedy count as one, such as those of a thousand clients.

use crate::Env;
use crate::blocking::lock;
use redoubt_types::BootTime;
use redoubt_types::warning::Warning;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Elections and takeovers end sooner.
const UNREPORTED_FOR: Duration = Duration::from_secs(3);

/// The newest warning for each remedy, and the number of loops that have it.
pub(crate) type Retries = Mutex<BTreeMap<String, (Warning, usize)>>;

/// The failures of one loop. Dropping it ends its warning.
#[derive(Debug)]
pub struct Retry {
    retries: Arc<Retries>,
    failing_since: Option<BootTime>,
    /// The remedy under which the loop is listed.
    listed: Option<String>,
}

impl Retry {
    /// Records a failure at `now`. The remedy should be the same for every failure of a kind, because each new remedy is logged.
    pub fn failed(&mut self, now: BootTime, warning: Warning) {
        if now.since(*self.failing_since.get_or_insert(now)) < UNREPORTED_FOR {
            return tracing::debug!("{warning}");
        }
        self.list(warning);
    }

    /// Lists `warning` without a delay.
    pub(crate) fn list(&mut self, warning: Warning) {
        let former = self.listed.replace(warning.remedy.clone());
        let mut loops = lock(&self.retries);
        let count = loops.get(&warning.remedy).map_or(0, |(_, count)| *count);
        if count == 0 {
            tracing::warn!("{warning}");
        }
        loops.insert(warning.remedy.clone(), (warning, count + 1));
        drop(loops);
        if let Some(former) = former {
            self.unlist(&former);
        }
    }

    /// Records that the loop can't even make an attempt at `now`. That adds no warning, but the wait counts if the next attempt fails.
    pub fn waits(&mut self, now: BootTime) {
        self.failing_since.get_or_insert(now);
    }

    /// Records a success, which ends the loop's warning.
    pub fn succeeded(&mut self) {
        self.failing_since = None;
        if let Some(remedy) = self.listed.take() {
            self.unlist(&remedy);
        }
    }

    fn unlist(&self, remedy: &str) {
        let mut loops = lock(&self.retries);
        if let Some((_, count)) = loops.get_mut(remedy) {
            *count -= 1;
            if *count == 0 {
                loops.remove(remedy);
            }
        }
    }
}

impl Drop for Retry {
    fn drop(&mut self) {
        self.succeeded();
    }
}

impl Env {
    /// Starts a separate list of failing loops, for a part of the program that has its own report.
    #[must_use]
    pub fn with_own_retries(mut self) -> Self {
        self.retries = Arc::default();
        self
    }

    /// Returns the record of a new loop's failures. It costs nothing until the loop fails.
    pub fn retry(&self) -> Retry {
        Retry {
            retries: Arc::clone(&self.retries),
            failing_since: None,
            listed: None,
        }
    }

    /// Returns the warnings of the loops that keep failing, in this environment or in a clone of it.
    pub fn failing_loops(&self) -> Vec<Warning> {
        let loops = lock(&self.retries);
        loops.values().map(|(warning, _)| warning.clone()).collect()
    }
}

/// Returns the pause before a retry: `first`, doubled `times` times, and at most `max`. Only the first 16 doublings count.
pub fn backoff(first: Duration, max: Duration, times: u32) -> Duration {
    first.saturating_mul(1 << times.min(16)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::warning::Topic;

    #[tokio::test]
    async fn loops_with_one_remedy_are_listed_once_from_the_third_second_until_the_last_has_ended() {
        let env = Env::real();
        let warning = Warning::new(Topic::Retry, "the server is silent", "Start it.");
        let (mut first, mut second) = (env.retry(), env.retry());
        for (seconds, listed) in [(10, 0), (12, 0), (13, 1), (14, 1)] {
            for retry in [&mut first, &mut second] {
                retry.failed(BootTime::new(Duration::from_secs(seconds)), warning.clone());
            }
            assert_eq!(env.failing_loops().len(), listed);
        }
        first.succeeded();
        first.failed(BootTime::new(Duration::from_secs(15)), warning.clone());
        assert_eq!(env.failing_loops(), [warning]);
        drop(second);
        assert_eq!(env.failing_loops(), []);
    }

    #[tokio::test]
    async fn the_first_failure_after_a_long_wait_is_listed() {
        let (env, at) = (Env::real(), |seconds| BootTime::new(Duration::from_secs(seconds)));
        let warning = Warning::new(Topic::Retry, "the server is silent", "Start it.");
        let mut retry = env.retry();
        retry.waits(at(10));
        retry.waits(at(13));
        assert_eq!(env.failing_loops(), []);
        retry.failed(at(13), warning.clone());
        assert_eq!(env.failing_loops(), [warning]);
    }
}
