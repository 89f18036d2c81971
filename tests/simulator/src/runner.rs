//! Parses the command line, and runs each seed in a process of its own.
//!
//! A new process begins with fresh global state in every dependency, so a seed does not depend on the seeds before it.

mod planted;
mod search;
mod shrink;

use crate::plan::{self, Fault, Focus, Setup};
use crate::simulation::{self, Report};
use clap::Parser;
use std::io::Read;
use std::process::{self, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use tracing_subscriber::filter::Targets;

/// A seed is stuck once it has used this much CPU time, or has used none for this long. A seed takes about a second.
const SEED_TIMEOUT: Duration = Duration::from_secs(120);
/// The kind of that failure.
const STUCK: &str = "the simulation is stuck";
/// Makes the C library keep freed memory, which saves page faults.
const MALLOC_SETTINGS: &str = "glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=1073741824";

/// Runs Redoubt clusters in simulated time, under faults that a seed chooses.
#[derive(Parser)]
pub(crate) enum Command {
    /// Runs seeds until the time or the seeds are used up, and lists those that fail.
    Search(search::Args),
    /// Runs one seed, and prints its trace.
    Trace {
        #[command(flatten)]
        run: Run,
        /// The log lines to trace, as in RUST_LOG.
        #[arg(long, default_value = "redoubt=info")]
        log: Targets,
        /// Print only the report.
        #[arg(long)]
        quiet: bool,
    },
    /// Leaves out the faults that a seed does not need in order to fail, and prints the trace of the rest.
    Shrink(Run),
    /// Plants each known bug in turn, and prints how soon a seed finds it.
    Planted(planted::Args),
}

impl Command {
    pub(crate) fn run(self) -> ExitCode {
        let has_passed = match self {
            Command::Search(args) => search::run(&args),
            Command::Trace { run, log, quiet } => simulation::run(run.seed, run.plan(), log, !quiet),
            Command::Shrink(run) => shrink::run(&run),
            Command::Planted(args) => planted::run(&args),
        };
        if has_passed {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }
}

/// Everything that decides the course of one simulation.
#[derive(Clone, clap::Args)]
pub(crate) struct Run {
    seed: u64,
    /// Narrow the faults, as tests/simulator/README.md describes.
    #[arg(long, value_delimiter = ',')]
    focus: Vec<Focus>,
    /// Inject only the faults with these numbers.
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    faults: Option<Vec<usize>>,
}

impl Run {
    fn new(seed: u64, focus: &[Focus]) -> Self {
        let (focus, faults) = (focus.to_vec(), None);
        Run { seed, focus, faults }
    }

    fn plan(&self) -> (Setup, Vec<Fault>) {
        let (setup, mut faults) = plan::of(self.seed, &self.focus);
        faults.retain(|fault| {
            self.faults
                .as_ref()
                .is_none_or(|only| only.contains(&fault.number))
        });
        (setup, faults)
    }

    /// Returns the arguments that trace this run.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["trace".to_owned(), self.seed.to_string()];
        arguments.extend(self.focus.iter().map(|word| format!("--focus={word}")));
        if let Some(faults) = &self.faults {
            arguments.push("--faults".to_owned());
            arguments.extend(faults.iter().map(usize::to_string));
        }
        arguments
    }

    fn command(&self) -> process::Command {
        let mut command = process::Command::new("/proc/self/exe");
        command
            .args(self.arguments())
            .env("GLIBC_TUNABLES", MALLOC_SETTINGS);
        command
    }

    fn report(&self) -> Report {
        report_of(self.command())
    }
}

/// Runs a command from [`Run::command`] without its trace, and returns the report.
fn report_of(mut command: process::Command) -> Report {
    let spawned = command.arg("--quiet").stdout(Stdio::piped()).spawn();
    let mut child = spawned.expect("this program can start itself");
    let (mut stdout, (sender, output)) = (child.stdout.take().expect("it is piped"), mpsc::channel());
    std::thread::spawn(move || {
        let mut text = String::new();
        drop(stdout.read_to_string(&mut text));
        drop(sender.send(text));
    });
    let output = wait_unless_stuck(&output, child.id());
    drop(child.kill());
    let status = child.wait().expect("the child is ours");
    let failed = |message: String| Report {
        failure: Some(message),
        ..Report::default()
    };
    match output {
        Some(text) => {
            serde_json::from_str(&text).unwrap_or_else(|_| failed(format!("the simulation dies: {status}")))
        }
        None => failed(format!(
            "{STUCK}: it computes or waits for more than {SEED_TIMEOUT:?}"
        )),
    }
}

/// Waits for the output of the process `pid`. The load of other processes does not make it count as stuck.
fn wait_unless_stuck(output: &mpsc::Receiver<String>, pid: u32) -> Option<String> {
    const CHECK_EVERY: Duration = Duration::from_secs(5);
    let (mut used, mut idle) = (Duration::ZERO, Duration::ZERO);
    while used.max(idle) < SEED_TIMEOUT {
        if let Ok(text) = output.recv_timeout(CHECK_EVERY) {
            return Some(text);
        }
        match cpu_time(pid).filter(|now| *now > used) {
            Some(now) => (used, idle) = (now, Duration::ZERO),
            None => idle += CHECK_EVERY,
        }
    }
    None
}

/// Returns the CPU time of all threads of a process.
fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The 12th and 13th fields after the program's name count hundredths of a second.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();
    Some(Duration::from_millis(10 * ticks?))
}

/// Returns the kind of a failure.
fn kind_of(failure: &str) -> &str {
    failure.split(':').next().unwrap_or(failure)
}
