//! Checks a sharded dataset after its faults have ended.

use super::history::List;
use super::{SERVICE_BOUND, SETTLE_BOUND, bounds, copies, eventually, wait_for_local_read};
use crate::cluster::admin::DEADLINE;
use crate::cluster::{Journal, Stage};
use crate::machine::clock;
use crate::shards::{FLAGGED_LIST, ShardedDataset, UsedSlot};
use futures_util::future::join_all;
use redoubt_client::Freshness;
use redoubt_shards::{SLOT_COUNT, SlotMap, Slots, slot_of};
use std::time::Duration;

pub(super) async fn check(dataset: &ShardedDataset) {
    let (cluster, env) = (dataset.cluster, &dataset.cluster.env);
    wait_for_service(dataset).await;
    tracing::info!("every slot is served again");
    eventually(env, SETTLE_BOUND, || settled_map(dataset)).await;
    wait_for_service(dataset).await;
    wait_for_local_read(cluster).await;
    cluster.stage.send_replace(Stage::Checks);
    // The clients stop at their next tick.
    env.sleep(Duration::from_millis(100)).await;
    join_all(dataset.shards.iter().map(|shard| copies::check(cluster, shard))).await;
    // A delayed Open may still start a move. The clients have stopped, so waiting can't repair wrong data.
    eventually(env, DEADLINE, || async {
        let map = eventually(env, SETTLE_BOUND, || settled_map(dataset)).await;
        dataset
            .shards
            .iter()
            .try_for_each(|shard| check_data(dataset, shard, &map.served_by(&shard.name), false))
    })
    .await;
    bounds::check(cluster).await;
}

/// Waits until each used slot has acknowledged a new write.
async fn wait_for_service(dataset: &ShardedDataset) {
    let since = clock::now();
    let is_closed = |slot: &&UsedSlot| slot.history.lock().acknowledged_since(since).is_none();
    eventually(&dataset.cluster.env, SERVICE_BOUND, || async {
        match dataset.slots.iter().find(is_closed) {
            Some(slot) => Err(format!("the service does not come back: slot {}", slot.number)),
            None => Ok(()),
        }
    })
    .await;
}

/// Returns the map, if all moves have ended and each slot has one owner.
async fn settled_map(dataset: &ShardedDataset) -> Result<SlotMap, String> {
    let client = dataset.shards[0].client(&dataset.cluster.env);
    let map = client.slot_map(Freshness::AllConfirmed, DEADLINE).await;
    let map = map.map_err(|error| format!("the slot map can't be read: {error}"))?;
    let owned = Vec::from_iter(map.shards.iter().map(|shard| &shard.record.slots));
    let count: usize = owned.iter().map(|slots| slots.len()).sum();
    if let Some(journal) = map.unavailable.first() {
        Err(format!("the slot map can't be read: {journal} is unavailable"))
    } else if let Some(shard) = map.shards.iter().find(|shard| shard.record.is_moving()) {
        Err(format!(
            "a move does not end: {} has {:?}",
            shard.journal,
            (&shard.record.outgoing, &shard.record.incoming)
        ))
    } else if count != usize::from(SLOT_COUNT) || !map.unowned().is_empty() {
        Err(format!("a slot has two owners or none: {owned:?}"))
    } else {
        Ok(map)
    }
}

/// Checks that the shard's journal has only keys of its own slots, and that these keys agree with the clients' history.
pub(crate) fn check_data(
    dataset: &ShardedDataset,
    shard: &Journal,
    owned: &Slots,
    may_have_leftovers: bool,
) -> Result<(), String> {
    let record = shard.record.lock();
    let data = record.dataset_at(record.end())?;
    for slot in dataset.slots.iter().filter(|slot| owned.contains(slot.number)) {
        let contents = |list: List| data.list(list.0, slot.key(&list.key()).as_bytes());
        slot.history
            .lock()
            .check(contents, |_| 0)
            .map_err(|message| format!("{message}, in slot {}", slot.number))?;
        let flag = data.list(0, slot.key("flag").as_bytes()).pop();
        slot.check_flag(contents(FLAGGED_LIST).pop().as_deref(), flag.as_deref());
    }
    match data
        .keys()
        .iter()
        .find(|(_, key)| !may_have_leftovers && !owned.contains(slot_of(key)))
    {
        Some((_, key)) => Err(format!("a key is not on its owner: {} has {key:?}", shard.name)),
        None => Ok(()),
    }
}
