//! Measures a current read at a standby: its CPU time beside a read at the master, and its latency far from the journal's leader.

mod cells;
mod costs;
mod pair;
mod round_trips;

use crate::load::Timing;
use crate::targets::goals::Goals;
use crate::targets::{is_selected, seconds};
use clap::ValueEnum;
use std::num::NonZeroUsize;
use std::time::Duration;

const WARM_UP: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The CPU time of a read at 1,000 clients, and the estimated rate of several standbys.
    Costs,
    /// One client's latency in round trips between three zones.
    RoundTrips,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum System {
    /// Two cells without shards. Clients use the standby's stale-reads port.
    Cells,
    /// Two cells of a shard. Clients send READONLY to the standby.
    Shard,
    /// A stock master and its replica. Only the part `costs` has them.
    Stock,
}

impl System {
    fn name(self) -> &'static str {
        match self {
            System::Cells => "without shards",
            System::Shard => "a shard",
            System::Stock => "stock",
        }
    }
}

#[derive(clap::Args)]
pub(crate) struct StandbyReadsArgs {
    /// Only these parts.
    #[arg(value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Only these systems.
    #[arg(long, value_enum, value_delimiter = ',')]
    system: Vec<System>,
    /// Rounds of each load in the part `costs`. The table shows the round with the median ratio.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Length of a round. The part `round-trips` measures each row twice as long.
    #[arg(long, default_value = "1", value_parser = seconds)]
    seconds: Duration,
}

impl StandbyReadsArgs {
    /// Returns those of `systems` that the arguments select.
    fn selected(&self, systems: &[System]) -> Vec<System> {
        let systems = systems.iter().copied();
        systems
            .filter(|system| is_selected(&self.system, system))
            .collect()
    }

    fn timing(&self, factor: u32) -> Timing {
        Timing {
            warm_up: WARM_UP,
            measured: self.seconds * factor,
        }
    }
}

/// Runs the benchmark and prints the tables.
///
/// # Errors
/// When a reply is wrong.
pub(crate) async fn run(args: StandbyReadsArgs) -> Result<(), String> {
    crate::connections::raise_open_file_limit();
    let mut goals = Goals::new();
    if is_selected(&args.parts, &Part::Costs) {
        costs::run(&args, &mut goals).await?;
    }
    if is_selected(&args.parts, &Part::RoundTrips) {
        round_trips::run(&args, &mut goals).await?;
    }
    goals.print();
    Ok(())
}
