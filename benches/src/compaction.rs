//! Measures what the schedule of compactions achieves and costs: the time of a restart, the lost throughput, the duration of one compaction,
//! and the time until a deleted value has left the nodes' files.
//!
//! Writing a dataset takes most of the time. So the first three parts share one cluster for each dataset.

mod cluster;
mod cost;
mod dataset;
mod duration;
mod report;
mod restart;
mod retention;
mod standbys;
mod stock;
mod writer;

use clap::{ValueEnum, value_parser};
use cluster::Cluster;
use dataset::{Dataset, Size, Values};
use redoubt_tests::ensure;
use report::Report;
use stock::Stock;

/// With these flags, the nodes compact only on request.
const ONLY_ON_REQUEST: &str = "--compact-at-bytes 1TiB --compact-at-editlogs 1000000";

#[derive(clap::Args)]
pub(crate) struct CompactionArgs {
    /// Only this part.
    part: Option<Part>,
    /// The sizes of the datasets in a server's memory. [default: 1mb,200mb,2gb for restart; 1mb,2gb for cost; 20mb,2gb for duration;
    /// 200mb,2gb for three cells]
    #[arg(long, value_delimiter = ',')]
    dataset: Vec<Size>,
    /// The sizes of the values. [default: both for restart and for the duration of 2gb, otherwise small]
    #[arg(long, value_delimiter = ',')]
    values: Vec<Values>,
    /// The millions of writes after which the processes are killed, in ascending order.
    #[arg(long, value_delimiter = ',', default_value = "1,20", value_parser = value_parser!(u32).range(1..))]
    writes: Vec<u32>,
    /// The SETs that each client sends at once, in the part `cost`.
    #[arg(long, value_delimiter = ',', default_value = "1,16", value_parser = value_parser!(u32).range(1..=1024))]
    pipeline: Vec<u32>,
    /// The percentages of the full rate, in the part `loaded-restart`.
    #[arg(long, value_delimiter = ',', default_value = "50,100", value_parser = value_parser!(u32).range(1..=100))]
    percent: Vec<u32>,
    /// The nodes' setting in the part `retention`.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    retain_seconds: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The time from the start of all processes to the first write, beside a stock server that loads the dataset.
    Restart,
    /// The throughput that compactions take from a steady load, and the bytes that they write.
    Cost,
    /// The time of `redoubt compact`, beside the same work on a stock server.
    Duration,
    /// The time until a deleted value has left the nodes' files.
    Retention,
    /// Three cells: the time and the memory of a compaction, and a failover during it.
    Standbys,
    /// Three cells: a restart of one cell under a steady load.
    LoadedRestart,
}

impl CompactionArgs {
    fn runs(&self, part: Part) -> bool {
        self.part.is_none_or(|only| only == part)
    }

    /// Returns the parts that measure `dataset`.
    fn parts_for(&self, Dataset { size, values }: Dataset) -> Vec<Part> {
        let is_small = values == Values::Small;
        // Each part, and whether it uses this size and these values by default.
        let defaults = [
            (Part::Restart, size != Size::Mb20, true),
            (Part::Cost, matches!(size, Size::Mb1 | Size::Gb2), is_small),
            (
                Part::Duration,
                matches!(size, Size::Mb20 | Size::Gb2),
                is_small || size == Size::Gb2,
            ),
            (Part::Standbys, matches!(size, Size::Mb200 | Size::Gb2), is_small),
            (
                Part::LoadedRestart,
                matches!(size, Size::Mb200 | Size::Gb2),
                is_small,
            ),
        ];
        let selected = defaults.into_iter().filter(|&(part, uses_size, uses_values)| {
            self.runs(part)
                && (self.dataset.contains(&size) || (self.dataset.is_empty() && uses_size))
                && (self.values.contains(&values) || (self.values.is_empty() && uses_values))
        });
        selected.map(|(part, ..)| part).collect()
    }
}

struct Reports {
    restart: Report,
    cost: Report,
    duration: Report,
    standby_time: Report,
    standby_memory: Report,
    failover: Report,
    loaded_restart: Report,
}

/// Runs the benchmark. Prints each row at once, and the tables at the end.
///
/// # Errors
/// When a step fails or times out. The other datasets are measured first.
pub(crate) async fn run(args: CompactionArgs) -> Result<(), String> {
    let mut retention = Report::new("Retention", retention::COLUMNS);
    let mut reports = Reports {
        restart: Report::new("Restart", restart::COLUMNS),
        cost: Report::new("Cost", cost::COLUMNS),
        duration: Report::new("Duration", duration::COLUMNS),
        standby_time: Report::new("Time with three cells", standbys::TIME_COLUMNS),
        standby_memory: Report::new("Memory with three cells", standbys::MEMORY_COLUMNS),
        failover: Report::new("Failover", standbys::FAILOVER_COLUMNS),
        loaded_restart: Report::new("Restart under load", restart::LOADED_COLUMNS),
    };
    let mut failures = Vec::new();
    if args.runs(Part::Retention) {
        failures.extend(retention::run(args.retain_seconds, &mut retention).await.err());
    }
    for dataset in Dataset::all() {
        let parts = args.parts_for(dataset);
        let has_one_cell = |part: &Part| !matches!(part, Part::Standbys | Part::LoadedRestart);
        for parts in parts.chunk_by(|a, b| has_one_cell(a) && has_one_cell(b)) {
            let mut cluster = match parts[0] {
                Part::Standbys => Cluster::start(dataset, 3, ONLY_ON_REQUEST).await,
                Part::LoadedRestart => Cluster::start(dataset, 3, "").await,
                _ => Cluster::start(dataset, 1, "").await,
            };
            if let Err(error) = measure(&mut cluster, parts, &args, &mut reports).await {
                eprintln!("{dataset}: {error}\n{}", cluster.last_log_lines());
                failures.push(format!("{dataset}: {error}"));
            }
        }
    }
    ensure(failures.is_empty(), failures.join("\n"))
}

/// Runs `parts` on an empty cluster. In this order, the writes of all parts count towards the later restarts.
async fn measure(
    cluster: &mut Cluster,
    parts: &[Part],
    args: &CompactionArgs,
    reports: &mut Reports,
) -> Result<(), String> {
    cluster.fill().await?;
    if parts == [Part::Standbys] {
        standbys::time_and_memory(cluster, [&mut reports.standby_time, &mut reports.standby_memory]).await?;
        return standbys::failover(cluster, &mut reports.failover).await;
    }
    if parts == [Part::LoadedRestart] {
        for percent in &args.percent {
            restart::under_load(cluster, f64::from(*percent) / 100.0, &mut reports.loaded_restart).await?;
        }
        return Ok(());
    }
    let mut histories = args.writes.iter().filter(|_| parts.contains(&Part::Restart));
    let first = match histories.next() {
        Some(millions) => Some(restart::at_once(cluster, *millions).await?),
        None => None,
    };
    let mut load_seconds = 0.0;
    if parts != [Part::Cost] {
        cluster.catch_up().await?;
        let stock = Stock::load_base(&cluster.client).await?;
        load_seconds = stock.load_seconds;
        if parts.contains(&Part::Duration) {
            duration::run(cluster, stock, &mut reports.duration).await?;
        }
    }
    if let Some(first) = first {
        let longest = restart::at_longest_stream(cluster).await?;
        restart::add_row(&first, &longest, load_seconds, &mut reports.restart);
    }
    if parts.contains(&Part::Cost) {
        for pipeline in &args.pipeline {
            cost::run(cluster, *pipeline, &mut reports.cost).await?;
        }
    }
    for millions in histories {
        let later = restart::at_once(cluster, *millions).await?;
        let longest = restart::at_longest_stream(cluster).await?;
        restart::add_row(&later, &longest, load_seconds, &mut reports.restart);
    }
    Ok(())
}
