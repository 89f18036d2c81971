//! Keeps the last thousand changes of the journal's writers and bases, for display.
//!
//! Like all admission state, the events are computed only from the log. So all nodes give an event the same number, even after a leader
//! change. Nodes of earlier releases keep more events of bases, so no node's verdict on an entry may depend on the kept events.

use redoubt_types::{Epoch, Offset, WallTime};
use std::collections::VecDeque;

/// The maximum number of events that are kept.
const EVENTS_MAX: usize = 1000;
/// The maximum number of those events that are new bases. A busy journal gets a base every few seconds, which would displace the failovers.
const BASE_EVENTS_MAX: usize = 10;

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
    /// Adds an event, and drops the oldest if the list is full. A new base drops the event of an old base instead, so the numbers have gaps.
    pub(super) fn push(&mut self, at: WallTime, epoch: Option<Epoch>, offset: Offset, kind: EventKind) {
        self.0.push_back(Event {
            number: self.last() + 1,
            at,
            epoch,
            offset,
            what: kind,
        });
        let is_base = |event: &Event| matches!(event.what, EventKind::Base { .. });
        let bases = self.0.iter().rev().filter(|event| is_base(event));
        if let Some(newest_dropped) = bases.map(|event| event.number).nth(BASE_EVENTS_MAX) {
            self.0
                .retain(|event| !is_base(event) || event.number > newest_dropped);
        }
        if self.0.len() > EVENTS_MAX {
            self.0.pop_front();
        }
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

    #[test]
    fn bases_displace_no_other_event_and_keep_their_numbers() {
        let base = || EventKind::Base { bytes: 1 };
        let event = |number| Event {
            number,
            at: WallTime::default(),
            epoch: None,
            offset: Offset::ZERO,
            what: if number == 1 { EventKind::Adopted } else { base() },
        };
        // A node of an earlier release has filled the list.
        let mut events = Events::from_iter((1..=1000).map(event));
        for _ in 0..2000 {
            events.push(WallTime::default(), None, Offset::ZERO, base());
        }
        assert_eq!(
            events,
            Events::from_iter([1].into_iter().chain(2991..=3000).map(event))
        );
    }
}
