//! Thins out the bases within the kept history. A busy journal gets a base every few seconds, and a restore needs only a few of them,
//! because it replays the stream from any earlier base.
//!
//! A base is removed if the gap between its neighbours stays small. A trim moves from one base to the next, so the gaps also bound how far
//! the history exceeds the retention's age, and how far it falls below the retention's bytes.

use super::Retention;
use crate::base::BASE_IN_USE_FOR;
use redoubt_types::{Base, BaseName, Offset};
use std::time::Duration;

/// At most this many bases stay because of their capture time, which may come from a wrong clock.
const RECENT_BASES_MAX: usize = 32;
/// A gap may span this part of the retention's age.
const AGE_DIVISOR: u32 = 4;
/// A gap may hold this part of the kept stream, and at most this part of the retention's bytes.
const BYTES_DIVISOR: u64 = 8;
/// A gap may also hold this multiple of the base's size, so that the bases are a minor part of the history.
const STREAM_PER_BASE: u64 = 4;

impl Retention {
    /// Returns the bases that the history does not need. `bases` lists the bases of the kept history, oldest first. The first and the two
    /// last always stay, and so do each base that `is_being_read` and the first base of each repair. The stream does not lead to that one.
    pub(crate) fn needless_bases(
        &self,
        bases: &[Base],
        tail: Offset,
        age_of: impl Fn(&Base) -> Duration,
        is_being_read: impl Fn(BaseName) -> bool,
    ) -> Vec<BaseName> {
        let Some(mut previous) = bases.first() else {
            return Vec::new();
        };
        let stream_bytes = tail.since(previous.at()).unwrap_or(0);
        let mut needless = Vec::new();
        for i in 1..bases.len().saturating_sub(2) {
            let (base, next) = (&bases[i], &bases[i + 1]);
            let bytes_max = (stream_bytes / BYTES_DIVISOR)
                .max(base.bytes.saturating_mul(STREAM_PER_BASE))
                .min(self.bytes / BYTES_DIVISOR);
            let is_gap_small = next.at().since(previous.at()).unwrap_or(0) <= bytes_max
                && age_of(previous).saturating_sub(age_of(next)) <= self.effective_age() / AGE_DIVISOR;
            let is_recent = age_of(base) < BASE_IN_USE_FOR && bases.len() - i <= RECENT_BASES_MAX;
            if is_gap_small && !is_recent && base.repair() == previous.repair() && !is_being_read(base.name) {
                needless.push(base.name);
            } else {
                previous = base;
            }
        }
        needless
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::base_of;
    use crate::compaction::ages::by_clock;
    use proptest::prelude::*;
    use redoubt_types::WallTime;

    const MIB: u64 = 1024 * 1024;

    /// The bases that a node keeps while the journal gets new ones.
    struct Node {
        retention: Retention,
        beginning: Offset,
        tail: Offset,
        now: WallTime,
        bases: Vec<Base>,
    }

    impl Node {
        fn new(retention: Retention) -> Self {
            Node {
                retention,
                beginning: Offset::ZERO,
                tail: Offset::ZERO,
                now: WallTime::from_ms(0),
                bases: Vec::new(),
            }
        }

        /// Adds a base of size `bytes` after `seconds` and `stream_bytes`.
        fn add(&mut self, seconds: u64, stream_bytes: u64, bytes: u64) {
            self.tail = self.tail.advance(stream_bytes);
            self.now = WallTime::from_ms(self.now.ms() + 1000 * seconds);
            self.bases.push(Base {
                captured: self.now,
                bytes,
                ..base_of(self.tail.get(), &[1])
            });
        }

        fn needless(&self) -> Vec<BaseName> {
            let retention = self.retention;
            retention.needless_bases(&self.bases, self.tail, by_clock(self.now.ms()), |_| false)
        }

        fn remove_bases(&mut self) {
            let retention = self.retention;
            let log = (self.beginning, self.tail);
            self.beginning = retention.history_to_keep(log, &self.bases, by_clock(self.now.ms()));
            self.bases.retain(|base| base.at() >= self.beginning);
            let needless = self.needless();
            self.bases.retain(|base| !needless.contains(&base.name));
        }

        /// Counts the bases that are older than a minute.
        fn older_bases(&self) -> usize {
            let is_older = |base: &&Base| base.captured.ms() + 60_000 <= self.now.ms();
            self.bases.iter().filter(is_older).count()
        }
    }

    #[test]
    fn h36_the_base_of_a_repair_stays() {
        let mut node = Node::new(Retention::default());
        (0..20).for_each(|_| node.add(100, 1, MIB));
        let repaired = node.bases[5].name;
        assert!(node.needless().contains(&repaired));
        let repair = redoubt_types::Repair::by(&node.bases[5], redoubt_types::RepairKind::FromMaster);
        for base in &mut node.bases[5..] {
            *base = base.clone().marked(Some(repair));
        }
        let needless = node.needless();
        assert!(!needless.contains(&repaired) && needless.contains(&node.bases[6].name));
    }

    #[test]
    fn a_day_of_frequent_bases_leaves_few_and_uses_the_byte_limit() {
        let mut node = Node::new(Retention::default());
        for _ in 0..24 * 3600 / 10 {
            node.add(10, 30 * MIB, MIB);
            node.remove_bases();
            assert!(node.older_bases() <= 20, "{}", node.older_bases());
        }
        let (kept, limit) = (node.tail.since(node.beginning).unwrap(), node.retention.bytes);
        assert!((limit / 4 * 3..=limit).contains(&kept), "{kept}");
    }

    #[test]
    fn the_ends_and_the_bases_in_use_stay() {
        let mut node = Node::new(Retention::default());
        (0..100).for_each(|_| node.add(3, 1, MIB));
        let kept = |now_ms: u64| {
            let (now, is_being_read) = (by_clock(now_ms), |name: BaseName| name.at.get() == 7);
            let needless = node
                .retention
                .needless_bases(&node.bases, node.tail, now, is_being_read);
            let kept = node.bases.iter().filter(|base| !needless.contains(&base.name));
            Vec::from_iter(kept.map(|base| base.at().get()))
        };
        assert_eq!(kept(900_000), [1, 7, 99, 100]);
        assert_eq!(kept(300_000), Vec::from_iter([1, 7].into_iter().chain(81..=100)));
        assert_eq!(kept(0).len(), 2 + RECENT_BASES_MAX, "the clock is wrong");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Each phase has a number of bases, the seconds and MiB between them, and their size in MiB.
        #[test]
        fn any_history_stays_restorable_from_few_bases(
            hours in 1_u64..48,
            limit_mib in 1000_u64..1_000_000,
            phases in prop::collection::vec((1_u32..200, 1_u64..900, 1_u64..500, 1_u64..500), 1..8),
        ) {
            let (age_ms, limit) = (hours * 3_600_000, limit_mib * MIB);
            let mut node = Node::new(Retention { age: Duration::from_millis(age_ms), bytes: limit });
            for (count, seconds, stream_mib, base_mib) in phases {
                for _ in 0..count {
                    node.add(seconds, stream_mib * MIB, base_mib * MIB);
                    let sizes: u64 = node.bases.iter().map(|base| base.bytes).sum();
                    let is_within_limit = node.tail.get() - node.beginning.get() + sizes <= limit;
                    let before = node.beginning;
                    node.remove_bases();
                    let first = &node.bases[0];
                    prop_assert!(node.beginning == Offset::ZERO || node.beginning == first.at());
                    let covers_age = first.captured.ms() + age_ms <= node.now.ms();
                    prop_assert!(node.beginning == before || covers_age || !is_within_limit);
                    prop_assert!(node.older_bases() <= 30, "{} bases", node.older_bases());
                    prop_assert!(node.needless().is_empty(), "the rule is not stable");
                    let mut gaps = node.bases.windows(2).map(|b| b[1].captured.ms() - b[0].captured.ms());
                    let are_gaps_small = gaps.all(|gap| gap <= age_ms / 4);
                    prop_assert!(are_gaps_small);
                }
            }
        }
    }
}
