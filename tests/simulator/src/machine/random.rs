//! Draws random numbers from a seed.

use fnv::FnvHasher;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A sequence of random numbers. This module implements SplitMix64 itself, so that no update of a dependency changes the numbers of a seed.
#[derive(Clone, Debug)]
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end.max(1) as u64) as usize
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(crate) fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.next() % (range.end() - range.start() + 1)
    }

    /// Returns a number in `range`, which must begin above 0. Each interval between two neighbouring powers of two is equally likely.
    pub(crate) fn scaled(&mut self, range: RangeInclusive<u64>) -> u64 {
        let power = self.within(range.start().ilog2().into()..=range.end().ilog2().into());
        self.within(*range.start().max(&(1 << power))..=*range.end().min(&((2 << power) - 1)))
    }

    pub(crate) fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.scaled(range))
    }

    pub(crate) fn micros(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_micros(self.scaled(range))
    }
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
    static SEQUENCES: RefCell<BTreeMap<u64, Random>> = const { RefCell::new(BTreeMap::new()) };
}

pub(super) fn set_seed(seed: u64) {
    SEED.set(seed);
}

/// Returns a number that depends only on `value`.
pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = FnvHasher::default();
    value.hash(&mut hasher);
    Random(hasher.finish()).next()
}

/// Draws from the sequence of `source`, such as one link or one disk. So a new message on one link changes no other source's numbers.
pub(crate) fn draw<T>(source: impl Hash, from: impl FnOnce(&mut Random) -> T) -> T {
    let key = hash(source);
    SEQUENCES.with_borrow_mut(|sequences| from(sequences.entry(key).or_insert(Random(key ^ SEED.get()))))
}

/// Returns a new sequence. Each call with the same `source` returns another one.
pub(crate) fn sequence(source: impl Hash) -> Random {
    Random(draw(source, Random::next))
}
