//! One host's wall clock is wrong. Only Redoubt's programs get that clock, and not the servers.

use crate::failover::planned::cells::{SOON, two_cells, wait_for_roles};
use redoubt_tests::{DevCluster, Options, PausePoint, assert_contains, ensure, eventually, exec, succeeded};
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
