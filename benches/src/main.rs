//! Measures what Redoubt costs. Each benchmark compares systems within one run, on one machine whose cores all processes share. It prints
//! the CPU time of each process beside the figures.
#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    reason = "a benchmark measures the real machine, and has nothing to go on with when it can't"
)]

mod append;
mod bases;
mod callgrind;
mod catch_up;
mod compaction;
mod connections;
mod cpu;
mod front;
mod generator;
mod journals;
mod load;
mod nodes;
mod open;
mod regions;
mod relay;
mod shards;
mod standby_reads;
mod syscalls;
mod targets;
mod threads;

use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Compares Redoubt with simpler systems, such as a stock Redis server.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    what: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// The main figures, and whether each reaches its goal.
    Targets(targets::TargetsArgs),
    /// Compares a whole Redoubt cluster with stock servers, and with twemproxy in front of a server without persistence.
    Stock(targets::stock::StockArgs),
    /// The load generator of `stock` beside redis-benchmark.
    Generator,
    /// The journal's appends beside a bare quorum append.
    Append {
        /// The number of rounds. The report gives their median.
        rounds: Option<usize>,
        /// Only entries of this many bytes.
        #[arg(long)]
        payload: Option<usize>,
        /// Only this many entries on their way.
        #[arg(long)]
        depth: Option<usize>,
    },
    /// Many clients at once, half of them idle.
    Connections(connections::ConnectionsArgs),
    /// Measures a journal node's start-up time and memory use for journals of several sizes.
    Open {
        /// Size of the largest journal, GiB.
        gib: Option<u64>,
    },
    /// Measures a compaction, full syncs, catching up and a killed master, with a gigabyte of data.
    Bases,
    /// Measures restarts, the cost and duration of compactions, and how long a deleted value stays on disk.
    Compaction(compaction::CompactionArgs),
    /// Only a replica that catches up, beside the replication of a stock master.
    CatchUp(catch_up::CatchUpArgs),
    /// Many journals on three nodes, beside separate nodes for each.
    Journals(journals::JournalsArgs),
    /// The pause of a move, and the CPU time of shards beside a cell without shards.
    Shards(shards::ShardsArgs),
    /// The CPU time and the latency of a current read at a standby, beside a read at the master.
    StandbyReads(standby_reads::StandbyReadsArgs),
    /// The delay of a handover for 1,000 kept clients, their rates, and a front beside HAProxy.
    Front(front::FrontArgs),
    /// A mirror that is 100 ms away: its delay, the pause of a switch, and its catch-up. Use `make bench-regions`.
    Regions,
    /// The relay of one zone: used by `targets round-trips`.
    #[command(hide = true)]
    Relay(relay::RelayArgs),
    /// One node of the bare quorum append: used by `append`.
    #[command(hide = true)]
    BareNode {
        port: u16,
        file: PathBuf,
        /// Ports of its followers: it leads then.
        followers: Vec<u16>,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let done = match Args::parse().what {
        Benchmark::Targets(args) => until_interrupted(targets::run(args)).await,
        Benchmark::CatchUp(args) => until_interrupted(catch_up::run(args)).await,
        Benchmark::Stock(args) => targets::stock::run(args).await,
        Benchmark::Connections(args) => connections::run(args).await,
        Benchmark::Bases => bases::run().await,
        Benchmark::Compaction(args) => until_interrupted(compaction::run(args)).await,
        Benchmark::Journals(args) => until_interrupted(journals::run(args)).await,
        Benchmark::Shards(args) => until_interrupted(shards::run(args)).await,
        Benchmark::StandbyReads(args) => until_interrupted(standby_reads::run(args)).await,
        Benchmark::Front(args) => until_interrupted(front::run(args)).await,
        Benchmark::Regions => until_interrupted(regions::run()).await,
        Benchmark::Relay(args) => relay::run(&args).map_err(|e| format!("the relay can't listen: {e}")),
        Benchmark::Generator => {
            generator::run().await;
            Ok(())
        }
        Benchmark::Append {
            rounds,
            payload,
            depth,
        } => {
            let payloads = payload.map_or(append::PAYLOADS.to_vec(), |one| vec![one]);
            let depths = depth.map_or(append::DEPTHS.to_vec(), |one| vec![one]);
            append::run(rounds, &payloads, &depths).await;
            Ok(())
        }
        Benchmark::Open { gib } => {
            open::run(gib).await;
            Ok(())
        }
        Benchmark::BareNode {
            port,
            file,
            followers,
        } => {
            append::bare::node(port, &file, &followers).expect("the bare node ended");
            Ok(())
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Drops a benchmark at SIGINT or SIGTERM. Dropping it ends its processes and removes its files.
async fn until_interrupted(benchmark: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let [mut interrupt, mut terminate] = [SignalKind::interrupt(), SignalKind::terminate()]
        .map(|kind| signal(kind).expect("a signal handler"));
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err("interrupted".to_owned()),
        _ = terminate.recv() => Err("terminated".to_owned()),
        done = benchmark => done,
    }
}
