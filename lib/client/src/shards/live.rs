//! Describes the present state of a shard, which only its journal's leader knows.

use crate::printable::printable;
use redoubt_proto::v1;
use redoubt_types::{JournalName, Offset};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// A shard, as the leader of its journal sees it now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveShard {
    /// The shard's journal.
    pub journal: JournalName,
    /// Whether a writer has a valid lease, and reports no outage. `None` if the leader does not know.
    pub is_served: Option<bool>,
    /// Whether the leader is so new that a running cell may be missing from `cells`.
    pub is_collecting: bool,
    /// The cells' last reports. The leader keeps a report for a minute or longer.
    pub cells: Vec<LiveCell>,
}

/// A cell's last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveCell {
    /// The cell's name.
    pub name: String,
    /// The cell's address for plain clients, `host:port`. Empty if other hosts can't reach it.
    pub address: String,
    /// The same for TLS clients.
    pub tls_address: String,
    /// The age of the report.
    pub age: Duration,
    /// The offset that the cell's server has reached.
    pub offset: Offset,
    /// Whether the server has failed to answer.
    pub is_silent: bool,
    /// Whether the server is loading its data.
    pub is_loading: bool,
    /// Whether the cell is the writer, and has a valid lease.
    pub is_writer: bool,
}

impl LiveShard {
    pub(super) fn unknown(journal: JournalName) -> Self {
        LiveShard {
            journal,
            ..LiveShard::default()
        }
    }

    pub(super) fn from_wire(journal: JournalName, message: &v1::LiveShard) -> Self {
        let cell = |cell: &v1::LiveCell| LiveCell {
            name: printable(&cell.name),
            address: printable(&cell.address),
            tls_address: printable(&cell.tls_address),
            age: Duration::from_millis(cell.age_ms),
            offset: Offset::new(cell.offset),
            is_silent: cell.is_silent,
            is_loading: cell.is_loading,
            is_writer: cell.is_writer,
        };
        LiveShard {
            journal,
            is_served: message.is_served,
            is_collecting: message.is_collecting,
            cells: message.cells.iter().map(cell).collect(),
        }
    }
}

/// Returns one state for each journal. A node that is cut off may still claim to lead, but it gets no renewals and no reports.
pub(super) fn most_current<'a>(states: impl Iterator<Item = &'a LiveShard>) -> Vec<LiveShard> {
    let rank = |state: &LiveShard| {
        let age = state.cells.iter().map(|cell| cell.age).min();
        let age = Reverse(age.unwrap_or(Duration::MAX));
        (state.is_served == Some(true), state.is_served.is_none(), age)
    };
    let mut best = BTreeMap::new();
    for state in states {
        let known = best.entry(&state.journal).or_insert(state);
        if rank(state) > rank(known) {
            *known = state;
        }
    }
    best.into_values().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_is_cut_off_loses_against_its_successor() {
        let state = |name: &str, is_served, age_s| LiveShard {
            is_served,
            cells: vec![LiveCell {
                age: Duration::from_secs(age_s),
                ..LiveCell::default()
            }],
            ..LiveShard::unknown(JournalName::parse(name).unwrap())
        };
        let (cut_off, other) = (state("d-1", Some(false), 5), state("d-2", Some(false), 9));
        for is_served in [Some(true), None, Some(false)] {
            let successor = state("d-1", is_served, 0);
            let expected = [successor.clone(), other.clone()];
            assert_eq!(most_current([&cut_off, &other, &successor].into_iter()), expected);
            assert_eq!(most_current([&successor, &other, &cut_off].into_iter()), expected);
        }
    }
}
