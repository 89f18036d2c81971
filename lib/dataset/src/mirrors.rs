//! Keeps the changes of a dataset in step with its mirror in another region.

use crate::moves::Report;
use crate::{Dataset, Error, Progress};
use redoubt_shards::{Question, Shard, SlotMap, Slots};
use redoubt_types::{JournalName, RegionRole, RegionStatus};
use std::collections::BTreeMap;

impl Dataset {
    /// Whether the source of any shard of `map` is in another region. A retired shard does not count.
    ///
    /// # Errors
    /// When a shard's journal has no quorum.
    pub async fn is_mirror(&self, map: &SlotMap) -> Result<bool, Error> {
        for shard in &map.shards {
            if !shard.record.is_retired && !self.is_source(shard).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until the mirrors of these shards have their records, if any of them has a mirror. A mirror can follow only one move at a time.
    pub(crate) async fn wait_for_mirrors(&self, shards: &[&Shard], report: Report<'_>) -> Result<(), Error> {
        let (name, since) = (&self.name, self.env.now());
        loop {
            let (mut is_paired, mut obstacle) = (false, None);
            for shard in shards {
                let (journal, RegionStatus { own, remote, .. }) = (&shard.journal, self.region(shard).await?);
                is_paired |= own.partner.is_some();
                if own.role != RegionRole::Source {
                    return Err(self.mirror_refusal());
                } else if own.partner.is_none() {
                    obstacle = Some(format!(
                        "{journal} has no mirror yet: run `redoubt mirror add --dataset {name}`"
                    ));
                } else if remote.is_none_or(|mirror| mirror.copied_slots < shard.record.revision) {
                    obstacle = Some(format!(
                        "the mirror of {journal} has not caught up: see `redoubt health`"
                    ));
                }
            }
            let Some(why) = obstacle.filter(|_| is_paired) else {
                return Ok(());
            };
            if self.env.now().since(since) > RegionStatus::SILENCE_MAX {
                report(Progress::Waiting(why.clone()));
            }
            self.pause(since, why).await?;
        }
    }

    /// Refuses an assignment that would hide the keys of a shard that was promoted before it knew its slots. Such a shard has the generation 0.
    pub(crate) async fn check_copied_keys(
        &self,
        map: &SlotMap,
        slots: &Slots,
        to: &JournalName,
    ) -> Result<(), Error> {
        if map
            .shards
            .iter()
            .all(|it| it.record.generation > 0 || it.journal == *to)
        {
            return Ok(());
        }
        let mut keys = BTreeMap::new();
        for shard in map
            .shards
            .iter()
            .filter(|it| it.record.generation == 0 || it.journal == *to)
        {
            let answer = self
                .client(shard)
                .ask_master(&Question::ListLeftovers, self.patience)
                .await?;
            keys.insert(&shard.journal, &answer.leftover_slots & slots);
        }
        if keys
            .get(to)
            .is_some_and(|own| keys.values().all(|other| own.covers(other)))
        {
            return Ok(());
        }
        let command = |(journal, slots)| {
            format!(
                "\n  redoubt shards assign {} --slots {slots} --to {journal}",
                self.name
            )
        };
        let split = split_by_keys(slots, &keys);
        let shared = split.values().fold(slots.clone(), |rest, given| &rest - given);
        let mut commands = String::from_iter(split.into_iter().map(command));
        if !shared.is_empty() {
            commands += &format!(
                "\nA move has put keys of the slots {shared} into two shards. Give them to the move's source. The other keys become leftovers"
            );
        }
        Err(Error::Refused(format!(
            "other shards have keys in these slots, which {to} would not serve. Give each shard its own slots:{commands}"
        )))
    }

    pub(crate) fn mirror_refusal(&self) -> Error {
        Error::Refused(format!(
            "dataset {} is a mirror: change its shards with the source's --endpoints",
            self.name
        ))
    }

    pub(crate) async fn is_source(&self, shard: &Shard) -> Result<bool, Error> {
        Ok(self.region(shard).await?.own.role == RegionRole::Source)
    }

    async fn region(&self, shard: &Shard) -> Result<RegionStatus, Error> {
        let (_, region) = self.client(shard).describe_with_region(self.patience).await?;
        Ok(region.unwrap_or_default())
    }
}

/// Gives each slot to the only shard that has `keys` in it. A slot without keys goes with its neighbour, so that the ranges are few.
fn split_by_keys<N: Copy + Ord>(slots: &Slots, keys: &BTreeMap<N, Slots>) -> BTreeMap<N, Slots> {
    let holders = |slot| {
        let holding = keys.iter().filter(|(_, held)| held.contains(slot));
        Vec::from_iter(holding.map(|(name, _)| *name))
    };
    let mut owner = slots.iter().flat_map(holders).next();
    let mut split = BTreeMap::<N, Vec<u16>>::new();
    for slot in slots.iter() {
        match holders(slot)[..] {
            [] => {}
            [only] => owner = Some(only),
            _ => continue,
        }
        if let Some(owner) = owner {
            split.entry(owner).or_default().push(slot);
        }
    }
    split
        .into_iter()
        .map(|(name, slots)| (name, Slots::from_iter(slots)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_goes_to_its_keys_unless_two_shards_have_some() {
        let shards = |texts: [&str; 2]| BTreeMap::from_iter((1..).zip(texts.map(|it| it.parse().unwrap())));
        let split = split_by_keys(&(0..100).collect(), &shards(["50,60,70", "5,9,70,90"]));
        assert_eq!(split, shards(["50-69,71-89", "0-49,90-99"]));
    }
}
