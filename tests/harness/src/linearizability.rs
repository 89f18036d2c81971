//! Checks that a register's history is linearizable: each operation must appear to take effect atomically, between its call and its return.
//!
//! The algorithm is Wing and Gong's search with Lowe's cache of visited states (G. Lowe, "Testing for linearizability", 2017), as in
//! Porcupine. It checks one register at a time. That is enough, because a history is linearizable if the history of each register is
//! linearizable (Herlihy and Wing).

use std::collections::{BTreeMap, BTreeSet};

/// A client's action on the register. Each value is written only once, and 0 means that the register is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterAction {
    /// The client wrote this value.
    Write(u64),
    /// The client read this value.
    Read(u64),
}

/// One operation on a register.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The action.
    pub action: RegisterAction,
    /// When it was called, on a clock that all clients share.
    pub called_at: u64,
    /// When it returned. `None` marks a write without a reply, which may take effect at any time after its call, or never.
    pub returned: Option<u64>,
}

/// A call or a return. The events form a linked list. The search removes operations from the list, and restores them when it backtracks.
struct Event {
    operation: usize,
    /// The index of the matching return, or `None` if this event is a return.
    returns_at: Option<usize>,
    before: usize,
    after: usize,
}

const HEAD: usize = 0;

struct EventList(Vec<Event>);

impl EventList {
    fn from_operations(operations: &[Operation]) -> EventList {
        let mut moments: Vec<(u64, bool, usize)> = Vec::new();
        for (i, operation) in operations.iter().enumerate() {
            moments.push((operation.called_at, false, i));
            moments.push((operation.returned.unwrap_or(u64::MAX), true, i));
        }
        // If a call and a return have the same time, the call sorts first, so their operations count as overlapping.
        moments.sort_unstable();
        let mut events = vec![Event {
            operation: 0,
            returns_at: None,
            before: HEAD,
            after: HEAD,
        }];
        let mut calls = vec![0; operations.len()];
        for (_, is_return, operation) in moments {
            let at = events.len();
            if is_return {
                let call: usize = calls[operation];
                events[call].returns_at = Some(at);
            } else {
                calls[operation] = at;
            }
            events[at - 1].after = at;
            events.push(Event {
                operation,
                returns_at: None,
                before: at - 1,
                after: HEAD,
            });
        }
        EventList(events)
    }

    fn unlink(&mut self, at: usize) {
        let (before, after) = (self.0[at].before, self.0[at].after);
        self.0[before].after = after;
        if after != HEAD {
            self.0[after].before = before;
        }
    }

    fn link(&mut self, at: usize) {
        let (before, after) = (self.0[at].before, self.0[at].after);
        self.0[before].after = at;
        if after != HEAD {
            self.0[after].before = at;
        }
    }

    fn remove_operation(&mut self, call: usize) {
        self.unlink(call);
        if let Some(returns) = self.0[call].returns_at {
            self.unlink(returns);
        }
    }

    fn restore_operation(&mut self, call: usize) {
        if let Some(returns) = self.0[call].returns_at {
            self.link(returns);
        }
        self.link(call);
    }
}

/// Returns the register's value after an operation, or `None` if the operation is impossible in `state`.
fn step(state: u64, action: RegisterAction) -> Option<u64> {
    match action {
        RegisterAction::Write(value) => Some(value),
        RegisterAction::Read(value) => (value == state).then_some(state),
    }
}

/// Gives every operation a return time. A write without a reply gets the return time of the first read of its value, because it must have
/// taken effect by then. If no client read the value, the write is dropped.
fn with_return_times(operations: &[Operation]) -> Vec<Operation> {
    let mut seen = BTreeMap::new();
    for operation in operations {
        if let (RegisterAction::Read(value), Some(returned)) = (operation.action, operation.returned) {
            let first = seen.entry(value).or_insert(returned);
            *first = returned.min(*first);
        }
    }
    let set_return_time = |operation: &Operation| {
        let returned = match operation.action {
            RegisterAction::Write(value) => operation.returned.or_else(|| seen.get(&value).copied()),
            RegisterAction::Read(_) => operation.returned,
        };
        Some(Operation {
            returned: Some(returned?),
            ..*operation
        })
    };
    operations.iter().filter_map(set_return_time).collect()
}

/// Whether some order of these operations on one register explains every read.
pub fn is_linearizable(operations: &[Operation]) -> bool {
    let operations = &*with_return_times(operations);
    let mut list = EventList::from_operations(operations);
    let mut tried: BTreeSet<(Vec<u64>, u64)> = BTreeSet::new();
    let mut done = vec![0_u64; operations.len().div_ceil(64)];
    let (mut state, mut order) = (0, Vec::new());
    let mut at = list.0[HEAD].after;
    while list.0[HEAD].after != HEAD {
        let event = &list.0[at];
        let (operation, is_call) = (event.operation, event.returns_at.is_some());
        if is_call {
            let next = step(state, operations[operation].action).filter(|next| {
                let mut done_with_this = done.clone();
                done_with_this[operation / 64] |= 1 << (operation % 64);
                tried.insert((done_with_this, *next))
            });
            match next {
                Some(next) => {
                    order.push((at, state));
                    state = next;
                    done[operation / 64] |= 1 << (operation % 64);
                    list.remove_operation(at);
                    at = list.0[HEAD].after;
                }
                None => at = list.0[at].after,
            }
        } else {
            // The search has reached the return of an operation that it has not yet placed in the order. Undo the last choice.
            let Some((call, before)) = order.pop() else {
                return false;
            };
            let undone = list.0[call].operation;
            state = before;
            done[undone / 64] &= !(1 << (undone % 64));
            list.restore_operation(call);
            at = list.0[call].after;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(action: RegisterAction, called_at: u64, returned: u64) -> Operation {
        Operation {
            action,
            called_at,
            returned: Some(returned),
        }
    }

    use RegisterAction::{Read, Write};

    #[test]
    fn overlapping_operations_may_take_effect_in_any_order() {
        assert!(is_linearizable(&[]));
        let history = [
            completed(Write(1), 0, 10),
            completed(Read(0), 2, 4),
            completed(Read(1), 5, 6),
            completed(Write(2), 7, 20),
            completed(Read(1), 8, 9),
        ];
        assert!(is_linearizable(&history));
    }

    #[test]
    fn a_stale_read_and_a_lost_write_are_found() {
        let stale = [
            completed(Write(1), 0, 1),
            completed(Write(2), 2, 3),
            completed(Read(1), 4, 5),
        ];
        assert!(!is_linearizable(&stale));
        let lost = [completed(Write(1), 0, 1), completed(Read(0), 2, 3)];
        assert!(!is_linearizable(&lost));
        // A value must not disappear after a client has read it.
        let unanswered = Operation {
            action: Write(1),
            called_at: 0,
            returned: None,
        };
        assert!(is_linearizable(&[
            unanswered,
            completed(Read(0), 5, 6),
            completed(Read(1), 7, 8)
        ]));
        assert!(!is_linearizable(&[
            unanswered,
            completed(Read(1), 5, 6),
            completed(Read(0), 7, 8)
        ]));
    }

    #[test]
    fn long_histories_are_checked_quickly() {
        let mut history = Vec::new();
        for i in 0..3000_u64 {
            history.push(completed(Write(i + 1), 10 * i, 10 * i + 15));
            history.push(completed(Read(i + 1), 10 * i + 5, 10 * i + 9));
            if i % 500 == 0 {
                history.push(Operation {
                    action: Write(1_000_000 + i),
                    called_at: 10 * i,
                    returned: None,
                });
            }
        }
        assert!(is_linearizable(&history));
    }
}
