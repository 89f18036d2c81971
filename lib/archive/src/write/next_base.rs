//! Decides which of the journal's bases the archive copies, and which it must keep. This module is pure.
//!
//! A busy journal with a small dataset gets a base every few seconds. A restore needs few of them, because the archive has the stream
//! between them. So the archive copies a base only in these cases:
//!
//! - It is the first base after the archive's beginning or after a gap.
//! - It is the first base of a repair, so the stream does not lead to it (H36).
//! - It follows the previous archived base by [`BASE_SPACING`] or by [`BASE_SPACING_BYTES`] of the stream.
//! - It is the journal's newest base, and the previous archived base has reached the age [`BASE_SPACING`].
//! - It is new, and the archive has fewer than [`BASE_BURST`] recent bases.
//!
//! The choice depends on the archive's bases, and not on a writer's memory. So several writers don't multiply the bases.

use crate::limits::{BASE_BURST, BASE_SPACING, BASE_SPACING_BYTES};
use crate::span::Span;
use redoubt_types::{Base, BaseName, Offset, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// The bases in an archive, and the rule for adding one.
pub(super) struct ArchivedBases {
    pub(super) bases: BTreeMap<BaseName, Base>,
    /// How far back restores must be possible.
    pub(super) keep: Option<Duration>,
}

impl ArchivedBases {
    /// Returns the offset from which the archive must be kept, so that any moment of the retention period can be restored. The period has
    /// the length `keep` and ends at `now`.
    ///
    /// The result is the offset of the newest base that was captured before the period, or zero if there is no such base. It rests on wall
    /// clocks, so it may only spare a copy, and must not cause a removal.
    fn needed_from(&self, now: WallTime) -> Offset {
        let Some(keep) = self.keep else {
            return Offset::ZERO;
        };
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let is_old = |base: &&Base| base.captured.ms().saturating_add(keep_ms) <= now.ms();
        let old = self.bases.values().filter(is_old);
        old.map(Base::at).max().unwrap_or(Offset::ZERO)
    }

    /// Returns the next base to copy. The nodes hold `held`, oldest first. The archived stream runs from `beginning` to the end of `last`.
    pub(super) fn next_to_copy<'a>(
        &self,
        held: &'a [Base],
        beginning: Offset,
        last: &Span,
        now: WallTime,
    ) -> Option<&'a Base> {
        // The archive is pruned up to a base, so a short `keep` needs close bases.
        let spacing = self.keep.map_or(BASE_SPACING, |keep| keep.min(BASE_SPACING));
        // A clock that was far ahead must not stop the copies.
        let apart = |a: WallTime, b: WallTime| Duration::from_millis(a.ms().abs_diff(b.ms()));
        // Bases that are copied for their spacing alone fill this period, so a busy journal gets no further burst.
        let is_recent = |base: &Base| apart(base.captured, now) < spacing * (BASE_BURST + 1);
        let is_calm = self.bases.values().filter(|base| is_recent(base)).count() < BASE_BURST as usize;
        let from = beginning.max(self.needed_from(now));
        let is_due = |base: &Base| {
            let gap_ends = last.gaps.iter().map(|gap| gap.to);
            let unbroken_from = gap_ends
                .filter(|end| *end <= base.at())
                .fold(beginning, Offset::max);
            let previous = self.bases.range(..base.name).next_back().map(|(_, base)| base);
            let Some(previous) = previous.filter(|previous| previous.at() >= unbroken_from) else {
                return true;
            };
            let is_new = is_recent(base) && self.bases.range(base.name..).next().is_none();
            base.repair() != previous.repair()
                || base.at() >= previous.at().advance(BASE_SPACING_BYTES)
                || apart(previous.captured, base.captured) >= spacing
                || (held.last() == Some(base) && apart(previous.captured, now) >= spacing)
                || (is_calm && is_new)
        };
        // A restore can't use a base that the archived stream has not reached yet, or that lies in a gap.
        let is_usable = |base: &Base| base.at() >= from && last.reaches(base.at());
        held.iter()
            .find(|base| !self.bases.contains_key(&base.name) && is_usable(base) && is_due(base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::span::Gap;
    use crate::tests::{base, span};

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;

    fn empty(keep: Option<Duration>) -> ArchivedBases {
        let bases = BTreeMap::new();
        ArchivedBases { bases, keep }
    }

    /// Copies all bases that are due, and returns their offsets.
    fn copy(archived: &mut ArchivedBases, held: &[Base], last: &Span, now: u64) -> Vec<u64> {
        let mut copied = Vec::new();
        while let Some(base) = archived.next_to_copy(held, last.start.at, last, WallTime::from_ms(now)) {
            archived.bases.insert(base.name, base.clone());
            copied.push(base.at().get());
        }
        copied
    }

    /// Makes a base at each of `times`. A base's offset equals its capture time in milliseconds.
    fn follow(archived: &mut ArchivedBases, times: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let copies = |at| copy(archived, &[base(at)], &span(0, at), at);
        times.into_iter().flat_map(copies).collect()
    }

    #[test]
    fn a_busy_journal_adds_a_base_every_ten_minutes_and_its_last_base_later() {
        let mut archived = empty(None);
        let copied = follow(&mut archived, (3000..=24 * HOUR).step_by(3000));
        assert_eq!(copied[..5], [3000, 6000, 9000, 12_000, 15_000]);
        assert!(
            copied[4..]
                .windows(2)
                .all(|pair| pair[1] - pair[0] == 10 * MINUTE)
        );
        assert_eq!(copied.len(), 148);
        let end = 24 * HOUR;
        let late = copy(&mut archived, &[base(end)], &span(0, end), end + MINUTE);
        assert_eq!(late, [end]);
    }

    #[test]
    fn h36_the_base_of_a_repair_is_copied_however_busy_the_journal_is() {
        let mut archived = empty(None);
        follow(&mut archived, (3000..=MINUTE).step_by(3000));
        let repair = redoubt_types::Repair::by(&base(MINUTE + 2), redoubt_types::RepairKind::FromMaster);
        let marked = |at| base(MINUTE + at).marked(Some(repair));
        let (held, end) = ([base(MINUTE + 1), marked(2), marked(3)], MINUTE + 3);
        assert_eq!(copy(&mut archived, &held, &span(0, end), end), [MINUTE + 2]);
    }

    #[test]
    fn a_calm_journal_has_each_base_copied_at_once() {
        let times = [1000, 2000, 3000, 12 * HOUR, 12 * HOUR + 1000];
        assert_eq!(follow(&mut empty(None), times), times);
    }

    #[test]
    fn a_short_retention_gets_the_bases_that_it_prunes_up_to() {
        let mut archived = empty(Some(Duration::from_secs(30)));
        follow(&mut archived, (3000..=5 * MINUTE).step_by(3000));
        let needed = archived.needed_from(WallTime::from_ms(5 * MINUTE));
        assert!(needed.get() >= 4 * MINUTE, "{needed}");
    }

    #[test]
    fn a_long_stream_gets_a_base_however_young_it_is() {
        let at_once = |at| Base {
            captured: WallTime::from_ms(1),
            ..base(at)
        };
        let far = 1 + BASE_SPACING_BYTES;
        let held = [1, far - 1, far, far + 1, far + 2].map(at_once);
        assert_eq!(
            copy(&mut empty(None), &held, &span(0, far + 1), 2 * HOUR),
            [1, far]
        );
    }

    #[test]
    fn each_unbroken_part_of_the_stream_gets_its_first_base() {
        let mut last = span(20, 75);
        last.gaps.push(Gap {
            from: Offset::new(35),
            to: Offset::new(50),
        });
        let held = [10, 20, 30, 40, 60, 70, 80].map(base);
        assert_eq!(copy(&mut empty(None), &held, &last, 2 * HOUR), [20, 60]);
    }

    #[test]
    fn retention_keeps_the_newest_base_before_the_period() {
        // Each base's capture time in milliseconds equals its offset.
        let bases = [base(100), base(200), base(300)];
        let archived = ArchivedBases {
            bases: bases.map(|base| (base.name, base)).into(),
            keep: Some(Duration::from_millis(50)),
        };
        let from = |now| archived.needed_from(WallTime::from_ms(now)).get();
        assert_eq!(from(149), 0, "a moment at 99 is wanted");
        assert_eq!(from(150), 100);
        assert_eq!(from(249), 100);
        assert_eq!(from(260), 200);
        assert_eq!(from(9999), 300, "the last one stays");
    }
}
