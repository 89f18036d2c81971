//! Checks whether a cell can serve again from a given state, if nothing else fails.
//!
//! The search first tries the states in which the cell is closest to serving, so it usually needs a few dozen steps. The search proves that
//! some sequence of steps lets the cell serve. It does not prove that the cell will take those steps.

use crate::config::{Config, FAULTS};
use crate::search::{FingerprintSet, fingerprint};
use crate::state::{Phase, World};
use crate::steps::steps;
use std::collections::BinaryHeap;

/// The maximum number of states in one search. A search usually succeeds after at most a few hundred states.
const TRIED_MAX: usize = 60_000;

/// The recovery check of one cell.
pub(crate) struct Recovery {
    cell: usize,
    /// The states from which the cell is known to recover.
    recoverable: FingerprintSet,
}

impl Recovery {
    pub(crate) fn for_cell(cell: usize) -> Self {
        Recovery {
            cell,
            recoverable: FingerprintSet::default(),
        }
    }

    /// Returns a description if the cell can never serve again, or if the search reaches its limit.
    pub(crate) fn is_stuck(&mut self, from: &World, config: &Config) -> Option<String> {
        let cell = self.cell;
        // A cell whose replay hangs is not required to serve. Only the other cell must then be able to serve.
        if from.servers[cell].is_unfed {
            return None;
        }
        let mut config = config.clone();
        config.epochs = from.journal.epoch + 3;
        let mut first = *from;
        first.faults = [0; FAULTS];
        first.requests.truncate(0);
        let mut tried = vec![(0, first.normalized(&config))];
        let mut seen = FingerprintSet::default();
        let mut nearest = BinaryHeap::from([(0, 0)]);
        let mut next = Vec::new();
        while let Some((_, at)) = nearest.pop() {
            let state = tried[at].1;
            if self.serves(&state) || self.recoverable.contains(fingerprint(&state)) {
                self.remember(&tried, at);
                return None;
            }
            if tried.len() > TRIED_MAX {
                return Some(format!("cell {cell} is far from serving again: no way was found"));
            }
            steps(&state, &config, &mut next);
            for step in next.drain(..) {
                if seen.insert(fingerprint(&step.next)) {
                    nearest.push((self.nearness(&step.next), tried.len()));
                    tried.push((at, step.next));
                }
            }
        }
        Some(format!(
            "cell {cell} can never serve again, even if nothing fails any more"
        ))
    }

    fn remember(&mut self, tried: &[(usize, World)], mut at: usize) {
        while at != 0 {
            self.recoverable.insert(fingerprint(&tried[at].1));
            at = tried[at].0;
        }
        self.recoverable.insert(fingerprint(&tried[0].1));
    }

    fn serves(&self, state: &World) -> bool {
        let server = state.servers[self.cell];
        state.proxies.iter().skip(self.cell).step_by(2).any(|proxy| {
            let is_bound = server.is_master && server.run == proxy.run && server.replid == proxy.replid;
            proxy.is_open() && proxy.epoch == state.journal.epoch && is_bound && server.cuts == proxy.cuts
        })
    }

    fn nearness(&self, state: &World) -> i32 {
        let proxies = state.proxies.iter().skip(self.cell).step_by(2);
        let steps = proxies.map(|proxy| {
            let is_current = proxy.epoch == state.journal.epoch;
            let is_on_its_way = proxy.phase <= Phase::Serving;
            let phase = if is_on_its_way { proxy.phase as i32 } else { 0 };
            phase + if is_current { 10 } else { 0 }
        });
        steps.max().unwrap_or(0) - state.network.len() as i32
    }
}
