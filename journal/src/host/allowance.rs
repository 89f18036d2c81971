//! Limits how many elections or handovers the journals of all threads start together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A number of actions. Clones share it. No thread waits for another, so each further thread may exceed the limit by one.
#[derive(Clone)]
pub(super) struct Allowance {
    limit: usize,
    used: Arc<AtomicUsize>,
}

impl Allowance {
    pub(super) fn new(limit: usize) -> Self {
        Allowance {
            limit,
            used: Arc::default(),
        }
    }

    /// Passes the number of actions that are left to `act`, which subtracts those that it takes.
    pub(super) fn lend<T>(&self, act: impl FnOnce(&mut usize) -> T) -> T {
        let before = self.limit.saturating_sub(self.used.load(Ordering::Relaxed));
        let mut left = before;
        let result = act(&mut left);
        self.used.fetch_add(before - left, Ordering::Relaxed);
        result
    }

    /// Calls `find` if an action is left. Takes one action if `find` returns a value.
    pub(super) fn take_if<T>(&self, find: impl FnOnce() -> Option<T>) -> Option<T> {
        self.lend(|left| {
            let rest = left.checked_sub(1)?;
            let found = find()?;
            *left = rest;
            Some(found)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_the_limit_and_only_an_action_counts() {
        let first = Allowance::new(2);
        let second = first.clone();
        assert_eq!(first.take_if(|| None::<u8>), None);
        first.lend(|left| *left -= 1);
        assert_eq!(second.take_if(|| Some(7)), Some(7));
        assert_eq!(first.take_if(|| Some(7)), None);
        assert_eq!(second.lend(|left| *left), 0);
    }
}
