//! Measures a sharded dataset on three nodes: the pause of a move, the move of a large key, and the CPU time of a SET.

mod costs;
mod large_key;
mod pause;

use crate::load::{Target, fill, key_name};
use crate::targets::goals::Goals;
use redoubt_shards::slot_of;
use redoubt_tests::NodeSet;
use redoubt_tests::sharded::{CellOptions, Sharded, even_slots};
use std::num::NonZeroUsize;

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;

#[derive(clap::Args)]
pub(crate) struct ShardsArgs {
    /// The number of moves.
    #[arg(long, default_value = "200")]
    moves: NonZeroUsize,
    /// The SETs per second during the moves.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// The members of the large sorted set.
    #[arg(long, default_value_t = 1_000_000)]
    members: u64,
    /// The number of rounds that compare a shard with a cell without shards. The report gives their median.
    #[arg(long, default_value = "11")]
    rounds: NonZeroUsize,
}

pub(crate) async fn run(args: ShardsArgs) -> Result<(), String> {
    let mut goals = Goals::new();
    pause::run(&args, &mut goals).await?;
    large_key::run(args.members, &mut goals).await?;
    costs::run(args.rounds.get(), &mut goals).await?;
    goals.print();
    Ok(())
}

/// Nodes and cells that hold all keys.
struct System {
    dataset: Sharded,
    /// Each cell's proxy, with the keys that it serves.
    targets: Vec<Target>,
}

impl System {
    async fn with_shards(shards: usize) -> System {
        let dataset = Sharded::start_on(NodeSet::start("").await, shards, 1, CellOptions::default()).await;
        System::fill(dataset).await
    }

    /// Starts a cell that differs from a shard's cell only in the settings for cluster mode.
    async fn without_shards() -> System {
        let mut dataset = Sharded::start_on(NodeSet::start("").await, 0, 0, CellOptions::default()).await;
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

    fn processes(&self) -> Vec<(String, u32)> {
        let nodes = self.dataset.nodes.pids().into_iter().map(|pid| ("node", pid));
        let cells = self.dataset.cells.iter().flat_map(|cell| {
            let processes = [
                ("proxy", &cell.proxy),
                ("master", &cell.server),
                ("replay", &cell.replay),
            ];
            processes.map(|(name, process)| (name, process.program().pid()))
        });
        Vec::from_iter(nodes.chain(cells).map(|(name, pid)| (name.to_owned(), pid)))
    }
}
