//! Compares eight shards on nodes with one thread and on nodes with four, and estimates the rate of sixteen shards.
//!
//! A few shared cores can't show the rate that the threads allow. So this part measures CPU time: a thread that needs 2 µs per SET is full
//! at 500,000 SETs a second. An append costs a node nearly the same whatever its size, so larger batches lower the time per SET too. The
//! table therefore also gives the SETs per append, and the busiest thread's time per append.
//!
//! The estimate is for clients without pipelines, and the cells are measured under those. But on a few cores such clients cause so few
//! appends that heartbeats and renewals are most of the nodes' work. So the nodes are measured under pipelines. A node sees only the
//! appends, which have about the same size under both loads.

use super::rounds::{Comparison, Round};
use super::{ShardsArgs, System, VALUE_BYTES};
use crate::load::{Load, Test, Timing};
use crate::nodes::NO_COMPACTIONS;
use crate::targets::goals::Goals;
use crate::targets::{markdown, median_of};
use crate::threads::sum;
use std::time::Duration;

pub(super) const ROUNDS: usize = 7;
const SHARDS: usize = 8;
/// The `--threads` of the two sets of nodes. Beside four such threads, the main thread runs the port and the heartbeats.
const THREADS: [u32; 2] = [1, 4];
/// With thousands of clients a SET takes up to half a second, and a round must span many of those.
const ROUND: Timing = Timing {
    warm_up: Duration::from_secs(1),
    measured: Duration::from_secs(4),
};
/// The goal for the busiest node thread's time per SET, as a share of that time with one thread.
const BUSIEST_SHARE_MAX: f64 = 1.0 / 3.0;
/// The load of each shard while the nodes are measured.
const NODES_LOAD: Load = Load {
    pipeline: 16,
    ..Load::new(Test::Set, 12, VALUE_BYTES)
};
const CELL_ROUNDS: usize = 3;
const ESTIMATED_SHARDS: f64 = 16.0;

pub(super) async fn run(args: &ShardsArgs, rounds: usize, goals: &mut Goals) -> Result<(), String> {
    let [one, four] = THREADS.map(|threads| start(threads, args.standbys));
    let (one, four) = tokio::join!(one, four);
    let comparison = Comparison::measure([&one, &four], NODES_LOAD, ROUND, rounds).await?;
    let standbys = if args.standbys { " with standbys" } else { "" };
    println!(
        "{SHARDS} shards{standbys} on three nodes, each under {}:\n",
        NODES_LOAD.name()
    );
    print_times(&comparison, goals);

    let (load, mut cell_rounds) = (Load::new(Test::Set, args.clients.get(), VALUE_BYTES), Vec::new());
    for _ in 0..CELL_ROUNDS {
        cell_rounds.push(Round::measure(&four, load, ROUND).await?);
    }
    let cell_us = median_of(cell_rounds.iter().map(|round| round.cell_us));
    let sets = median_of(cell_rounds.iter().map(|round| round.sets_per_append));
    println!(
        "Under {}, a cell's busiest thread needs {cell_us:.2} µs per SET, and an append has {sets:.1} SETs.\n",
        load.name()
    );
    print_estimates(&comparison, cell_us, goals);
    Ok(())
}

async fn start(threads: u32, has_standbys: bool) -> System {
    let mut system = System::with_shards(SHARDS, &format!("{NO_COMPACTIONS} --threads {threads}")).await;
    if has_standbys {
        system.add_standbys().await;
    }
    system
}

/// Returns the µs per SET of the busiest node thread among those whose name `selects` accepts.
fn busiest_us(round: &Round, selects: impl Fn(&str) -> bool) -> f64 {
    let mut threads = round.threads.iter();
    let busiest = threads.find(|t| t.process == "node" && selects(&t.thread));
    busiest.map_or(0.0, |thread| thread.cpu_us)
}

/// Whether the thread of this name runs journals.
fn is_runtime(thread: &str) -> bool {
    thread == "main" || thread.starts_with("journal-")
}

fn print_times(comparison: &Comparison, goals: &mut Goals) {
    let mut table = markdown("nodes' threads | 1 | 4 | median ratio");
    let [one, four] = comparison.0.each_ref().map(|rounds| {
        let last = rounds.last();
        last.map_or(String::new(), |round| format!("{:?}", round.leaders))
    });
    table.add_row(["shards that each node leads", one.as_str(), four.as_str()]);
    let mut add = |label: &str, decimals: usize, figure: fn(&Round) -> f64| {
        let [one, four, ratio] = comparison.medians(figure);
        let [one, four] = [one, four].map(|median| format!("{median:.decimals$}"));
        table.add_row([label.to_owned(), one, four, format!("{ratio:.2}")]);
        ratio
    };
    add("SETs a second", 0, |round| round.per_second);
    add("SETs per append", 1, |round| round.sets_per_append);
    let share = add("busiest node thread, µs per SET", 2, |round| {
        busiest_us(round, |_| true)
    });
    add("the same, µs per append", 1, |round| {
        busiest_us(round, |_| true) * round.sets_per_append
    });
    add("busiest runtime thread, µs per SET", 2, |round| {
        busiest_us(round, is_runtime)
    });
    add("busiest storage worker, µs per SET", 2, |round| {
        busiest_us(round, |name| name == "worker")
    });
    add("busiest main thread, µs per SET", 2, |round| {
        busiest_us(round, |name| name == "main")
    });
    add("all threads of all nodes, µs per SET", 2, |round| {
        sum(&round.threads, "node", |t| t.cpu_us)
    });
    println!("{table}\n");
    let label = "busiest node thread's time per SET: 4 threads × 1 thread";
    goals
        .main
        .add(label, &format!("{share:.3}"), "≤ 1/3", share <= BUSIEST_SHARE_MAX);
}

/// The estimates assume a core for each thread, evenly used slots and the measured batch sizes.
///
/// - A cell works only for its own shard, so 16 cells carry 16 times the rate of one.
/// - A runtime thread keeps its time per SET of its own journals. One of four threads gets a quarter of all SETs, with 8 shards or with 16.
///   So its time per SET of the dataset stays. With a thread for each shard it gets a sixteenth, and that time falls to a quarter. This is
///   a little optimistic, because the measured thread also follows in a journal, which costs less than leading it.
/// - All journals share the other threads, such as the storage's workers. These keep their time per SET of the dataset.
fn print_estimates(comparison: &Comparison, cell_us: f64, goals: &mut Goals) {
    let mut table =
        markdown("nodes' threads | limit of the cells | limit of the nodes | estimate | limited by");
    let [single_us, runtime_us, _] = comparison.medians(|round| busiest_us(round, is_runtime));
    let [single_other_us, other_us, _] =
        comparison.medians(|round| busiest_us(round, |name| !is_runtime(name)));
    let cells = ESTIMATED_SHARDS * 1e6 / cell_us;
    let mut add = |threads: &str, node_us: f64| {
        let nodes = 1e6 / node_us;
        let rates = [cells, nodes, cells.min(nodes)].map(|rate| format!("{rate:.0}/s"));
        let lower = if cells <= nodes { "the cells" } else { "the nodes" };
        table.add_row(
            [threads.to_owned()]
                .into_iter()
                .chain(rates)
                .chain([lower.to_owned()]),
        );
        nodes / cells
    };
    add("1", single_us.max(single_other_us));
    let headroom = add("4", runtime_us.max(other_us));
    let own_thread_us = runtime_us * f64::from(THREADS[1]) / ESTIMATED_SHARDS;
    add("16, one for each shard", own_thread_us.max(other_us));
    println!(
        "The estimated SETs a second of 16 shards. All rows use the cells' time beside nodes with four threads:\n\n{table}\n"
    );
    let label = "16 shards, 4 threads: limit of the nodes × limit of the cells";
    goals.main.at_least(label, headroom, 1.0);
}
