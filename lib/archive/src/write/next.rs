//! Decides where the archive continues. This module is pure.

use crate::span::{Gap, Place, Span};
use redoubt_client::Session;
use redoubt_env::planted;
use redoubt_types::{Base, Offset, WallTime};
use std::ops::Range;

/// Returns the lowest beginning of those `logs` that have bytes after `archive_end`. The other logs can't continue the archive. For example,
/// the log of a former member begins early, but never grows.
pub(super) fn usable_beginning(
    logs: impl Iterator<Item = Range<Offset>>,
    archive_end: Offset,
) -> Option<Offset> {
    logs.filter(|log| log.end > archive_end || planted::on("archive_waits_for_a_former_member"))
        .map(|log| log.start)
        .min()
}

/// Describes the archive's next object, as far as it is known before any entries are added to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NextSpan {
    /// The object's name, which is the current end of the archive.
    pub(super) name: Offset,
    /// The object's start. It is at `name`, unless the journal has been trimmed past that offset.
    pub(super) start: Place,
    /// The latest capture time of any archived entry.
    pub(super) captured: WallTime,
    pub(super) session: Option<Session>,
    pub(super) gaps: Vec<Gap>,
}

impl NextSpan {
    /// Returns the object that directly follows `last`.
    pub(super) fn after(last: &Span) -> Self {
        NextSpan {
            name: last.end.at,
            start: last.end,
            captured: last.captured,
            session: last.session.clone(),
            gaps: last.gaps.clone(),
        }
    }

    /// Chooses the object that follows `last`, the newest object. The journal begins at `beginning`, and its nodes hold `bases` (RDB
    /// snapshots), oldest first. Returns `None` if the journal was trimmed past the archive's end and has no base to start from.
    pub(super) fn choose(last: Option<&Span>, beginning: Offset, bases: &[Base]) -> Option<Self> {
        let mut next = last.map_or_else(NextSpan::first, NextSpan::after);
        if next.start.at >= beginning {
            return Some(next);
        }
        // The journal was trimmed past the archive's end. Start at the oldest usable base, so that as much as possible is archived.
        let base = bases.iter().find(|base| base.at() >= beginning)?;
        // Record a gap only after an existing object. An empty archive simply begins at the base.
        if last.is_some() {
            next.gaps.push(Gap {
                from: next.start.at,
                to: base.at(),
            });
        }
        next.start = Place::at_base(base);
        next.captured = next.captured.followed_by(base.captured);
        Some(next)
    }

    /// Chooses the first object for a hole that ends at `until`. `before` is the object before the hole, and `archived` is the offset of the
    /// archive's newest base. The other arguments are those of [`NextSpan::choose`]. Returns `None` if an upload is impossible or needless.
    pub(super) fn for_hole(
        (before, until): (Option<&Span>, Offset),
        archived: Option<Offset>,
        beginning: Offset,
        bases: &[Base],
    ) -> Option<Self> {
        if let Some(before) = before.filter(|before| before.end.at >= beginning) {
            return Some(NextSpan::after(before)).filter(|next| next.name < until);
        }
        // A bucket's expiry rule may have removed the older objects on purpose. So upload only the stream that the newest moment needs.
        let usable = || bases.iter().filter(|base| base.at() >= beginning);
        let Some(base) = usable()
            .find(|base| Some(base.at()) == archived)
            .or(usable().next_back())
        else {
            return (beginning == Offset::ZERO).then(NextSpan::first);
        };
        let next = NextSpan {
            name: base.at(),
            start: Place::at_base(base),
            captured: base.captured,
            ..before.map_or_else(NextSpan::first, NextSpan::after)
        };
        (next.name < until).then_some(next)
    }

    /// Whether the bytes between the archive's end and this object will never be archived.
    pub(super) fn leaves_gap(&self) -> bool {
        self.start.at != self.name
    }

    fn first() -> Self {
        NextSpan {
            name: Offset::ZERO,
            start: Place::BEGINNING,
            captured: WallTime::default(),
            session: None,
            gaps: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{base, span};

    #[test]
    fn the_next_object_starts_where_the_archive_ends() {
        let last = span(0, 100);
        let next = NextSpan::choose(Some(&last), Offset::new(50), &[base(50)]).unwrap();
        assert_eq!((next.name, next.start), (last.end.at, last.end));
        assert_eq!(next.gaps, []);
        let first = NextSpan::choose(None, Offset::ZERO, &[base(50)]).unwrap();
        assert_eq!((first.name, first.start), (Offset::ZERO, Place::BEGINNING));
    }

    #[test]
    fn a_hole_is_filled_from_its_start_or_else_from_a_base() {
        let (before, bases) = (span(0, 100), [base(120), base(150)]);
        let start = |before, archived: Option<u64>, beginning, bases| {
            let hole = (before, Offset::new(200));
            let next = NextSpan::for_hole(hole, archived.map(Offset::new), Offset::new(beginning), bases);
            next.inspect(|next| assert!(!next.leaves_gap()))
                .map(|next| next.name.get())
        };
        assert_eq!(start(Some(&before), None, 100, &bases[..]), Some(100));
        assert_eq!(start(Some(&before), None, 110, &bases), Some(150));
        assert_eq!(start(None, Some(120), 0, &bases), Some(120));
        assert_eq!(start(None, None, 0, &[]), Some(0));
        assert_eq!(start(None, None, 160, &bases), None);
        let after_hole = [base(200)];
        assert_eq!(start(None, None, 0, &after_hole), None, "that base is enough");
    }

    #[test]
    fn a_former_member_counts_only_until_its_bytes_are_archived() {
        let logs = || {
            [0..150, 500..900]
                .into_iter()
                .map(|log| Offset::new(log.start)..Offset::new(log.end))
        };
        let beginnings =
            [100, 150, 900].map(|end| usable_beginning(logs(), Offset::new(end)).map(Offset::get));
        assert_eq!(beginnings, [Some(0), Some(500), None]);
    }

    #[test]
    fn trimmed_bytes_become_a_gap_up_to_the_oldest_usable_base() {
        let last = span(0, 100);
        let bases = [base(90), base(150), base(200)];
        let next = NextSpan::choose(Some(&last), Offset::new(120), &bases).unwrap();
        // The object's name does not depend on its content. Two writers that find different bases therefore choose the same name, and only
        // one of them can write the object.
        assert_eq!((next.name, next.start), (last.end.at, Place::at_base(&bases[1])));
        let gap = Gap {
            from: Offset::new(100),
            to: Offset::new(150),
        };
        assert_eq!(next.gaps, [gap]);
        assert!(gap.holds(Offset::new(100)) && !gap.holds(Offset::new(150)));
        let late = NextSpan::choose(None, Offset::new(120), &bases).unwrap();
        assert_eq!((late.name, late.start.at), (Offset::ZERO, Offset::new(150)));
        assert_eq!(late.gaps, []);
        assert_eq!(NextSpan::choose(None, Offset::new(300), &bases), None);
    }
}
