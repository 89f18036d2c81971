//! Keeps all readers of a node within one memory budget.
//!
//! Each connection has an [`Account`]. A [`BufferCharge`] charges the account for buffered bytes: records that were read ahead, a response
//! that is not sent yet, or a request that is not complete yet. A [`CallCharge`] charges the account for the state of an open gRPC call.
//!
//! No reader waits for memory, so a stalled reader cannot delay another reader. The budget reacts in three steps instead:
//!
//! | budget in use | what happens |
//! |---|---|
//! | half | readers of the log read fewer bytes in advance |
//! | three quarters | the connection with the oldest buffered bytes is closed |
//! | all | new calls and reads are refused until the closed connections have ended |
//!
//! A healthy reader receives its bytes at once, so its bytes are never the oldest. If open calls use more than half of the budget, the
//! second step closes the connection with the most calls instead. This module does no I/O and reads no clock.

#[cfg(test)]
mod tests;

use redoubt_env::blocking::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The state of one open call: its task, its HTTP/2 stream and its first buffer.
const CALL_BYTES: usize = 12 * 1024;
/// The fixed overhead that each buffer is charged. Without it, many tiny messages would seem free.
const HOLD_BYTES: usize = 256;

/// The budget. Clones share it.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Mutex<Ledger>>);

#[derive(Default)]
struct Ledger {
    limit: usize,
    /// All charges, including those of closed connections that have not ended yet.
    used: usize,
    /// The total charge of all open connections. `open_call_bytes` is the part of this total that is charged for calls.
    open_bytes: usize,
    open_call_bytes: usize,
    open: BTreeMap<u64, Balance>,
    /// Maps each buffer charge of an open connection to its account, oldest charge first.
    holds: BTreeMap<u64, u64>,
    last_number: u64,
}

struct Balance {
    bytes: usize,
    call_bytes: usize,
    calls: usize,
    holds: BTreeSet<u64>,
    close: oneshot::Sender<()>,
}

/// The budget is used up, or the connection was closed to free memory.
#[derive(Debug, thiserror::Error)]
#[error("the journal's readers have used up their memory allowance on this node (--reader-memory-bytes)")]
pub(crate) struct Exhausted;

/// One connection's share of the budget.
pub(crate) struct Account {
    budget: Budget,
    number: u64,
}

/// A charge for buffered bytes. Dropping it ends the charge.
pub(crate) struct BufferCharge {
    account: Arc<Account>,
    number: u64,
    bytes: usize,
}

/// A charge for an open call. Dropping it ends the charge.
pub(crate) struct CallCharge {
    account: Arc<Account>,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        Budget(Arc::new(Mutex::new(Ledger {
            limit,
            ..Ledger::default()
        })))
    }

    /// Opens a connection's account. The receiver gets a message when the connection must close.
    pub(crate) fn account(&self) -> (Arc<Account>, oneshot::Receiver<()>) {
        let (close, closed) = oneshot::channel();
        let mut ledger = self.ledger();
        let number = ledger.next_number();
        let balance = Balance {
            bytes: 0,
            call_bytes: 0,
            calls: 0,
            holds: BTreeSet::new(),
            close,
        };
        ledger.open.insert(number, balance);
        let budget = self.clone();
        (Arc::new(Account { budget, number }), closed)
    }

    /// The bytes that are charged now.
    pub(crate) fn used(&self) -> usize {
        self.ledger().used
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.0)
    }
}

impl Account {
    /// Whether more than half of the node's budget is in use. Readers should then read fewer bytes in advance.
    pub(crate) fn is_half_used(&self) -> bool {
        let ledger = self.budget.ledger();
        ledger.used > ledger.limit / 2
    }

    /// Charges for bytes that are about to be read.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<BufferCharge, Exhausted> {
        self.check_available()?;
        Ok(self.hold(bytes))
    }

    /// Charges for bytes that are in memory already.
    pub(crate) fn hold(self: &Arc<Self>, bytes: usize) -> BufferCharge {
        let (mut ledger, bytes) = (self.budget.ledger(), bytes + HOLD_BYTES);
        let number = ledger.next_number();
        if let Some(balance) = ledger.open.get_mut(&self.number) {
            balance.holds.insert(number);
            ledger.holds.insert(number, self.number);
        }
        ledger.charge(self.number, bytes, 0);
        BufferCharge {
            account: self.clone(),
            number,
            bytes,
        }
    }

    /// Charges for a new call.
    pub(crate) fn call(self: &Arc<Self>) -> Result<CallCharge, Exhausted> {
        self.check_available()?;
        let mut call = CallCharge {
            account: self.clone(),
            bytes: 0,
        };
        if let Some(balance) = self.budget.ledger().open.get_mut(&self.number) {
            balance.calls += 1;
        }
        call.cover_buffer(0);
        Ok(call)
    }

    fn check_available(&self) -> Result<(), Exhausted> {
        let ledger = self.budget.ledger();
        let has_space = ledger.used < ledger.limit && ledger.open.contains_key(&self.number);
        has_space.then_some(()).ok_or(Exhausted)
    }
}

impl CallCharge {
    /// Raises the charge to cover a buffer of `bytes` that the call keeps until it ends.
    pub(crate) fn cover_buffer(&mut self, bytes: usize) {
        let more = (CALL_BYTES + bytes).saturating_sub(self.bytes);
        if more > 0 {
            self.bytes += more;
            self.account
                .budget
                .ledger()
                .charge(self.account.number, more, more);
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.budget.ledger().open.remove(&self.number);
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        let mut ledger = self.account.budget.ledger();
        ledger.holds.remove(&self.number);
        if let Some(balance) = ledger.open.get_mut(&self.account.number) {
            balance.holds.remove(&self.number);
        }
        ledger.refund(self.account.number, self.bytes, 0);
    }
}

impl Drop for CallCharge {
    fn drop(&mut self) {
        let mut ledger = self.account.budget.ledger();
        if let Some(balance) = ledger.open.get_mut(&self.account.number) {
            balance.calls -= 1;
        }
        ledger.refund(self.account.number, self.bytes, self.bytes);
    }
}

impl Ledger {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// `call_bytes` is the part of `bytes` that is for a call.
    fn charge(&mut self, account: u64, bytes: usize, call_bytes: usize) {
        self.used += bytes;
        if let Some(balance) = self.open.get_mut(&account) {
            balance.bytes += bytes;
            balance.call_bytes += call_bytes;
            self.open_bytes += bytes;
            self.open_call_bytes += call_bytes;
        }
        while self.open_bytes > self.limit / 4 * 3
            && let Some(balance) = self
                .next_to_close()
                .and_then(|account| self.open.remove(&account))
        {
            self.open_bytes -= balance.bytes;
            self.open_call_bytes -= balance.call_bytes;
            for hold in &balance.holds {
                self.holds.remove(hold);
            }
            // An error means that the connection has ended already.
            let _ = balance.close.send(());
        }
    }

    fn refund(&mut self, account: u64, bytes: usize, call_bytes: usize) {
        self.used -= bytes;
        if let Some(balance) = self.open.get_mut(&account) {
            balance.bytes -= bytes;
            balance.call_bytes -= call_bytes;
            self.open_bytes -= bytes;
            self.open_call_bytes -= call_bytes;
        }
    }

    fn next_to_close(&self) -> Option<u64> {
        if self.open_call_bytes <= self.limit / 2 {
            return self.holds.values().next().copied();
        }
        // Compare the number of calls before their bytes. One healthy reader keeps a larger buffer than several idle calls do, so a
        // comparison by bytes would close the healthy reader's connection.
        let largest = self
            .open
            .iter()
            .max_by_key(|(_, balance)| (balance.calls, balance.call_bytes));
        largest.map(|(account, _)| *account)
    }
}
