//! Tests the guards of a switch and of a promotion (R12 to R14), and a leader that is cut off from the other region.

use super::{SOON, assert_refused, pair, rejoin, wait_for_copy};
use redoubt_client::RegionAction;
use redoubt_tests::regions::{CLIENTS, Region};
use redoubt_tests::{ensure, eventually, exec, succeeded, wait_for_value};
use redoubt_types::RegionRole;
use rustix::process::Signal;
use std::path::Path;

/// Returns the number of the node that leads.
async fn leader(region: &Region) -> u16 {
    let reading = region.wait_for("a leader", |_| true).await;
    reading.journal.node_name["node-".len()..].parse().unwrap()
}

/// Waits until the source's leader answers the check of a switch with `text`. The command would repeat a refused request for some seconds.
async fn wait_for_check(source: &Region, text: &str) {
    let (client, revision) = (
        source.client(),
        source.wait_for("a leader", |_| true).await.status.own.revision,
    );
    eventually("the check of a switch", SOON, || async {
        let checked = client.check_region_change(revision, RegionAction::Switch).await;
        let answer = format!("{checked:?}");
        ensure(answer.contains(text), answer)
    })
    .await;
}

async fn wait_for_health(region: &Region, text: &str) {
    eventually("the verdict", SOON, || async {
        let health = region.run("health").await.1;
        ensure(health.contains(text), health)
    })
    .await;
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// Takes over 10 s, because it follows the verdict's remedy through a promotion.
#[tokio::test]
async fn r12_a_source_from_a_snapshot_gets_no_switch_and_the_remedy_keeps_both_regions_writes() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    let (data, snapshot) = (a.dir.join("node-0/data"), a.dir.join("snapshot"));
    a.kill("node").await;
    copy_folder(&data, &snapshot);
    a.start_cell(0, "");
    b.start_cell(0, "");
    let value = "x".repeat(1000);
    exec(&mut a.connect(CLIENTS).await, ("SET", "early", &value)).await;
    wait_for_copy(&b, "early", &value).await;
    a.kill("").await;
    std::fs::remove_dir_all(&data).unwrap();
    copy_folder(&snapshot, &data);
    a.start_ended();
    exec(&mut a.connect(CLIENTS).await, ("SET", "late", "1")).await;
    for region in [&a, &b] {
        region
            .wait_for("an unknown lag", |it| {
                it.remote.is_some() && it.lag().is_none() && it.lag_bytes().is_none()
            })
            .await;
        wait_for_health(region, "The source lacks writes that the mirror has").await;
    }
    wait_for_check(&a, "the source lacks writes").await;

    a.kill("").await;
    succeeded(b.run("mirror promote --accept-loss").await);
    wait_for_value(&b.connect(CLIENTS).await, "early", &value, SOON).await;
    a.start_ended();
    assert_eq!(rejoin(&a, "saved").await, [["SET", "late", "1"]]);
}

#[tokio::test]
async fn r13_the_sources_followers_prevent_a_promotion() {
    let Some((link, [a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    link.block_port(7100 + leader(&a).await);
    assert_refused(&b, "mirror promote --accept-loss", "the source still answers").await;
}

/// Takes over 10 s, because the leader first waits for its own link.
#[tokio::test]
async fn r13_one_node_that_reaches_the_promoted_region_fences_the_source_and_takes_over() {
    let Some((link, [mut a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    link.set_cut(true);
    // No program listens at that port. The first leader keeps its endpoints, and returns as a follower.
    let (first, closed) = (leader(&a).await, b.address(7199));
    let cut_off_the_leader = async {
        a.kill(&format!("node-{first}")).await;
        for node in (0..3).filter(|node| *node != first) {
            a.restart_with(&format!("node-{node}"), "--remote-endpoints", &closed)
                .await;
        }
        leader(&a).await;
        a.start_ended();
    };
    succeeded(tokio::join!(b.run("mirror promote --accept-loss"), cut_off_the_leader).0);
    link.set_cut(false);
    a.wait_for("the fence", |it| it.own.role == RegionRole::Fenced)
        .await;
    a.wait_for("a leader that reaches the other region", |it| {
        it.answering_remote().is_some()
    })
    .await;
}

#[tokio::test]
async fn r14_a_source_whose_proxy_has_stopped_does_not_switch_to_a_mirror_without_a_cell() {
    let Some((_link, [mut a, _b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    a.program("proxy-0").signal(Signal::TERM);
    eventually("a released lease", SOON, || async {
        ensure(
            a.client().describe(SOON).await.unwrap().writer.released,
            "it is held",
        )
    })
    .await;
    wait_for_check(&a, "no cell of the mirror can take over").await;
}

#[tokio::test]
async fn r14_another_maxmemory_in_the_mirror_prevents_a_switch_until_the_source_sets_it() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.restart_with("server-0", "--maxmemory", "8mb").await;
    let mut master = a.connect(CLIENTS).await;
    let difference = "`maxmemory 8388608` instead of `maxmemory 0`";
    wait_for_check(&a, difference).await;
    tokio::join!(wait_for_health(&a, difference), wait_for_health(&b, difference));
    exec(&mut master, ("CONFIG", "SET", "maxmemory", 0)).await;
    wait_for_check(&a, "Ok(").await;
    succeeded(a.run("mirror switch").await);
}
