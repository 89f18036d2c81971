//! Compares a sharded dataset with a stock cluster. Both go through the same steps, and every node gets the same commands after each step.
//! A table in the manual lists the differences, and this test checks that the table is exact.
//!
//! | module | job |
//! |---|---|
//! | `systems`, `node`, `client` | Run both systems, and talk to their nodes |
//! | `probes`, `listeners`, `epochs` | Send commands, and collect events and changes of epochs |
//! | `facts` | Turn a reply into text that does not depend on ids, ports or times |
//! | `differences` | Check each difference against the manual |

mod client;
mod differences;
mod epochs;
mod facts;
mod listeners;
mod node;
mod probes;
mod systems;

use client::PATIENCE;
use differences::{Differences, are_listed};
use epochs::Epochs;
use facts::Facts;
use listeners::{Listeners, MoveWatchers};
use node::Node;
use probes::{Probes, check_with_redis_cli, count_subscribers, survey};
use redoubt_tests::{REDIS_SERVER, on_path, stock_server};
use std::path::Path;
use std::time::{Duration, Instant};
use systems::{STEPS, Step, Systems};

/// Observes both systems at once. Redoubt comes first in every pair.
async fn on_both<'a, F: Future>(
    nodes: &'a [Vec<Node>; 2],
    observe: impl Fn(&'a [Node]) -> F,
) -> [F::Output; 2] {
    let (ours, stock) = tokio::join!(observe(&nodes[0]), observe(&nodes[1]));
    [ours, stock]
}

/// Observes both systems until the manual lists all their differences, or the time is up. Returns the last observation.
async fn settle<'a, F: Future<Output = Facts>>(
    nodes: &'a [Vec<Node>; 2],
    observe: impl Fn(&'a [Node]) -> F,
) -> [Facts; 2] {
    let end = Instant::now() + PATIENCE;
    loop {
        let facts = on_both(nodes, &observe).await;
        if are_listed(&facts) || Instant::now() > end {
            return facts;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn take_step(systems: &mut Systems, step: Step, differences: &mut Differences) {
    if step == Step::Move {
        let [ours, stock] = on_both(&systems.nodes, MoveWatchers::subscribe).await;
        let (ours, stock, ()) = tokio::join!(ours.watch(), stock.watch(), systems.step(step));
        differences.record(step, [ours, stock]);
    } else {
        systems.step(step).await;
    }
}

async fn compare(server: &Path) {
    let mut systems = Systems::start(server).await;
    let probes = Probes::for_server(&systems.nodes[1][0]).await;
    let mut differences = Differences::default();
    let mut listeners = [Listeners::default(), Listeners::default()];
    for step in STEPS {
        let began = Instant::now();
        let epochs = on_both(&systems.nodes, |nodes| Epochs::before(nodes, step)).await;
        take_step(&mut systems, step, &mut differences).await;
        let nodes = &systems.nodes;
        differences.record(
            step,
            settle(nodes, |nodes| survey(nodes, &probes.state, false)).await,
        );
        if let [Some(ours), Some(stock)] = &epochs {
            let compare = |nodes: &[Node]| if nodes[0].is_stock { stock } else { ours }.compare();
            differences.record(step, settle(nodes, compare).await);
        }
        let [ours, stock] = listeners;
        let after_step = [
            ours.close(&nodes[0], step).await,
            stock.close(&nodes[1], step).await,
        ];
        differences.record(step, after_step);

        differences.record(step, on_both(nodes, check_with_redis_cli).await);
        differences.record(
            step,
            on_both(nodes, |nodes| survey(nodes, &probes.cluster, false)).await,
        );
        for is_readonly in [false, true] {
            let replies = on_both(nodes, |nodes| survey(nodes, &probes.commands, is_readonly)).await;
            differences.record(step, replies);
        }

        listeners = on_both(nodes, Listeners::open).await;
        differences.record(step, settle(nodes, count_subscribers).await);
        differences.record(
            step,
            on_both(nodes, |nodes| survey(nodes, &probes.events, false)).await,
        );
        let received = [
            listeners[0].receive(&nodes[0]).await,
            listeners[1].receive(&nodes[1]).await,
        ];
        differences.record(step, received);
        println!("{step:?} took {:.1?}", began.elapsed());
    }
    // A panic would print the logs of all processes that still run.
    drop(systems);
    let problems = differences.problems(&probes);
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

/// Takes about 40 s, because each of the two kills takes a whole lease.
#[tokio::test]
async fn only_the_listed_differences_occur() {
    compare(&on_path(REDIS_SERVER)).await;
}

#[tokio::test]
#[ignore = "`make cluster-clients` runs it"]
async fn only_the_listed_differences_occur_on_the_newest_redis() {
    compare(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
#[ignore = "`make cluster-clients` runs it"]
async fn only_the_listed_differences_occur_on_the_newest_valkey() {
    compare(&stock_server("valkey-9.1.2")).await;
}
