//! Tests H4 (a full disk) on real file systems of 64 to 128 MiB. Bases, writes and other files fill them while nodes stop, start, compact
//! and trim. Acknowledged writes must survive, and new writes must be accepted as soon as there is space. Neither may need a manual change
//! to the nodes' files.

mod disks;

use disks::{clear, data, fill, free, give_disk, is_given_disks};
use redoubt_tests::{DevCluster, Dice, Options, Tokens, connect, ensure, eventually, wait_for_log};
use std::ops::Range;
use std::time::Duration;

const NODES: [&str; 3] = ["journal-1", "journal-2", "journal-3"];
const SOON: Duration = Duration::from_secs(30);
const MIB: u64 = 1024 * 1024;
const VALUE: usize = 60_000;

async fn on_disks_of(mib: u32) -> DevCluster {
    let options = Options {
        // Without this setting, each compaction waits for more replicas that could share the RDB.
        args: ["--repl-diskless-sync-delay", "0"]
            .map(|arg| ("replica", arg.to_owned()))
            .to_vec(),
        ..Options::default()
    };
    let cluster = DevCluster::start(options).await;
    for node in NODES {
        give_disk(&cluster, node, mib).await;
        // Move the next node only after this node has rejoined the cluster.
        eventually("all nodes", SOON, || async {
            let (_, out, err) = cluster
                .redoubt(&["status", "--endpoints", &cluster.endpoints().join(",")])
                .await;
            ensure(out.matches("follower").count() >= 2, out + &err)
        })
        .await;
    }
    cluster
}

fn pids(cluster: &DevCluster) -> [Option<u32>; 3] {
    NODES.map(|node| cluster.component(node).pid)
}

/// Sets keys to incompressible values. Reconnects and retries if a write waits too long for space.
async fn write(cluster: &DevCluster, dice: &mut Dice, keys: Range<u32>) {
    let mut proxy = connect(cluster.port("proxy-1")).await;
    for key in keys {
        let value: Vec<u8> = (0..VALUE).map(|_| dice.roll(256) as u8).collect();
        let set = redis::cmd("SET").arg(format!("big:{key}")).arg(value).to_owned();
        while set.exec_async(&mut proxy).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
            proxy = connect(cluster.port("proxy-1")).await;
        }
    }
}

fn parts(cluster: &DevCluster) -> Vec<String> {
    let names = NODES.iter().flat_map(|node| {
        let bases = std::fs::read_dir(data(cluster, node).join("bases")).into_iter();
        bases
            .flatten()
            .flatten()
            .map(|e| e.file_name().to_string_lossy().into_owned())
    });
    names.filter(|name| name.ends_with(".part")).collect()
}

#[tokio::test]
async fn h04_a_base_that_does_not_fit_leaves_the_room_to_writes() {
    if !is_given_disks() {
        return;
    }
    let mut cluster = on_disks_of(128).await;
    write(&cluster, &mut Dice::new(1, 0), 0..600).await;
    let before = pids(&cluster);
    for node in NODES {
        fill(&cluster, node, 24 * MIB);
    }
    let compact = [
        "compact",
        "--endpoints",
        &cluster.endpoints().join(","),
        "--timeout",
        "20s",
    ];
    let (code, out, err) = cluster.redoubt(&compact).await;
    assert_ne!(code, 0, "a base of 34 MiB in 24: {out}{err}");
    println!("{err}");
    eventually("no part is left", SOON, || async {
        let parts = parts(&cluster);
        parts.is_empty().then_some(()).ok_or(format!("{parts:?}"))
    })
    .await;
    for node in NODES {
        let free = free(&data(&cluster, node));
        assert!(free > 12 * MIB, "{node} has {free} bytes free");
    }
    let tokens = Tokens::start(cluster.port("proxy-1"), 4, "after");
    tokens.progress(500, SOON).await;
    write(&cluster, &mut Dice::new(2, 0), 0..50).await;
    for node in NODES {
        clear(&cluster, node);
    }
    cluster.fold().await;
    tokens.progress(100, SOON).await;
    assert_eq!(pids(&cluster), before, "a node ended");
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn h04_nodes_start_and_trim_on_disks_that_others_have_filled() {
    if !is_given_disks() {
        return;
    }
    let mut cluster = on_disks_of(96).await;
    let tokens = Tokens::start(cluster.port("proxy-1"), 4, "full");
    write(&cluster, &mut Dice::new(3, 0), 0..300).await;
    cluster.fold().await;
    // A node keeps old editlogs for a day, but only while it has space for them.
    let before = pids(&cluster);
    for node in NODES {
        fill(&cluster, node, 0);
    }
    for node in NODES {
        wait_for_log("the log begins later", SOON, || cluster.log(node)).await;
    }
    tokens.progress(200, SOON).await;
    assert_eq!(pids(&cluster), before, "a node ended");
    for node in NODES {
        fill(&cluster, node, 0);
    }
    // Restart one node cleanly, and then kill all nodes at once.
    cluster.dev("stop", "journal-2").await;
    fill(&cluster, "journal-2", 0);
    cluster.dev("start", "journal-2").await;
    cluster.kill_all(&NODES).await;
    let described = eventually("a quorum", SOON, || async {
        let described = cluster.journal().describe(Duration::from_secs(5)).await;
        described.map_err(|e| e.to_string())
    })
    .await;
    assert!(described.confirmed);
    let started = pids(&cluster);
    for node in NODES {
        clear(&cluster, node);
    }
    tokens.progress(500, SOON).await;
    assert_eq!(pids(&cluster), started, "a node ended");
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn h04_three_times_what_a_disk_holds_is_written_to_it() {
    if !is_given_disks() {
        return;
    }
    let mut cluster = on_disks_of(64).await;
    let before = pids(&cluster);
    let tokens = Tokens::start(cluster.port("proxy-1"), 4, "much");
    let mut dice = Dice::new(4, 0);
    for turn in 0..34 {
        let hundred = write(&cluster, &mut dice, 0..100);
        let written = tokio::time::timeout(Duration::from_secs(120), hundred).await;
        written.unwrap_or_else(|_| panic!("turn {turn}: no write is taken any more"));
    }
    assert_eq!(pids(&cluster), before, "a node ended");
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}
