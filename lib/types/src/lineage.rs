//! Tracks the lineage: the replids (Redis' replication ids) that a journal's stream has had, and the offset where each began.

use crate::{Chain, Epoch, Offset, ReplId};
use std::sync::Arc;

/// One replid of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineageStep {
    /// The replid.
    pub replid: ReplId,
    /// The offset where the bytes of this replid begin.
    pub from: Offset,
    /// The epoch of the writer that introduced the replid, or `None` for the replid created at bootstrap.
    pub epoch: Option<Epoch>,
}

/// The reason that a step was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineageError {
    /// The step does not begin at the journal's tail.
    #[error("a writer's new replication id must begin at the journal's tail (offset {tail}), not at {from}")]
    NotAtTail {
        /// The step's start offset.
        from: Offset,
        /// The journal's tail.
        tail: Offset,
    },
    /// The epoch has introduced a replid already.
    #[error("the writer of epoch {0} can't change the journal's replication id a second time")]
    EpochHasOne(Epoch),
    /// The replid was used before.
    #[error("a writer's replication id must be new, but the journal has already used {0}")]
    Known(ReplId),
}

/// The replids of one history, oldest first. The list is never empty.
///
/// A replid is *valid* for every offset up to the point where the next replid begins. That includes the offsets before the replid's own
/// `from`. For example, a server with replid X is promoted at offset N and takes replid Y. The server keeps X as its second id, and its
/// data up to N is the same under X and Y (H15).
///
/// Each takeover adds a step for ever, so clones share the steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    steps: Arc<Vec<LineageStep>>,
    /// For each step, the checksum of all steps up to that one.
    checksums: Arc<Vec<Chain>>,
}

impl Lineage {
    /// Creates the lineage of an empty journal.
    pub fn new(first: ReplId) -> Self {
        let mut lineage = Lineage::without_steps();
        lineage.add(LineageStep {
            replid: first,
            from: Offset::ZERO,
            epoch: None,
        });
        lineage
    }

    fn without_steps() -> Self {
        Lineage {
            steps: Arc::default(),
            checksums: Arc::default(),
        }
    }

    fn add(&mut self, step: LineageStep) {
        let checksum = (self.checksums.last().unwrap_or(&Chain::EMPTY))
            .extend(step.replid.as_str().as_bytes())
            .extend(&step.from.get().to_le_bytes())
            .extend(&step.epoch.map_or(0, Epoch::get).to_le_bytes());
        Arc::make_mut(&mut self.steps).push(step);
        Arc::make_mut(&mut self.checksums).push(checksum);
    }

    /// Builds a lineage from steps that were read from disk or from the network, oldest first. Returns `None` if there are no steps, or if
    /// their offsets decrease.
    pub fn from_steps(steps: &[LineageStep]) -> Option<Self> {
        let mut lineage = Lineage::without_steps();
        steps.iter().for_each(|step| lineage.add(*step));
        (!steps.is_empty() && steps.is_sorted_by_key(|step| step.from)).then_some(lineage)
    }

    /// Returns the checksum of the first `count` steps, if there are so many. It proves that two lineages share those steps.
    pub fn checksum_of(&self, count: usize) -> Option<u64> {
        Some(self.checksums.get(count.checked_sub(1)?)?.get())
    }

    /// Returns the first `count` steps, followed by the rest of `short`. Returns `None` unless `short` begins with the last of those steps.
    pub fn continued_by(&self, count: usize, short: &Lineage) -> Option<Lineage> {
        let own = self.steps.get(count.checked_sub(1)?..)?;
        if own.first() != short.steps.first() {
            return None;
        }
        let mut whole = self.clone();
        if own != &short.steps[..] {
            Arc::make_mut(&mut whole.steps).truncate(count);
            Arc::make_mut(&mut whole.checksums).truncate(count);
            short.steps().skip(1).for_each(|step| whole.add(*step));
        }
        Some(whole)
    }

    /// Returns the newest step. Bytes may be appended only under its replid, and every reply to a PSYNC names that replid.
    pub fn last(&self) -> &LineageStep {
        &self.steps[self.len() - 1]
    }

    /// Whether a master that writes under `replid` is an adopted server. Every promotion adds a replid, so no other master has the first.
    pub fn is_adopted(&self, replid: ReplId) -> bool {
        self.steps[0].replid == replid
    }

    /// Returns all steps, oldest first.
    pub fn steps(&self) -> impl ExactSizeIterator<Item = &LineageStep> + DoubleEndedIterator {
        self.steps.iter()
    }

    /// Returns the number of replids, which is at least 1.
    #[expect(clippy::len_without_is_empty, reason = "a lineage is never empty")]
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Whether this lineage has all steps of `earlier` as its first steps.
    pub fn begins_with(&self, earlier: &Lineage) -> bool {
        self.steps().take(earlier.len()).eq(earlier.steps())
    }

    /// Returns the exclusive end of the range in which `replid` is valid. That is the offset where the next replid begins, or `tail` for
    /// the newest replid. Returns `None` if `replid` is not in this lineage.
    pub fn end_of(&self, replid: &ReplId, tail: Offset) -> Option<Offset> {
        let at = self.steps().rposition(|s| s.replid == *replid)?;
        Some(self.steps.get(at + 1).map_or(tail, |next| next.from))
    }

    /// Returns the offset up to which this stream, which ends at `tail`, equals the `other` stream.
    pub fn shared_end(&self, tail: Offset, (other, other_tail): (&Lineage, Offset)) -> Offset {
        let shared = self
            .steps()
            .zip(other.steps())
            .take_while(|(own, other)| own == other);
        let end = shared.last().and_then(|(step, _)| {
            self.end_of(&step.replid, tail)
                .min(other.end_of(&step.replid, other_tail))
        });
        end.unwrap_or(Offset::ZERO)
    }

    /// Adds the replid of `step.epoch`, which must begin at the journal's tail.
    ///
    /// # Errors
    /// When it begins elsewhere, the epoch already has a replid, or the replid was used before. The lineage is then unchanged.
    pub fn push(&mut self, step: LineageStep, tail: Offset) -> Result<(), LineageError> {
        if step.from != tail {
            return Err(LineageError::NotAtTail {
                from: step.from,
                tail,
            });
        }
        if let Some(epoch) = step.epoch
            && self.steps().any(|s| s.epoch == Some(epoch))
        {
            return Err(LineageError::EpochHasOne(epoch));
        }
        if self.steps().any(|s| s.replid == step.replid) {
            return Err(LineageError::Known(step.replid));
        }
        self.add(step);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> ReplId {
        ReplId::from_random([n; 20])
    }

    fn step(n: u8, from: u64) -> LineageStep {
        LineageStep {
            replid: id(n),
            from: Offset::new(from),
            epoch: Epoch::new(u64::from(n)),
        }
    }

    #[test]
    fn a_replid_ends_where_the_next_begins() {
        let mut l = Lineage::new(id(9));
        l.push(step(1, 0), Offset::ZERO).unwrap();
        l.push(step(2, 50), Offset::new(50)).unwrap();
        let tail = Offset::new(80);
        assert_eq!(l.end_of(&id(9), tail), Some(Offset::ZERO));
        assert_eq!(l.end_of(&id(1), tail), Some(Offset::new(50)));
        assert_eq!(l.end_of(&id(2), tail), Some(tail));
        assert_eq!(l.end_of(&id(3), tail), None);
        assert_eq!(l.last().replid, id(2));
    }

    #[test]
    fn a_short_lineage_continues_only_the_steps_that_it_overlaps() {
        let of = |numbers: &[u8]| {
            Lineage::from_steps(&Vec::from_iter(numbers.iter().map(|n| step(*n, 0)))).unwrap()
        };
        let known = of(&[1, 2, 3]);
        for (count, short, whole) in [
            (3, &[3][..], Some(&[1, 2, 3][..])),
            (3, &[3, 4, 5], Some(&[1, 2, 3, 4, 5])),
            (2, &[2], Some(&[1, 2])),
            (2, &[2, 7], Some(&[1, 2, 7])),
            (3, &[1, 2, 3], None),
            (4, &[4], None),
            (0, &[1], None),
        ] {
            assert_eq!(known.continued_by(count, &of(short)), whole.map(of), "{short:?}");
        }
        assert_eq!(known.checksum_of(2), of(&[1, 2, 7]).checksum_of(2));
        assert_ne!(known.checksum_of(3), of(&[1, 7, 3]).checksum_of(3));
        assert_eq!([0, 4].map(|count| known.checksum_of(count)), [None; 2]);
    }

    #[test]
    fn one_replid_per_epoch_and_only_at_the_tail() {
        let mut l = Lineage::new(id(9));
        let early = l.push(step(1, 3), Offset::ZERO);
        assert!(matches!(early, Err(LineageError::NotAtTail { .. })));
        l.push(step(1, 0), Offset::ZERO).unwrap();
        let again = LineageStep {
            replid: id(7),
            ..step(1, 0)
        };
        assert_eq!(
            l.push(again, Offset::ZERO),
            Err(LineageError::EpochHasOne(Epoch::FIRST))
        );
        let known = LineageStep {
            replid: id(9),
            ..step(2, 0)
        };
        assert_eq!(l.push(known, Offset::ZERO), Err(LineageError::Known(id(9))));
        assert_eq!(l.len(), 2);
    }
}
