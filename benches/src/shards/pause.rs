//! Measures how long a move pauses its slots, as a client sees it.

use super::{KEYS, ShardsArgs, System, VALUE_BYTES};
use crate::load::{key_name, ms};
use crate::targets::goals::Goals;
use crate::targets::markdown;
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use redoubt_shards::Slots;
use redoubt_tests::Random;
use redoubt_tests::sharded::{ClusterClient, Sharded, key_in_slot};
use std::cell::Cell;
use std::time::{Duration, Instant};

const PAUSE_MS_MAX: f64 = 200.0;
/// The default of `redoubt shards rebalance`.
const BATCH_SLOTS: u16 = 128;
/// The number of batches that move to shard 2, before they move back.
const BATCHES: usize = 32;
const CLIENTS: u32 = 50;

pub(super) async fn run(args: &ShardsArgs, goals: &mut Goals) -> Result<(), String> {
    let dataset = &System::with_shards(2, "").await.dataset;
    let (is_done, began) = (Cell::new(false), Instant::now());
    let interval = Duration::from_secs(CLIENTS.into()) / args.rate;
    let load = join_all((0..CLIENTS).map(|number| write(dataset.client(), number, interval, &is_done)));
    let moves = async {
        let times = measure_moves(dataset, args.moves.get()).await;
        is_done.set(true);
        times
    };
    let (times, writes) = tokio::join!(moves, load);
    let (times, mut table) = (times?, markdown("per move, ms | median | p99 | longest"));
    let labels = [
        "slowest SET in a moving slot",
        "slowest SET in another slot of the source",
        "the whole move",
    ];
    for (label, times) in labels.into_iter().zip(&times) {
        let [median, p99, longest] = [0.5, 0.99, 1.0].map(|quantile| format!("{:.0}", ms(times, quantile)));
        table.add_row([label, &median, &p99, &longest]);
    }
    let rate = writes.iter().sum::<f64>() / began.elapsed().as_secs_f64();
    println!(
        "{} moves of {BATCH_SLOTS} slots, under {rate:.0} SETs a second:\n\n{table}\n",
        args.moves
    );
    goals
        .main
        .at_most("a move's pause at p99, ms", ms(&times[0], 0.99), PAUSE_MS_MAX);
    Ok(())
}

/// Returns the times for the rows of the table.
async fn measure_moves(dataset: &Sharded, moves: usize) -> Result<[Histogram<u64>; 3], String> {
    let mut times = [(); 3].map(|()| Histogram::new(3).expect("a valid number of digits"));
    let (mut moving_client, mut other_client) = (dataset.client(), dataset.client());
    for index in 0..moves {
        let (source, target, other_slot) = [(1, 2, 8191), (2, 1, 8192)][index / BATCHES % 2];
        let first = (index % BATCHES) as u16 * BATCH_SLOTS;
        let (is_moved, slots) = (Cell::new(false), Slots::from_iter(first..first + BATCH_SLOTS));
        let keys = [first, other_slot].map(|slot| key_in_slot(slot, "probe"));
        let whole_move = async {
            let began = Instant::now();
            let outcome = dataset
                .wait_for_move(dataset.open_move(source, target, slots).await)
                .await;
            is_moved.set(true);
            outcome.map(|()| began.elapsed())
        };
        let (moving, other, whole) = tokio::join!(
            slowest_write(&mut moving_client, &keys[0], &is_moved),
            slowest_write(&mut other_client, &keys[1], &is_moved),
            whole_move
        );
        let whole = whole.map_err(|dropped| format!("a move was dropped: {}", dropped.why))?;
        for (times, time) in times.iter_mut().zip([moving, other, whole]) {
            *times += time.as_nanos() as u64;
        }
    }
    Ok(times)
}

/// Writes `key` without a break. A write's time includes its redirection.
async fn slowest_write(client: &mut ClusterClient, key: &str, is_done: &Cell<bool>) -> Duration {
    let mut slowest = Duration::ZERO;
    while !is_done.get() {
        let began = Instant::now();
        client.exec(("SET", key, &[b'x'; VALUE_BYTES])).await;
        slowest = slowest.max(began.elapsed());
    }
    slowest
}

/// Writes random keys of all slots, and returns the number of writes.
async fn write(mut client: ClusterClient, number: u32, interval: Duration, is_done: &Cell<bool>) -> f64 {
    client.load_slots().await;
    let (mut random, mut writes) = (Random::new(0, u64::from(number) << 32), 0.0);
    let mut ticks = tokio::time::interval_at((Instant::now() + interval * number / CLIENTS).into(), interval);
    while !is_done.get() {
        ticks.tick().await;
        client
            .exec(("SET", key_name(random.below(KEYS)), &[b'x'; VALUE_BYTES]))
            .await;
        writes += 1.0;
    }
    writes
}
