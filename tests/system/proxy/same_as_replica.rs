//! A client can't distinguish the port for reads from a stock replica, except as a table in the manual says. The tests compare a stock
//! replica with the ports of a standby and of the serving cell.
//!
//! | module | job |
//! |---|---|
//! | `systems` | Runs both systems, and gives them the same data |
//! | `program` | Sends every command that the server lists, and then a random program |
//! | `conversations` | Sends fixed commands, large pipelines and large commands |
//! | `differences` | Checks each difference against the manual |

mod conversations;
mod differences;
mod program;
mod systems;

use crate::proxy::compare::grammar;
use crate::support::read_ports::Mode;
use differences::{Place, When};
use program::Program;
use redoubt_tests::{REDIS_SERVER, env_number, env_seed, on_path, query, stock_server};
use std::time::Instant;
use systems::Systems;

/// The number of random commands for each port in the normal suite. `make compare` sends a tenth of its own number.
const COMMANDS: u64 = 3000;

/// The server on the PATH, and the newest servers.
const DEFAULT: &str = REDIS_SERVER;
const REDIS: &str = "redis-8.8.0";
const VALKEY: &str = "valkey-9.1.2";

async fn compare(mode: Mode, server: &str) {
    let program = if server == DEFAULT {
        on_path(server)
    } else {
        stock_server(server)
    };
    let seed = env_seed("COMPARE_SEED");
    let wanted = env_number("COMPARE_COMMANDS").map_or(COMMANDS, |commands| commands / 10);
    let mut systems = Systems::start(mode, &program).await;
    let mut replica = systems.replica.connect().await;
    let docs: redis::Value = query(&mut replica, ("COMMAND", "DOCS")).await;
    let info: redis::Value = query(&mut replica, ("COMMAND", "INFO")).await;
    let commands = grammar::read(&docs, &info);
    let ports = [Place::Standby(mode), Place::Serving]
        .into_iter()
        .zip(systems.cells.both());
    let mut problems = differences::problems_of_the_table();
    let check_examples =
        |at, port| differences::problems_of_the_examples(server, at, port, systems.replica.port);
    // These conversations count subscribers, so they come before all others that subscribe.
    for (place, port) in ports.clone() {
        problems.extend(conversations::compare_small(place, port, systems.replica.port));
        problems.extend(check_examples((place, When::AtOnce), port));
    }
    for (place, port) in ports.clone() {
        let start = Instant::now();
        problems.extend(conversations::compare_large(place, port, systems.replica.port));
        println!(
            "{place:?}: large pipelines and commands compared in {:.1?}",
            start.elapsed()
        );
        let program = Program::new(seed, &commands, place, port);
        problems.extend(program.run(&systems, wanted).await);
    }
    if mode == Mode::MayBeOld {
        differences::wait_until_the_standby_answers_alone(systems.cells.standby.reads).await;
    }
    for (place, port) in ports {
        problems.extend(check_examples((place, When::Later), port));
    }
    assert!(
        problems.is_empty(),
        "COMPARE_SEED={seed}, {mode:?}, {server}:\n{}",
        problems.join("\n")
    );
    systems.cells.cluster.down().await;
}

#[tokio::test]
async fn current_reads_are_answered_as_by_a_stock_replica() {
    compare(Mode::Current, DEFAULT).await;
}

#[tokio::test]
async fn reads_that_may_be_old_are_answered_as_by_a_stock_replica() {
    compare(Mode::MayBeOld, DEFAULT).await;
}

#[tokio::test]
#[ignore = "needs the newest servers: `make compare` runs it"]
async fn the_newest_redis_is_answered_as_by_a_stock_replica() {
    compare(Mode::Current, REDIS).await;
    compare(Mode::MayBeOld, REDIS).await;
}

#[tokio::test]
#[ignore = "needs the newest servers: `make compare` runs it"]
async fn the_newest_valkey_is_answered_as_by_a_stock_replica() {
    compare(Mode::Current, VALKEY).await;
    compare(Mode::MayBeOld, VALKEY).await;
}
