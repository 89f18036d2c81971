//! Compares Redoubt's throughput with other systems, and measures its latency and CPU time.

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::{GENERATOR, Kind, Part, System, TargetsArgs, markdown, table_with_columns};
use crate::load::{Load, Run, Test, Timing, ms, redis_benchmark};
use crate::nodes::{count_appends, tail};
use crate::threads::sum;
use comfy_table::Table;
use std::collections::BTreeMap;
use std::time::Duration;

/// `redis-benchmark` takes a number of operations, not a time limit. This short round estimates a suitable number.
const ESTIMATE: Timing = Timing::without_warm_up(Duration::from_millis(250));
/// Below this many SETs a second, WAITAOF waits for a timer and not for the disk.
const STALLED_BELOW: f64 = 50.0;

/// Adds the goal that Redoubt is ahead of WAITAOF under this load.
fn add_waitaof_goal(goals: &mut Goals, load: Load, redoubt: f64, waitaof: f64) {
    let figure = match waitaof < STALLED_BELOW {
        true => format!("WAITAOF stalls: {waitaof:.0}/s against {redoubt:.0}/s"),
        false => format!("{:.2}", redoubt / waitaof),
    };
    let label = format!("{}: ahead of WAITAOF", load.name());
    goals.main.add(&label, &figure, "> 1", redoubt > waitaof);
}

pub(super) async fn small(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let mut rates = Rates::new(args, Kind::Stock, &[Kind::Twemproxy, Kind::Wait]);
    let mut lineup = Lineup::start(args.rounds.get(), &rates.kinds, Vec::new()).await;
    let (mut costs, mut appends) = (costs_table(), appends_table());
    for load in args.loads(Part::Throughput) {
        let round = async |system: &mut System| measure_with_appends(system, load, args.timing(load)).await;
        let runs = lineup.medians(load, round, |(run, _)| run.per_second()).await?;
        rates.add(load, &runs, |(run, _)| run.per_second());
        let (run, sets_per_append) = &runs[&Kind::Shared];
        costs.add_row(costs_row(load, run));
        if let Some(sets) = sets_per_append {
            appends.add_row(appends_row(load, run, *sets));
        }
        if let Some((waitaof, _)) = runs.get(&Kind::Wait) {
            add_waitaof_goal(goals, load, run.per_second(), waitaof.per_second());
        }
    }
    println!("Operations a second (× plain Redis):\n\n{}\n", rates.table);
    println!("Redoubt's latency and CPU time:\n\n{costs}\n");
    if !appends.is_empty() {
        println!("Per append:\n\n{appends}\n");
    }
    Ok(())
}

pub(super) async fn by_redis_benchmark(args: &TargetsArgs) -> Result<(), String> {
    // `redis-benchmark` can't send a WAITAOF after each SET.
    let mut rates = Rates::new(args, Kind::Stock, &[Kind::Twemproxy]);
    let mut lineup = Lineup::start(args.rounds.get(), &rates.kinds, Vec::new()).await;
    for load in args.loads(Part::RedisBenchmark) {
        let mut latest = BTreeMap::new();
        let round = async |system: &mut System| {
            let expected = match latest.get(&system.kind) {
                Some(rate) => *rate,
                None => measure(system, load, ESTIMATE).await?.per_second(),
            };
            let operations = (expected * args.seconds.as_secs_f64()) as u64;
            let operations = operations.max(4 * (load.clients * load.pipeline) as u64);
            let rate = redis_benchmark::per_second(load, system.target(load.bytes).await, operations).await;
            latest.insert(system.kind, rate);
            Ok(rate)
        };
        let runs = lineup.medians(load, round, |rate| *rate).await?;
        rates.add(load, &runs, |rate| *rate);
    }
    let table = rates.table;
    println!("Operations a second by redis-benchmark (× plain Redis):\n\n{table}\n");
    Ok(())
}

pub(super) async fn large(args: &TargetsArgs) -> Result<(), String> {
    let mut rates = Rates::new(args, Kind::Twemproxy, &[]);
    let mut lineup = Lineup::start(args.rounds.get(), &rates.kinds, Vec::new()).await;
    let mut costs = costs_table();
    for load in args.loads(Part::Large) {
        let round = async |system: &mut System| measure(system, load, args.timing(load)).await;
        let runs = lineup.medians(load, round, Run::per_second).await?;
        rates.add(load, &runs, Run::per_second);
        costs.add_row(costs_row(load, &runs[&Kind::Shared]));
    }
    println!("Large SETs a second (× twemproxy):\n\n{}\n", rates.table);
    println!("Redoubt's latency and CPU time:\n\n{costs}\n");
    Ok(())
}

/// A table of throughputs, with a column for each system. The first system is the baseline for the others. The last columns
/// compare Redoubt with each other build.
struct Rates {
    kinds: Vec<Kind>,
    table: Table,
}

impl Rates {
    fn new(args: &TargetsArgs, baseline: Kind, optional: &[Kind]) -> Rates {
        let named = |kind: &Kind| match kind {
            Kind::Stock => (*kind, "plain Redis"),
            _ => (*kind, kind.name()),
        };
        let mut columns = vec![named(&baseline)];
        columns.extend(
            optional
                .iter()
                .filter(|kind| !args.brief || **kind == Kind::Wait)
                .map(named),
        );
        columns.extend(args.proxy.iter().map(|(name, at)| (Kind::Other(*at), &**name)));
        let builds = args.other_build.iter();
        columns.extend(builds.clone().map(|(name, dir)| (Kind::OtherBuild(dir), &**name)));
        columns.push((Kind::Shared, "Redoubt"));
        let (kinds, names): (_, Vec<_>) = columns.into_iter().unzip();
        let ratios = Vec::from_iter(builds.map(|(name, _)| format!("Redoubt × {name}")));
        let header = ["load"].into_iter().chain(names);
        let table = table_with_columns(header.chain(ratios.iter().map(String::as_str)));
        Rates { kinds, table }
    }

    /// Adds a row.
    fn add<T>(&mut self, load: Load, runs: &BTreeMap<Kind, T>, rate: impl Fn(&T) -> f64) {
        let baseline = rate(&runs[&self.kinds[0]]);
        let cell = |run| format!("{:.0} ({:.2})", rate(run), rate(run) / baseline);
        let others = self.kinds[1..]
            .iter()
            .map(|kind| runs.get(kind).map(cell).unwrap_or_default());
        let builds = self
            .kinds
            .iter()
            .filter(|kind| matches!(kind, Kind::OtherBuild(_)));
        let ratios = builds.map(|kind| format!("{:.2}", rate(&runs[&Kind::Shared]) / rate(&runs[kind])));
        let first = [load.name(), format!("{baseline:.0}")];
        self.table.add_row(first.into_iter().chain(others).chain(ratios));
    }
}

/// Runs one round of the load. If the round writes to a journal, this function then reads the new entries to count the SETs per append.
async fn measure_with_appends(
    system: &mut System,
    load: Load,
    timing: Timing,
) -> Result<(Run, Option<f64>), String> {
    let Some(journal) = system.journal().filter(|_| load.test == Test::Set) else {
        return Ok((measure(system, load, timing).await?, None));
    };
    // The appends that preload the keys must not count.
    system.target(load.bytes).await;
    let from = tail(&journal).await?;
    let run = measure(system, load, timing).await?;
    let (sets, appends) = count_appends(&journal, from).await?;
    Ok((run, Some(sets / appends)))
}

fn costs_table() -> Table {
    markdown(
        "load | median ms | p99 ms | CPU µs per operation: nodes | proxy | master | generator | busy cores",
    )
}

fn costs_row(load: Load, run: &Run) -> Vec<String> {
    let is_write = load.test == Test::Set;
    let latency = if is_write { &run.sets } else { &run.gets };
    let cpu_us = |process| sum(&run.threads, process, |t| t.cpu_us);
    let mut row = vec![load.name()];
    row.extend([0.5, 0.99].map(|quantile| format!("{:.2}", ms(latency, quantile))));
    row.extend(["journal", "proxy", "master", GENERATOR].map(|process| format!("{:.1}", cpu_us(process))));
    row.push(format!("{:.2}", cpu_us("") * run.per_second() / 1e6));
    row
}

fn appends_table() -> Table {
    markdown("load | SETs | nodes' CPU µs | context switches: nodes | proxy | master")
}

fn appends_row(load: Load, run: &Run, sets_per_append: f64) -> Vec<String> {
    let cpu_us = sum(&run.threads, "journal", |t| t.cpu_us) * sets_per_append;
    let switches = |process| sum(&run.threads, process, |t| t.switches) * sets_per_append;
    let mut row = vec![load.name()];
    row.extend([format!("{sets_per_append:.1}"), format!("{cpu_us:.0}")]);
    row.extend(["journal", "proxy", "master"].map(|process| format!("{:.1}", switches(process))));
    row
}
