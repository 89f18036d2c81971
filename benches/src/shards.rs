//! Measures a sharded dataset on three nodes: the pause of a move, the move of a large key, the CPU time of a SET, and the
//! nodes' threads.

mod costs;
mod large_key;
mod node_threads;
mod pause;
mod rounds;

use crate::load::{Target, fill, key_name};
use crate::targets::goals::Goals;
use crate::targets::is_selected;
use clap::ValueEnum;
use redoubt_shards::slot_of;
use redoubt_tests::sharded::{CellOptions, Sharded, even_slots};
use redoubt_tests::{NodeSet, ensure, eventually, try_connect, try_query};
use std::num::NonZeroUsize;
use std::time::Duration;

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// How long a move pauses its slots.
    Pause,
    /// The move of a large key, beside a stock MIGRATE.
    LargeKey,
    /// The CPU time of a shard, beside a cell without shards.
    Costs,
    /// Eight shards on nodes with four threads beside nodes with one, and the estimate for 16 shards.
    Threads,
}

#[derive(clap::Args)]
pub(crate) struct ShardsArgs {
    /// Only these parts.
    #[arg(value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// The number of moves.
    #[arg(long, default_value = "200")]
    moves: NonZeroUsize,
    /// The SETs per second during the moves.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// The members of the large sorted set.
    #[arg(long, default_value_t = 1_000_000)]
    members: u64,
    /// The number of rounds. The report gives their median. [default: 11 in the part `costs`, and 7 in `threads`]
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
    /// The clients of each shard while the part `threads` measures the cells. A shard near its limit has large batches, and so does a shard with many clients.
    #[arg(long, default_value = "1000")]
    clients: NonZeroUsize,
    /// Give each shard a standby in the part `threads`. The nodes then also send each write to the standby's replay.
    #[arg(long)]
    standbys: bool,
}

pub(crate) async fn run(args: ShardsArgs) -> Result<(), String> {
    crate::connections::raise_open_file_limit();
    let rounds_or = |default| args.rounds.map_or(default, NonZeroUsize::get);
    let mut parts = Part::value_variants().to_vec();
    parts.retain(|part| is_selected(&args.parts, part));
    let mut goals = Goals::new();
    for part in parts {
        match part {
            Part::Pause => pause::run(&args, &mut goals).await?,
            Part::LargeKey => large_key::run(args.members, &mut goals).await?,
            Part::Costs => costs::run(rounds_or(costs::ROUNDS), &mut goals).await?,
            Part::Threads => node_threads::run(&args, rounds_or(node_threads::ROUNDS), &mut goals).await?,
        }
    }
    goals.print();
    Ok(())
}

/// Nodes and cells that hold all keys.
struct System {
    dataset: Sharded,
    /// Each shard's proxy, with the keys that it serves. The serving cells are the first cells of `dataset`, in the same order.
    targets: Vec<Target>,
}

impl System {
    async fn with_shards(shards: usize, node_flags: &str) -> System {
        let nodes = NodeSet::start(node_flags).await;
        let dataset = Sharded::start_on(nodes, shards, 1, CellOptions::default()).await;
        System::fill(dataset).await
    }

    /// Starts a cell that differs from a shard's cell only in the settings for cluster mode.
    async fn without_shards(node_flags: &str) -> System {
        let nodes = NodeSet::start(node_flags).await;
        let mut dataset = Sharded::start_on(nodes, 0, 0, CellOptions::default()).await;
        dataset.nodes.create(&[dataset.journal_name(1)]).await;
        let cell = dataset.add_cell(1);
        cell.turn_off_cluster_mode();
        cell.start().await;
        cell.wait_until_answering().await;
        System::fill(dataset).await
    }

    async fn fill(dataset: Sharded) -> System {
        dataset.nodes.wait_for_spread_leaders().await;
        let mut targets = Vec::new();
        for (cell, shard) in dataset.cells.iter().zip(1..) {
            let slots = even_slots(shard, dataset.cells.len());
            let keys = (0..KEYS).filter(|key| slots.contains(slot_of(key_name(*key).as_bytes())));
            let target = Target::with_keys(cell.port, Vec::from_iter(keys).leak());
            fill(target, VALUE_BYTES).await;
            targets.push(target);
        }
        System { dataset, targets }
    }

    /// Gives each shard a second cell, and waits until that cell has the shard's keys.
    async fn add_standbys(&mut self) {
        let shards = self.targets.len();
        // The load can delay a renewal of the lease, and the cells must keep their roles.
        self.dataset.options = CellOptions::default().flags("proxy", "--takeover never");
        self.dataset.start_cells(1..=shards, 1).await;
        for (standby, target) in self.dataset.cells[shards..].iter().zip(&self.targets) {
            eventually("a standby with all keys", CATCH_UP_MAX, || async {
                let size = async { try_query(&mut try_connect(standby.server_port).await?, "DBSIZE").await };
                let keys: u64 = size.await.map_err(|e| e.to_string())?;
                ensure(keys == target.keys, format!("it has {keys}"))
            })
            .await;
        }
    }

    /// Returns the processes, with names such as `node` and `proxy data-1-cell-1`.
    fn processes(&self) -> Vec<(String, u32)> {
        let pids = self.dataset.nodes.pids();
        let nodes = pids.into_iter().map(|pid| ("node".to_owned(), pid));
        let cells = self.dataset.cells.iter().flat_map(|cell| {
            let processes = [
                ("proxy", &cell.proxy),
                ("server", &cell.server),
                ("replay", &cell.replay),
            ];
            processes.map(|(name, process)| (format!("{name} {}", cell.name), process.program().pid()))
        });
        Vec::from_iter(nodes.chain(cells))
    }
}
