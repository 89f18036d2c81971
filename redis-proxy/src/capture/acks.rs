//! Decides whether to repeat the last ACK to the master (H12).
//!
//! A master with `min-replicas-to-write` refuses writes when too few replicas have sent an ACK in the last S seconds
//! (`min-replicas-max-lag`). It checks the time of an ACK and ignores its offset. Repeating an old offset each second would therefore allow
//! writes while nothing becomes durable, and the setting exists to prevent that. So such a master gets no repeated ACK once bytes have
//! waited for S seconds without a commit. Any other master gets an ACK every second, or it would drop the capture link. This module knows
//! no clock and no link.

use redoubt_types::BootTime;
use std::time::Duration;

/// The state that decides whether to repeat an ACK.
#[derive(Debug, Default)]
pub struct Acks {
    /// The master's `min-replicas-max-lag`, if it has `min-replicas-to-write` set.
    max_lag: Option<Duration>,
    /// The time since which bytes have waited without a commit.
    waiting_since: Option<BootTime>,
}

impl Acks {
    /// Records, for a new link, how long the master accepts writes without an ACK.
    pub fn attached(&mut self, max_lag: Option<Duration>) {
        self.max_lag = max_lag;
    }

    /// Records that bytes were captured at `now`.
    pub fn captured(&mut self, now: BootTime) {
        self.waiting_since.get_or_insert(now);
    }

    /// Records a commit at `now`. `covers_all` says whether it covers all captured bytes.
    pub fn committed(&mut self, covers_all: bool, now: BootTime) {
        self.waiting_since = (!covers_all).then_some(now);
    }

    /// Whether to repeat the last ACK at `now`.
    pub fn should_repeat(&self, now: BootTime) -> bool {
        match (self.max_lag, self.waiting_since) {
            (Some(max_lag), Some(since)) => now.since(since) < max_lag,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(s: u64) -> BootTime {
        BootTime::new(Duration::from_secs(s))
    }

    fn acks_with_max_lag() -> Acks {
        let mut acks = Acks::default();
        acks.attached(Some(Duration::from_secs(10)));
        acks
    }

    #[test]
    fn master_without_min_replicas_gets_an_ack_every_second() {
        let mut acks = Acks::default();
        acks.attached(None);
        acks.captured(at(0));
        assert!(acks.should_repeat(at(1000)));
    }

    #[test]
    fn idle_master_gets_an_ack_every_second() {
        let mut acks = acks_with_max_lag();
        acks.captured(at(0));
        acks.committed(true, at(1));
        assert!(acks.should_repeat(at(1000)));
    }

    #[test]
    fn h12_nothing_is_repeated_once_bytes_have_waited_too_long() {
        let mut acks = acks_with_max_lag();
        acks.captured(at(100));
        acks.captured(at(105));
        assert!(acks.should_repeat(at(109)));
        assert!(!acks.should_repeat(at(110)), "since the first of them came");
        acks.committed(false, at(111));
        assert!(acks.should_repeat(at(120)) && !acks.should_repeat(at(121)));
        acks.committed(true, at(122));
        assert!(acks.should_repeat(at(1000)));
    }
}
