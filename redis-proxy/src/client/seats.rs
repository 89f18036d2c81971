//! Chooses the thread that serves a new client.
//!
//! Clients on one thread share pipeline batches. The first thread also captures and commits, so it releases replies without waking another
//! thread. A small number of clients is therefore served fastest on that one thread. The threads are filled in order, up to `fill` clients
//! each. After that a new client goes to the thread with the least work. A client stays on its thread until it disconnects.

use std::sync::Arc;

/// The first thread also captures and appends. That counts as one extra client for every this many clients of the proxy.
const CAPTURE_PART: usize = 20;

/// Counts the clients of each thread.
pub(super) struct Seats {
    /// Each [`Seat`] holds a clone.
    threads: Vec<Arc<usize>>,
    fill: usize,
}

/// Counts as one client of a thread until it is dropped.
#[derive(Debug)]
pub(super) struct Seat(Arc<usize>);

impl Seats {
    pub(super) fn new(threads: usize, fill: usize) -> Self {
        let threads = (0..threads).map(Arc::new).collect();
        Seats { threads, fill }
    }

    pub(super) fn take(&self) -> Seat {
        let clients = |thread: &Arc<usize>| Arc::strong_count(thread) - 1;
        let capture = self.threads.iter().map(clients).sum::<usize>() / CAPTURE_PART;
        let load = |thread: &&Arc<usize>| clients(thread) + if ***thread == 0 { capture } else { 0 };
        let with_room = self.threads.iter().find(|thread| clients(thread) < self.fill);
        let thread = with_room.or_else(|| self.threads.iter().min_by_key(load));
        Seat(thread.cloned().unwrap_or_default())
    }
}

impl Seat {
    pub(super) fn thread(&self) -> usize {
        *self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_that_captures_gets_fewer_clients() {
        let seats = Seats::new(4, 64);
        let taken: Vec<Seat> = (0..1000).map(|_| seats.take()).collect();
        let clients = [0, 1, 2, 3].map(|thread| taken.iter().filter(|seat| seat.thread() == thread).count());
        assert_eq!(clients, [214, 262, 262, 262]);
    }

    #[test]
    fn threads_fill_in_order_and_then_evenly() {
        let seats = Seats::new(3, 2);
        let mut taken: Vec<Seat> = (0..10).map(|_| seats.take()).collect();
        let threads: Vec<usize> = taken.iter().map(Seat::thread).collect();
        assert_eq!(threads, [0, 0, 1, 1, 2, 2, 0, 1, 2, 0]);
        taken.retain(|seat| seat.thread() != 2);
        assert_eq!(seats.take().thread(), 2);
        taken.truncate(1);
        assert_eq!(seats.take().thread(), 0);
    }
}
