//! Which thread serves a new client.
//!
//! Clients on one thread share flights, and the first thread also captures and commits, so it releases replies without waking
//! another. Few clients are therefore fastest together. The threads are filled in order, up to `fill` clients each. After that a
//! client goes to the thread with the fewest. It stays there until it disconnects.

use std::sync::Arc;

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
        // Threads with room tie, and the first of them wins.
        let with_one_more = |thread: &&Arc<usize>| Arc::strong_count(thread).max(self.fill);
        Seat(
            self.threads
                .iter()
                .min_by_key(with_one_more)
                .cloned()
                .unwrap_or_default(),
        )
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
