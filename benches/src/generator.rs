//! Compares the load generator with `redis-benchmark` on one stock server, to check that the generator is not the bottleneck.

use crate::cpu;
use crate::load::{Crowd, Load, Spell, Target, Test, fill, local, redis_benchmark};
use crate::targets::markdown;
use redoubt_tests::Server;
use std::time::Duration;

const ROUNDS: usize = 5;
const KEYS: u64 = 100_000;
const BYTES: usize = 100;
const SPELL: Spell = Spell {
    warm_up: Duration::from_millis(200),
    measured: Duration::from_secs(2),
};

/// One round of one generator.
struct Round {
    per_second: f64,
    /// The CPU time of the server and of the generator, in microseconds per operation.
    cpu: [f64; 2],
}

/// Runs the benchmark and prints the table.
pub(crate) async fn run() {
    let server = Server::start(&[]).await;
    let target = Target {
        address: local(server.port),
        waits: false,
        keys: KEYS,
    };
    fill(target, BYTES).await;
    let mut table = markdown([
        "load",
        "generator",
        "operations/s",
        "CPU µs per operation: server",
        "generator",
    ]);
    for clients in [1, 50, 1000] {
        for pipeline in [1, 16] {
            for test in [Test::Set, Test::Get] {
                let load = Load {
                    test,
                    clients,
                    pipeline,
                    bytes: BYTES,
                    rate: None,
                };
                let (mut ours, mut theirs) = (Vec::new(), Vec::new());
                for _ in 0..ROUNDS {
                    ours.push(own(load, target, &server).await);
                    let enough = ours.last().map_or(0.0, |r| r.per_second) * SPELL.measured.as_secs_f64();
                    theirs.push(stock(load, target, enough as u64, &server).await);
                }
                let mut name = load.name();
                for (generator, rounds) in [("own", &mut ours), ("redis-benchmark", &mut theirs)] {
                    rounds.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));
                    let Round { per_second, cpu } = rounds[ROUNDS / 2];
                    let [of_server, of_generator] = cpu.map(|us| format!("{us:.1}"));
                    table.add_row([
                        std::mem::take(&mut name),
                        generator.to_owned(),
                        format!("{per_second:.0}"),
                        of_server,
                        of_generator,
                    ]);
                }
                eprintln!("{table}");
            }
        }
    }
    println!("{table}");
}

/// Runs one round of the built-in generator.
async fn own(load: Load, target: Target, server: &Server) -> Round {
    let processes = [
        ("server".to_owned(), server.pid()),
        ("load".to_owned(), std::process::id()),
    ];
    let crowd = Crowd::connect(target.address, load.clients).await;
    let (run, ()) = crowd.work(load, target, SPELL, &processes, || ()).await;
    assert_eq!(run.first_wrong, None);
    Round {
        per_second: run.per_second(),
        cpu: ["server", "load"].map(|name| run.cpu.get(name).copied().unwrap_or_default()),
    }
}

/// Runs one round of `redis-benchmark` with `operations` operations.
async fn stock(load: Load, target: Target, operations: u64, server: &Server) -> Round {
    let processes = [("server".to_owned(), server.pid())];
    let (before, children) = (cpu::times(&processes), cpu::of_ended_children());
    let per_second = redis_benchmark::per_second(load, target, operations).await;
    let of_server = cpu::per_operation(&before, &cpu::times(&processes), operations);
    let of_generator = (cpu::of_ended_children() - children) * 1e6 / operations as f64;
    Round {
        per_second,
        cpu: [of_server.get("server").copied().unwrap_or_default(), of_generator],
    }
}
