//! Moves a large sorted set that a client keeps writing, beside a stock cluster's `MIGRATE`.

use super::System;
use crate::targets::goals::Goals;
use crate::targets::markdown;
use redoubt_tests::sharded::{CellOptions, ClusterClient, StockCluster};
use redoubt_tests::{connect, exec, query, succeeded, words_of};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The key is in slot 3300, which is in the middle of the batch.
const KEY: &str = "b";
const BATCH: &str = "3236-3363";
const WRITE_EVERY: Duration = Duration::from_millis(100);
const COPIES_MAX: f64 = 3.0;
const TIME_RATIO_MAX: f64 = 5.0;

pub(super) async fn run(members: u64, goals: &mut Goals) -> Result<(), String> {
    let mut table = markdown("a large key | copies | whole move, s | slowest ZADD, s");
    let stock = StockCluster::start(2, 0, &CellOptions::default()).await;
    let migrate = async {
        let (mut source, mut target) = (connect(stock.ports[0]).await, connect(stock.ports[1]).await);
        exec(
            &mut target,
            ("CLUSTER", "SETSLOT", 3300, "IMPORTING", &stock.ids[0]),
        )
        .await;
        exec(
            &mut source,
            ("CLUSTER", "SETSLOT", 3300, "MIGRATING", &stock.ids[1]),
        )
        .await;
        exec(
            &mut source,
            ("MIGRATE", "127.0.0.1", stock.ports[1], KEY, 0, 600_000),
        )
        .await;
    };
    let stock_times = measure(stock.client(), members, migrate).await?;
    drop(stock);

    let dataset = &System::with_shards(2, "").await.dataset;
    let command = format!("shards move data --slots {BATCH} --to data-2 --yes");
    let move_batch = async { print!("{}", succeeded(dataset.admin(&words_of(&command)).await)) };
    let mut target = connect(dataset.cells[1].server_port).await;
    let times = measure(dataset.client(), members, move_batch).await?;
    let slow_commands: redis::Value = query(&mut target, ("SLOWLOG", "GET", -1)).await;
    let is_copy = |entry: &&redis::Value| {
        let words = entry
            .as_sequence()
            .and_then(|fields| fields.get(3)?.as_sequence());
        words.is_some_and(|words| {
            words.starts_with(&["RESTORE", KEY].map(|word| redis::Value::BulkString(word.into())))
        })
    };
    let copies = slow_commands
        .as_sequence()
        .unwrap_or_default()
        .iter()
        .filter(is_copy)
        .count();
    if copies == 0 {
        return Err(
            "the slow log counts the copies, but the key is too small for it: raise --members".to_owned(),
        );
    }
    for (label, copies, times) in [
        ("stock MIGRATE", 1, stock_times),
        ("redoubt shards move", copies, times),
    ] {
        let [whole, slowest] = times.map(|time| format!("{:.2}", time.as_secs_f64()));
        table.add_row([label, &copies.to_string(), &whole, &slowest]);
    }
    println!("\nA sorted set with {members} members, under ten ZADDs a second:\n\n{table}\n");
    goals
        .main
        .at_most("copies of a large key", copies as f64, COPIES_MAX);
    let ratio = times[0].div_duration_f64(stock_times[0]);
    goals
        .main
        .at_most("its move's time, over a stock MIGRATE", ratio, TIME_RATIO_MAX);
    Ok(())
}

/// Fills the key, and writes it during `step`. Returns the time of that step, and of the slowest write.
async fn measure(
    mut client: ClusterClient,
    members: u64,
    step: impl Future,
) -> Result<[Duration; 2], String> {
    for first in (0..members).step_by(10_000) {
        let pairs = Vec::from_iter(
            (first..members.min(first + 10_000)).map(|score| (score, format!("member:{score}"))),
        );
        client.exec(("ZADD", KEY, pairs)).await;
    }
    let (is_done, mut expected, mut slowest) = (Cell::new(false), members, Duration::ZERO);
    let write = async {
        let mut ticks = tokio::time::interval(WRITE_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !is_done.get() {
            ticks.tick().await;
            let began = Instant::now();
            // A very large key pauses its slot for so long that a write fails.
            while client.try_query::<()>(("ZADD", KEY, 0, expected)).await.is_err() {
                ticks.tick().await;
            }
            (expected, slowest) = (expected + 1, slowest.max(began.elapsed()));
        }
    };
    let timed = async {
        let began = Instant::now();
        step.await;
        is_done.set(true);
        began.elapsed()
    };
    let ((), whole) = tokio::join!(write, timed);
    match client.query::<u64>(("ZCARD", KEY)).await {
        found if found == expected => Ok([whole, slowest]),
        found => Err(format!("the large key has {found} members instead of {expected}")),
    }
}
