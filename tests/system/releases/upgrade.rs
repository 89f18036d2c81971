//! A cluster is upgraded and downgraded under load, as docs/run/upgrade.md describes, and loses nothing.
//!
//! `UPGRADE_FROM_BIN_DIR` names the directory of the earlier version's programs, which `make upgrade` builds. Without that variable, the
//! test uses today's programs as both versions, and so checks only the procedure.

mod cluster;
mod deployment;
mod journals;
mod open_cells;
mod open_nodes;
mod regions;

use cluster::{Cluster, DEFAULT, SOON, Version};
use redoubt_tests::{Outcome, Server, TokenWriters, binary, connect, exec, wait_equal, write_all_types};
use std::time::Duration;

/// Clients of both cells. The standby forwards its clients to the serving cell, so their traffic also passes between versions.
struct Load(Vec<TokenWriters>);

impl Load {
    fn start(cluster: &Cluster, name: &str) -> Load {
        Load::start_at(&cluster.proxy_ports(DEFAULT), name)
    }

    fn start_at(ports: &[u16], name: &str) -> Load {
        let start = |port: &u16| TokenWriters::start(*port, 2, &format!("{name}-{port}"));
        Load(ports.iter().map(start).collect())
    }

    /// Waits until more writes are acknowledged through each port.
    async fn progress(&self) {
        futures_util::future::join_all(self.0.iter().map(|tokens| tokens.wait_for_progress(200, SOON))).await;
    }

    /// Hands the writer's role over to the other cell while writes are in flight.
    async fn hand_over(&self, cluster: &Cluster, cli: &Version) {
        for tokens in &self.0 {
            tokens.full_speed_for(Duration::from_secs(1));
        }
        cluster.hand_over(DEFAULT, cli).await;
    }

    async fn stop(self) -> Vec<Outcome> {
        futures_util::future::join_all(self.0.into_iter().map(TokenWriters::stop)).await
    }
}

/// Replaces all three nodes. A follower goes first, so that a leader of the other version has to replicate to it.
async fn replace_nodes(cluster: &mut Cluster, load: &Load, from: &Version, to: &Version) {
    let leader = cluster.wait_until_healthy(DEFAULT, from).await.leader;
    let [first, last] = [1, 2].map(|n| (leader + n) % 3);

    // This node misses a compaction, and gets the base from nodes of the other version.
    cluster.stop_node(first).await;
    load.progress().await;
    cluster.compact(DEFAULT, to).await;
    cluster.start_node(first, to);
    load.hand_over(cluster, to).await;
    load.progress().await;

    // Nodes of both versions elect the next leader.
    cluster.wait_until_healthy(DEFAULT, to).await;
    load.progress().await;
    cluster.stop_node(leader).await;
    load.progress().await;
    cluster.start_node(leader, to);
    load.hand_over(cluster, from).await;
    load.progress().await;
    cluster.wait_until_healthy(DEFAULT, from).await;
    cluster.compact(DEFAULT, from).await;

    cluster.wait_until_healthy(DEFAULT, from).await;
    cluster.stop_node(last).await;
    cluster.start_node(last, to);
    load.progress().await;
}

/// Replaces each cell while the other one serves.
async fn replace_cells(cluster: &mut Cluster, load: &Load, from: &Version, to: &Version) {
    let writer = cluster.wait_until_healthy(DEFAULT, to).await.writer;
    cluster.replace_cell(DEFAULT, 1 - writer, to).await;
    cluster.wait_until_healthy(DEFAULT, to).await;
    load.progress().await;
    cluster.compact(DEFAULT, to).await;

    load.hand_over(cluster, from).await;
    load.progress().await;
    cluster.replace_cell(DEFAULT, writer, to).await;
    cluster.wait_until_healthy(DEFAULT, to).await;
    load.progress().await;
}

/// Asserts that the journal holds every write that was acknowledged or that a client has read. Also asserts that each cell's server has the
/// same data as the journal.
async fn assert_nothing_lost(cluster: &Cluster, cli: &Version, outcomes: &[Outcome]) {
    cluster.run(cli, "verify").await;
    let rebuilt = Server::start(&[]).await;
    cluster
        .run(cli, &format!("rebuild --into {}", rebuilt.address()))
        .await;
    let mut journal = rebuilt.connect().await;
    for outcome in outcomes {
        outcome.assert_kept_by(&mut journal).await;
    }
    for port in cluster.server_ports(DEFAULT) {
        wait_equal(&mut journal, &mut connect(port).await).await;
    }
}

/// Returns the earlier programs and today's.
fn versions() -> (Version, Version) {
    let today = Version::new("today's", binary("redoubt").parent().unwrap());
    let earlier = match std::env::var_os("UPGRADE_FROM_BIN_DIR") {
        Some(dir) => Version::new("earlier", dir.as_ref()),
        None => today.clone(),
    };
    (earlier, today)
}

#[tokio::test]
async fn a_rolling_upgrade_and_downgrade_under_load_lose_nothing() {
    let (earlier, today) = versions();
    let mut cluster = Cluster::start(&earlier).await;
    write_all_types(&mut connect(cluster.proxy_ports(DEFAULT)[0]).await).await;

    let load = Load::start(&cluster, "up");
    load.progress().await;
    replace_nodes(&mut cluster, &load, &earlier, &today).await;
    replace_cells(&mut cluster, &load, &earlier, &today).await;
    // The earlier programs will have to read a base that only today's programs made.
    cluster.compact(DEFAULT, &today).await;
    // The earlier nodes will have to read a change of users that today's nodes stored.
    exec(
        &mut connect(cluster.proxy_ports(DEFAULT)[0]).await,
        ("ACL", "DELUSER", "nobody"),
    )
    .await;
    let mut outcomes = load.stop().await;
    assert_nothing_lost(&cluster, &today, &outcomes).await;

    // Downgrade in the same order, so that today's cells also run against earlier nodes.
    let load = Load::start(&cluster, "down");
    load.progress().await;
    replace_nodes(&mut cluster, &load, &today, &earlier).await;
    exec(
        &mut connect(cluster.proxy_ports(DEFAULT)[0]).await,
        ("CONFIG", "SET", "hz", 20),
    )
    .await;
    replace_cells(&mut cluster, &load, &today, &earlier).await;
    outcomes.extend(load.stop().await);
    assert_nothing_lost(&cluster, &earlier, &outcomes).await;

    let acked: usize = outcomes.iter().map(Outcome::acked_count).sum();
    println!("{acked} acknowledged writes, none lost");
}
