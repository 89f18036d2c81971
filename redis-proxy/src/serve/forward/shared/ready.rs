//! Keeps a list of the clients that a worker task needs to poll.
//!
//! One task serves many clients. If the task polled every client at each wake-up, the cost would grow with the number of clients. So each
//! client has its own waker, which puts the client's key on the list and wakes the task.

use futures_util::task::AtomicWaker;
use redoubt_env::blocking::lock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

/// The list of ready clients.
#[derive(Debug, Default)]
pub(super) struct ReadyList {
    keys: Mutex<Vec<usize>>,
    task: AtomicWaker,
}

/// One client's waker.
#[derive(Debug)]
pub(super) struct ClientWaker {
    key: usize,
    listed: AtomicBool,
    ready: Arc<ReadyList>,
}

impl ReadyList {
    /// Registers the task's waker. Call it *before* [`ReadyList::take`].
    pub(super) fn register(&self, waker: &Waker) {
        self.task.register(waker);
    }

    /// Moves the listed keys to `keys_out`. Call [`ClientWaker::mark_polled`] for each client before polling it.
    pub(super) fn take(&self, keys_out: &mut Vec<usize>) {
        keys_out.append(&mut lock(&self.keys));
    }
}

impl ClientWaker {
    /// Creates a client's waker, and adds the client to the ready list at once.
    pub(super) fn new(key: usize, ready: Arc<ReadyList>) -> Arc<ClientWaker> {
        let signal = Arc::new(ClientWaker {
            key,
            listed: AtomicBool::new(false),
            ready,
        });
        signal.wake_by_ref();
        signal
    }

    /// Records that the client is being polled. Any later wake-up adds the client to the ready list again.
    pub(super) fn mark_polled(&self) {
        self.listed.store(false, Ordering::Release);
    }
}

impl Wake for ClientWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.listed.swap(true, Ordering::AcqRel) {
            lock(&self.ready.keys).push(self.key);
            self.ready.task.wake();
        }
    }
}
