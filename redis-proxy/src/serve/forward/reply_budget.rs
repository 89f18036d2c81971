//! The memory budget for the replies of all clients.
//!
//! Many clients share a server connection, so the proxy can't stop reading from it when one client is slow. The proxy must read every reply
//! that the server sends on that connection. When the buffered replies exceed the budget, the proxy closes (*evicts*) the client with the
//! most buffered bytes.
//!
//! While a client keeps reading, its largest reply does not count against the budget. The reason is that many clients may ask for one large
//! value at once. Their commands go to the server in one batch, followed by a *barrier*: the proxy's query for the server's replication
//! offset. The proxy may send none of the batch's replies before it has the barrier's reply. That reply comes last, so the proxy must
//! buffer all the large replies first. [`OUTBOXES_BYTES_MAX`] still limits the total, including those replies.

use crate::session::hold::Outbox;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_security::PacedLog;
use redoubt_types::BootTime;
use redoubt_types::limits::{CLIENT_READ_BYTES_MIN, OUTBOXES_BYTES_MAX};
use slab::Slab;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

/// A client's buffered bytes are rounded down to a multiple of this size, so small replies need no lock.
const STEP_BYTES: usize = CLIENT_READ_BYTES_MIN;
/// While the total exceeds the budget, the proxy looks for clients to evict each time this many bytes have been added.
const REVIEW_BYTES: usize = 1024 * 1024;
/// The minimum number of bytes that don't count against the budget for a client that keeps reading. It is large enough for the buffer of a
/// dedicated connection.
const EXEMPT_BYTES_MIN: usize = 1024 * 1024;
/// A client counts as not reading if it takes none of its released replies for this long. A reply is *released* once the proxy may send it.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The budget of one process.
#[derive(Debug)]
pub(crate) struct Budget {
    state: Mutex<Accounts>,
    is_exceeded: AtomicBool,
}

#[derive(Debug, Default)]
struct Accounts {
    bytes_max: usize,
    accounts: Slab<Account>,
    total: usize,
    /// The bytes that were added since the proxy last looked for clients to evict.
    growth: usize,
}

/// The replies of one client.
#[derive(Debug)]
struct Account {
    bytes: usize,
    /// The bytes that don't count while the client reads.
    exempt: usize,
    /// The time since which the client has read none of its released replies. `None` while no released reply waits for the client.
    unread_since: Option<BootTime>,
    /// Signals the client's task to close the connection.
    evicted: Arc<AtomicBool>,
    waker: Waker,
}

impl Account {
    fn counted(&self, now: BootTime) -> usize {
        let is_stalled = self.unread_since.is_some_and(|at| now.since(at) >= STALLED_AFTER);
        let exempt = if is_stalled { 0 } else { self.exempt };
        self.bytes.saturating_sub(exempt)
    }
}

impl Accounts {
    fn set(&mut self, key: usize, bytes: usize, largest: usize, now: BootTime) {
        let account = &mut self.accounts[key];
        if account.evicted.load(Ordering::Relaxed) {
            return;
        }
        self.total = self.total + bytes - account.bytes;
        self.growth += bytes.saturating_sub(account.bytes);
        (account.bytes, account.exempt) = (bytes, account.exempt.max(largest));
        if self.total > self.bytes_max && self.growth >= REVIEW_BYTES {
            self.growth = 0;
            while let Some(key) = self.next_to_evict(now) {
                let account = &mut self.accounts[key];
                self.total -= std::mem::take(&mut account.bytes);
                account.evicted.store(true, Ordering::Relaxed);
                account.waker.wake_by_ref();
            }
        }
    }

    fn next_to_evict(&self, now: BootTime) -> Option<usize> {
        let counted: usize = self.accounts.iter().map(|(_, a)| a.counted(now)).sum();
        let is_exceeded = counted > self.bytes_max || self.total > self.bytes_max.max(OUTBOXES_BYTES_MAX);
        let largest = self
            .accounts
            .iter()
            .max_by_key(|(_, a)| (a.counted(now), a.bytes));
        largest.filter(|_| is_exceeded).map(|(key, _)| key)
    }
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Budget {
            state: Mutex::new(Accounts {
                bytes_max,
                ..Accounts::default()
            }),
            is_exceeded: AtomicBool::new(false),
        })
    }

    /// Returns the bytes of all buffered replies.
    pub(crate) fn used(&self) -> usize {
        lock(&self.state).total
    }
}

/// One client's share of the budget. The client keeps its share when it moves between a shared and a dedicated connection.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    budget: Arc<Budget>,
    bytes: usize,
    has_unread: bool,
    /// The account and its eviction flag, while the client has at least `STEP_BYTES` buffered.
    account: Option<(usize, Arc<AtomicBool>)>,
}

impl BudgetShare {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        BudgetShare {
            budget,
            bytes: 0,
            has_unread: false,
            account: None,
        }
    }

    /// Records the size of the client's replies. `largest` is the size that the largest reply may have. An eviction wakes `waker`.
    pub(crate) fn set(&mut self, replies: &Outbox, largest: usize, env: &Env, waker: impl FnOnce() -> Waker) {
        let has_unread = replies.len() >= STEP_BYTES && replies.has_unread();
        self.set_bytes((replies.len(), has_unread), largest, env, waker);
    }

    /// Works like [`BudgetShare::set`], for the number of buffered bytes, and whether the client could read any of them.
    pub(crate) fn set_bytes(
        &mut self,
        (bytes, has_unread): (usize, bool),
        largest: usize,
        env: &Env,
        waker: impl FnOnce() -> Waker,
    ) {
        let bytes = bytes - bytes % STEP_BYTES;
        let state = (bytes, bytes > 0 && has_unread);
        if state != (self.bytes, self.has_unread) {
            self.set_at(state, largest, env.now(), waker());
        }
    }

    fn set_at(&mut self, (bytes, has_unread): (usize, bool), largest: usize, now: BootTime, waker: Waker) {
        (self.bytes, self.has_unread) = (bytes, has_unread);
        let mut state = lock(&self.budget.state);
        let (key, _) = *self.account.get_or_insert_with(|| {
            let evicted = Arc::new(AtomicBool::new(false));
            let account = Account {
                bytes: 0,
                exempt: EXEMPT_BYTES_MIN,
                unread_since: None,
                evicted: Arc::clone(&evicted),
                waker: Waker::noop().clone(),
            };
            (state.accounts.insert(account), evicted)
        });
        state.accounts[key].waker = waker;
        state.accounts[key].unread_since = has_unread.then_some(now);
        state.set(key, bytes, largest, now);
        if bytes == 0 {
            state.accounts.remove(key);
            self.account = None;
        }
        let is_exceeded = state.total > state.bytes_max;
        self.budget.is_exceeded.store(is_exceeded, Ordering::Relaxed);
    }

    /// Makes an eviction wake `waker`. Call it after the client has moved to another task.
    pub(crate) fn wake_with(&self, waker: &Waker) {
        if let Some((key, _)) = self.account {
            lock(&self.budget.state).accounts[key].waker.clone_from(waker);
        }
    }

    /// Whether the client must be closed.
    pub(crate) fn is_evicted(&self) -> bool {
        let flag = self.account.as_ref().map(|(_, evicted)| evicted);
        flag.is_some_and(|evicted| evicted.load(Ordering::Relaxed))
    }

    /// Whether the client must take its buffered replies before the proxy reads more replies for it. The server buffers the further replies
    /// meanwhile.
    pub(crate) fn must_wait(&self) -> bool {
        self.bytes > 0 && self.budget.is_exceeded.load(Ordering::Relaxed)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        if self.account.is_some() {
            self.set_at((0, false), 0, BootTime::default(), Waker::noop().clone());
        }
    }
}

/// Logs the eviction of a client.
pub(crate) fn warn_of_eviction(log: &PacedLog, peer: &str) {
    log.warn(format!(
        "closed the client {peer}, because the unread replies of all clients exceed --reply-bytes-max: let it read faster \
         or ask for less, or raise that limit"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    fn charged(budget: &Arc<Budget>, mib: usize, largest_mib: usize, second: u64) -> BudgetShare {
        let mut charge = BudgetShare::new(Arc::clone(budget));
        let now = BootTime::new(Duration::from_secs(second));
        charge.set_at((mib * MIB, true), largest_mib * MIB, now, Waker::noop().clone());
        charge
    }

    #[test]
    fn the_client_with_the_most_unread_replies_is_evicted() {
        let budget = Budget::new(10 * MIB);
        let (most, fewer) = (charged(&budget, 9, 1, 0), charged(&budget, 3, 1, 0));
        assert!(!most.is_evicted() && fewer.must_wait());
        let last = charged(&budget, 2, 1, 0);
        assert!(most.is_evicted() && !fewer.is_evicted() && !last.is_evicted());
        assert!(!fewer.must_wait());
        drop((most, fewer, last));
        assert_eq!((budget.used(), lock(&budget.state).accounts.len()), (0, 0));
    }

    #[test]
    fn one_large_reply_counts_only_once_its_client_has_stalled() {
        let budget = Budget::new(10 * MIB);
        let clients: Vec<_> = (0..5).map(|_| charged(&budget, 8, 8, 0)).collect();
        assert!(!clients.iter().any(BudgetShare::is_evicted));
        let reader = charged(&budget, 100, 100, 3);
        assert_eq!(clients.iter().filter(|charge| charge.is_evicted()).count(), 4);
        assert!(!reader.is_evicted());
    }

    #[test]
    fn a_client_has_not_stalled_while_the_proxy_holds_its_reply() {
        let budget = Budget::new(10 * MIB);
        let mut waiting = BudgetShare::new(Arc::clone(&budget));
        waiting.set_at(
            (50 * MIB, false),
            50 * MIB,
            BootTime::default(),
            Waker::noop().clone(),
        );
        let _later = charged(&budget, 5, 5, 60);
        assert!(!waiting.is_evicted());
    }

    #[test]
    fn large_replies_have_a_limit_too() {
        let budget = Budget::new(10 * MIB);
        let clients: Vec<_> = (0..3).map(|_| charged(&budget, 500, 500, 0)).collect();
        assert_eq!(clients.iter().filter(|charge| charge.is_evicted()).count(), 1);
    }
}
