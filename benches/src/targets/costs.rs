//! Measures the system calls, context switches and CPU time of a SET, by role.

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::systems::{FOLLOWER, LEADER};
use super::{GENERATOR, Kind, Part, System, TargetsArgs, markdown};
use crate::load::{ClientSet, Load, Run, Timing};
use crate::nodes::no_compactions_variable;
use crate::syscalls::Counter;
use crate::threads::sum;
use futures_util::future::try_join_all;

/// The goal for the CPU time of all programs, per SET at 50 clients.
const CPU_US_MAX: f64 = 65.0;
/// The start of the process names in each column. The last column is the sum.
const PROGRAMS: [&str; 7] = [LEADER, FOLLOWER, "proxy", "master", "replay", GENERATOR, ""];

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let env = vec![no_compactions_variable()];
    let others = args.other_build.iter().map(|(_, dir)| Kind::OtherBuild(dir));
    let kinds = Vec::from_iter([Kind::Shared].into_iter().chain(others));
    let mut lineup = Lineup::start(args.rounds.get(), &kinds, env).await;
    let mut table =
        markdown("clients | per SET | leader | followers | proxy | master | replay | generator | sum");
    for load in args.loads(Part::Costs) {
        let timing = Timing {
            measured: args.seconds * 2,
            ..args.timing(load)
        };
        let round = async |system: &mut System| {
            system.name_nodes_by_role().await;
            measure(system, load, timing).await
        };
        let cpu_us = |run: &Run, program| sum(&run.threads, program, |t| t.cpu_us);
        let runs = lineup.medians(load, round, |run| cpu_us(run, "")).await?;
        let run = &runs[&Kind::Shared];
        // Counting makes each call slower, so it has its own pass.
        let syscalls = count_syscalls(lineup.first(), load, timing).await;
        let switches = PROGRAMS.map(|program| sum(&run.threads, program, |t| t.switches));
        let times = |kind| Some(PROGRAMS.map(|program| cpu_us(&runs[&kind], program)));
        let mut rows = vec![
            ("system calls".to_owned(), syscalls.as_ref().ok().copied()),
            ("context switches".to_owned(), Some(switches)),
            ("CPU µs".to_owned(), times(Kind::Shared)),
        ];
        let others = args.other_build.iter();
        rows.extend(others.map(|(name, dir)| (format!("CPU µs of {name}"), times(Kind::OtherBuild(dir)))));
        for (what, figures) in rows {
            // An empty sum is -0.
            let cells = figures.into_iter().flatten().map(|n| format!("{:.2}", n.abs()));
            table.add_row([load.clients.to_string(), what].into_iter().chain(cells));
        }
        if let Err(why) = &syscalls {
            println!("System calls are not counted: {why}.\n");
        }
        if load.clients > 1 {
            let label = format!("{} clients: CPU µs per SET, all programs", load.clients);
            goals.main.at_most(&label, cpu_us(run, ""), CPU_US_MAX);
        }
    }
    println!("What a SET costs:\n\n{table}\n");
    Ok(())
}

/// Returns the system calls per operation for each of [`PROGRAMS`]. The count covers a whole load, from its first request to its last reply.
async fn count_syscalls(system: &mut System, load: Load, timing: Timing) -> Result<[f64; 7], String> {
    let (target, processes) = (system.target(load.bytes).await, system.processes());
    let clients = ClientSet::connect(target, load.clients).await;
    let mut counters = try_join_all(processes.iter().map(|(_, pid)| Counter::attach(*pid))).await?;
    try_join_all(counters.iter_mut().map(|counter| counter.set_counting(true))).await?;
    let run = clients.run(load, target, timing, &[]).await;
    try_join_all(counters.iter_mut().map(|counter| counter.set_counting(false))).await?;
    run.first_wrong.map_or(Ok(()), Err)?;
    let counts = try_join_all(counters.into_iter().map(Counter::finish)).await?;
    Ok(PROGRAMS.map(|program| {
        let own = processes
            .iter()
            .zip(&counts)
            .filter(|((name, _), _)| name.starts_with(program));
        own.map(|(_, count)| count).sum::<u64>() as f64 / run.all_operations as f64
    }))
}
