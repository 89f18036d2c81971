//! Keeps the changes of a dataset in step with its mirror in another region.

use crate::moves::Report;
use crate::{Dataset, Error, Progress};
use redoubt_shards::{Shard, SlotMap};
use redoubt_types::{RegionRole, RegionStatus};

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
