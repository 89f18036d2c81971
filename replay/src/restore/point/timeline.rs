//! Chooses the position of a time in a stream whose clock may have jumped. This module is pure.
//!
//! A *stretch* is a run of entries whose times are close together. A pause of the writer or a jump of its clock ends a stretch. A pause
//! looks like a jump ahead, so only a jump back proves that a clock was wrong:
//!
//! ```text
//! 10:00 … 10:05 │ 11:05 … 11:06 │ 10:06 … 10:30
//! ```
//!
//! The jump back undoes an earlier step of an hour, so the second stretch has wrong times. 10:03 and 10:20 are restored, and 10:05:30 is
//! refused. A time that two stretches hold is always refused.

use redoubt_types::limits::CLOCK_DIFFERENCE_MAX as TOLERANCE;
use redoubt_types::{Offset, WallTime};
use std::time::Duration;

/// A jump back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    pub(super) at: Offset,
    pub(super) length: Duration,
}

struct Stretch {
    at: Offset,
    first: WallTime,
    last: WallTime,
    /// Whether the stream directly before it was read.
    follows_directly: bool,
}

/// A position at which the stream passes the wanted time.
struct Crossing<P> {
    position: P,
    /// The stretches before and after the position, unless the stream begins or ends there.
    sides: [Option<usize>; 2],
    /// Whether the entries beside the position have about the wanted time.
    is_close: bool,
}

/// The times of all bases, and of the entries that were read, in the stream's order. `P` is a position.
pub(super) struct Timeline<P> {
    wanted: WallTime,
    stretches: Vec<Stretch>,
    crossings: Vec<Crossing<P>>,
}

impl<P: Copy> Timeline<P> {
    pub(super) fn new(wanted: WallTime) -> Self {
        let (stretches, crossings) = (Vec::new(), Vec::new());
        Timeline {
            wanted,
            stretches,
            crossings,
        }
    }

    /// Adds a base that the reader has not reached by the stream.
    pub(super) fn add_base(&mut self, at: Offset, time: WallTime) {
        self.begin_stretch(at, time, false);
    }

    fn begin_stretch(&mut self, at: Offset, time: WallTime, follows_directly: bool) {
        self.stretches.push(Stretch {
            at,
            first: time,
            last: time,
            follows_directly,
        });
    }

    /// Adds the entry at the offset `at`. `before` is the position before that entry.
    pub(super) fn add_entry(&mut self, at: Offset, time: WallTime, before: P) {
        let (crosses, earlier) = (
            !self.is_past() && time > self.wanted,
            self.stretches.len().checked_sub(1),
        );
        match self.stretches.last_mut() {
            Some(stretch) if time.since(stretch.last).max(stretch.last.since(time)) <= TOLERANCE => {
                stretch.last = stretch.last.max(time);
            }
            _ => self.begin_stretch(at, time, true),
        }
        if crosses {
            let later = self.stretches.len().checked_sub(1);
            self.crossings.push(Crossing {
                position: before,
                sides: [earlier, later],
                is_close: earlier == later,
            });
        }
    }

    /// Records that the stream ends at `position`.
    pub(super) fn end(&mut self, position: P) {
        if !self.is_past() {
            let is_close = (self.stretches.last()).is_some_and(|it| self.wanted.since(it.last) <= TOLERANCE);
            let sides = [self.stretches.len().checked_sub(1), None];
            self.crossings.push(Crossing {
                position,
                sides,
                is_close,
            });
        }
    }

    /// Whether the stream's time is after the wanted one by now.
    pub(super) fn is_past(&self) -> bool {
        self.stretches.last().is_some_and(|it| it.last > self.wanted)
    }

    pub(super) fn crossings(&self) -> usize {
        self.crossings.len()
    }

    /// Returns the position, or `None` if the wanted time is before the stream.
    ///
    /// # Errors
    /// When the position is uncertain. The error is the jump that is nearest to the first candidate.
    pub(super) fn choose(&self) -> Result<Option<P>, Jump> {
        let jumps = Vec::from_iter((1..self.stretches.len()).filter_map(|index| {
            let length = self.stretches[index - 1].last.since(self.stretches[index].first);
            let at = self.stretches[index].at;
            (length > TOLERANCE).then_some((index, Jump { at, length }))
        }));
        let Some(first) = self.crossings.first() else {
            return Ok(None);
        };
        let nearest = jumps
            .iter()
            .min_by_key(|(index, _)| index.abs_diff(first.sides[0].unwrap_or(0) + 1));
        let Some((_, nearest)) = nearest else {
            return Ok(Some(first.position));
        };
        let (mut doubted, mut are_all_undone) = (vec![false; self.stretches.len()], true);
        for (index, jump) in &jumps {
            are_all_undone &= self.doubt(*index, jump.length, &mut doubted);
        }
        let is_trusted = |it: &&Crossing<P>| it.sides.iter().flatten().all(|side| !doubted[*side]);
        let close = Vec::from_iter(self.crossings.iter().filter(|it| it.is_close));
        let trusted = Vec::from_iter(self.crossings.iter().filter(is_trusted));
        match (&close[..], &trusted[..]) {
            ([only], _) if is_trusted(only) => Ok(Some(only.position)),
            ([], [only]) if are_all_undone => Ok(Some(only.position)),
            _ => Err(*nearest),
        }
    }

    /// Marks the stretches between the jump before the stretch `jump`, and a step ahead that may be its counterpart. Returns whether there
    /// is such a step.
    fn doubt(&self, jump: usize, length: Duration, doubted: &mut [bool]) -> bool {
        let step = |index: usize| self.stretches[index].first.since(self.stretches[index - 1].last);
        let is_long = |index: &usize| step(*index) + TOLERANCE >= length && step(*index) > TOLERANCE;
        let mut steps = Vec::from_iter((1..jump).rfind(is_long));
        steps.extend((jump + 1..self.stretches.len()).find(is_long));
        let fits = |index: &usize| {
            self.stretches[*index].follows_directly && step(*index).abs_diff(length) <= TOLERANCE
        };
        if steps.iter().any(fits) {
            steps.retain(fits);
        }
        for step in &steps {
            doubted[jump.min(*step)..jump.max(*step)].fill(true);
        }
        !steps.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    const YEAR: i64 = 365 * 86_400;

    fn wall(second: i64) -> WallTime {
        WallTime::from_ms((50 * YEAR + second) as u64 * 1000)
    }

    /// A master writes in each second of 0..1000 and 2000..3000. Its clock is wrong by `error` during the seconds `wrong`. Returns the
    /// second of the last restored write, or the jump's second.
    fn restore(error: i64, wrong: &Range<i64>, wanted: i64) -> Result<i64, u64> {
        let (mut timeline, mut last) = (Timeline::new(wall(wanted)), -1);
        for second in (0..1000).chain(2000..3000) {
            let time = wall(second + error * i64::from(wrong.contains(&second)));
            timeline.add_entry(Offset::new(second as u64), time, last);
            last = second;
        }
        timeline.end(last);
        timeline
            .choose()
            .map(Option::unwrap)
            .map_err(|jump| jump.at.get())
    }

    #[test]
    fn a_moment_beside_a_brief_jump_is_restored_and_one_within_it_is_refused() {
        for (error, jump) in [(YEAR, 503), (-YEAR, 500)] {
            for (wanted, expected) in [
                (-9, Ok(-1)),
                (400, Ok(400)),
                (501, Err(jump)),
                (504, Ok(504)),
                (1500, Ok(999)),
                (2500, Ok(2500)),
                (9000, Ok(2999)),
            ] {
                assert_eq!(
                    restore(error, &(500..503), wanted),
                    expected,
                    "{error} at {wanted}"
                );
            }
        }
    }

    #[test]
    fn a_clock_that_was_wrong_for_a_while_never_gives_another_moment() {
        for error in [10, 45, 300, 5000, YEAR].into_iter().flat_map(|it| [it, -it]) {
            for wrong in [500..503, 200..800, 2100..2900] {
                let mut restored = 0;
                for wanted in (0..1000).chain(2000..3000).step_by(13) {
                    if let Ok(second) = restore(error, &wrong, wanted) {
                        assert!(
                            second.abs_diff(wanted) <= 30,
                            "{second} for {wanted}: {error} in {wrong:?}"
                        );
                        restored += 1;
                    }
                }
                assert!(restored > 50, "{restored}: {error} in {wrong:?}");
            }
        }
    }

    #[test]
    fn a_lasting_jump_back_refuses_the_times_that_it_repeats_or_skips() {
        assert_eq!(restore(-300, &(500..3000), 400), Err(500));
        assert_eq!(restore(-YEAR, &(500..3000), 400), Ok(400));
        assert_eq!(restore(-YEAR, &(500..3000), 600), Err(500));
    }
}
