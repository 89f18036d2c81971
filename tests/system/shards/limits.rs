//! Tests moves with large keys, and moves to a target at its limits. The key `b` is in slot 3300.

use super::{assert_fails, run};
use redoubt_tests::sharded::{CellOptions, Sharded, key_in_slot};
use redoubt_tests::{
    PausePoint, Random, assert_contains, config_set, connect, eventually, exec, info_field, query, try_query,
    wait_for_log,
};
use std::cell::Cell;
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Starts a move of slot 3300, and returns once its source waits at `pause`.
async fn hold_move(dataset: &Sharded, pause: &PausePoint) -> redoubt_tests::sharded::Move {
    pause.hold();
    let opened = dataset.open_move(1, 2, "3300").await;
    wait_for_log("held at", Duration::from_secs(30), || {
        dataset.cells[0].proxy.log()
    })
    .await;
    opened
}

#[tokio::test]
async fn a_move_ends_although_clients_fill_both_servers() {
    let pause = PausePoint::new("pause_before_give");
    let dataset = Sharded::start(2, 1, CellOptions::default().bugs(pause.planted())).await;
    let (mut source, mut target) = (dataset.connect(1).await, dataset.connect(2).await);
    exec(&mut source, ("SET", "b", 1)).await;
    exec(&mut target, "DBSIZE").await;
    let opened = hold_move(&dataset, &pause).await;
    for cell in &dataset.cells {
        config_set(&mut connect(cell.server_port).await, "maxclients", "1").await;
    }
    pause.release();
    let ended = tokio::time::timeout(Duration::from_secs(30), dataset.wait_for_move(opened));
    ended.await.expect("the move ends").unwrap();
    // A new client could need another connection to the server. The target redirects to itself until its server has the slot.
    let count = eventually("an open slot", Duration::from_secs(5), || async {
        try_query::<u64>(&mut target.clone(), ("INCR", "b")).await
    });
    assert_eq!(count.await, 2);
    assert_eq!(query::<u64>(&mut source, "DBSIZE").await, 0);
}

#[tokio::test]
async fn a_removal_is_refused_before_it_fills_a_disk_quota_or_a_backlog() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let (mut client, mut random) = (dataset.client(), Random::new(0, 0));
    let value = Vec::from_iter((0..MIB / 8).flat_map(|_| random.below(u64::MAX).to_le_bytes()));
    for slot in 0..20 {
        client.exec(("SET", key_in_slot(slot * 400, "k"), &value)).await;
    }
    // The largest of the small keys, and a large key, have tiny dumps.
    client.exec(("SETRANGE", "c", 2 * MIB, "x")).await;
    client.exec(("SETRANGE", "b", 16 * MIB, "x")).await;
    let (remove, before) = ("shards remove data-1 --yes --batch 4096", dataset.record(2).await);
    run(&dataset, "journal quota data-2 --disk-quota 32MiB").await;
    assert_fails(
        &dataset,
        remove,
        1,
        "raise it with `redoubt journal quota data-2`",
    )
    .await;
    run(&dataset, "journal quota data-2 --disk-quota 64MiB").await;
    let mut server = connect(dataset.cells[1].server_port).await;
    config_set(&mut server, "repl-backlog-size", "300mb").await;
    config_set(&mut server, "maxmemory", "60mb").await;
    assert_fails(&dataset, remove, 1, "raise its maxmemory").await;
    assert_eq!(dataset.record(2).await, before);
    config_set(&mut server, "maxmemory", "100mb").await;
    run(&dataset, remove).await;
    assert_eq!(query::<u64>(&mut server, "DBSIZE").await, 22);
}

#[tokio::test]
async fn a_large_key_that_keeps_changing_is_copied_twice_and_pauses_only_its_slot() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let (mut client, is_done) = (dataset.client(), Cell::new(false));
    let mut length: usize = client.query(("SETRANGE", "b", 9 * MIB, "x")).await;
    let write = async {
        while !is_done.get() {
            length += 1;
            assert_eq!(client.query::<usize>(("APPEND", "b", "x")).await, length);
        }
    };
    let command = async {
        let out = run(&dataset, "shards move data --slots 3200-3399 --to data-2 --yes").await;
        is_done.set(true);
        out
    };
    let ((), out) = tokio::join!(write, command);
    assert_eq!(client.query::<usize>(("STRLEN", "b")).await, length);
    let mut target = connect(dataset.cells[1].server_port).await;
    assert_contains(
        &info_field(&mut target, "commandstats", "cmdstat_restore").await,
        &["calls=2,"],
    );
    let moved = Vec::from_iter(
        dataset
            .record(2)
            .await
            .transfers
            .iter()
            .map(|it| it.slots.to_string()),
    );
    assert_eq!(moved, ["3300", "3200-3299,3301-3328", "3329-3399"]);
    assert_contains(
        &out,
        &["Expected pause", "for slot 3300, if clients write its large keys"],
    );
}

/// This takes more than 10 s, because a small key's copy may take only that long.
#[tokio::test]
async fn a_large_key_moves_although_its_last_copy_takes_more_than_ten_seconds() {
    let pause = PausePoint::new("pause_before_freeze");
    let dataset = Sharded::start(2, 1, CellOptions::default().bugs(pause.planted())).await;
    let mut client = dataset.client();
    client.exec(("SETRANGE", "b", 9 * MIB, "x")).await;
    let opened = hold_move(&dataset, &pause).await;
    client.exec(("APPEND", "b", "y")).await;
    let mut target = connect(dataset.cells[1].server_port).await;
    exec(&mut target, ("CLIENT", "PAUSE", 10_500, "WRITE")).await;
    pause.release();
    dataset.wait_for_move(opened).await.unwrap();
    assert_eq!(client.query::<String>(("GETRANGE", "b", -2, -1)).await, "xy");
}
