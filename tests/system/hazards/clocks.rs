//! One host's wall clock is wrong. Only Redoubt's programs get that clock, and not the servers.

use crate::failover::planned::cells::{SOON, two_cells, wait_for_roles};
use redoubt_env::Env;
use redoubt_tests::{
    DevCluster, Options, PausePoint, REDIS_SERVER, assert_contains, ensure, eventually, exec, format_time,
    succeeded, summary,
};
use redoubt_types::WallTime;
use std::time::Duration;

const HOUR: i64 = 3600;

async fn wait_for_problem(cluster: &DevCluster, text: &str) -> String {
    eventually(text, SOON, || async {
        let (_, out, _) = cluster.admin(&["health"]).await;
        ensure(out.contains(text), out.clone()).map(|()| out)
    })
    .await
}

#[tokio::test]
async fn the_verdict_names_the_odd_clock_and_a_handover_to_it_needs_consent() {
    let clocks = PausePoint::new("wall_jumps");
    let mut cluster = DevCluster::start(two_cells().bugs(clocks.planted())).await;
    let [_, standby] = wait_for_roles(&cluster).await;
    let (name, pid) = (standby.proxy, cluster.component(standby.proxy).pid.unwrap());
    let leader = cluster.leader().await;
    clocks.set_wall_ahead(&[cluster.component(&leader).pid.unwrap()], -2 * HOUR);
    wait_for_problem(&cluster, &format!("The clock of node {leader} is 2 h behind")).await;

    clocks.set_wall_ahead(&[pid], 2 * HOUR);
    let odd = format!("The clock of cell {name} is 2 h ahead");
    wait_for_problem(&cluster, &odd).await;
    let (code, _, err) = cluster.admin(&["failover"]).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(&err, &["expire keys early", "--accept-clock-ahead"]);

    succeeded(cluster.admin(&["failover", "--accept-clock-ahead"]).await);
    wait_for_roles(&cluster).await;
    let out = wait_for_problem(&cluster, &odd).await;
    assert!(!out.contains("behind"), "{out}");
    cluster.down().await;
}

#[tokio::test]
async fn a_clock_that_jumps_ahead_deletes_no_history() {
    let (clocks, dir) = (PausePoint::new("wall_jumps"), tempfile::tempdir().unwrap());
    let url = dir.path().to_str().unwrap();
    let options = Options::default().no_sync_delay().bugs(clocks.planted()).flags(
        "replay",
        &format!("--archive {url} --archive-keep 30d --archive-every 50ms"),
    );
    let mut cluster = DevCluster::start(options).await;
    let mut client = cluster.connect("proxy-1").await;
    let archived = async || {
        let (_, out, _) = cluster
            .redoubt(&["archive", "list", url, "--output", "json"])
            .await;
        let listed: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        listed["bases"].as_array().map_or(0, Vec::len)
    };
    for count in 1..=2 {
        exec(&mut client, ("INCR", "n")).await;
        cluster.compact().await;
        eventually("the archived base", SOON, || async {
            ensure(archived().await == count, "not yet")
        })
        .await;
    }
    let programs = ["journal", "replay"]
        .map(|kind| cluster.components_of_kind(kind))
        .concat();
    clocks.set_wall_ahead(
        &Vec::from_iter(programs.iter().filter_map(|it| it.pid)),
        400 * 24 * HOUR,
    );
    // The replay and the nodes look for expired history within this time.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (bases, beginning) = cluster.journal().bases().await.unwrap();
    assert_eq!((archived().await, bases.len(), beginning.get()), (2, 2, 0));
    cluster.down().await;
}

/// Restores `time` from `source`, and returns the number of keys or the error.
async fn keys_at(cluster: &DevCluster, source: &[&str], time: WallTime) -> Result<u64, String> {
    let (dir, time) = (tempfile::tempdir().unwrap(), format_time(time));
    let file = dir.path().join("moment.rdb");
    let args = [
        "restore",
        "--to-time",
        &time,
        "--redis-server",
        REDIS_SERVER,
        "--rdb",
        file.to_str().unwrap(),
    ];
    let (code, _, err) = cluster.redoubt(&[&args, source].concat()).await;
    ensure(code == 0, err).map(|()| summary(&file).keys)
}

#[tokio::test]
async fn a_master_with_a_wrong_clock_gives_its_writes_the_right_times() {
    let clocks = PausePoint::new("wall_jumps");
    let mut cluster = DevCluster::start(Options::default().replicas(0).bugs(clocks.planted())).await;
    let (mut client, mut times) = (cluster.connect("proxy-1").await, Vec::new());
    for error in [0, 365 * 24 * HOUR, -2 * HOUR, 0] {
        clocks.set_wall_ahead(&[cluster.component("proxy-1").pid.unwrap()], error);
        tokio::time::sleep(Duration::from_millis(200)).await;
        exec(&mut client, ("SET", times.len(), "")).await;
        times.push(Env::real().wall().plus(Duration::from_millis(50)));
    }
    let endpoints = cluster.endpoints().join(",");
    for (time, keys) in times.into_iter().zip(1..) {
        assert_eq!(
            keys_at(&cluster, &["--endpoints", &endpoints], time).await,
            Ok(keys)
        );
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_stored_jump_is_named_and_the_moments_after_it_are_restored() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().to_str().unwrap();
    // A proxy of version 0.1.2 stores the times of its own clock.
    let clocks = PausePoint::new("wall_jumps");
    let bugs = format!("writer_trusts_its_clock,{}", clocks.planted()).leak();
    let options = Options::default().replicas(0).no_sync_delay().bugs(bugs);
    let mut cluster =
        DevCluster::start(options.flags("replay", &format!("--archive {url} --archive-every 50ms"))).await;
    let (env, journal, mut client) = (Env::real(), cluster.journal(), cluster.connect("proxy-1").await);
    let mut during = env.wall();
    for error in [0, 365 * 24 * HOUR, 0] {
        clocks.set_wall_ahead(&[cluster.component("proxy-1").pid.unwrap()], error);
        tokio::time::sleep(Duration::from_millis(200)).await;
        exec(&mut client, ("INCR", "n")).await;
        during = if error > 0 { env.wall() } else { during };
    }
    let mut times = Vec::new();
    for key in ["a", "b"] {
        exec(&mut client, ("SET", key, "")).await;
        times.push(env.wall());
        cluster.compact().await;
    }
    let newest = journal.describe(SOON).await.unwrap().base.unwrap();
    assert!(newest.captured <= env.wall(), "a base carries the wrong time on");
    crate::bases::archive::wait_for_archive(&cluster, url, newest.at().get(), 2).await;
    let endpoints = cluster.endpoints().join(",");
    // The last time is after the last write, where the archive may end.
    for source in [
        &["--endpoints", &endpoints][..],
        &["--archive", url, "--accept-old-data"],
    ] {
        assert_eq!(keys_at(&cluster, source, times[0]).await, Ok(2));
        assert_eq!(keys_at(&cluster, source, times[1]).await, Ok(3));
        let refusal = keys_at(&cluster, source, during).await.unwrap_err();
        assert_contains(&refusal, &["clock jumped back by 364 days", "--to-offset"]);
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_base_from_within_a_stored_jump_hides_no_later_moment() {
    let clocks = PausePoint::new("wall_jumps");
    let bugs = format!("writer_trusts_its_clock,{}", clocks.planted()).leak();
    let mut cluster = DevCluster::start(Options::default().replicas(0).no_sync_delay().bugs(bugs)).await;
    let (mut client, mut times) = (cluster.connect("proxy-1").await, Vec::new());
    for error in [0, 365 * 24 * HOUR, 0] {
        clocks.set_wall_ahead(&[cluster.component("proxy-1").pid.unwrap()], error);
        tokio::time::sleep(Duration::from_millis(200)).await;
        exec(&mut client, ("SET", format!("before-{}", times.len()), "")).await;
        if times.len() < 2 {
            cluster.compact().await;
        }
        exec(&mut client, ("SET", format!("after-{}", times.len()), "")).await;
        times.push(Env::real().wall());
    }
    let endpoints = cluster.endpoints().join(",");
    for _ in 0..2 {
        assert_eq!(
            keys_at(&cluster, &["--endpoints", &endpoints], times[2]).await,
            Ok(6)
        );
        exec(&mut client, ("INCR", "later")).await;
        cluster.compact().await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_proxy_that_starts_before_the_nodes_reads_their_clocks_before_it_serves() {
    let clocks = PausePoint::new("wall_jumps");
    let mut cluster = DevCluster::start(Options::default().replicas(0).bugs(clocks.planted())).await;
    let nodes = ["journal-1", "journal-2", "journal-3"];
    for name in ["proxy-1"].iter().chain(&nodes) {
        cluster.dev("stop", name).await;
    }
    cluster.dev("start", "proxy-1").await;
    clocks.set_wall_ahead(&[cluster.component("proxy-1").pid.unwrap()], 365 * 24 * HOUR);
    // The proxy's pause between two readings grows to 3.2 s.
    tokio::time::sleep(Duration::from_millis(3200)).await;
    for name in nodes {
        cluster.dev("start", name).await;
    }
    exec(&mut cluster.connect("proxy-1").await, ("SET", "a", "")).await;
    let since = cluster.describe(SOON).await.writer.since;
    assert!(since <= Env::real().wall(), "{since}");
    cluster.down().await;
}
