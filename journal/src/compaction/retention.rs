//! Decides which bases (RDB snapshots of the dataset) a node keeps. The node also keeps the editlogs after the oldest kept base. This
//! module is pure.

mod thin;

use redoubt_types::{Base, Offset, WallTime};
use std::time::Duration;

/// The limits on the history that is kept for restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// A restore can go back to any moment that is not older than this age.
    pub age: Duration,
    /// The limit on the total size of bases and editlogs. This limit takes priority over `age`. The newest base and the stream after it are
    /// always kept.
    pub bytes: u64,
}

impl Default for Retention {
    /// Keeps one day of history, and at most 64 GiB.
    fn default() -> Self {
        Retention {
            age: Duration::from_secs(24 * 3600),
            bytes: 64 * 1024 * 1024 * 1024,
        }
    }
}

/// The part of the history to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedHistory {
    /// The node keeps every base at or after this offset. It also keeps every editlog that holds a byte after this offset.
    pub from: Offset,
}

impl Retention {
    /// Keeps only the newest base and the stream after it, for a disk that has no space for more.
    pub(crate) const NEWEST: Retention = Retention {
        age: Duration::ZERO,
        bytes: 0,
    };

    /// Returns the age from which the periods of compactions and of new editlogs follow. An age of zero would leave no time between them.
    pub(crate) const fn effective_age(&self) -> Duration {
        match self.age.is_zero() {
            true => Duration::from_secs(3600),
            false => self.age,
        }
    }

    /// Decides which part of the journal to keep. The journal runs from `beginning` to `tail`. `bases` lists the bases that the node holds,
    /// oldest first, and ends with the journal's current base.
    ///
    /// A restore starts from a base, or from the empty dataset at offset 0. The oldest of these starting points is dropped once the base
    /// after it has reached the retention age. It is also dropped when the history exceeds the byte limit. If the clock steps back, the
    /// bases seem younger, so the node keeps more history.
    pub(crate) fn history_to_keep(
        &self,
        beginning: Offset,
        tail: Offset,
        bases: &[Base],
        now: WallTime,
    ) -> RetainedHistory {
        let since = |offset: Offset| tail.since(offset).unwrap_or(0);
        let sizes = |bases: &[Base]| bases.iter().map(|b| b.bytes).sum::<u64>();
        let age_ms = self.age.as_millis() as u64;
        let is_old = |base: &Base| base.captured.ms().saturating_add(age_ms) <= now.ms();
        // A log that begins at offset 0 needs no base. In any other log, the editlogs before the first base are useless.
        let mut kept = match bases.first() {
            Some(first) if beginning > Offset::ZERO => first.at(),
            _ => beginning,
        };
        for (i, next) in bases.iter().enumerate() {
            let exceeds_limit = since(kept) + sizes(&bases[i.saturating_sub(1)..]) > self.bytes;
            if next.at() <= kept || is_old(next) || exceeds_limit {
                kept = kept.max(next.at());
            } else {
                break;
            }
        }
        RetainedHistory { from: kept }
    }

    /// Like [`Retention::history_to_keep`], but also keeps the stream after `mirror_tail`, as far as the byte limit allows.
    pub(crate) fn history_with_mirror(
        &self,
        (beginning, tail): (Offset, Offset),
        bases: &[Base],
        now: WallTime,
        mirror_tail: Offset,
    ) -> RetainedHistory {
        let ageless = Retention {
            age: Duration::from_millis(u64::MAX),
            ..*self
        };
        let [usual, longest] =
            [self, &ageless].map(|it| it.history_to_keep(beginning, tail, bases, now).from);
        let mirrored = bases.iter().map(Base::at).rfind(|at| *at <= mirror_tail);
        // The stream before the first base is of no use to a restore, but the mirror needs no base.
        let fits_whole = bases.first().is_some_and(|first| longest <= first.at())
            && tail.since(beginning) <= Some(self.bytes);
        let from = mirrored.map_or(if fits_whole { beginning } else { longest }, |at| at.max(longest));
        RetainedHistory {
            from: from.min(usual),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::base_of;

    /// Returns a base of size `bytes` at offset `at`, captured at `at` milliseconds.
    fn base(at: u64, bytes: u64) -> Base {
        Base {
            captured: WallTime::from_ms(at),
            bytes,
            ..base_of(at, &[1])
        }
    }

    fn keeps(retention: Retention, beginning: u64, bases: &[Base], now: u64) -> u64 {
        let kept = retention.history_to_keep(
            Offset::new(beginning),
            Offset::new(1000),
            bases,
            WallTime::from_ms(now),
        );
        kept.from.get()
    }

    fn retention_of(age_ms: u64, bytes: u64) -> Retention {
        Retention {
            age: Duration::from_millis(age_ms),
            bytes,
        }
    }

    #[test]
    fn every_moment_within_the_age_can_be_restored() {
        let bases = [base(100, 1), base(200, 1), base(300, 1)];
        let all = retention_of(1000, u64::MAX);
        assert_eq!(keeps(all, 0, &[], 5000), 0);
        assert_eq!(keeps(all, 0, &bases, 1099), 0, "from the very first byte");
        assert_eq!(keeps(all, 0, &bases, 1100), 100);
        assert_eq!(keeps(all, 0, &bases, 1199), 100);
        assert_eq!(keeps(all, 0, &bases, 1200), 200);
        assert_eq!(keeps(all, 0, &bases, 9999), 300, "the newest one stays");
        assert_eq!(
            keeps(all, 150, &bases[1..], 1),
            200,
            "nothing before the first base is of use"
        );
        assert_eq!(keeps(retention_of(0, u64::MAX), 0, &bases, 300), 300);
    }

    #[test]
    fn the_unmirrored_stream_outlasts_the_age_but_not_the_byte_limit() {
        let (bases, log) = (
            [base(100, 1), base(400, 1), base(900, 1)],
            (Offset::ZERO, Offset::new(1000)),
        );
        for (bytes, mirror_tail, from) in [
            (2000, 99, 0),
            (2000, 399, 100),
            (2000, 400, 400),
            (2000, 1000, 900),
            (700, 99, 400),
        ] {
            let kept = retention_of(0, bytes).history_with_mirror(
                log,
                &bases,
                WallTime::from_ms(5000),
                Offset::new(mirror_tail),
            );
            assert_eq!(
                kept.from.get(),
                from,
                "{bytes} bytes, and a mirror at {mirror_tail}"
            );
        }
    }

    #[test]
    fn only_the_newest_base_may_exceed_the_byte_limit() {
        let bases = [base(100, 50), base(400, 60), base(900, 70)];
        let keeps = |bytes| keeps(retention_of(u64::MAX / 2, bytes), 0, &bases, 1000);
        assert_eq!(keeps(1180), 0, "1,000 of editlogs and 180 of bases");
        assert_eq!(keeps(1179), 100);
        assert_eq!(keeps(1080), 100);
        assert_eq!(keeps(1079), 400);
        assert_eq!(keeps(730), 400);
        assert_eq!(keeps(729), 900);
        assert_eq!(keeps(1), 900);
    }
}
