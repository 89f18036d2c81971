//! Chooses the thread of each named journal. This module is pure.
//!
//! A new journal gets a thread with the fewest named journals. A leader costs more than a follower, and with three nodes a node leads every
//! third journal (`election/placement.rs`). So the journals of each *class*, which is the number modulo 3, are spread evenly too:
//!
//! | thread | journal numbers |
//! |---|---|
//! | 3 | 1, 6, 8 |
//! | 2 | 2, 4, 9 |
//! | 1 | 3, 5, 7 |
//!
//! Thread 0 runs `default`, accepts the connections and sends the heartbeats of all journals. It gets named journals only if it is alone.

use std::cmp::Reverse;

const CLASSES: usize = 3;
/// With fewer named journals, most calls are for `default`. A connection on another thread would only make them change threads.
const SPREAD_CONNECTIONS_FROM: usize = 3;

/// For each thread, the number of its named journals in each class.
pub(super) struct ThreadLoads(Vec<[usize; CLASSES]>);

fn class_of(number: u64) -> usize {
    (number % CLASSES as u64) as usize
}

impl ThreadLoads {
    pub(super) fn new(threads: usize) -> Self {
        ThreadLoads(vec![[0; CLASSES]; threads])
    }

    /// Returns the thread of the new journal `number`.
    pub(super) fn add(&mut self, number: u64) -> usize {
        let class = class_of(number);
        let rank = |thread: &usize| {
            let load = self.0[*thread];
            // Leave the threads that lack the next class to the next journal.
            let next_class = Reverse(load[(class + 1) % CLASSES]);
            (
                load.iter().sum::<usize>(),
                load[class],
                next_class,
                Reverse(*thread),
            )
        };
        let thread = (1..self.0.len()).min_by_key(rank).unwrap_or(0);
        self.0[thread][class] += 1;
        thread
    }

    pub(super) fn remove(&mut self, number: u64, thread: usize) {
        self.0[thread][class_of(number)] -= 1;
    }

    /// Returns the threads that serve gRPC connections: thread 0 and, with enough named journals, each thread that runs a journal.
    pub(super) fn for_connections(&self) -> Vec<usize> {
        if self.0.iter().flatten().sum::<usize>() < SPREAD_CONNECTIONS_FROM {
            return vec![0];
        }
        let is_used = |thread: &usize| *thread == 0 || self.0[*thread] != [0; CLASSES];
        (0..self.0.len()).filter(is_used).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_even(counts: Vec<usize>) -> bool {
        counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1
    }

    #[test]
    fn the_journals_and_each_nodes_leaders_are_spread_evenly() {
        for threads in 1..=8 {
            let mut loads = ThreadLoads::new(1 + threads);
            for number in 1..=100 {
                loads.add(number);
                let totals = loads.0[1..].iter().map(|load| load.iter().sum::<usize>());
                assert!(is_even(totals.collect()), "{:?}", loads.0);
                let leaders = loads.0[1..].iter().map(|load| load[class_of(number)]);
                assert!(is_even(leaders.collect()), "{:?}", loads.0);
            }
        }
    }

    #[test]
    fn thread_0_gets_journals_only_alone_and_a_deleted_journal_frees_its_thread() {
        assert_eq!(ThreadLoads::new(1).add(1), 0);
        let mut loads = ThreadLoads::new(4);
        assert_eq!([1, 2, 3].map(|number| loads.add(number)), [3, 2, 1]);
        loads.remove(2, 2);
        assert_eq!(loads.add(4), 2);
    }

    #[test]
    fn connections_are_spread_only_with_three_named_journals() {
        let mut loads = ThreadLoads::new(5);
        for number in 1..=3 {
            assert_eq!(loads.for_connections(), [0]);
            loads.add(number);
        }
        assert_eq!(loads.for_connections(), [0, 2, 3, 4]);
        loads.remove(1, 4);
        assert_eq!(loads.for_connections(), [0]);
    }
}
