//! Merges the slot records of one dataset.
//!
//! A map's records are committed, but they may come from different moments. So a map can show a slot with two owners, or with none, although
//! the dataset never had such a slot. The generations show which of two owners is the later one.

use crate::{Incoming, SlotRecord, Slots};
use redoubt_types::{ClusterId, JournalName, Offset, ParseIdError, WallTime};
use std::collections::BTreeMap;

/// Returns the journal of a dataset's shard.
///
/// # Errors
/// When the result is no valid name.
pub fn shard_name(dataset: &str, number: u32) -> Result<JournalName, ParseIdError> {
    JournalName::parse(&format!("{dataset}-{number}"))
}

/// Returns the dataset and the number in a shard's name. Only a journal with such a name can be a shard.
pub fn split_shard_name(journal: &JournalName) -> Option<(&str, u32)> {
    let (dataset, number) = journal.as_str().rsplit_once('-')?;
    (!dataset.is_empty() && !number.starts_with('0')).then_some((dataset, number.parse().ok()?))
}

/// A shard, as a node has read it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Shard {
    /// The shard's journal.
    pub journal: JournalName,
    /// That journal's cluster id.
    pub cluster: ClusterId,
    /// The record.
    pub record: SlotRecord,
    /// The journal's tail when the node read the record.
    pub tail: Offset,
}

/// The source's decision about an incoming move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The target must keep its copies, and wait.
    Undecided,
    /// The target must take the slots in this generation, once its wall clock has passed this time.
    Given(u64, WallTime),
    /// The target must delete its copies.
    Dropped,
}

/// The shards of one dataset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotMap {
    /// The shards, ordered by dataset and number.
    pub shards: Vec<Shard>,
    /// The journals that may be shards, and that the node could not read or confirm.
    pub unavailable: Vec<JournalName>,
}

impl SlotMap {
    /// Returns a shard's record.
    pub fn record(&self, journal: &JournalName) -> Option<&SlotRecord> {
        self.shards
            .iter()
            .find(|shard| shard.journal == *journal)
            .map(|shard| &shard.record)
    }

    /// Adds a shard, unless the map has the same or a later revision. Returns whether the map has changed.
    pub fn insert(&mut self, shard: Shard) -> bool {
        let key = split_shard_name(&shard.journal);
        match self
            .shards
            .binary_search_by_key(&key, |known| split_shard_name(&known.journal))
        {
            Ok(at)
                if self.shards[at].cluster == shard.cluster
                    && self.shards[at].record.revision >= shard.record.revision =>
            {
                return false;
            }
            Ok(at) => self.shards[at] = shard,
            Err(at) => self.shards.insert(at, shard),
        }
        true
    }

    /// Splits a list of all shards into the maps of their datasets.
    pub fn into_datasets(self) -> BTreeMap<String, SlotMap> {
        let dataset_of = |journal: &JournalName| split_shard_name(journal).unwrap_or_default().0.to_owned();
        let mut maps = BTreeMap::<_, SlotMap>::new();
        for shard in self.shards {
            maps.entry(dataset_of(&shard.journal)).or_default().insert(shard);
        }
        for journal in self.unavailable {
            if let Some(map) = maps.get_mut(&dataset_of(&journal)) {
                map.unavailable.push(journal);
            }
        }
        maps
    }

    /// Returns the sum of the revisions.
    pub fn revisions(&self) -> u64 {
        self.records().map(|record| record.revision).sum()
    }

    /// Returns a generation above those of all shards and moves.
    pub fn next_generation(&self) -> u64 {
        self.records()
            .map(|record| record.generation)
            .max()
            .unwrap_or(0)
            .saturating_add(2)
    }

    /// Returns the slots that `journal` may serve: those in its record that no other shard has in the same or a later generation.
    pub fn served_by(&self, journal: &JournalName) -> Slots {
        self.record(journal).map_or_else(Slots::default, |own| {
            &own.slots - &self.held_by_others(journal, own.generation)
        })
    }

    /// Returns the slots in the record of `journal` that have had a later owner.
    pub fn superseded(&self, journal: &JournalName) -> Slots {
        self.record(journal).map_or_else(Slots::default, |own| {
            &own.slots & &self.held_by_others(journal, own.generation.saturating_add(1))
        })
    }

    /// Returns the slots that two shards own in the same generation. Neither shard serves them.
    pub fn contested(&self) -> Slots {
        let owned = Vec::from_iter(self.shards.iter().map(|shard| {
            &(&shard.record.slots - &self.superseded(&shard.journal)) - &self.served_by(&shard.journal)
        }));
        owned.iter().collect()
    }

    /// Returns the slots that no shard owns or is about to take.
    pub fn unowned(&self) -> Slots {
        self.shards.iter().fold(Slots::all(), |rest, shard| {
            let rest = &rest - &(&shard.record.slots - &self.superseded(&shard.journal));
            match &shard.record.incoming {
                Some(incoming) if matches!(self.outcome(&shard.journal, incoming), Outcome::Given(..)) => {
                    &rest - &incoming.slots
                }
                _ => rest,
            }
        })
    }

    /// Returns the decision about a move to `target`. A quorum MUST have confirmed the source's record after the target accepted the move.
    /// An older record may lack the move, which would then count as dropped (S11).
    pub fn outcome(&self, target: &JournalName, incoming: &Incoming) -> Outcome {
        let source = self.record(&incoming.source);
        let outgoing = source.and_then(|source| source.outgoing.as_ref());
        let same_move =
            outgoing.filter(|it| (it.id, &it.target, &it.slots) == (incoming.id, target, &incoming.slots));
        match source.zip(same_move) {
            _ if self.unavailable.contains(&incoming.source) => Outcome::Undecided,
            Some((source, outgoing)) => outgoing.given.map_or(Outcome::Undecided, |at| {
                Outcome::Given(source.generation.saturating_add(1), at)
            }),
            None => Outcome::Dropped,
        }
    }

    /// Whether all slots of the move that `source` has given have had a later owner. The source may then delete its copies.
    pub fn is_taken(&self, source: &JournalName) -> bool {
        self.record(source).is_some_and(|own| {
            own.given_move().is_some_and(|given| {
                self.held_by_others(source, own.generation.saturating_add(1))
                    .covers(&given.slots)
            })
        })
    }

    /// Returns the slots whose keys a shard other than `journal` has, as their owner or as the source of a given move. Only shards of at
    /// least `generation_min` count.
    pub fn held_by_others(&self, journal: &JournalName, generation_min: u64) -> Slots {
        let others = self
            .shards
            .iter()
            .filter(|shard| shard.journal != *journal && shard.record.generation >= generation_min);
        others
            .flat_map(|shard| {
                [
                    Some(&shard.record.slots),
                    shard.record.given_move().map(|given| &given.slots),
                ]
            })
            .flatten()
            .collect()
    }

    fn records(&self) -> impl Iterator<Item = &SlotRecord> {
        self.shards.iter().map(|shard| &shard.record)
    }
}
