//! Decides whether to repeat the last ACK to the master (H12). The proxy sends ACKs on the *capture link*, the replication connection on
//! which it receives (captures) the master's stream.
//!
//! A master with `min-replicas-to-write` refuses writes when too few replicas have sent an ACK in the last S seconds
//! (`min-replicas-max-lag`). The master checks the time of an ACK and ignores its offset. If the proxy repeated an old offset each second,
//! the master would keep accepting writes while nothing becomes durable. The setting exists to prevent that. So the proxy stops repeating
//! the ACK once captured bytes have waited for S seconds without a commit.
//!
//! A master without that setting gets an ACK every second, because it would otherwise drop the capture link.
//!
//! This module does no I/O and reads no clock.

use redoubt_types::BootTime;
use std::time::Duration;

/// The state that decides whether to repeat an ACK.
#[derive(Debug, Default)]
pub struct Acks {
    /// The master's `min-replicas-max-lag`, if it has `min-replicas-to-write` set.
    max_lag: Option<Duration>,
    /// When the captured bytes began to wait for the next commit. `None` if all captured bytes are committed.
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
    pub(crate) fn should_repeat(&self, now: BootTime) -> bool {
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
