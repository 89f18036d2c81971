//! Measures, in one run, the figures that Redoubt has goals for.
//!
//! The benchmark has several parts. Each part starts its own systems and prints its own tables. The last table compares the figures with
//! their goals. The run does not fail if a figure misses its goal. It does fail if a system gives a wrong reply.

mod applications;
mod costs;
pub(crate) mod goals;
mod instructions;
mod latency;
mod lineup;
mod logins;
pub(crate) mod round_trips;
mod saturation;
mod steps;
pub(crate) mod stock;
mod systems;
mod throughput;
mod twemproxy;
mod users;

use crate::load::{Load, Test, Timing};
use clap::ValueEnum;
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use goals::Goals;
use std::net::{SocketAddr, ToSocketAddrs};
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;
use systems::{GENERATOR, Kind, System};

const WARM_UP: Duration = Duration::from_millis(150);
/// Size of a value, except in the part `large`.
const SMALL_BYTES: usize = 100;
/// The number of operations per second in a load with a fixed rate. Every system can sustain this rate.
const RATE: u32 = 10_000;
/// The load with random arrivals. Each client sends once a second on average, so a request seldom waits for its client's previous reply.
const RANDOM_ARRIVALS: Load = Load::new(Test::Set, 500, SMALL_BYTES).at_random(500);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A SET's latency in round trips between three zones, with the leader near the cell and far from it.
    RoundTrips,
    /// Clients with a user, a password, a database or TLS, beside anonymous clients, and with a greeting beside without one.
    Logins,
    /// A change of a user, a handover and the GETs of clients that log in, with 100 to 10,000 users.
    Users,
    /// The system calls, context switches and CPU time of a SET, by role.
    Costs,
    /// The instructions of an append, by role. This part needs valgrind.
    Instructions,
    /// GETs and SETs a second, and what an append costs.
    Throughput,
    /// The same loads from redis-benchmark. This part runs only if it is named.
    RedisBenchmark,
    /// Transactions, jobs and a pool's reads, also with 2 ms between hosts, and BullMQ's jobs.
    Applications,
    /// SETs of 4 KB beside twemproxy.
    Large,
    /// Each thread's CPU time at 1,000 clients, and which thread is full first.
    Threads,
    /// One client's SET beside a bare quorum append and a plain SET.
    OneClient,
    /// The latency of GETs beside twemproxy, with 1 % and 10 % writes, at 10,000 operations a second.
    Clean,
    /// One client's latency step by step: the server, the proxy, one node, three nodes, and all of them.
    Steps,
}

#[derive(clap::Args)]
pub(crate) struct TargetsArgs {
    /// Only these parts.
    #[arg(value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Rounds of each load on each system. The tables show the median.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Length of a round. Rounds at a fixed rate, or with 1,000 pipelining clients, take two to five times as long.
    #[arg(long, default_value = "0.6", value_parser = seconds)]
    seconds: Duration,
    #[command(flatten)]
    rows: Rows,
    /// Leave twemproxy out of the parts `throughput` and `redis-benchmark`.
    #[arg(long)]
    brief: bool,
    /// In the part `logins`, only the rows that compare clients with and without a greeting.
    #[arg(long)]
    only_greeting: bool,
    /// Also measure the throughput of a proxy that already runs. This OVERWRITES its keys `row:*` and `key:*`. Can be repeated.
    #[arg(long, value_name = "[NAME=]HOST:PORT", value_parser = named_address)]
    proxy: Vec<(String, SocketAddr)>,
    /// Also measure the throughput and the costs of a cluster whose programs are in this directory, such as the last release's. Build them
    /// with the same profile. Can be repeated.
    #[arg(long, value_name = "[NAME=]DIR", value_parser = named_build)]
    other_build: Vec<(String, &'static Path)>,
}

// The options that select rows. This is no doc comment, because clap would print it as the help of the subcommand.
#[derive(clap::Args)]
struct Rows {
    /// Only the rows with these operations.
    #[arg(long, value_enum, value_delimiter = ',')]
    test: Vec<Test>,
    /// Only the rows with so many clients: 1, 50 or 1000.
    #[arg(long, value_delimiter = ',')]
    clients: Vec<usize>,
    /// Only the rows with this pipeline: 1 or 16.
    #[arg(long, value_delimiter = ',')]
    pipeline: Vec<usize>,
}

impl Rows {
    fn selects(&self, load: &Load) -> bool {
        is_selected(&self.test, &load.test)
            && is_selected(&self.clients, &load.clients)
            && is_selected(&self.pipeline, &load.pipeline)
    }
}

impl TargetsArgs {
    fn timing(&self, load: Load) -> Timing {
        // With 16,000 requests in flight, replies come in bursts that can be a second apart. A round must span several bursts.
        let factor = match (load.clients * load.pipeline, load.bytes) {
            // A round at a fixed rate is longer, so that one pause of a few milliseconds does not decide the p99.
            _ if load.rate.is_some() => 5,
            (..=1000, _) => 1,
            (_, SMALL_BYTES) => 2,
            _ => 5,
        };
        Timing {
            warm_up: WARM_UP * factor,
            measured: self.seconds * factor,
        }
    }

    /// Returns the loads of `part`, without those that the command-line options exclude.
    fn loads(&self, part: Part) -> Vec<Load> {
        let (tests, clients, pipelines): (&[Test], &[usize], &[usize]) = match part {
            Part::Throughput | Part::RedisBenchmark => (&[Test::Get, Test::Set], &[50, 1000], &[1, 16]),
            Part::Logins => (&[Test::Get, Test::Set], &[50], &[1]),
            Part::Users => (&[Test::Get], &[50, 1000], &[1]),
            Part::RoundTrips | Part::Costs => (&[Test::Set], &[1, 50], &[1]),
            Part::Applications => (&applications::TESTS, &[50], &[1]),
            Part::Large => (&[Test::Set], &[50, 1000], &[1, 16]),
            Part::Threads => (&[Test::Get, Test::Set], &[1000], &[1]),
            Part::OneClient | Part::Steps | Part::Instructions => (&[Test::Set], &[1], &[1]),
            Part::Clean => (&[Test::Clean], &[50, 1000], &[1]),
        };
        let bytes = if part == Part::Large { 4096 } else { SMALL_BYTES };
        let mut loads = Vec::new();
        for &test in tests {
            for &clients in clients {
                let mut load = Load::new(test, clients, bytes);
                load.rate = (part == Part::Clean).then_some(RATE);
                loads.extend(pipelines.iter().map(|&pipeline| load.pipelined(pipeline)));
            }
        }
        match part {
            Part::RoundTrips => loads.push(RANDOM_ARRIVALS),
            Part::Throughput => loads.push(Load::new(Test::Set, 1, bytes)),
            Part::Clean => loads.push(Load::new(Test::MostlyGet, 50, bytes).at_rate(RATE)),
            _ => {}
        }
        loads.retain(|load| self.rows.selects(load));
        loads
    }
}

/// Runs the benchmark and prints the tables.
///
/// # Errors
/// When a reply is wrong, a proxy is unreachable, or the options select nothing.
pub(crate) async fn run(args: TargetsArgs) -> Result<(), String> {
    crate::connections::raise_open_file_limit();
    for (name, address) in &args.proxy {
        let reached = tokio::net::TcpStream::connect(address).await;
        reached.map_err(|e| format!("can't connect to {name}: {e}"))?;
    }
    let mut parts = Part::value_variants().to_vec();
    parts.retain(|part| is_selected(&args.parts, part) && !args.loads(*part).is_empty());
    parts.retain(|part| *part != Part::RedisBenchmark || args.parts.contains(part));
    if parts.is_empty() {
        return Err("no row matches --test, --clients and --pipeline".to_owned());
    }
    let mut goals = Goals::new();
    for part in parts {
        match part {
            Part::RoundTrips => round_trips::run(&args, &mut goals).await?,
            Part::Logins => logins::run(&args, &mut goals).await?,
            Part::Users => users::run(&args, &mut goals).await?,
            Part::Costs => costs::run(&args, &mut goals).await?,
            Part::Instructions => instructions::run(&args).await?,
            Part::Throughput => throughput::small(&args, &mut goals).await?,
            Part::RedisBenchmark => throughput::by_redis_benchmark(&args).await?,
            Part::Applications => applications::run(&args, &mut goals).await?,
            Part::Large => throughput::large(&args).await?,
            Part::Threads => saturation::run(&args).await?,
            Part::OneClient => latency::one_client(&args, &mut goals).await?,
            Part::Clean => latency::clean_reads(&args, &mut goals).await?,
            Part::Steps => steps::run(&args).await?,
        }
    }
    goals.print();
    Ok(())
}

/// Returns the round with the median figure. `rounds` must not be empty.
pub(crate) fn median<T>(mut rounds: Vec<T>, figure: impl Fn(&T) -> f64) -> T {
    rounds.sort_by(|a, b| figure(a).total_cmp(&figure(b)));
    rounds.swap_remove(rounds.len() / 2)
}

/// Returns the median of `figures`, which must not be empty.
pub(crate) fn median_of(figures: impl IntoIterator<Item = f64>) -> f64 {
    median(Vec::from_iter(figures), |figure| *figure)
}

/// Whether `args` selects `item`. An empty list selects everything.
pub(crate) fn is_selected<T: PartialEq>(args: &[T], item: &T) -> bool {
    args.is_empty() || args.contains(item)
}

/// Returns an empty Markdown table. `header` has the names of the columns, separated by ` | `.
pub(crate) fn markdown(header: &str) -> Table {
    table_with_columns(header.split(" | "))
}

fn table_with_columns<'a>(header: impl IntoIterator<Item = &'a str>) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(header);
    table
}

pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|s| (0.1..=3600.0).contains(s));
    seconds
        .map(Duration::from_secs_f64)
        .ok_or("expected a number from 0.1 to 3600")
}

fn named_address(text: &str) -> Result<(String, SocketAddr), String> {
    let (name, address) = text.split_once('=').unwrap_or((text, text));
    let found = address.to_socket_addrs().map_err(|e| e.to_string())?;
    let address = found
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or("the host has no address")?;
    Ok((name.to_owned(), address))
}

fn named_build(text: &str) -> Result<(String, &'static Path), String> {
    let (name, dir) = text.split_once('=').unwrap_or((text, text));
    let dir = std::path::absolute(dir).map_err(|e| e.to_string())?;
    for program in ["redoubt", "redoubt-journal", "redoubt-proxy", "redoubt-replay"] {
        if !dir.join(program).is_file() {
            return Err(format!("{program} is not in {}", dir.display()));
        }
    }
    // A `Kind` holds this path, and is `Copy`.
    let dir: &'static Path = Box::leak(dir.into_boxed_path());
    Ok((name.to_owned(), dir))
}
