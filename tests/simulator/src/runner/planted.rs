//! Plants known bugs, and measures how soon the simulator finds each.

use super::search::in_parallel;
use super::{kind_of, report_of, trace_command};
use std::time::Instant;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The bugs.
    #[arg(required = true)]
    bugs: Vec<String>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// The number of seeds after which a bug counts as missed.
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
}

/// Returns whether all bugs were found.
pub(super) fn run(args: &Args) -> bool {
    println!("| planted bug | seeds | seconds | failure |\n|---|---|---|---|");
    let mut has_found_all = true;
    let search = |number| {
        let (bug, began) = (args.bugs.get(number as usize)?, Instant::now());
        let found = (args.first..args.first + args.seeds).find_map(|seed| {
            let mut command = trace_command(seed, None);
            command.env("REDOUBT_PLANTED_BUGS", bug);
            // A seed that also fails without the bug has not found it.
            let failure = report_of(command).failure?;
            report_of(trace_command(seed, None))
                .failure
                .is_none()
                .then_some((seed - args.first + 1, failure))
        });
        Some((bug, found, began.elapsed().as_secs_f64()))
    };
    in_parallel(None, search, |(bug, found, seconds)| match found {
        Some((seeds, failure)) => println!("| `{bug}` | {seeds} | {seconds:.0} | {} |", kind_of(&failure)),
        None => {
            println!("| `{bug}` | {} | {seconds:.0} | not found |", args.seeds);
            has_found_all = false;
        }
    });
    has_found_all
}
