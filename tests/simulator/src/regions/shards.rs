//! Runs a sharded dataset in both regions, moves its slots, and checks each slot's owner.

use super::check::join_histories;
use super::{CLOSES_SLOTS, HALF_MOVES, MOVES, may_trim};
use crate::check::history::Token;
use crate::check::shards::check_data;
use crate::check::{SETTLE_BOUND, eventually, in_time};
use crate::cluster::admin::{DEADLINE, client_of, repeat};
use crate::cluster::{Cluster, Stage, addresses};
use crate::machine::{self, clock, random};
use crate::shards::{DATASET, ShardedDataset};
use crate::simulation::fail;
use redoubt_dataset::{Dataset, Error, Move};
use redoubt_shards::{SlotMap, Slots};
use redoubt_types::JournalName;
use redoubt_types::RegionRole::{Mirror, Source};
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(200);

pub(super) fn start(cluster: &'static Cluster) {
    for region in [0, 1] {
        let shards = cluster.regions.of(region).map(|number| cluster.journal(number));
        let dataset = ShardedDataset::start(cluster, shards.collect());
        cluster.regions.datasets.lock().push(dataset);
        cluster.spawn(move_slots(dataset, region));
        cluster.spawn(watch_owners(cluster, region));
    }
}

fn admin(cluster: &Cluster, region: usize) -> Dataset {
    let nodes = addresses(cluster.journal(region).members);
    let nodes = client_of(&cluster.env, nodes, &JournalName::default());
    Dataset::new(&cluster.env, &nodes, DATASET).with_patience(DEADLINE)
}

/// Moves the clients' slots as `redoubt shards move` does, in every region that takes writes.
async fn move_slots(dataset: &ShardedDataset, region: usize) {
    let (cluster, mut random) = (dataset.cluster, random::sequence(("moves", region)));
    let (admin, _moving) = (admin(cluster, region), cluster.regions.movers.read().await);
    while *cluster.stage.borrow() == Stage::Faults {
        let (slot, target) = (
            dataset.slots[random.below(dataset.slots.len())].number,
            &random.pick(&dataset.shards).name,
        );
        if cluster.regions.roles(region).contains(&Source)
            && let Ok(map) = admin.map().await
            && let Some(owner) = map
                .shards
                .iter()
                .find(|it| it.journal != *target && it.record.slots.contains(slot))
        {
            let (source, target, slots) = (owner.journal.clone(), target.clone(), Slots::from_iter([slot]));
            let planned = Move {
                source,
                target,
                slots,
            };
            let result = admin.run_batch(&planned, 1, &drop).await;
            tracing::info!("region {region} has tried {planned:?}: {result:?}");
            match result {
                Ok(_) => {
                    machine::count(MOVES);
                    cluster.regions.moved.notify_waiters();
                }
                Err(Error::Refused(why)) if why.contains("leftover") => {
                    drop(admin.discard(&planned.target, &planned.slots).await)
                }
                Err(_) => {}
            }
        }
        cluster.env.sleep(random.millis(32..=511)).await;
    }
}

/// Checks that a promotion would leave each slot with one owner (R9).
async fn watch_owners(cluster: &Cluster, region: usize) {
    let (admin, regions) = (admin(cluster, region), &cluster.regions);
    let is_mirror = || regions.roles(region).iter().all(|role| *role == Mirror);
    while *cluster.stage.borrow() == Stage::Faults {
        let began = clock::now();
        if is_mirror()
            && let Ok(map) = admin.snapshot().await
            && regions.agree_since(began)
        {
            check_owners(cluster, region, &map, began);
        }
        cluster.env.sleep(CHECK_EVERY).await;
    }
}

/// A slot may lack an owner only if a mirror has begun at a base, and the region has not caught up since. `map` was requested at `began`.
fn check_owners(cluster: &Cluster, region: usize, map: &SlotMap, began: Duration) {
    let (regions, contested) = (&cluster.regions, map.contested());
    if !contested.is_empty() {
        fail(&format!("a slot has two owners: {contested} in region {region}"));
    }
    let unowned = &map.unowned() - &regions.closed.get();
    if !unowned.is_empty()
        && !may_trim(cluster)
        && regions.whole_since.get().is_some_and(|since| since < began)
    {
        fail(&format!("a slot has no owner: {unowned} in region {region}"));
    }
}

/// Takes the last steps of `redoubt mirror promote --dataset`. The slots that it names as closed stay closed.
pub(super) async fn finish_promotion(cluster: &Cluster, region: usize, began: Duration) {
    let (env, admin) = (&cluster.env, admin(cluster, region));
    let map = repeat(env, "read the slots", || admin.snapshot()).await;
    tracing::info!("region {region} is promoted with {map:?}");
    check_owners(cluster, region, &map, began);
    cluster.regions.closed.set(map.unowned());
    if !map.unowned().is_empty() {
        machine::count(CLOSES_SLOTS);
    }
    if map
        .shards
        .iter()
        .any(|it| !map.superseded(&it.journal).is_empty())
    {
        machine::count(HALF_MOVES);
    }
    repeat(env, "finish the promotion", || admin.finish_loading()).await;
}

/// Waits for the last move, and deletes the leftovers of a promotion.
pub(super) async fn settle(cluster: &Cluster, source: usize) -> SlotMap {
    let (admin, regions) = (admin(cluster, source), &cluster.regions);
    let _no_mover = in_time(&cluster.env, "a move does not end", regions.movers.write()).await;
    let settle = async || {
        let map = admin.snapshot().await?;
        if map.unowned() != regions.closed.get()
            || !map.contested().is_empty()
            || map.shards.iter().any(|it| it.record.is_moving())
        {
            return Err(Error::Unavailable(format!("{map:?}")));
        }
        for shard in &map.shards {
            if map.unowned().is_empty() && !regions.agree_since(Duration::ZERO) {
                admin
                    .discard(
                        &shard.journal,
                        &admin.leftovers(&shard.journal).await?.leftover_slots,
                    )
                    .await?;
            }
        }
        Ok(map)
    };
    eventually(&cluster.env, SETTLE_BOUND, || async {
        settle()
            .await
            .map_err(|why| format!("the slots do not settle: {why}"))
    })
    .await
}

/// Checks that each slot's owner has all its keys in both regions. `kept` has each shard's final dataset.
pub(super) async fn check_keys(cluster: &Cluster, map: &SlotMap, kept: &[redoubt_server_model::Dataset]) {
    let datasets = cluster.regions.datasets.get();
    let owned = map
        .shards
        .iter()
        .zip(kept)
        .flat_map(|(shard, data)| Token::listed_in(data, map.served_by(&shard.journal)));
    let owned = BTreeSet::from_iter(owned);
    for (one, other) in datasets[0].slots.iter().zip(&datasets[1].slots) {
        join_histories(cluster, [&one.history, &other.history], &owned);
    }
    for (region, dataset) in datasets.into_iter().enumerate() {
        let admin = admin(cluster, region);
        eventually(&cluster.env, SETTLE_BOUND, || async {
            let own = admin
                .map()
                .await
                .map_err(|why| format!("the slot map can't be read: {why}"))?;
            for shard in &dataset.shards {
                let slots = map.served_by(&shard.name);
                if own.served_by(&shard.name) != slots {
                    return Err(format!("a mirror has other slots than its source: {own:?}"));
                }
                check_data(dataset, shard, &slots, !map.unowned().is_empty())?;
            }
            Ok(())
        })
        .await;
    }
}
