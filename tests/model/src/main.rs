//! Searches the states of the model that the command line describes. README.md explains the arguments.

use redoubt_model::{Bug, Config, Fault, bases, mirrored_shards, regions, search, shards};
use std::process::ExitCode;

/// The default limit on states. A search of this size takes at most half a minute and a gigabyte of memory.
const STATES_MAX: usize = 10_000_000;

fn usage() {
    println!("usage: redoubt-model [SETTING=NUMBER | FAULT=TIMES | bug=NAME]...\n");
    println!(
        "settings: writes reads epochs proxies messages lease idle data forwards caches calm pauses recovers clients_only; states (how many at most)"
    );
    println!("\nfaults:");
    for (_, name, description) in Fault::ALL {
        println!("  {name:28}{description}");
    }
    println!("\nbugs:");
    for (_, name, description) in Bug::ALL {
        println!("  {name:28}{description}");
    }
    println!("\nWith shards=2 or shards=3, the world is a sharded dataset.");
    println!("settings: moves writes flushes takeovers restarts cancels\n\nbugs:");
    for (_, name, description) in shards::Bug::ALL {
        println!("  {name:32}{description}");
    }
    println!("\nWith regions=2, the world is a journal and its mirror.");
    println!("settings: writes switches forces stalls\n\nbugs:");
    for (_, name, description) in regions::Bug::ALL {
        println!("  {name:32}{description}");
    }
    println!("\nWith compactions=1 or more, the world has two standbys that make bases.");
    println!("settings: writes damages unseen copies reloads restarts\n\nbugs:");
    for (_, name, description) in bases::Bug::ALL {
        println!("  {name:34}{description}");
    }
    println!("\nWith mirrors=2 or mirrors=3, the world has that many shards, each with a mirror.");
    println!("settings: slots moves writes switches forces resets elections stalls\n\nbugs:");
    for (_, name, description) in mirrored_shards::Bug::ALL {
        println!("  {name:32}{description}");
    }
}

fn main() -> ExitCode {
    let mut states_max = STATES_MAX;
    let mut words = Vec::new();
    for word in std::env::args().skip(1) {
        match word.strip_prefix("states=").map(str::parse) {
            Some(Ok(limit)) => states_max = limit,
            _ => words.push(word),
        }
    }
    if words.iter().any(|word| word == "help" || word == "--help") {
        usage();
        return ExitCode::SUCCESS;
    }
    let world = words.join(" ");
    let has = |setting| words.iter().any(|word| word.starts_with(setting));
    let outcome = if has("mirrors=") {
        mirrored_shards::Config::parse(&world).map(|config| mirrored_shards::search(&config, states_max))
    } else if has("shards=") {
        shards::Config::parse(&world).map(|config| shards::search(&config, states_max))
    } else if has("compactions=") {
        bases::Config::parse(&world).map(|config| bases::search(&config, states_max))
    } else if has("regions=") {
        regions::Config::parse(&world).map(|config| regions::search(&config, states_max))
    } else {
        Config::parse(&world).map(|config| search(&config, states_max))
    };
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => {
            eprintln!("{error}\n`redoubt-model help` lists what there is");
            return ExitCode::from(2);
        }
    };
    for (description, times) in &outcome.step_counts {
        println!("{times:12}  {description}");
    }
    let seen = format!("{} moments, up to {} steps away", outcome.states, outcome.depth);
    match outcome.counterexample {
        Some(counterexample) => {
            println!("\n{counterexample}\n\n{}", counterexample.state);
            println!("\nbroken after {seen}");
            ExitCode::FAILURE
        }
        None if outcome.is_complete => {
            println!("\nholds in all {seen}");
            ExitCode::SUCCESS
        }
        None => {
            println!("\nholds in {seen}; there are more");
            ExitCode::SUCCESS
        }
    }
}
