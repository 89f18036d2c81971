//! Chooses the bases that an archive lists to its readers, because one message must hold them all. This module is pure.

use crate::span::Gap;
use redoubt_types::Base;

/// The list has this many of the newest bases, and about as many of the others. A restore replays the stream from any earlier base.
const NEWEST: usize = 10_000;

/// Returns the listed ones of `bases`, oldest first. The stream does not lead to the first base after a gap or a repair, so those always count.
pub(super) fn listed<'a>(bases: &'a [Base], gaps: &'a [Gap]) -> impl Iterator<Item = &'a Base> {
    let older = bases.len().saturating_sub(NEWEST);
    let is_listed = move |index: &usize| {
        let Some(previous) = index.checked_sub(1).map(|index| &bases[index]) else {
            return true;
        };
        let base = &bases[*index];
        let follows_gap = gaps
            .iter()
            .any(|gap| previous.at() < gap.to && gap.to <= base.at());
        *index >= older
            || index.is_multiple_of(older.div_ceil(NEWEST))
            || follows_gap
            || base.repair() != previous.repair()
    };
    (0..bases.len()).filter(is_listed).map(|index| &bases[index])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::base;
    use redoubt_types::Offset;

    #[test]
    fn ten_years_of_bases_give_a_short_list_with_every_necessary_base() {
        let bases = Vec::from_iter((1..=530_000).map(base));
        let gaps = [Gap {
            from: Offset::new(776),
            to: Offset::new(777),
        }];
        let offsets = Vec::from_iter(listed(&bases, &gaps).map(|base| base.at().get()));
        assert!(offsets.len() <= 2 * NEWEST + 1, "{}", offsets.len());
        assert!([1, 777, 520_001, 530_000].iter().all(|at| offsets.contains(at)));
        assert!(offsets.windows(2).all(|pair| pair[1] - pair[0] <= 52));
        assert_eq!(listed(&bases[..2 * NEWEST], &[]).count(), 2 * NEWEST);
    }
}
