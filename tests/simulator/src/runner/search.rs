//! Runs many seeds on all cores, and sums up their reports.

use super::Run;
use crate::check::{LOCAL_READ, kept, planned};
use crate::faults::INJECTED;
use crate::plan::Focus;
use crate::repairs;
use crate::simulation::{ANSWERED, Report};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

/// The paths that some seed of a long run must reach. The real programs mark their paths with `redoubt_env::simulation::reached`.
const RARE_PATHS: &[&str] = &[
    "a barrier gets no answer",
    "a base is compared",
    "a base skips a failed command",
    "a cache gets an invalidation",
    "a cell hands over",
    "a cell is lost while another fault lasts",
    "a checked base is proposed late",
    "a client asks a Sentinel port",
    "a client follows MOVED",
    "a client stops reading",
    "a client gets -BUSY",
    "a comparison names the master's differing keys",
    "a deadline is extended at the last moment",
    "a differing key is rewritten",
    "a disk has no room for a base",
    "a failed command is repaired automatically",
    "a failover drops a fragment",
    "a flood is answered",
    "a follower stands for election early",
    "a former master is saved",
    "a full sync breaks before its end",
    "a job is delivered",
    "a journal is created again",
    "a journal that is well loses its serving cell",
    "a kept client joins a group before it has a connection",
    "a leader moves to the serving cell",
    "a log is trimmed",
    "a log is truncated",
    "a log waits for space",
    "a lost object is uploaded again",
    "a member is added",
    "a member is removed",
    "a message reaches another shard",
    "a merged file is garbled",
    "a metadata store loses a change",
    "a move ends",
    "a move is cancelled",
    "a new master continues a move",
    "a node fetches a base",
    "a node fetches an earlier base",
    "a node gets a snapshot",
    "a node is recovered",
    "a node repairs its log",
    "a node restarts from a checkpoint",
    "a proposal is delayed",
    "a proposal's outcome is lost",
    "a proxy holds writes back during an outage",
    "a reply waits for the release deadline",
    "a request that was abandoned during an outage is dropped",
    "a restore is compared",
    "a server answers LOADING",
    "a server has wrong arguments",
    "a server is adopted",
    "a slot leaves while its standby is paused",
    "a slot record changes during a standby's read",
    "a standby passes a read to the master",
    "a standby's clock hides a key",
    "a standby's skipped commands are cleared",
    "a step of a move is delayed",
    "a step of a takeover is delayed",
    "a trim is delayed after its checks",
    "a trim overtakes a replica's sync",
    "a value is corrupted on its way",
    "a watched key has changed",
    "a write comes after its slot has moved",
    "a writer fails for 5 s",
    "a wrong base is refused",
    "an append gathers writes",
    "an archive is compared",
    "an editlog ends early",
    "an instance settles",
    "an operator finds an open task",
    "an operator moves the master",
    "an operator removes a cell",
    "an operator restarts a cell",
    "an operator revives a process",
    "an outage is timed",
    "an uploaded base is committed late",
    "disk use is checked",
    "editlogs are merged",
    "full syncs are checked",
    "the answer to a renewal is read late",
    "the answer to an append is lost",
    "the end of a full sync is delayed",
    "the master makes a base",
    "the object store loses an answer",
    "the verdict names a differing key",
    "the verdict names a failed command",
    ANSWERED,
    LOCAL_READ,
    kept::AT_CRASHES,
    kept::AT_HANDOVERS,
    kept::AT_STOPS,
    planned::FAULTS,
    planned::HANDOVERS,
    planned::MASTER_STOPS,
    planned::ROLL_OUTS,
    planned::STANDBY_STOPS,
    repairs::KEPT,
    repairs::SAVED,
];
/// A run of this many seeds is a long run.
const LONG_RUN_SEEDS: u64 = 2000;
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The first seed. [default: the time in microseconds]
    #[arg(long)]
    first: Option<u64>,
    /// The number of seeds.
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true)]
    seeds: u64,
    /// Start no seed after this time.
    #[arg(long, default_value = "10m", value_parser = humantime::parse_duration)]
    time: Duration,
    /// Narrow the faults, as tests/simulator/README.md describes.
    #[arg(long, value_delimiter = ',')]
    focus: Vec<Focus>,
    /// The number of seeds that run at once. [default: the number of cores]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: u64,
    simulated: Duration,
    /// For each counter, its sum and the number of seeds that reached it.
    counts: BTreeMap<String, (u64, u64)>,
}

impl Totals {
    fn add(&mut self, report: Report) {
        self.seeds += 1;
        self.failed += u64::from(report.failure.is_some());
        self.simulated += report.simulated;
        for (path, count) in report.counts {
            let (sum, seeds) = self.counts.entry(path).or_default();
            (*sum, *seeds) = (*sum + count, *seeds + 1);
        }
    }

    fn print(&self, elapsed: Duration) {
        let Totals { seeds, failed, .. } = self;
        let faults = self.counts.get(INJECTED).map_or(0, |(sum, _)| *sum);
        let (hours, minutes) = (
            self.simulated.as_secs_f64() / 3600.0,
            elapsed.as_secs_f64() / 60.0,
        );
        println!(
            "{seeds} seeds ({failed} failed), {faults} faults and {hours:.1} simulated hours in {minutes:.1} minutes; \
             per minute {:.0} seeds, {:.0} faults and {:.2} simulated hours",
            *seeds as f64 / minutes,
            faults as f64 / minutes,
            hours / minutes,
        );
    }
}

/// Calls `run` with the numbers from 0 on, on `jobs` threads, until `run` returns `None`. Passes each result to `receive`.
pub(super) fn in_parallel<T: Send>(
    jobs: Option<NonZeroUsize>,
    run: impl Fn(u64) -> Option<T> + Sync,
    receive: impl FnMut(T),
) {
    let jobs = jobs
        .or(std::thread::available_parallelism().ok())
        .map_or(1, usize::from);
    let (next, run, (sender, results)) = (&AtomicU64::new(0), &run, mpsc::channel());
    std::thread::scope(|scope| {
        for sender in vec![sender; jobs] {
            scope.spawn(move || {
                while let Some(result) = run(next.fetch_add(1, Ordering::Relaxed)) {
                    drop(sender.send(result));
                }
            });
        }
        results.into_iter().for_each(receive);
    });
}

/// Returns whether all seeds passed.
pub(super) fn run(args: &Args) -> bool {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    let (first, began) = (args.first.unwrap_or_else(now), Instant::now());
    println!("the first seed is {first}");
    let (mut totals, mut printed) = (Totals::default(), began);
    let run_seed = |number| {
        let (seed, is_due) = (
            first.wrapping_add(number),
            number < args.seeds && began.elapsed() < args.time,
        );
        is_due.then(|| (seed, Run::new(seed, &args.focus).report()))
    };
    in_parallel(args.jobs, run_seed, |(seed, report)| {
        if let Some(failure) = &report.failure {
            println!("seed {seed} fails: {failure}");
        }
        totals.add(report);
        if printed.elapsed() >= PROGRESS_EVERY {
            totals.print(began.elapsed());
            printed = Instant::now();
        }
    });
    println!("\n{:>10} {:>8}  path", "times", "seeds");
    let mut has_unreached_path = false;
    let focused = crate::regions::PATHS.iter().chain(&crate::administrator::PATHS);
    let focused = focused.filter(|path| totals.counts.contains_key(**path));
    for path in RARE_PATHS.iter().chain(focused) {
        let (sum, seeds) = totals.counts.get(*path).copied().unwrap_or_default();
        println!("{sum:>10} {seeds:>8}  {path}");
        has_unreached_path |= seeds == 0 && totals.seeds >= LONG_RUN_SEEDS && args.focus.is_empty();
    }
    println!();
    totals.print(began.elapsed());
    if has_unreached_path {
        println!("the run fails, because no seed reaches one of the paths above");
    }
    if totals.failed > 0 {
        println!(
            "`make simulate SEED=N`, with the same FOCUS, repeats a seed, shrinks its faults and prints its trace"
        );
    }
    totals.failed == 0 && !has_unreached_path
}
