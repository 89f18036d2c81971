//! Decides how much history an archive must keep. This module is pure.

use redoubt_types::{Base, Offset, WallTime};
use std::time::Duration;

/// Returns the offset from which the archive must be kept, so that any moment of the retention period can be restored. The period has the
/// length `keep` and ends at `now`.
///
/// The result is the offset of the newest base that was captured before the period, or zero if there is no such base. If the clock steps
/// back, more history is kept.
pub(crate) fn needed_from<'a>(
    bases: impl Iterator<Item = &'a Base>,
    keep: Duration,
    now: WallTime,
) -> Offset {
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    let is_old = |base: &&Base| base.captured.ms().saturating_add(keep_ms) <= now.ms();
    bases.filter(is_old).map(Base::at).max().unwrap_or(Offset::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::base;

    #[test]
    fn retention_keeps_the_newest_base_before_the_period() {
        // Each base's capture time in milliseconds equals its offset.
        let bases = [base(100), base(200), base(300)];
        let from = |now| needed_from(bases.iter(), Duration::from_millis(50), WallTime::from_ms(now)).get();
        assert_eq!(from(149), 0, "a moment at 99 is wanted");
        assert_eq!(from(150), 100);
        assert_eq!(from(249), 100);
        assert_eq!(from(260), 200);
        assert_eq!(from(9999), 300, "the last one stays");
    }
}
