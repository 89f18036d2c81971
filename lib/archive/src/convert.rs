//! Converts between the archive's types and the protobuf messages in the headers of its objects.

use crate::span::{Gap, Piece, Place, Span};
use redoubt_proto::{
    InvalidField, cluster_id, lineage_after, lineage_from, required, session, session_from, v1,
};
use redoubt_types::{Chain, Db, JournalName, Offset, WallTime};

fn place(p: &Place) -> v1::ArchivedPlace {
    v1::ArchivedPlace {
        at: p.at.get(),
        chain: p.chain.get(),
        groups: p.groups,
        db: p.db.get(),
    }
}

fn place_from(field: &'static str, p: Option<&v1::ArchivedPlace>) -> Result<Place, InvalidField> {
    let p = required(field, p)?;
    Ok(Place {
        at: Offset::new(p.at),
        chain: Chain::from_u64(p.chain),
        groups: p.groups,
        db: Db::new(p.db),
    })
}

/// Converts a piece to its message. A piece is one of the objects that hold a span too large for a single object.
pub(crate) fn piece(p: &Piece) -> v1::ArchivedPiece {
    v1::ArchivedPiece {
        name: p.name.clone(),
        start: p.start.get(),
    }
}

/// Converts a span's header to its message. A span is a part of the stream, and the type `Span` is the header that describes that part.
pub(crate) fn span(s: &Span, stored_steps: Option<v1::KnownSteps>) -> v1::ArchivedSpan {
    let gap = |gap: &Gap| v1::ArchivedGap {
        from: gap.from.get(),
        to: gap.to.get(),
    };
    v1::ArchivedSpan {
        cluster_id: s.cluster.to_string(),
        journal: s.journal.to_string(),
        start: Some(place(&s.start)),
        end: Some(place(&s.end)),
        captured_wall_ms: s.captured.ms(),
        lineage: lineage_after(&s.lineage, stored_steps),
        session: s.session.as_ref().map(session),
        gaps: s.gaps.iter().map(gap).collect(),
        pieces: s.pieces.iter().map(piece).collect(),
    }
}

/// Converts a message to a span.
pub(crate) fn span_from(s: &v1::ArchivedSpan) -> Result<Span, InvalidField> {
    let journal =
        JournalName::parse(&s.journal).map_err(|e| InvalidField::new("span.journal", e.to_string()))?;
    let start = place_from("span.start", s.start.as_ref())?;
    let end = place_from("span.end", s.end.as_ref())?;
    if end.at <= start.at {
        let why = format!("{} is not after the start, {}", end.at, start.at);
        return Err(InvalidField::new("span.end", why));
    }
    let gap = |gap: &v1::ArchivedGap| Gap {
        from: Offset::new(gap.from),
        to: Offset::new(gap.to),
    };
    let piece = |piece: &v1::ArchivedPiece| Piece {
        name: piece.name.clone(),
        start: Offset::new(piece.start),
    };
    Ok(Span {
        cluster: cluster_id("span.cluster_id", &s.cluster_id)?,
        journal,
        start,
        end,
        captured: WallTime::from_ms(s.captured_wall_ms),
        lineage: lineage_from(&s.lineage)?,
        session: s.session.as_ref().map(session_from).transpose()?,
        gaps: s.gaps.iter().map(gap).collect(),
        pieces: s.pieces.iter().map(piece).collect(),
    })
}
