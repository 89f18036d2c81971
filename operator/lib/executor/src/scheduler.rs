//! Decides when each attempt to run a command starts. The code calls such an attempt a *try*, and calls its priority its *weight*. This
//! module does no I/O.
//!
//! A try needs two things:
//!
//! - A *connection*. Each pair of target and weight is a *lane* with a fixed number of connections. This limit has no exception.
//! - A *slot*. All targets share the slots, and the tries of one weight may take at most half of the slots. A try with a higher weight
//!   starts first, but a try's priority rises while it waits.
//!
//! Three rules prevent hung targets from occupying the slots:
//!
//! 1. A try loses its slot after [`SLOT_TIME`], and continues without a slot. Its target becomes a *suspect*.
//! 2. Tries on a suspect run without slots.
//! 3. A try that has waited for [`WAIT_MAX`] starts without a slot if no other try runs in its lane. The scheduler learns that a target
//!    hangs only by running a try on it. Without this rule, the wait would therefore grow with the number of targets that hang at once.
//!
//! For example, a weight has 2 slots. Hosts 1 to 9 hang, host 10 is healthy, and all are polled in that order:
//!
//! ```text
//!   0 ms  1 and 2 take the slots
//! 250 ms  1 and 2 are suspects; 3 and 4 take the slots
//! 500 ms  5 and 6 take the slots; 7 to 10 start without one; 10 answers
//! 750 ms  1 to 9 are suspects, so further polls of 10 do not wait
//! ```

use crate::Weight;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a try may hold a slot.
const SLOT_TIME: Duration = Duration::from_millis(250);
/// The longest time that a try waits if no other try runs in its lane.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(500);
/// Each time a try has waited this long, its priority rises by one weight.
const AGEING_STEP: Duration = Duration::from_millis(100);
/// How long a target stays a suspect after a slow try. A quick try ends the suspicion at once.
const SUSPECT_TIME: Duration = Duration::from_secs(30);

/// The id of a try. Tickets sort in the order in which their tries are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    /// The time at which waiting will have raised this try's priority to the highest weight.
    due: BootTime,
    number: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    weight: Weight,
    target: String,
}

struct WaitingTry {
    lane: Lane,
    arrived: BootTime,
}

struct RunningTry {
    lane: Lane,
    started: BootTime,
    has_slot: bool,
}

#[derive(Default)]
pub(crate) struct Scheduler {
    slots_max: usize,
    connections_max: usize,
    tickets_issued: u64,
    waiting: BTreeMap<Ticket, WaitingTry>,
    running: BTreeMap<Ticket, RunningTry>,
    /// When each suspect was last seen to be slow.
    suspects: BTreeMap<String, BootTime>,
}

impl Scheduler {
    pub(crate) fn new(slots_max: usize, connections_max: usize) -> Self {
        Scheduler {
            slots_max,
            connections_max,
            ..Scheduler::default()
        }
    }

    /// Queues a try.
    pub(crate) fn enqueue(&mut self, now: BootTime, weight: Weight, target: &str) -> Ticket {
        self.tickets_issued += 1;
        let ticket = Ticket {
            due: now.plus(AGEING_STEP * (Weight::Critical.rank() - weight.rank())),
            number: self.tickets_issued,
        };
        let lane = Lane {
            weight,
            target: target.to_owned(),
        };
        self.waiting.insert(ticket, WaitingTry { lane, arrived: now });
        ticket
    }

    /// Removes a try, which may be waiting or running.
    pub(crate) fn remove(&mut self, now: BootTime, ticket: Ticket) {
        self.waiting.remove(&ticket);
        if let Some(ended) = self.running.remove(&ticket) {
            if now.since(ended.started) < SLOT_TIME {
                self.suspects.remove(&ended.lane.target);
            } else {
                self.suspects.insert(ended.lane.target, now);
            }
        }
    }

    /// Returns the tries that start now, in order. Call it after `enqueue` or `remove`, and periodically while any try is waiting.
    pub(crate) fn admit(&mut self, now: BootTime) -> Vec<Ticket> {
        self.find_suspects(now);
        let mut slots = [0; Weight::ALL.len()];
        let mut connections = BTreeMap::<&Lane, usize>::new();
        for running in self.running.values() {
            slots[running.lane.weight as usize] += usize::from(running.has_slot);
            *connections.entry(&running.lane).or_default() += 1;
        }

        let mut admitted = Vec::new();
        for (ticket, WaitingTry { lane, arrived }) in &self.waiting {
            let lane_connections = connections.entry(lane).or_default();
            if *lane_connections >= self.connections_max {
                continue;
            }
            let is_suspect = self.suspects.contains_key(&lane.target);
            let has_slot = !is_suspect
                && slots[lane.weight as usize] < self.slots_max.div_ceil(2)
                && slots.iter().sum::<usize>() < self.slots_max;
            let is_overdue = *lane_connections == 0 && now.since(*arrived) >= WAIT_MAX;
            if has_slot || is_suspect || is_overdue {
                *lane_connections += 1;
                slots[lane.weight as usize] += usize::from(has_slot);
                let running = RunningTry {
                    lane: lane.clone(),
                    started: now,
                    has_slot,
                };
                admitted.push((*ticket, running));
            }
        }

        let tickets = admitted.iter().map(|(ticket, _)| *ticket).collect();
        for (ticket, running) in admitted {
            self.waiting.remove(&ticket);
            self.running.insert(ticket, running);
        }
        tickets
    }

    fn find_suspects(&mut self, now: BootTime) {
        self.suspects
            .retain(|_, slow_at| now.since(*slow_at) < SUSPECT_TIME);
        for running in self.running.values_mut() {
            if now.since(running.started) >= SLOT_TIME {
                running.has_slot = false;
                self.suspects.insert(running.lane.target.clone(), now);
            }
        }
    }

    pub(crate) fn waiting(&self, weight: Weight) -> usize {
        let lanes = self.waiting.values().map(|entry| &entry.lane);
        lanes.filter(|lane| lane.weight == weight).count()
    }

    pub(crate) fn running(&self, weight: Weight) -> usize {
        let lanes = self.running.values().map(|entry| &entry.lane);
        lanes.filter(|lane| lane.weight == weight).count()
    }

    pub(crate) fn suspects(&mut self, now: BootTime) -> usize {
        self.find_suspects(now);
        self.suspects.len()
    }
}

#[cfg(test)]
mod tests;
