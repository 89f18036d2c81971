//! Switches and loses regions under load. `make regions` runs these tests with many more rounds.

use super::{SOON, pair, rejoin, wait_for_problems};
use redis::aio::MultiplexedConnection;
use redoubt_tests::regions::{CLIENTS, Link, Region, STALE_READS, connect_to};
use redoubt_tests::{
    Operation, Random, RegisterAction, ensure, env_number, env_seed, eventually, is_linearizable, query,
    succeeded, try_query,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CELLS: u16 = 2;
const KEYS: usize = 8;

#[derive(Default)]
struct Counters {
    /// Orders the operations, and makes each written value unique.
    clock: AtomicU64,
    /// The acknowledged writes in each region.
    acknowledged: [AtomicU64; 2],
    stops: AtomicBool,
}

/// Two clients at each cell of both regions. A write sets a register, and adds its value to the set `all`.
struct Load {
    counters: Arc<Counters>,
    clients: JoinSet<Vec<(usize, Operation)>>,
}

impl Load {
    fn start(regions: &[Region; 2], seed: u64) -> Load {
        let (counters, mut clients) = (Arc::<Counters>::default(), JoinSet::new());
        for client in 0..4 * CELLS {
            let region = usize::from(client % 2);
            let address = regions[region].address(CLIENTS + client / 4);
            clients.spawn(run_client(
                address,
                region,
                Random::new(seed, 1 + u64::from(client)),
                counters.clone(),
            ));
        }
        Load { counters, clients }
    }

    async fn wait_for_writes(&self, region: usize) {
        let count = || self.counters.acknowledged[region].load(SeqCst);
        let wanted = count() + 20;
        eventually("acknowledged writes", SOON, || async {
            ensure(count() >= wanted, "too few")
        })
        .await;
    }

    async fn stop(self) -> Vec<(usize, Operation)> {
        self.counters.stops.store(true, SeqCst);
        self.clients.join_all().await.concat()
    }
}

async fn run_client(
    address: String,
    region: usize,
    mut random: Random,
    counters: Arc<Counters>,
) -> Vec<(usize, Operation)> {
    let (mut history, tick) = (Vec::new(), || counters.clock.fetch_add(1, SeqCst) + 1);
    while !counters.stops.load(SeqCst) {
        random.pause(20, 50).await;
        let Ok(mut conn) = connect_to(&address).await else {
            continue;
        };
        // A connection begins with a read, so a mirror's refusals leave no writes with an unknown result.
        let mut writes = false;
        while !counters.stops.load(SeqCst) {
            let (key, called_at) = (random.index(KEYS), tick());
            let result = perform(&mut conn, key, writes.then_some(called_at)).await;
            let returned = result.is_ok().then(tick);
            let action = if writes {
                Some(RegisterAction::Write(called_at))
            } else {
                result.ok().map(RegisterAction::Read)
            };
            history.extend(action.map(|action| {
                (
                    key,
                    Operation {
                        action,
                        called_at,
                        returned,
                    },
                )
            }));
            if returned.is_none() {
                break;
            }
            counters.acknowledged[region].fetch_add(writes.into(), SeqCst);
            writes = random.percent(50);
            random.pause(5, 15).await;
        }
    }
    history
}

async fn perform(
    conn: &mut MultiplexedConnection,
    key: usize,
    write: Option<u64>,
) -> redis::RedisResult<u64> {
    match write {
        Some(value) => redis::pipe()
            .atomic()
            .set(key, value)
            .sadd("all", value)
            .exec_async(conn)
            .await
            .map(|()| value),
        None => try_query(conn, ("GET", key)).await.map(Option::unwrap_or_default),
    }
}

async fn start() -> Option<(Link, [Region; 2], Load, Random)> {
    let (link, mut regions) =
        pair(3, ["--compact-at-bytes 256KiB --checkpoint-every-entries 500"; 2]).await?;
    for region in &mut regions {
        (0..CELLS).for_each(|cell| region.start_cell(cell, ""));
    }
    let seed = env_seed("REGIONS_SEED");
    let load = Load::start(&regions, seed);
    load.wait_for_writes(0).await;
    Some((link, regions, load, Random::new(seed, 0)))
}

/// Checks that each acknowledged write is in the source or among the `saved` values, and that the mirror gets the same data.
async fn assert_nothing_lost(
    regions: &[Region; 2],
    source: usize,
    history: &[(usize, Operation)],
    saved: &BTreeSet<u64>,
) {
    let kept: BTreeSet<u64> = query(&mut regions[source].connect(CLIENTS).await, &["SMEMBERS", "all"]).await;
    for (_, operation) in history {
        if let (RegisterAction::Write(value), Some(_)) = (operation.action, operation.returned) {
            assert!(
                kept.contains(&value) != saved.contains(&value),
                "the write {value} is lost, or both kept and saved"
            );
        }
    }
    for cell in 0..CELLS {
        eventually("the mirror's data", SOON, || async {
            let copied = try_query(
                &mut regions[1 - source].connect(STALE_READS + cell).await,
                &["SMEMBERS", "all"],
            )
            .await;
            ensure(
                copied.is_ok_and(|copied: BTreeSet<u64>| copied == kept),
                "it differs",
            )
        })
        .await;
    }
    tokio::join!(
        wait_for_problems(&regions[0], &[]),
        wait_for_problems(&regions[1], &[])
    );
    eprintln!(
        "{} operations, {} kept writes, {} saved writes",
        history.len(),
        kept.len(),
        saved.len()
    );
}

#[tokio::test]
async fn switches_lose_nothing_while_programs_die_and_the_link_breaks() {
    let Some((link, mut regions, load, mut random)) = start().await else {
        return;
    };
    let mut source = 0;
    for round in 0..env_number("REGIONS_SWITCHES").unwrap_or(3) {
        let command = regions[source].run("mirror switch");
        let fault = async {
            random.pause(0, 900).await;
            let region = &mut regions[random.index(2)];
            match round % 3 {
                0 => link.set_cut(true),
                _ if random.percent(15) => region.kill("node").await,
                _ => region.kill(&random.pick(&region.names())).await,
            }
            random.pause(100, 1500).await;
            link.set_cut(false);
            region.start_ended();
        };
        // A fault may prevent the switch. The administrator then repeats the command.
        let (mut result, until) = (tokio::join!(command, fault).0, Instant::now() + 6 * SOON);
        while result.0 != 0 && Instant::now() < until {
            eprintln!("switch {round}: {}", result.2);
            result = regions[source].run("mirror switch").await;
        }
        succeeded(result);
        source = 1 - source;
        load.wait_for_writes(source).await;
    }
    let history = load.stop().await;
    assert_nothing_lost(&regions, source, &history, &BTreeSet::new()).await;
    for key in 0..KEYS {
        let operations = history
            .iter()
            .filter(|(of, _)| *of == key)
            .map(|(_, operation)| *operation);
        assert!(
            is_linearizable(&Vec::from_iter(operations)),
            "key {key} is not linearizable"
        );
    }
}

#[tokio::test]
async fn every_write_of_a_lost_region_is_kept_or_saved() {
    let Some((link, mut regions, load, mut random)) = start().await else {
        return;
    };
    let (mut source, mut saved) = (0, BTreeSet::new());
    // In the second round, the source is a journal that has rejoined.
    for round in 0..env_number("REGIONS_DISASTERS").unwrap_or(2) {
        link.set_cut(true);
        load.wait_for_writes(source).await;
        // Otherwise the region is only cut off, and keeps acknowledging writes.
        if round > 0 && random.percent(50) {
            regions[source].kill("").await;
        }
        succeeded(regions[1 - source].run("mirror promote --accept-loss").await);
        load.wait_for_writes(1 - source).await;
        let lost = &mut regions[source];
        link.set_cut(false);
        lost.start_ended();
        let commands = rejoin(lost, &format!("saved-{round}")).await;
        saved.extend(
            commands
                .iter()
                .filter(|it| it[0] == "SADD")
                .map(|it| it[2].parse::<u64>().unwrap()),
        );
        // The proxies and replays exit by themselves.
        let until = Instant::now() + 6 * SOON;
        while !is_warm(lost).await {
            assert!(Instant::now() < until, "{}", lost.run("status").await.1);
            tokio::time::sleep(Duration::from_millis(100)).await;
            lost.start_ended();
        }
        source = 1 - source;
    }
    assert!(!saved.is_empty());
    assert_nothing_lost(&regions, source, &load.stop().await, &saved).await;
}

/// Whether all cells of a mirror serve reads.
async fn is_warm(mirror: &Region) -> bool {
    let read = |cell| async move {
        perform(
            &mut connect_to(&mirror.address(STALE_READS + cell)).await?,
            0,
            None,
        )
        .await
    };
    futures_util::future::try_join_all((0..CELLS).map(read))
        .await
        .is_ok()
}
