//! The journal's leader moves to the serving cell's zone. Then that zone falls silent, and the standby in another zone takes over.
//!
//! A round takes over 10 s, because a node waits 5 s before it moves a leader. `make outages` runs many rounds and prints the outages.

use redoubt_tests::{Cell, NodeSet, ensure, env_number, eventually, try_connect};
use rustix::process::Signal;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);

async fn leader_of(nodes: &NodeSet, journal: &str) -> Result<usize, String> {
    let described = nodes.client(journal).describe(SOON).await;
    let leader = described.map_err(|e| e.to_string())?.leader;
    let node = (0..3).find(|node| leader.as_deref() == Some(nodes.address(*node)));
    node.ok_or_else(|| format!("the leader is {leader:?}"))
}

/// Starts a cell in the zone of `node`. The function returns when a client of that cell is served.
async fn cell_beside(nodes: &NodeSet, node: usize, journal: &str) -> Cell {
    let zone = format!("--zone={}", NodeSet::name(node));
    let cell = Cell::start_with(nodes, journal, journal, &[&zone]).await;
    cell.wait_until_serving().await;
    cell
}

async fn increment(conn: &mut redis::aio::MultiplexedConnection) -> redis::RedisResult<i64> {
    redis::cmd("INCR").arg("counter").query_async(conn).await
}

/// Returns the time from the last write that the lost zone acknowledged to the first write that the standby acknowledged.
async fn lose_a_zone(journal: &str, round: usize) -> Duration {
    let nodes = NodeSet::start("--zone={name} --editlog-bytes=4MiB --reserve-bytes=4MiB").await;
    if journal != "default" {
        nodes.create(&[journal]).await;
    }
    let first_leader = eventually("a leader", SOON, || leader_of(&nodes, journal)).await;
    let zone = (first_leader + 1 + round % 2) % 3;
    let serving = cell_beside(&nodes, zone, journal).await;
    let standby = cell_beside(&nodes, (zone + 1) % 3, journal).await;
    eventually("a leader in the serving cell's zone", SOON, || async {
        let leader = leader_of(&nodes, journal).await?;
        ensure(leader == zone, format!("node {leader} leads"))
    })
    .await;

    let mut conn = try_connect(serving.port).await.unwrap();
    let (began, mut acknowledged) = (Instant::now(), 0);
    // The length varies, so that the fault falls at different points between two heartbeats.
    while began.elapsed() < Duration::from_millis(500 + 37 * round as u64) {
        acknowledged = increment(&mut conn).await.unwrap();
    }
    let lost_at = Instant::now();
    // A stopped process closes no connection, so every request to it must time out.
    for program in [
        nodes.program(zone),
        serving.proxy.program(),
        serving.replay.program(),
    ] {
        program.signal(Signal::STOP);
    }
    let next = eventually("a write through the standby", SOON, || async {
        increment(&mut try_connect(standby.port).await?).await
    })
    .await;
    assert!(next > acknowledged, "{next} follows {acknowledged}");
    lost_at.elapsed()
}

async fn measure(journal: &str) {
    let mut outages = Vec::new();
    for round in 0..env_number("OUTAGE_ROUNDS").unwrap_or(1) as usize {
        outages.push(lose_a_zone(journal, round).await);
    }
    outages.sort_unstable();
    let (rounds, longest) = (outages.len(), outages[outages.len() - 1]);
    let median = outages[rounds / 2];
    println!("silent zone, journal {journal}: {rounds} rounds, median {median:.2?}, longest {longest:.2?}");
}

#[tokio::test]
async fn the_default_journal_survives_its_silent_zone() {
    measure("default").await;
}

#[tokio::test]
async fn a_named_journal_survives_its_silent_zone() {
    measure("orders").await;
}
