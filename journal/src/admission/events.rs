//! Keeps the last thousand changes of the journal's writers and bases, for display.
//!
//! Like all admission state, the events are computed only from the log. So all nodes report the same events, even after a leader change.

use redoubt_types::{Epoch, Offset, WallTime};
use std::collections::VecDeque;

/// The maximum number of events that are kept.
const EVENTS_MAX: usize = 1000;

/// The kind and details of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A cell became the writer.
    Acquired {
        /// The cell's name.
        cell: String,
        /// The previous writer, if any.
        from: Option<String>,
        /// Whether the previous writer released its lease. Otherwise the lease expired.
        given_back: bool,
    },
    /// The writer released its lease.
    Released {
        /// The cell's name.
        cell: String,
    },
    /// The writer's server is about to serve.
    Serves {
        /// The cell's name.
        cell: String,
        /// The server's product and version.
        server: String,
        /// True if this server process has served before and now resumes. False if it was a replica until now.
        goes_on: bool,
    },
    /// There is a new base.
    Base {
        /// The size of its RDB.
        bytes: u64,
    },
    /// The journal began with the dataset of an adopted server.
    Adopted,
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event's number, counted from 1 since the journal began.
    pub number: u64,
    /// The writer's wall-clock time when it last renewed its lease.
    pub at: WallTime,
    /// The writer's epoch.
    pub epoch: Option<Epoch>,
    /// The journal's tail.
    pub offset: Offset,
    /// The kind and details.
    pub what: EventKind,
}

/// The latest events, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events(VecDeque<Event>);

impl FromIterator<Event> for Events {
    fn from_iter<T: IntoIterator<Item = Event>>(events: T) -> Self {
        Events(events.into_iter().collect())
    }
}

impl Events {
    /// Adds an event, and drops the oldest if the list is full.
    pub(super) fn push(&mut self, at: WallTime, epoch: Option<Epoch>, offset: Offset, kind: EventKind) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Event {
            number: self.last() + 1,
            at,
            epoch,
            offset,
            what: kind,
        });
    }

    /// The number of the last event, or 0 before the first.
    pub fn last(&self) -> u64 {
        self.0.back().map_or(0, |event| event.number)
    }

    /// Returns the events after number `seen`.
    pub fn behind(&self, seen: u64) -> impl Iterator<Item = &Event> {
        self.0.iter().filter(move |event| event.number > seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_events_are_dropped_and_numbering_continues() {
        let mut events = Events::default();
        for i in 0..EVENTS_MAX as u64 + 5 {
            events.push(WallTime::from_ms(i), None, Offset::new(i), EventKind::Adopted);
        }
        assert_eq!(events.last(), 1005);
        assert_eq!(events.behind(0).count(), EVENTS_MAX);
        assert_eq!(events.behind(0).next().unwrap().number, 6);
        assert_eq!(events.behind(1004).map(|e| e.number).collect::<Vec<_>>(), [1005]);
    }
}
