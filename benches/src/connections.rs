//! Measures the latency of requests and the memory use of the proxy and its server while many clients are connected. Half of the clients
//! are idle, and half send occasional requests. Clients that greet as redis-py does are compared with clients that don't.

use crate::cpu::{format_times, processes_of};
use crate::load::{ClientSet, Load, Login, Run, Target, Test, Timing, add_user, fill, ms};
use crate::open::mib;
use crate::targets::goals::Goals;
use crate::targets::{markdown, median, seconds};
use redoubt_tests::{DevCluster, Options, ensure, memory};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::time::Duration;

/// The total number of operations per second that the active clients send. With 5,000 active clients, each sends one per second.
const RATE: u32 = 5_000;
const WARM_UP: Duration = Duration::from_secs(3);
/// Latencies drift from minute to minute, so the compared rows take turns.
const ROUNDS: usize = 5;
const KEYS: u64 = 100_000;
const BYTES: usize = 100;
/// The maximum number of files that a process opens besides its clients' connections. This is enough for a proxy with eight threads.
const OTHER_FILES: usize = 200;

/// The goal for memory and latency with a greeting, as a multiple of the figure without one.
const GREETING_RATIO_MAX: f64 = 1.1;

#[derive(clap::Args)]
pub(crate) struct ConnectionsArgs {
    /// How many clients connect.
    #[arg(default_value = "10000")]
    clients: usize,
    /// How long the active clients of each row are measured in one round.
    #[arg(long, default_value = "4", value_parser = seconds)]
    seconds: Duration,
    /// Only the rows that compare clients with and without a greeting.
    #[arg(long)]
    only_greeting: bool,
}

/// The clients of one row.
#[derive(Clone, Copy)]
struct Row {
    clients: usize,
    login: Login,
    shares: bool,
    greets: bool,
}

impl Row {
    fn name(self) -> String {
        let login = if self.login == Login::Anonymous {
            "anonymous"
        } else {
            "a user"
        };
        let connection = if self.shares { "shared" } else { "dedicated" };
        format!("{}, {login}, {connection}", self.clients)
    }
}

/// The results of one row.
struct Measured {
    /// The memory use of the proxy and the master: without clients, with idle clients, and at the end of the load.
    memory: [[u64; 2]; 3],
    run: Run,
}

impl Measured {
    fn cells(&self) -> Vec<String> {
        let memory = [0, 1].map(|program| self.memory.map(|both| format!("{:.0}", mib(both[program]))));
        let (mut cells, all) = (memory.concat(), self.run.latencies());
        cells.push(format!("{:.0}", self.run.per_second()));
        cells.extend([0.5, 0.99, 0.999, 1.0].map(|quantile| format!("{:.2}", ms(&all, quantile))));
        cells.push(format_times(&self.run.cpu));
        cells
    }

    /// Returns the figures that a greeting should not raise.
    fn compared_figures(&self) -> [(&'static str, f64); 5] {
        let ([_, idle, busy], all) = (self.memory, self.run.latencies());
        [
            ("the proxy's memory, all idle", mib(idle[0])),
            ("the proxy's memory, half at work", mib(busy[0])),
            ("the master's memory, half at work", mib(busy[1])),
            ("p50", ms(&all, 0.5)),
            ("p99", ms(&all, 0.99)),
        ]
    }
}

fn median_figures(rounds: &[Measured]) -> [(&'static str, f64); 5] {
    std::array::from_fn(|index| {
        let figures = Vec::from_iter(rounds.iter().map(|it| it.compared_figures()[index]));
        median(figures, |(_, figure)| *figure)
    })
}

/// Runs the benchmark and prints the tables.
///
/// # Errors
/// When a reply is wrong.
pub(crate) async fn run(args: ConnectionsArgs) -> Result<(), String> {
    let files = raise_open_file_limit();
    let mut table = markdown(
        "clients | greeting | MiB of the proxy: before | all idle | half at work | of the master: before | all idle \
         | half at work | operations/s | p50 ms | p99 ms | p99.9 ms | longest ms | CPU µs per operation",
    );
    let (mut goals, mut wrong) = (Goals::new(), Vec::new());
    // Measures `rows` in turns. Adds the round with the median p50 to the table, and returns the median of each compared figure.
    let mut add_rows = async |rows: &[Row]| {
        let mut rounds = Vec::from_iter(rows.iter().map(|_| Vec::new()));
        for _ in 0..ROUNDS {
            for (row, measured) in rows.iter().zip(&mut rounds) {
                measured.push(measure(*row, args.seconds).await);
            }
        }
        let medians = Vec::from_iter(rounds.iter().map(|measured| median_figures(measured)));
        for (row, measured) in rows.iter().zip(rounds) {
            for run in measured.iter().map(|it| &it.run) {
                wrong.extend(
                    run.first_wrong
                        .iter()
                        .map(|first| format!("{}: {} clients: {first}", row.name(), run.wrong)),
                );
            }
            let middle = median(measured, |it| ms(&it.run.latencies(), 0.5));
            let greeting = if row.greets { "redis-py" } else { "none" };
            table.add_row(
                [row.name(), greeting.to_owned()]
                    .into_iter()
                    .chain(middle.cells()),
            );
        }
        eprintln!("{table}");
        medians
    };
    let row = |login, shares, greets| {
        // A login or a dedicated connection costs the proxy a second socket. The proxy also reserves files for the margin of `--clients-max`.
        let sockets = if shares && login == Login::Anonymous { 1 } else { 2 };
        let clients = args.clients.min((files / sockets).saturating_sub(OTHER_FILES));
        Row {
            clients,
            login,
            shares,
            greets,
        }
    };
    for login in [Login::Anonymous, Login::User] {
        let greeting = row(login, true, true);
        let figures = add_rows(&[row(login, true, false), greeting]).await;
        for ((_, without), (name, figure)) in figures[0].into_iter().zip(figures[1]) {
            let label = format!("{}: {name} × without a greeting", greeting.name());
            goals.main.at_most(&label, figure / without, GREETING_RATIO_MAX);
        }
    }
    if !args.only_greeting {
        add_rows(&[row(Login::User, false, true)]).await;
    }
    println!("{table}\n");
    goals.print();
    ensure(wrong.is_empty(), wrong.join("\n"))
}

async fn measure(row: Row, measured: Duration) -> Measured {
    let Row { clients, shares, .. } = row;
    // The server's default `maxclients` of 10,000 is too low for 10,000 dedicated connections plus the proxy's own connections.
    let maxclients = clients + OTHER_FILES;
    let options = Options::default()
        .replicas(0)
        .arg("proxy", format!("--shared-upstream={shares}"))
        .arg("proxy", format!("--clients-max={maxclients}"))
        .arg("master", "--maxclients")
        .arg("master", maxclients.to_string());
    let mut cluster = DevCluster::start(options).await;
    let processes = processes_of(&cluster).expect("the cluster is healthy");
    let pid = |name| cluster.component(name).pid.expect("it runs");
    let pids = [pid("proxy-1"), pid("master-1")];
    let now = || pids.map(|pid| memory(pid, "VmRSS"));
    add_user(cluster.port("master-1")).await;
    let target = Target {
        login: row.login,
        greets: row.greets,
        ..Target::local(cluster.port("proxy-1"), KEYS)
    };
    fill(target, BYTES).await;
    let before = now();
    let mut idle = ClientSet::connect(target, clients).await;
    let connected = now();
    let working = idle.split_off(clients - clients / 2);
    let load = Load::new(Test::Mix, clients / 2, BYTES).at_rate(RATE);
    let timing = Timing {
        warm_up: WARM_UP,
        measured,
    };
    let (run, busy) = working.run_load(load, target, timing, &processes, now).await;
    drop(idle);
    cluster.down().await;
    let memory = [before, connected, busy];
    Measured { memory, run }
}

/// Raises the open-file limit of this process and its children to the maximum. Returns the new limit.
pub(crate) fn raise_open_file_limit() -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).expect("a limit may be raised up to its maximum");
    limit.maximum.map_or(usize::MAX, |files| files as usize)
}
