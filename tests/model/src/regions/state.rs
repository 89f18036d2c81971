//! Defines one state of a world with two regions.

use super::config::Budget;
use crate::list::List;

/// The numbers of a journal's writes, in their order. Two streams have the same chain where they have the same writes.
pub(super) type Stream = List<u8, 6>;

#[derive(Clone, Debug, Hash)]
pub(crate) struct World {
    pub(super) regions: [Region; 2],
    pub(super) budget: Budget,
    /// One bit for each acknowledged write.
    pub(super) acknowledged: u8,
    /// One bit for each write that a rejoin has saved to a file.
    pub(super) saved: u8,
    pub(super) was_forced: bool,
}

/// A journal with its cells. Each request in flight may arrive at any time, or never.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Region {
    pub(super) record: Record,
    pub(super) stream: Stream,
    /// Whether a cell has a valid lease, and so answers reads.
    pub(super) has_lease: bool,
    pub(super) append: Option<Append>,
    /// The copier's last reading of the remote journal. Its entries are made from this reading.
    pub(super) reading: Option<Reading>,
    /// The reading of a copier that has stalled, for example in a former leader.
    pub(super) stalled_reading: Option<Reading>,
    pub(super) reset: Option<Reset>,
    /// The length of the stream when the journal was fenced, or `None` if it is not fenced.
    pub(super) fenced_at: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Source,
    /// The journal's stream has ended, and the other journal may be promoted at that tail.
    Yielded,
    #[default]
    Mirror,
    Fenced,
}

/// The region record. No journal has the same record twice, so it needs no revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) role: Role,
    /// Of two journals, the one with the higher rank leads. A mirror or a fenced journal has the rank of the journal that it follows.
    ///
    /// Region 0 is the source at the ranks 1, 5, 9 and so on, and region 1 at 3, 7, 11. A source yields at the rank after its own.
    pub(super) rank: u8,
}

impl Record {
    /// Whether the rank is this journal's own.
    pub(super) fn leads(self) -> bool {
        matches!(self.role, Role::Source | Role::Yielded)
    }
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Append {
    pub(super) write: u8,
    pub(super) offset: usize,
    /// Whether its epoch is still the journal's epoch.
    pub(super) is_current: bool,
}

/// The state of the remote journal, as its quorum has confirmed it at some time.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Reading {
    pub(super) record: Record,
    pub(super) stream: Stream,
}

/// The entry that ends a rejoin.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Reset {
    /// The record that the command has seen.
    pub(super) seen: Record,
    pub(super) rank: u8,
    pub(super) kept: usize,
}

impl World {
    pub(super) fn new(budget: Budget) -> World {
        let region = |role| Region {
            record: Record { role, rank: 1 },
            ..Region::default()
        };
        World {
            regions: [Role::Source, Role::Mirror].map(region),
            budget,
            acknowledged: 0,
            saved: 0,
            was_forced: false,
        }
    }
}

impl Region {
    /// Changes the record. Every change ends the epoch.
    pub(super) fn change(&mut self, role: Role, rank: u8) {
        self.record = Record { role, rank };
        self.fenced_at = (role == Role::Fenced).then_some(self.stream.len());
        self.end_epoch();
    }

    pub(super) fn end_epoch(&mut self) {
        if let Some(append) = &mut self.append {
            append.is_current = false;
        }
    }
}

/// Returns one bit for each write.
pub(super) fn bits(writes: &[u8]) -> u8 {
    writes.iter().fold(0, |bits, write| bits | 1 << write)
}
