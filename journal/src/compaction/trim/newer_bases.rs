//! Limits the complete bases that are newer than the journal's current base. Such a base may be committed soon, or its upload may have been
//! abandoned. This module is pure.
//!
//! A rejoin moves the tail back, so the discarded stream's bases may have the highest offsets. They must not displace a base that is being
//! committed, or every node would remove that base.

use redoubt_types::{Lineage, Offset, ReplId};

const NEWER_BASES_MAX: usize = 2;

/// Counts the newer bases, from the highest offset down.
pub(super) struct NewerBases {
    /// The lineage and the tail of a journal that has rejoined.
    rejoined: Option<(Lineage, Offset)>,
    /// The group of each counted base. Each group has its own limit.
    groups: Vec<Option<(ReplId, bool)>>,
}

impl NewerBases {
    pub(super) const fn new(rejoined: Option<(Lineage, Offset)>) -> Self {
        let groups = Vec::new();
        NewerBases { rejoined, groups }
    }

    /// Returns whether the node keeps the next base.
    pub(super) fn keeps(&mut self, replid: ReplId, at: Offset) -> bool {
        let group = match &self.rejoined {
            Some((lineage, _)) if lineage.end_of(&replid, at).is_some_and(|end| end < at) => return false,
            // An unknown replid or an offset beyond the tail may belong to either stream, because this node may lag.
            Some((_, tail)) => Some((replid, at <= *tail)),
            None => None,
        };
        self.groups.push(group);
        self.groups.iter().filter(|other| **other == group).count() <= NEWER_BASES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{Epoch, LineageStep};

    #[test]
    fn the_bases_of_a_discarded_stream_displace_no_new_base() {
        let [shared, discarded, promoted] = [1, 2, 3].map(|byte| ReplId::from_random([byte; 20]));
        let kept = |rejoined, bases: &[(ReplId, u64)]| {
            let mut newer = NewerBases::new(rejoined);
            let kept = bases.iter().filter(|it| newer.keeps(it.0, Offset::new(it.1)));
            Vec::from_iter(kept.map(|it| it.1))
        };
        let (mut lineage, fork) = (Lineage::new(shared), Offset::new(50));
        let bases = [(shared, 90), (shared, 80), (shared, 70), (shared, 50)];
        assert_eq!(kept(None, &bases), [90, 80]);
        assert_eq!(kept(Some((lineage.clone(), fork)), &bases), [90, 80, 50]);

        let step = LineageStep {
            replid: promoted,
            from: fork,
            epoch: Some(Epoch::FIRST),
        };
        lineage.push(step, fork).unwrap();
        let bases = [(discarded, 90), (discarded, 80), (shared, 70), (promoted, 60)];
        assert_eq!(kept(Some((lineage, Offset::new(99))), &bases), [90, 80, 60]);
    }
}
