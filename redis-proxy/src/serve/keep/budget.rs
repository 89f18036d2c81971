//! Limits the memory for the commands that a proxy keeps until their replies arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Each client has this much for free, so that ordinary commands touch no shared counter. A client is charged in multiples of this size.
const FREE_BYTES: usize = 16 * 1024;
/// One client gets at most this fraction of the budget.
const CLIENT_DIVISOR: usize = 8;

/// The budget of all clients.
pub(super) struct KeptBytes {
    used: AtomicUsize,
    bytes_max: usize,
}

/// One client's part of the budget.
pub(crate) struct Share {
    budget: Arc<KeptBytes>,
    charged: usize,
}

impl KeptBytes {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        let used = AtomicUsize::default();
        Arc::new(KeptBytes { used, bytes_max })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn share(self: &Arc<Self>) -> Share {
        let budget = Arc::clone(self);
        Share { budget, charged: 0 }
    }
}

impl Share {
    /// Changes the charge to `bytes`. Returns `false`, and changes nothing, if they don't fit.
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let wanted = bytes - bytes % FREE_BYTES;
        if wanted == self.charged {
            return true;
        }
        let KeptBytes { used, bytes_max } = &*self.budget;
        let change = |all: usize| {
            let all = all - self.charged + wanted;
            (all <= *bytes_max && wanted <= bytes_max / CLIENT_DIVISOR).then_some(all)
        };
        let fits = used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, change)
            .is_ok();
        if fits {
            self.charged = wanted;
        }
        fits
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_share_the_budget_and_always_have_their_free_bytes() {
        let budget = KeptBytes::new(CLIENT_DIVISOR * FREE_BYTES);
        let mut shares = Vec::from_iter((0..=CLIENT_DIVISOR).map(|_| budget.share()));
        let mut last = shares.pop().unwrap();
        assert!(!last.set(2 * FREE_BYTES), "one client gets only its fraction");
        assert!(shares.iter_mut().all(|share| share.set(FREE_BYTES)));
        assert!(!last.set(FREE_BYTES) && last.set(FREE_BYTES - 1));
        shares.pop();
        assert!(last.set(FREE_BYTES));
        drop((shares, last));
        assert_eq!(budget.used(), 0);
    }
}
