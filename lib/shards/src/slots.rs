//! Defines sets of hash slots.

use std::fmt;
use std::ops::{BitAnd, BitOr, BitXor, Range, Sub};
use std::str::FromStr;

/// The number of hash slots in a dataset.
pub const SLOT_COUNT: u16 = 16384;

/// A set of hash slots. Its text has the form `0-99,200`. The operators `|`, `&`, `-` and `^` combine two sets.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Slots {
    /// The start and the exclusive end of each range, in rising order.
    bounds: Vec<u16>,
}

impl Slots {
    /// Returns the set of all slots.
    pub fn all() -> Self {
        Slots {
            bounds: vec![0, SLOT_COUNT],
        }
    }

    pub(crate) fn from_bounds(bounds: Vec<u16>) -> Option<Self> {
        let is_valid = bounds.len().is_multiple_of(2)
            && bounds.is_sorted_by(|a, b| a < b)
            && bounds.last() <= Some(&SLOT_COUNT);
        is_valid.then_some(Slots { bounds })
    }

    pub(crate) fn bounds(&self) -> &[u16] {
        &self.bounds
    }

    /// Whether `slot` is in the set.
    pub fn contains(&self, slot: u16) -> bool {
        self.bounds.partition_point(|bound| *bound <= slot) % 2 == 1
    }

    /// Whether all slots of `other` are in the set.
    pub fn covers(&self, other: &Slots) -> bool {
        (other - self).is_empty()
    }

    /// Returns the number of slots.
    pub fn len(&self) -> usize {
        self.ranges().map(|range| range.len()).sum()
    }

    /// Whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        self.bounds.is_empty()
    }

    /// Returns the ranges in rising order. No two ranges touch.
    pub fn ranges(&self) -> impl DoubleEndedIterator<Item = Range<u16>> + Send {
        self.bounds.as_chunks::<2>().0.iter().map(|pair| pair[0]..pair[1])
    }

    /// Returns the slots in rising order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = u16> + Send {
        self.ranges().flatten()
    }

    fn combine(&self, other: &Slots, keeps: fn(bool, bool) -> bool) -> Slots {
        let mut bounds = [&self.bounds[..], &other.bounds].concat();
        bounds.sort_unstable();
        let mut was_inside = false;
        bounds.retain(|slot| {
            let is_inside = keeps(self.contains(*slot), other.contains(*slot));
            std::mem::replace(&mut was_inside, is_inside) != is_inside
        });
        Slots { bounds }
    }
}

macro_rules! set_operator {
    ($operator:ident, $method:ident, $keeps:expr) => {
        impl $operator for &Slots {
            type Output = Slots;
            fn $method(self, other: &Slots) -> Slots {
                self.combine(other, $keeps)
            }
        }
    };
}
set_operator!(BitOr, bitor, |a, b| a || b);
set_operator!(BitAnd, bitand, |a, b| a && b);
set_operator!(BitXor, bitxor, |a, b| a != b);
set_operator!(Sub, sub, |a, b| a && !b);

/// Ignores numbers that are no slots.
impl FromIterator<u16> for Slots {
    fn from_iter<I: IntoIterator<Item = u16>>(slots: I) -> Self {
        let mut slots = Vec::from_iter(slots.into_iter().filter(|slot| *slot < SLOT_COUNT));
        slots.sort_unstable();
        let runs = slots.chunk_by(|a, b| b - a <= 1);
        Slots {
            bounds: runs.flat_map(|run| [run[0], run[run.len() - 1] + 1]).collect(),
        }
    }
}

/// Returns the union.
impl<'a> FromIterator<&'a Slots> for Slots {
    fn from_iter<I: IntoIterator<Item = &'a Slots>>(sets: I) -> Self {
        sets.into_iter().fold(Slots::default(), |union, set| &union | set)
    }
}

impl FromStr for Slots {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse_range = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            Slots::from_bounds(vec![
                first.parse().ok()?,
                last.parse::<u16>().ok()?.checked_add(1)?,
            ])
        };
        let parse_item = |item: &str| {
            parse_range(item.trim())
                .ok_or_else(|| format!("{item:?} is neither a slot from 0 to 16383 nor a range such as 0-99"))
        };
        let ranges: Result<Vec<_>, _> = text.split_terminator(',').map(parse_item).collect();
        Ok(union_of(&ranges?))
    }
}

/// Joins the sets by halves. One union for each set would take quadratic time, and a shard may have thousands of ranges.
fn union_of(sets: &[Slots]) -> Slots {
    match sets.split_at(sets.len() / 2) {
        ([], rest) => rest.first().cloned().unwrap_or_default(),
        (first, second) => &union_of(first) | &union_of(second),
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items = self.ranges().map(|range| match range.len() {
            1 => range.start.to_string(),
            _ => format!("{}-{}", range.start, range.end - 1),
        });
        f.pad(&Vec::from_iter(items).join(","))
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}
