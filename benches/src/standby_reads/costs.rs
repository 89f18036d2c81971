//! Measures the CPU time of a read at the master and at a standby, and estimates the rate of several standbys.

use super::cells::Cells;
use super::pair::{Measurement, NO_WRITES, Pair, VALUE_BYTES};
use super::{StandbyReadsArgs, System};
use crate::cpu::Processes;
use crate::load::{ClientSet, Load, Run, Target, Test, fill, key_name};
use crate::targets::goals::Goals;
use crate::targets::{markdown, median};
use crate::threads::sum;
use comfy_table::Table;
use redoubt_tests::{NodeSet, Server, connect, wait_for_link};
use std::time::Duration;

/// The goal for the CPU time of the standby's cell, relative to that of the master's cell when the master answers.
const CPU_RATIO_MAX: f64 = 1.5;
const KEYS: u64 = 100_000;
const READS: Load = Load::new(Test::Get, 1000, VALUE_BYTES);
/// Each client has 200 ms for a write, so the rate holds while the readers fill the machine.
const WRITES: Load = Load::new(Test::Set, 200, VALUE_BYTES).at_rate(1000);
/// No key expires during a run.
const TTL_SECONDS: u64 = 1_000_000;
const EXPIRES_AT_ONCE: u64 = 1000;
const LINK_MAX: Duration = Duration::from_secs(30);
/// The start of the process names in each column of CPU times.
const COLUMNS: [&str; 4] = ["master", "standby", "standby proxy", "node"];
const ESTIMATED_STANDBYS: [f64; 3] = [1.0, 2.0, 4.0];

pub(super) async fn run(args: &StandbyReadsArgs, goals: &mut Goals) -> Result<(), String> {
    let mut report = Report {
        args,
        goals,
        costs: markdown(
            "system | load | reads at | reads/s | master's cell | standby's cell | its proxy | nodes | × master \
             | answered by the standby | reads per round",
        ),
        estimates: markdown(
            "system | the master alone | standby's busiest thread, µs | busiest shared thread, µs | 1 standby | 2 standbys | 4 standbys",
        ),
    };
    for system in args.selected(&[System::Cells, System::Shard]) {
        let nodes = NodeSet::start("").await;
        let cells = Cells::start(&nodes.endpoints(), system == System::Shard, KEYS).await;
        let mut processes = cells.processes();
        processes.extend(nodes.pids().into_iter().map(|pid| ("node".to_owned(), pid)));
        report.add_system(system, cells.pair, &processes).await?;
    }
    for system in args.selected(&[System::Stock]) {
        let master = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
        fill(Target::local(master.port, KEYS), VALUE_BYTES).await;
        let replica = Server::start(&["--replicaof", "127.0.0.1", &master.port.to_string()]).await;
        wait_for_link(replica.port, LINK_MAX).await;
        let pair = Pair {
            master: Target::local(master.port, KEYS),
            standby: Target::local(replica.port, KEYS),
            metrics_port: None,
        };
        let processes = [
            ("master".to_owned(), master.pid()),
            ("standby".to_owned(), replica.pid()),
        ];
        report.add_system(system, pair, &processes).await?;
    }
    println!("{}. CPU µs per read:\n\n{}\n", READS.name(), report.costs);
    println!(
        "Estimated reads per second without writes, with a core for each thread:\n\n{}\n",
        report.estimates
    );
    Ok(())
}

/// The same load at the master, and then at the standby.
struct Round {
    at_master: Measurement,
    at_standby: Measurement,
}

impl Round {
    fn ratio(&self) -> f64 {
        cpu_us(&self.at_standby.reads, "standby") / cpu_us(&self.at_master.reads, "master")
    }
}

struct Report<'a> {
    args: &'a StandbyReadsArgs,
    goals: &'a mut Goals,
    costs: Table,
    estimates: Table,
}

impl Report<'_> {
    async fn add_system(
        &mut self,
        system: System,
        mut pair: Pair,
        processes: &Processes,
    ) -> Result<(), String> {
        eprintln!("measuring CPU time: {}", system.name());
        let round = self.median_round(pair, NO_WRITES, processes).await?;
        self.add_round(system, "no writes", &round);
        self.add_estimate(system, &round);

        let round = self.median_round(pair, WRITES, processes).await?;
        let load = format!("{:.0} SETs/s", round.at_standby.writes.per_second());
        self.add_round(system, &load, &round);
        let writers = ClientSet::connect(pair.master, WRITES.clients).await;
        let alone = writers
            .run(WRITES, pair.master, self.args.timing(1), processes)
            .await;
        alone.first_wrong.clone().map_or(Ok(()), Err)?;
        let writes_per_read = round.at_standby.writes.per_second() / round.at_standby.reads.per_second();
        let times = COLUMNS.map(|column| format!("{:.2}", cpu_us(&alone, column) * writes_per_read));
        let labels = ["", "", "(these writes alone)", ""].map(str::to_owned);
        self.costs.add_row([labels, times].concat());

        set_ttls(pair.master).await?;
        (pair.master.missing_keys, pair.standby.missing_keys) = (KEYS / 9, KEYS / 9);
        let round = self.median_round(pair, NO_WRITES, processes).await?;
        self.add_round(system, "TTLs, 10 % misses", &round);
        Ok(())
    }

    async fn median_round(&self, pair: Pair, writes: Load, processes: &Processes) -> Result<Round, String> {
        let (loads, timing) = ([READS, writes], self.args.timing(1));
        let mut rounds = Vec::new();
        for _ in 0..self.args.rounds.get() {
            rounds.push(Round {
                at_master: pair.measure(pair.master, loads, timing, processes).await?,
                at_standby: pair.measure(pair.standby, loads, timing, processes).await?,
            });
        }
        Ok(median(rounds, Round::ratio))
    }

    fn add_round(&mut self, system: System, load: &str, round: &Round) {
        let row = |labels: [&str; 3], run: &Run| {
            let mut row = Vec::from(labels.map(str::to_owned));
            row.push(format!("{:.0}", run.per_second()));
            row.extend(COLUMNS.map(|column| format!("{:.2}", cpu_us(run, column))));
            row
        };
        let mut at_standby = row(["", "", "standby"], &round.at_standby.reads);
        at_standby.push(format!("{:.2}", round.ratio()));
        at_standby.extend(round.at_standby.standby_figures());
        self.costs
            .add_row(row([system.name(), load, "master"], &round.at_master.reads))
            .add_row(at_standby);
        if system != System::Stock {
            let label = format!(
                "{}, {load}: CPU time of a standby's read, × master",
                system.name()
            );
            self.goals.main.at_most(&label, round.ratio(), CPU_RATIO_MAX);
        }
    }

    /// A standby's thread works only for its own reads. The nodes and the master's cell work for all standbys, so more standbys don't raise
    /// their limit.
    fn add_estimate(&mut self, system: System, round: &Round) {
        let reads = &round.at_standby.reads;
        let own_us = busiest_us(reads, "standby");
        let shared_us = busiest_us(reads, "node").max(busiest_us(reads, "master"));
        let rate = |us: f64| format!("{:.0}", 1e6 / us);
        let mut row = vec![
            system.name().to_owned(),
            rate(busiest_us(&round.at_master.reads, "master")),
        ];
        row.extend([own_us, shared_us].map(|us| format!("{us:.2}")));
        row.extend(ESTIMATED_STANDBYS.map(|standbys| rate(shared_us.max(own_us / standbys))));
        self.estimates.add_row(row);
    }
}

/// Returns the CPU time per operation of the processes whose names begin with `prefix`.
fn cpu_us(run: &Run, prefix: &str) -> f64 {
    // An empty sum is -0.
    sum(&run.threads, prefix, |thread| thread.cpu_us).abs()
}

/// Like [`cpu_us`], for the busiest thread of those processes.
fn busiest_us(run: &Run, prefix: &str) -> f64 {
    let busiest = run
        .threads
        .iter()
        .find(|thread| thread.process.starts_with(prefix));
    busiest.map_or(0.0, |thread| thread.cpu_us)
}

/// Gives every key a time to live.
async fn set_ttls(master: Target) -> Result<(), String> {
    let mut conn = connect(master.address.port()).await;
    for first in (0..KEYS).step_by(EXPIRES_AT_ONCE as usize) {
        let mut pipeline = redis::pipe();
        for key in first..first + EXPIRES_AT_ONCE {
            pipeline.cmd("EXPIRE").arg(key_name(key)).arg(TTL_SECONDS);
        }
        let done = pipeline.exec_async(&mut conn).await;
        done.map_err(|e| format!("the keys get no TTL: {e}"))?;
    }
    Ok(())
}
