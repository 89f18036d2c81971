//! Names the journals, points and slots from which a restore takes its keys.

use crate::client_mode::filter::Filter;
use crate::config::REBUILD_CONFIRM_DEADLINE;
use crate::restore::point::{MomentError, RestorePoint, resolve};
use crate::restore::sharded::DatasetMoment;
use crate::source::Moment;
use redoubt_client::{Client, ClientError, WriterError};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_shards::{SlotRecord, Slots};
use redoubt_types::Offset;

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
    /// Finds `moment` in one journal. Of a shard, it includes only the slots that the shard owned then (S16).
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
            let slots = owned_slots(client, point.position.at).await?;
            let part = Part {
                client: client.clone(),
                point,
                slots: slots.unwrap_or_else(Slots::all),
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

/// Returns the slots that a shard owned at offset `at`, or `None` if the journal is no shard.
pub(super) async fn owned_slots(client: &Client, at: Offset) -> Result<Option<Slots>, MomentError> {
    let shard = client.shard(REBUILD_CONFIRM_DEADLINE).await;
    let shard = shard.map_err(|error| match error {
        WriterError::Refused { reason, message, .. } => ClientError::Refused { reason, message },
        WriterError::Unavailable(why) => ClientError::Unavailable(why),
        error => ClientError::Unavailable(error.to_string()),
    })?;
    match shard {
        Some(shard) if at < shard.record.transfers_from => Err(MomentError::TooOld {
            oldest: shard.record.transfers_from,
        }),
        shard => Ok(shard.map(|shard| slots_at(&shard.record, at))),
    }
}

/// Undoes the transfers after `at`. The slots of a transfer exactly at `at` are included, because the shard has all their keys there.
fn slots_at(record: &SlotRecord, at: Offset) -> Slots {
    let (mut slots, mut changing) = (record.slots.clone(), Slots::default());
    for transfer in record
        .transfers
        .iter()
        .rev()
        .filter(|transfer| transfer.offset >= at)
    {
        if transfer.offset == at {
            changing = &changing | &transfer.slots;
        }
        slots = &slots ^ &transfer.slots;
    }
    &slots | &changing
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
        let mut record = SlotRecord::default();
        record.slots = Slots::from_iter([5_u16]);
        record.transfers = vec![transfer(10, 5), transfer(20, 1)];
        let owned = [9, 10, 20, 21].map(|at| slots_at(&record, Offset::new(at)).to_string());
        assert_eq!(owned, ["1", "1,5", "1,5", "5"]);
    }
}
