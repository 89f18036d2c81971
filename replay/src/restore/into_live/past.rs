//! Names the journals, points and slots from which a restore takes its keys.

use super::options::{MARKER_KEY, is_marker};
use super::rdb_file::RdbFile;
use super::session::LiveRestore;
use crate::client_mode::filter::Filter;
use crate::config::{REBUILD_CONFIRM_DEADLINE, ScratchConfig};
use crate::restore::dataset::{RestoreError, make_dataset_at};
use crate::restore::point::{MomentError, RestorePoint, resolve};
use crate::restore::sharded::DatasetMoment;
use crate::scratch::{LoadedRdb, ScratchError};
use crate::source::Moment;
use redoubt_client::{Client, ClientError, WriterError};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_shards::{SlotRecord, Slots, slot_of};
use redoubt_types::Offset;
use std::path::Path;

/// A moment of one journal, or of a sharded dataset.
pub struct Past {
    pub(super) parts: Vec<Part>,
}

/// The keys of some slots, at one point of a journal.
pub(super) struct Part {
    pub(super) client: Client,
    pub(super) point: RestorePoint,
    pub(super) slots: Slots,
}

impl Past {
    /// Finds `moment` in one journal. Of a shard, it includes the outdated copies of other shards' keys.
    ///
    /// # Errors
    /// When the journal has no such moment, or can't be read.
    pub fn of_journal<'a>(
        env: &'a Env,
        client: &'a Client,
        moment: Moment,
    ) -> BoxFuture<'a, Result<Self, MomentError>> {
        Box::pin(async move {
            let point = resolve(env, client, moment).await?;
            let part = Part {
                client: client.clone(),
                point,
                slots: Slots::all(),
            };
            Ok(Past { parts: vec![part] })
        })
    }

    /// Takes each slot from its owner at `moment`.
    pub fn of_dataset(moment: &DatasetMoment) -> Self {
        let parts = moment.points().map(|(client, slots, point)| Part {
            client: client.clone(),
            point: point.clone(),
            slots: slots.clone(),
        });
        Past {
            parts: parts.collect(),
        }
    }

    /// Builds the dataset, and says why it looks like a deployment whose own restore was never finished. Returns `None` if it does not.
    ///
    /// # Errors
    /// When a dataset can't be built.
    pub fn why_incomplete<'a>(
        &'a self,
        env: &'a Env,
        scratch: &'a ScratchConfig,
        progress: &'a (dyn Fn(String) + Send + Sync),
    ) -> BoxFuture<'a, Result<Option<&'static str>, RestoreError>> {
        Box::pin(async move {
            let mut has_keys = false;
            for part in &self.parts {
                let may_have_marker = part.slots.contains(slot_of(MARKER_KEY));
                if has_keys && !may_have_marker {
                    continue;
                }
                let dataset =
                    make_dataset_at(env, &part.client, part.point.clone(), scratch, progress).await?;
                has_keys |= dataset.report.keys > 0;
                if may_have_marker
                    && has_marker(
                        env,
                        scratch,
                        &dataset.server.rdb(),
                        dataset.content.unparsed.is_none(),
                    )
                    .await?
                {
                    return Ok(Some(
                        "holds the key redoubt:restoring, so a restore into it was not finished",
                    ));
                }
            }
            Ok((!has_keys).then_some("holds no keys"))
        })
    }

    /// Returns the text by which a later run recognizes this run's work.
    pub(super) fn name(&self, filter: &Filter) -> String {
        let parts = self.parts.iter().map(|part| {
            let cluster = part.client.cluster().map(|cluster| cluster.to_string());
            format!(
                "cluster={} offset={} ",
                cluster.unwrap_or_default(),
                part.point.position.at
            )
        });
        format!("{}filter={filter}", String::from_iter(parts))
    }
}

async fn has_marker(
    env: &Env,
    scratch: &ScratchConfig,
    rdb: &Path,
    is_parsed: bool,
) -> Result<bool, RestoreError> {
    if is_parsed {
        return Ok(!RdbFile::open(env, rdb)?.names(is_marker).await?.is_empty());
    }
    let mut server = LoadedRdb::open(env, scratch, rdb).await?;
    let found = server.call_each("EXISTS", &[MARKER_KEY.into()]).await;
    Ok(found.map_err(ScratchError::from)?[0].as_int() == Some(1))
}

impl LiveRestore {
    /// Whether the target is a sharded dataset or a Redis Cluster.
    pub fn is_sharded(&self) -> bool {
        self.router.is_cluster
    }

    /// Leaves out the slots that a shard did not own at its moment (S16). In a sharded target, their keys would overwrite other shards'.
    ///
    /// # Errors
    /// When the shard can't be read, or no longer knows which slots it owned.
    pub fn keep_owned_slots<'a>(&'a mut self, past: &'a mut Past) -> BoxFuture<'a, Result<(), RestoreError>> {
        Box::pin(async move {
            for part in &mut past.parts {
                if let Some(owned) = self.owned_slots(&part.client, part.point.position.at).await? {
                    part.slots = owned;
                }
            }
            Ok(())
        })
    }

    /// Returns the slots that a shard owned at offset `at`, or `None` if the journal is no shard.
    pub(super) async fn owned_slots(
        &mut self,
        client: &Client,
        at: Offset,
    ) -> Result<Option<Slots>, RestoreError> {
        let shard = client.shard(REBUILD_CONFIRM_DEADLINE).await;
        let shard = shard.map_err(|error| match error {
            WriterError::Refused { reason, message, .. } => ClientError::Refused { reason, message },
            WriterError::Unavailable(why) => ClientError::Unavailable(why),
            error => ClientError::Unavailable(error.to_string()),
        });
        match shard.map_err(MomentError::from)? {
            Some(shard) if at < shard.record.transfers_from => {
                let why = format!(
                    "shard {} no longer knows which slots it owned before offset {}. To see its keys of that time, restore that moment \
                     into a plain server or with --rdb",
                    shard.journal, shard.record.transfers_from
                );
                Err(self.router.unfit(why).into())
            }
            shard => Ok(shard.map(|shard| whole_slots(&shard.record, at))),
        }
    }
}

/// The slots of a transfer exactly at `at` are included, because the shard has all their keys there.
fn whole_slots(record: &SlotRecord, at: Offset) -> Slots {
    let changing = record.transfers.iter().filter(|transfer| transfer.offset == at);
    changing.fold(record.slots_at(at), |slots, transfer| &slots | &transfer.slots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_shards::Transfer;

    #[test]
    fn a_shard_has_a_slot_from_its_take_to_its_give() {
        let transfer = |offset, slot: u16| Transfer {
            offset: Offset::new(offset),
            slots: Slots::from_iter([slot]),
            generation_before: 1,
        };
        // The shard begins with slot 1, takes slot 5 at offset 10, and gives slot 1 away at offset 20.
        let record = SlotRecord {
            slots: Slots::from_iter([5_u16]),
            transfers: vec![transfer(10, 5), transfer(20, 1)],
            ..Default::default()
        };
        let owned = [9, 10, 20, 21].map(|at| whole_slots(&record, Offset::new(at)).to_string());
        assert_eq!(owned, ["1", "1,5", "1,5", "5"]);
    }
}
