//! Checks that a key which was set only once never returns after a client has seen it missing (H34). This module is pure.
//!
//! The rule needs no clock of a server. A master deletes an expired key before it calls the key missing, and the reply waits until that
//! deletion is committed. So the rule holds however the clocks differ.

use std::ops::Range;
use std::time::Duration;

/// The replies about one key, since the acknowledgement of its only `SET`.
#[derive(Default)]
pub(crate) struct Lifetime {
    /// The time of the first reply that showed the key missing.
    missing_since: Option<Duration>,
}

impl Lifetime {
    /// Checks a request that has just ended. `exists` says whether its reply shows that the key exists.
    pub(crate) fn check(&mut self, exists: bool, during: Range<Duration>) -> Result<(), String> {
        match self.missing_since {
            None if !exists => self.missing_since = Some(during.end),
            Some(since) if exists && since < during.start => {
                return Err(format!(
                    "a missing key returns: it was missing at {since:.6?}, and existed during {during:.6?}"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_key_may_exist_only_for_an_overlapping_request() {
        let (mut lifetime, at) = (Lifetime::default(), Duration::from_secs);
        assert_eq!(lifetime.check(true, at(0)..at(1)), Ok(()));
        assert_eq!(lifetime.check(false, at(2)..at(4)), Ok(()));
        assert_eq!(lifetime.check(true, at(3)..at(5)), Ok(()));
        assert_eq!(lifetime.check(false, at(6)..at(7)), Ok(()));
        assert!(lifetime.check(true, at(5)..at(8)).is_err());
    }
}
