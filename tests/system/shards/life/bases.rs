//! Compacts shards that hold keys of slots that they don't own, and starts a cell from such a base.

use super::{EACH_TYPE, SOON, assert_exports, run, write};
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{
    PausePoint, REDIS_SERVER, Server, ensure, eventually, on_path, query, stock_server, try_connect,
    try_query, wait_for_log,
};
use std::path::Path;

async fn compact(dataset: &Sharded, shard: usize) -> u64 {
    run(dataset, &format!("compact --journal data-{shard} --timeout 1m")).await;
    dataset
        .journal(shard)
        .describe(SOON)
        .await
        .unwrap()
        .base
        .unwrap()
        .keys
}

async fn assert_a_base_keeps_the_copies_of_a_move(server: &Path) {
    let pause = PausePoint::new("pause_before_take");
    let mut dataset = Sharded::start(2, 1, CellOptions::default().server(server).bugs(pause.planted())).await;
    let plain = Server::start_program(server, &[]).await;
    let keys_per_slot = write(&dataset, &plain, EACH_TYPE).await.keys / 3;
    pause.hold();
    let opened = dataset.open_move(1, 2, "0-99").await;
    wait_for_log("held at pause_before_take", SOON, || dataset.cells[1].proxy.log()).await;
    // Both shards have the moving keys, and neither owns them. Each base is compared with the RDB of a master in cluster mode.
    let keys = tokio::join!(compact(&dataset, 1), compact(&dataset, 2));
    assert_eq!(keys, (2 * keys_per_slot, 2 * keys_per_slot));

    dataset.add_cell(2).start().await;
    eventually("a full sync with the base's keys", SOON, || async {
        // The proxy closes all clients when it makes the server a replica.
        let info = async {
            try_query(
                &mut try_connect(dataset.cells[2].server_port).await?,
                ("INFO", "persistence"),
            )
            .await
        };
        let info: String = info.await.map_err(|e| e.to_string())?;
        ensure(
            info.contains(&format!("rdb_last_load_keys_loaded:{}\r", keys.1)),
            info,
        )
    })
    .await;
    dataset.cell(2, 1).proxy.stop().await;
    pause.release();
    dataset.wait_for_move(opened).await.unwrap();
    assert_eq!(
        query::<u64>(&mut dataset.connect(2).await, "DBSIZE").await,
        2 * keys_per_slot
    );

    let expected = write(&dataset, &plain, "INCR s").await;
    let keys = tokio::join!(compact(&dataset, 1), compact(&dataset, 2));
    assert_eq!(keys, (keys_per_slot, 2 * keys_per_slot));
    let source = format!("data --redis-server {}", server.display());
    assert_exports(&dataset, &source, &expected).await;
    run(
        &dataset,
        &format!(
            "shards restore {source} --into new --dir {}",
            dataset.nodes.dir().display()
        ),
    )
    .await;
    let slots = dataset.record(2).await.slots;
    dataset.dataset = "new".to_owned();
    assert_eq!(dataset.record(2).await.slots, slots);
    dataset.start_cells([2], 1).await;
    assert_eq!(
        query::<u64>(&mut dataset.connect(2).await, "DBSIZE").await,
        2 * keys_per_slot
    );
}

#[tokio::test]
async fn a_base_keeps_the_copies_of_a_move() {
    assert_a_base_keeps_the_copies_of_a_move(&on_path(REDIS_SERVER)).await;
}

#[tokio::test]
async fn a_base_keeps_the_copies_of_a_move_on_the_newest_redis() {
    assert_a_base_keeps_the_copies_of_a_move(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
async fn a_base_keeps_the_copies_of_a_move_on_the_newest_valkey() {
    assert_a_base_keeps_the_copies_of_a_move(&stock_server("valkey-9.1.2")).await;
}
