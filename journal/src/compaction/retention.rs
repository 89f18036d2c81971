//! Decides which bases (RDB snapshots of the dataset) a node keeps. The node also keeps the editlogs after the oldest kept base. This
//! module is pure.

mod thin;

use redoubt_types::{Base, Offset};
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

    /// Returns the offset from which the node keeps bases and editlogs. The journal runs from `beginning` to `tail`. `bases` lists the bases that the node holds,
    /// oldest first, and ends with the journal's current base.
    ///
    /// A restore starts from a base, or from the empty dataset at offset 0. The oldest of these starting points is dropped once the base
    /// after it has reached the retention age. It is also dropped when the history exceeds the byte limit.
    pub(crate) fn history_to_keep(
        &self,
        (beginning, tail): (Offset, Offset),
        bases: &[Base],
        age_of: impl Fn(&Base) -> Duration,
    ) -> Offset {
        let since = |offset: Offset| tail.since(offset).unwrap_or(0);
        let sizes = |bases: &[Base]| bases.iter().map(|b| b.bytes).sum::<u64>();
        // A log that begins at offset 0 needs no base. In any other log, the editlogs before the first base are useless.
        let mut kept = match bases.first() {
            Some(first) if beginning > Offset::ZERO => first.at(),
            _ => beginning,
        };
        for (i, next) in bases.iter().enumerate() {
            let exceeds_limit = since(kept) + sizes(&bases[i.saturating_sub(1)..]) > self.bytes;
            if next.at() <= kept || age_of(next) >= self.age || exceeds_limit {
                kept = kept.max(next.at());
            } else {
                break;
            }
        }
        kept
    }

    /// Like [`Retention::history_to_keep`], but also keeps the stream after `mirror_tail`, as far as the byte limit allows.
    pub(crate) fn history_with_mirror(
        &self,
        (beginning, tail): (Offset, Offset),
        bases: &[Base],
        age_of: impl Fn(&Base) -> Duration,
        mirror_tail: Offset,
    ) -> Offset {
        let ageless = Retention {
            age: Duration::MAX,
            ..*self
        };
        let [usual, longest] =
            [self, &ageless].map(|it| it.history_to_keep((beginning, tail), bases, &age_of));
        let mirrored = bases.iter().map(Base::at).rfind(|at| *at <= mirror_tail);
        // The stream before the first base is of no use to a restore, but the mirror needs no base.
        let fits_whole = bases.first().is_some_and(|first| longest <= first.at())
            && tail.since(beginning) <= Some(self.bytes);
        let from = mirrored.map_or(if fits_whole { beginning } else { longest }, |at| at.max(longest));
        from.min(usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::base_of;
    use crate::compaction::ages::by_clock;
    use redoubt_types::WallTime;

    /// Returns a base of size `bytes` at offset `at`, captured at `at` milliseconds.
    fn base(at: u64, bytes: u64) -> Base {
        Base {
            captured: WallTime::from_ms(at),
            bytes,
            ..base_of(at, &[1])
        }
    }

    fn keeps(retention: Retention, beginning: u64, bases: &[Base], now: u64) -> u64 {
        let log = (Offset::new(beginning), Offset::new(1000));
        retention.history_to_keep(log, bases, by_clock(now)).get()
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
                by_clock(5000),
                Offset::new(mirror_tail),
            );
            assert_eq!(kept.get(), from, "{bytes} bytes, and a mirror at {mirror_tail}");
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
