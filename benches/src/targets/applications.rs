//! Measures the loads of applications: transactions, a queue of jobs, and the reads of a pool whose connections also write.
//!
//! Each goal is the ratio of two loads on one system. So a round runs all loads in turn, and the goal takes the median of the rounds' ratios.

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::round_trips::zones::Zones;
use super::{Kind, Part, SMALL_BYTES, System, TargetsArgs, markdown, median_of};
use crate::load::{ClientSet, Load, Run, Test, fill, ms};
use redoubt_tests::ClientProgram;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const TESTS: [Test; 6] = [
    Test::Get,
    Test::Clean,
    Test::Pool,
    Test::Set,
    Test::Transaction,
    Test::Jobs,
];
/// The round trip between the hosts of the distant cluster.
const ROUND_TRIP: Duration = Duration::from_millis(2);
/// A round of BullMQ is longer than others, because Node.js needs time to compile the library.
const BULLMQ_SECONDS: u64 = 3;

/// The result of one load in one round.
#[derive(Clone, Copy)]
struct Figures {
    per_second: f64,
    median_ms: f64,
}

/// The figures of each load in one round.
type Round = BTreeMap<Test, Figures>;

impl Figures {
    /// A load with reads counts only those. So a job counts when a worker has it.
    fn of(run: &Run) -> Figures {
        let counted = if run.gets.is_empty() { &run.sets } else { &run.gets };
        Figures {
            per_second: counted.len() as f64 / run.seconds,
            median_ms: ms(counted, 0.5),
        }
    }
}

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let loads = args.loads(Part::Applications);
    let mut kinds = vec![Kind::Stock, Kind::Shared];
    kinds.extend(args.other_build.iter().map(|(_, dir)| Kind::OtherBuild(dir)));
    let mut lineup = Lineup::start(args.rounds.get(), &kinds, Vec::new()).await;
    let round = async |system: &mut System| {
        let mut round = Round::new();
        for &load in &loads {
            let run = measure(system, load, args.timing(load)).await?;
            round.insert(load.test, Figures::of(&run));
        }
        Ok(round)
    };
    let near = lineup.all_rounds(loads[0], round).await?;
    let mut bullmq = BTreeMap::new();
    if let Some(&load) = loads.iter().find(|load| load.test == Test::Jobs) {
        bullmq = lineup.all_rounds(load, bullmq_jobs_per_second).await?;
    }
    lineup.stop().await;
    let far = between_hosts(args, &loads).await?;

    let others = String::from_iter(args.other_build.iter().map(|(name, _)| format!(" | {name}")));
    let mut table = markdown(&format!(
        "load | plain Redis | Redoubt{others} | with {ROUND_TRIP:?} between hosts"
    ));
    for load in &loads {
        let columns = kinds.iter().map(|kind| &near[kind]).chain([&far]);
        let cells = columns.filter(|rounds| !rounds.is_empty()).map(|rounds| {
            let median =
                |figure: fn(Figures) -> f64| median_of(rounds.iter().map(|it| figure(it[&load.test])));
            format!(
                "{:.0}/s, {:.1} ms",
                median(|it| it.per_second),
                median(|it| it.median_ms)
            )
        });
        table.add_row([load.name()].into_iter().chain(cells));
    }
    if !bullmq.is_empty() {
        let cells = kinds
            .iter()
            .map(|kind| format!("{:.0}/s", median_of(bullmq[kind].clone())));
        table.add_row(["BullMQ's jobs".to_owned()].into_iter().chain(cells));
    }
    println!("Loads of applications, with their median latency. A mixed load counts its reads:\n\n{table}\n");

    let near = &near[&Kind::Shared];
    for (label, rounds, [test, base], goal) in [
        (
            "a distant pool's reads, with transactions: × with SETs",
            &far,
            [Test::Pool, Test::Clean],
            0.9,
        ),
        ("transactions: × SETs", near, [Test::Transaction, Test::Set], 0.8),
        ("jobs: × SETs", near, [Test::Jobs, Test::Set], 0.4),
    ] {
        let share = |round: &Round| Some(round.get(&test)?.per_second / round.get(&base)?.per_second);
        let shares = Vec::from_iter(rounds.iter().filter_map(share));
        if !shares.is_empty() {
            goals.main.at_least(label, median_of(shares), goal);
        }
    }
    Ok(())
}

/// Runs all rounds on a cluster whose leader is on another host than the cell. Returns no rounds if this machine can't create the hosts.
async fn between_hosts(args: &TargetsArgs, loads: &[Load]) -> Result<Vec<Round>, String> {
    let cluster = match Zones::start(false, ROUND_TRIP).await {
        Ok(cluster) => cluster,
        Err(why) => {
            println!("The loads with a delay between hosts are not measured: {why}.\n");
            return Ok(Vec::new());
        }
    };
    let target = cluster.target();
    fill(target, SMALL_BYTES).await;
    let mut rounds = vec![Round::new(); args.rounds.get()];
    for round in &mut rounds {
        for &load in loads {
            let clients = ClientSet::connect(target, load.clients).await;
            let run = clients.run(load, target, args.timing(load), &[]).await;
            round.insert(load.test, Figures::of(&run));
            run.first_wrong.map_or(Ok(()), Err)?;
        }
    }
    Ok(rounds)
}

async fn bullmq_jobs_per_second(system: &mut System) -> Result<f64, String> {
    let port = system.target_without_keys(SMALL_BYTES).address.port();
    let args = [port.to_string(), BULLMQ_SECONDS.to_string()];
    let program = ClientProgram::start("bullmq_rate.cjs", &[&args[0], &args[1]]);
    let lines = program
        .wait_for_exit(Duration::from_secs(BULLMQ_SECONDS + 60))
        .await;
    let rate = lines.last().and_then(|line| line.parse().ok());
    rate.ok_or_else(|| format!("BullMQ printed {lines:?} instead of its rate"))
}
