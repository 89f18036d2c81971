//! Chooses the thread that serves a new client.
//!
//! Clients on one thread share pipeline batches. The first thread also captures the server's stream and commits it to the journal, so it
//! releases replies without waking another thread. A small number of clients is therefore served fastest on the first thread. The threads
//! are filled in order, up to `clients_per_thread` clients each. After that a new client goes to the thread with the least work. A client
//! stays on its thread until it disconnects.

use std::sync::Arc;

/// The first thread also captures the stream and appends it to the journal. To estimate that work in clients, divide the proxy's number of
/// clients by this value. For example, with 1,000 clients the work counts as 50 extra clients.
const CAPTURE_COST_DIVISOR: usize = 20;

/// Counts the clients of each thread.
pub(crate) struct ThreadLoads {
    /// Holds one `Arc` for each thread. Each [`ThreadSlot`] holds a clone of that `Arc`, so the reference count gives the thread's number
    /// of clients.
    threads: Vec<Arc<usize>>,
    clients_per_thread: usize,
}

/// Counts as one client of a thread until it is dropped.
#[derive(Debug)]
pub(crate) struct ThreadSlot(Arc<usize>);

impl ThreadLoads {
    pub(crate) fn new(threads: usize, clients_per_thread: usize) -> Self {
        let threads = (0..threads).map(Arc::new).collect();
        ThreadLoads {
            threads,
            clients_per_thread,
        }
    }

    pub(crate) fn assign(&self) -> ThreadSlot {
        let clients = |thread: &Arc<usize>| Arc::strong_count(thread) - 1;
        let capture = self.threads.iter().map(clients).sum::<usize>() / CAPTURE_COST_DIVISOR;
        let load = |thread: &&Arc<usize>| clients(thread) + if ***thread == 0 { capture } else { 0 };
        let with_space = self
            .threads
            .iter()
            .find(|thread| clients(thread) < self.clients_per_thread);
        let thread = with_space.or_else(|| self.threads.iter().min_by_key(load));
        ThreadSlot(thread.cloned().unwrap_or_default())
    }
}

impl ThreadSlot {
    pub(crate) fn thread(&self) -> usize {
        *self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_that_captures_gets_fewer_clients() {
        let loads = ThreadLoads::new(4, 64);
        let taken: Vec<ThreadSlot> = (0..1000).map(|_| loads.assign()).collect();
        let clients = [0, 1, 2, 3].map(|thread| taken.iter().filter(|slot| slot.thread() == thread).count());
        assert_eq!(clients, [214, 262, 262, 262]);
    }

    #[test]
    fn threads_fill_in_order_and_then_evenly() {
        let loads = ThreadLoads::new(3, 2);
        let mut taken: Vec<ThreadSlot> = (0..10).map(|_| loads.assign()).collect();
        let threads: Vec<usize> = taken.iter().map(ThreadSlot::thread).collect();
        assert_eq!(threads, [0, 0, 1, 1, 2, 2, 0, 1, 2, 0]);
        taken.retain(|slot| slot.thread() != 2);
        assert_eq!(loads.assign().thread(), 2);
        taken.truncate(1);
        assert_eq!(loads.assign().thread(), 0);
    }
}
