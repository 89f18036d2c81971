//! Defines the headers of archive objects. A header describes a *span*: the part of the stream that its object holds.

use redoubt_client::Session;
use redoubt_types::{Base, Chain, ClusterId, Db, JournalName, Lineage, Offset, WallTime};

/// A position in the stream at a transaction boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its offset.
    pub at: Offset,
    /// The chain (the running checksum) of the stream up to this place.
    pub chain: Chain,
    /// The number of transactions before this place.
    pub groups: u64,
    /// The database selected there.
    pub db: Db,
}

impl Place {
    /// The start of the stream.
    pub const BEGINNING: Place = Place {
        at: Offset::ZERO,
        chain: Chain::EMPTY,
        groups: 0,
        db: Db::new(0),
    };

    /// Returns the place of `base`.
    pub fn at_base(base: &Base) -> Self {
        Place {
            at: base.at(),
            chain: base.chain,
            groups: base.groups,
            db: base.db,
        }
    }
}

/// A range of the stream that no object holds, because the journal was trimmed before the range was archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The start of the missing range.
    pub from: Offset,
    /// The offset at which the archive resumes.
    pub to: Offset,
}

impl Gap {
    /// Whether the byte at offset `at` lies in this gap.
    pub fn holds(&self, at: Offset) -> bool {
        self.from <= at && at < self.to
    }
}

/// The header of an object that holds a part of the stream. The newest header has everything that the archive knows about the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The cluster.
    pub cluster: ClusterId,
    /// The journal.
    pub journal: JournalName,
    /// The place before the object's first byte.
    pub start: Place,
    /// The place after the object's last byte.
    pub end: Place,
    /// The stream's time at the end, by [`WallTime::followed_by`].
    pub captured: WallTime,
    /// The stream's history of replication ids, as of the span's end.
    pub lineage: Lineage,
    /// The newest session record. It names the server version that wrote the stream.
    pub session: Option<Session>,
    /// All gaps before the start, oldest first.
    pub gaps: Vec<Gap>,
    /// The pieces that hold the entries, if they are too large for one object. The pieces are in order and contiguous.
    pub pieces: Vec<Piece>,
}

impl Span {
    /// Whether the archive that ends with this object reaches offset `at`. It reaches both ends of a gap, but no offset between them.
    pub(crate) fn reaches(&self, at: Offset) -> bool {
        at <= self.end.at && !self.gaps.iter().any(|gap| gap.from < at && at < gap.to)
    }

    /// Returns the piece that holds the byte at offset `at`, or the first piece if `at` is before all pieces. Returns `None` if the span is
    /// not split into pieces.
    pub(crate) fn piece(&self, at: Offset) -> Option<&Piece> {
        let holds = |piece: &&Piece| piece.start <= at;
        self.pieces.iter().rev().find(holds).or(self.pieces.first())
    }
}

/// An object that holds some entries of a span that is too large for one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Its name.
    pub name: String,
    /// The start of its first entry.
    pub start: Offset,
}
