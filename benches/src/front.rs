//! Measures what it costs to keep clients: the delay of a handover, the rates of the serving cell's clients, and a front beside HAProxy.

use crate::connections::raise_open_file_limit;
use crate::cpu::{busy_seconds, processes_of, stolen_seconds};
use crate::load::{ClientSet, Load, Run, Target, Test, Timing, add_user, fill, ms};
use crate::open::mib;
use crate::targets::goals::Goals;
use crate::targets::{markdown, median, median_of};
use redoubt_tests::{DevCluster, Options, Program, ensure, eventually, free_port, memory, on_path};
use std::path::PathBuf;
use std::time::Duration;

const CLIENTS: usize = 1000;
/// The commands per second of all clients during a handover. Each client then has a command while no cell serves.
const RATE: u32 = 10_000;
const ROUNDS: usize = 5;
const KEYS: u64 = 100_000;
const BYTES: usize = 100;
const TIMING: Timing = Timing {
    warm_up: Duration::from_millis(500),
    measured: Duration::from_secs(2),
};
/// The load goes on for this long after a handover, so that every client has opened its own connection to the new master.
const AFTER_HANDOVER: Duration = Duration::from_secs(3);
const SOON: Duration = Duration::from_secs(30);
const DELAY_MS_MAX: f64 = 500.0;
const RATE_RATIO_MIN: f64 = 0.9;

#[derive(clap::Args)]
pub(crate) struct FrontArgs {
    /// The parts to run [default: all].
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// The directory with the programs of the last release. Without it, `rates` compares with `--keep-clients none`.
    #[arg(long, value_name = "DIRECTORY")]
    baseline: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Handovers,
    Rates,
    Haproxy,
}

/// Runs the benchmark and prints the tables.
///
/// # Errors
/// When a reply is wrong, or a connection is lost.
pub(crate) async fn run(args: FrontArgs) -> Result<(), String> {
    raise_open_file_limit();
    let (mut goals, is_selected) = (Goals::new(), |part| {
        crate::targets::is_selected(&args.parts, &part)
    });
    if is_selected(Part::Handovers) {
        handovers(&mut goals).await?;
    }
    if is_selected(Part::Rates) {
        rates(args.baseline.clone(), &mut goals).await?;
    }
    if is_selected(Part::Haproxy) {
        beside_haproxy().await?;
    }
    goals.print();
    Ok(())
}

fn target(port: u16) -> Target {
    Target::local(port, KEYS).logged_in().with_greeting(true)
}

async fn start(options: Options) -> DevCluster {
    let cluster = DevCluster::start(options.replicas(0)).await;
    add_user(cluster.port("proxy-1")).await;
    fill(target(cluster.port("proxy-1")), BYTES).await;
    cluster
}

async fn hand_over(cluster: &DevCluster, to: &str) {
    eventually("a handover", SOON, || async {
        let (code, out, err) = cluster.admin(&["failover", "--to", to]).await;
        ensure(code == 0, format!("{out}{err}"))
    })
    .await;
}

async fn handovers(goals: &mut Goals) -> Result<(), String> {
    let mut cluster = start(
        Options::default()
            .cells(2)
            .front()
            .arg("proxy", "--keep-clients=all"),
    )
    .await;
    let mut table = markdown(
        "1,000 clients at | busy cores before a handover | longest delay of each handover, ms | CPU time that other guests took, ms",
    );
    for (place, proxy) in [
        ("a front", "front-1"),
        ("the serving cell", "proxy-1"),
        ("the standby", "proxy-2"),
    ] {
        let (target, mut longest, mut busy) = (target(cluster.port(proxy)), Vec::new(), Vec::new());
        let mut stolen = Vec::new();
        for _ in 0..ROUNDS {
            hand_over(&cluster, "proxy-1").await;
            let clients = ClientSet::connect(target, CLIENTS).await;
            let event = async {
                let before = busy_seconds();
                tokio::time::sleep(Duration::from_secs(1)).await;
                busy.push(busy_seconds() - before);
                let before = stolen_seconds();
                hand_over(&cluster, "proxy-2").await;
                tokio::time::sleep(AFTER_HANDOVER).await;
                stolen.push((stolen_seconds() - before) * 1e3);
            };
            let load = Load::new(Test::Mix, CLIENTS, BYTES).at_rate(RATE);
            longest.push(ms(&clients.run_during(load, target, event).await?.0, 1.0));
        }
        let busy = median_of(busy);
        table.add_row([
            place.to_owned(),
            format!("{busy:.1}"),
            format!("{longest:.0?}"),
            format!("{stolen:.0?}"),
        ]);
        let label = format!("longest delay of a handover at {place}, ms");
        goals
            .main
            .at_most(&label, longest.into_iter().fold(0.0, f64::max), DELAY_MS_MAX);
    }
    println!("{table}\n");
    cluster.down().await;
    Ok(())
}

fn loads() -> [Load; 4] {
    let load = |test, clients| Load::new(test, clients, BYTES);
    [
        load(Test::Set, CLIENTS),
        load(Test::Get, CLIENTS),
        load(Test::Set, 50),
        load(Test::Get, 50).pipelined(16),
    ]
}

/// Returns the run, and the memory of the first process at its end.
async fn measure(load: Load, port: u16, processes: &[(String, u32)]) -> Result<(Run, u64), String> {
    let clients = ClientSet::connect(target(port), load.clients).await;
    let used = || memory(processes[0].1, "VmRSS");
    let (run, used) = clients
        .run_load(load, target(port), TIMING, processes, used)
        .await;
    run.first_wrong.clone().map_or(Ok((run, used)), Err)
}

async fn rates(programs: Option<PathBuf>, goals: &mut Goals) -> Result<(), String> {
    let baseline = match programs {
        Some(_) => Options {
            programs,
            ..Options::default()
        },
        None => Options::default().arg("proxy", "--keep-clients=none"),
    };
    let mut clusters = [
        start(baseline).await,
        start(Options::default().arg("proxy", "--keep-clients=all")).await,
    ];
    let mut table =
        markdown("load | baseline: operations/s | proxy's µs | kept clients: operations/s | proxy's µs");
    for load in loads() {
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (cluster, runs) in clusters.iter().zip(&mut rounds) {
                let processes = processes_of(cluster).expect("the cluster is healthy");
                runs.push(measure(load, cluster.port("proxy-1"), &processes).await?.0);
            }
        }
        let ratios = rounds[0]
            .iter()
            .zip(&rounds[1])
            .map(|(old, new)| new.per_second() / old.per_second());
        goals.main.at_least(
            &format!("{}: rate × the baseline's", load.name()),
            median_of(ratios),
            RATE_RATIO_MIN,
        );
        let cells = rounds.map(|runs| median(runs, Run::per_second));
        let cells = cells.map(|run| {
            [
                format!("{:.0}", run.per_second()),
                format!("{:.2}", run.cpu["proxy-1"]),
            ]
        });
        table.add_row([load.name()].into_iter().chain(cells.concat()));
    }
    println!("{table}\n");
    for cluster in &mut clusters {
        cluster.down().await;
    }
    Ok(())
}

async fn beside_haproxy() -> Result<(), String> {
    let mut cluster = start(Options::default().front()).await;
    let (port, file) = (free_port(), cluster.dir.join("haproxy.cfg"));
    let text = format!(
        "global\n maxconn 2000\nlisten redis\n mode tcp\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n \
         bind 127.0.0.1:{port}\n server cell {}\n",
        cluster.component("proxy-1").address
    );
    std::fs::write(&file, text).map_err(|error| error.to_string())?;
    let (program, args) = (on_path("haproxy"), ["-db", "-f", &file.to_string_lossy()]);
    let haproxy = Program::start(
        &program.to_string_lossy(),
        &args,
        &cluster.dir.join("haproxy.log"),
    );
    eventually("HAProxy's start", SOON, || {
        tokio::net::TcpStream::connect(("127.0.0.1", port))
    })
    .await;
    let front = cluster.component("front-1").pid.expect("it runs");
    let hops = [
        ("front", cluster.port("front-1"), front),
        ("HAProxy", port, haproxy.pid()),
    ];
    let mut table = markdown("load | hop | operations/s | CPU µs per operation | MiB");
    for load in loads() {
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for ((name, port, pid), runs) in hops.into_iter().zip(&mut rounds) {
                runs.push(measure(load, port, &[(name.to_owned(), pid)]).await?);
            }
        }
        for ((name, ..), runs) in hops.into_iter().zip(rounds) {
            let (run, used) = median(runs, |(run, _)| run.per_second());
            let figures = [
                format!("{:.0}", run.per_second()),
                format!("{:.1}", run.cpu[name]),
                format!("{:.0}", mib(used)),
            ];
            table.add_row([load.name(), name.to_owned()].into_iter().chain(figures));
        }
    }
    println!("{table}\n");
    haproxy.stop().await;
    cluster.down().await;
    Ok(())
}
