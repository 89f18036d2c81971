//! Tests writes and keys in the slots of other shards. The key `b` is in slot 3300, and `c` stays on the first shard.

use super::moves::HeldMove;
use super::{PATIENCE, SOON, ask};
use futures_util::future::join_all;
use redoubt_shards::Change;
use redoubt_tests::sharded::checks::{assert_fails, run};
use redoubt_tests::sharded::{CellOptions, Sharded, key_in_slot};
use redoubt_tests::{
    LONG_LEASE, PausePoint, RawClient, assert_contains, connect, ensure, eventually, exec, info_field, query,
    stock_server, summary, try_exec, wait_for_log, words_of,
};

catches! {
    catches_s19_foreign_write_is_released => s19_a_write_after_the_last_copy_gets_no_reply,
    catches_s20_leftovers_are_deleted => s20_only_an_administrator_deletes_leftovers,
}

/// Gives `b` the value of `c`, although its slot is frozen.
const OVERWRITE: &[u8] = b"return redis.call('RESTORE-ASKING', 'b', 0, redis.call('DUMP', 'c'), 'REPLACE')";

const STAND_IN: &str = "0000000000000000000000000000000000000001";

async fn epochs(dataset: &Sharded) -> [Option<redoubt_types::Epoch>; 2] {
    [dataset.record(1).await, dataset.record(2).await].map(|record| record.master.map(|it| it.epoch))
}

#[tokio::test]
async fn s19_a_write_after_the_last_copy_gets_no_reply() {
    let held = HeldMove::at("pause_before_give").await;
    ask::<()>(held.source, "SET c new").await;
    let mut client = RawClient::connect(held.source).await;
    client.send(&[b"EVAL", OVERWRITE, b"0"]).await;
    client
        .assert_closed_without_data(PATIENCE, "after the last copy")
        .await;
    assert!(held.finish().await.unwrap_err().contains("new epoch"));
    assert_eq!(ask::<String>(held.source, "GET b").await, "old");
    assert_eq!(ask::<String>(held.source, "GET c").await, "new");
}

#[tokio::test]
async fn s19_a_write_during_the_last_round_is_copied_again() {
    let held = HeldMove::at("pause_before_seal").await;
    ask::<()>(held.source, "SET c new").await;
    let mut client = RawClient::connect(held.source).await;
    client
        .exchange(&[b"EVAL", OVERWRITE, b"0"], "+OK\r\n", PATIENCE)
        .await;
    held.finish().await.unwrap();
    assert_eq!(ask::<String>(held.target, "GET b").await, "new");
}

#[tokio::test]
async fn s19_a_script_that_changes_the_slots_loses_no_write_and_closes_no_slot() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let (port, key) = (dataset.port(1).await, key_in_slot(16000, "k"));
    let mut client = RawClient::connect(port).await;
    let close = b"return redis.call('CLUSTER', 'DELSLOTS', 3300, 16000)";
    client
        .exchange(&[b"EVAL", close, b"0"], "+OK\r\n", PATIENCE)
        .await;
    eventually("an open slot", SOON, || async {
        dataset.client().try_query::<()>(("SET", "b", 1)).await
    })
    .await;
    let migrate = format!("return redis.call('CLUSTER', 'SETSLOT', 3300, 'MIGRATING', '{STAND_IN}')");
    client
        .exchange(&[b"EVAL", migrate.as_bytes(), b"0"], "+OK\r\n", PATIENCE)
        .await;
    eventually("a slot that does not migrate", SOON, || async {
        try_exec(&mut connect(port).await, ("GET", "{b}absent")).await
    })
    .await;
    let take = b"redis.call('CLUSTER', 'DELSLOTS', 16000) redis.call('CLUSTER', 'ADDSLOTS', 16000) return redis.call('SET', ARGV[1], 1)";
    client.send(&[b"EVAL", take, b"0", key.as_bytes()]).await;
    client
        .assert_closed_without_data(PATIENCE, "in another shard's slot")
        .await;
    assert_eq!(query::<u64>(&mut dataset.connect(1).await, "DBSIZE").await, 1);
    assert_eq!(dataset.client().query::<u64>(("INCR", &key)).await, 1);
}

#[tokio::test]
async fn s19_a_server_that_forgets_its_stand_in_does_not_pass_for_an_adopted_server() {
    let mut dataset = Sharded::start(2, 1, CellOptions::default()).await;
    dataset.client().exec(("SET", "b", 1)).await;
    let forget = format!("return redis.call('CLUSTER', 'FORGET', '{STAND_IN}')");
    dataset.client().exec(("EVAL", forget, 1, "b")).await;
    wait_for_log("can't serve. To mend it: Stop the server", SOON, || {
        dataset.cells[0].proxy.log()
    })
    .await;
    let cell = dataset.cell(1, 1);
    cell.server.kill().await;
    std::fs::remove_file(cell.dir().join("nodes.conf")).unwrap();
    let _ = std::fs::remove_file(cell.dir().join("dump.rdb"));
    cell.start().await;
    assert_eq!(
        query::<u64>(&mut dataset.connect(1).await, ("INCR", "b")).await,
        2
    );
}

#[tokio::test]
async fn s19_blocked_clients_take_no_copy_when_their_slot_comes_straight_back() {
    const CLIENTS: usize = 40;
    let dataset = Sharded::start(2, 1, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let (port, server, before) = (
        dataset.port(1).await,
        dataset.cells[0].server_port,
        epochs(&dataset).await,
    );
    let mut clients = join_all([port; CLIENTS].map(RawClient::connect)).await;
    join_all(
        clients
            .iter_mut()
            .map(|client| client.send(&[b"BLPOP", b"b", b"0"])),
    )
    .await;
    eventually("blocked clients", SOON, || async {
        let blocked = info_field(&mut connect(server).await, "clients", "blocked_clients").await;
        ensure(blocked == CLIENTS.to_string(), blocked)
    })
    .await;
    let opened = dataset.open_move(1, 2, "3300").await;
    dataset
        .wait_for_record(2, |record| record.slots.contains(3300))
        .await;
    // The server redirects a few blocked clients at a time, once the slot is not importing. A slow command stops that.
    eventually("a slot that is not importing", SOON, || async {
        let nodes: String = ask(server, "CLUSTER NODES").await;
        ensure(!nodes.contains('['), nodes)
    })
    .await;
    ask::<()>(server, "DEBUG SLEEP 1.3").await;
    dataset
        .client()
        .exec(("RPUSH", "b", Vec::from_iter(0..CLIENTS)))
        .await;
    dataset.wait_for_move(opened).await.unwrap();
    dataset.move_slots(2, 1, "3300").await;
    for client in &mut clients {
        client.expect_prefix("-MOVED 3300 ", PATIENCE).await;
    }
    assert_eq!(dataset.client().query::<usize>(("LLEN", "b")).await, CLIENTS);
    assert_eq!(epochs(&dataset).await, before);
}

#[tokio::test]
async fn s19_a_move_waits_for_the_thread_of_a_module() {
    const FILL: &str = "for i = 1, 8000 do redis.call('VADD', KEYS[1], 'VALUES', 2, math.random(), math.random(), i, 'M', 4, 'EF', 10) end";
    let pause = PausePoint::new("pause_before_freeze");
    let options = CellOptions::default().server(stock_server("redis-8.8.0"));
    let dataset = Sharded::start(2, 1, options.bugs(pause.planted())).await;
    let (mut client, before) = (dataset.client(), epochs(&dataset).await);
    client.exec(("EVAL", FILL, 1, "b")).await;
    client.exec(words_of("VADD b VALUES 2 1 1 early M 4")).await;
    // The proxy would replace the next `VADD` with a script, which uses no thread.
    let mut server = connect(dataset.cells[0].server_port).await;
    exec(&mut server, words_of("ACL SETUSER default -eval")).await;
    pause.hold();
    let opened = dataset.open_move(1, 2, "3300").await;
    wait_for_log("held at", SOON, || dataset.cells[0].proxy.log()).await;
    // The server searches all elements in a thread, and that takes longer than the freeze and the last round.
    let add = client.exec(words_of("VADD b VALUES 2 1 2 late CAS M 4 EF 8000"));
    tokio::join!(add, async { pause.release() });
    dataset.wait_for_move(opened).await.unwrap();
    assert_eq!(client.query::<u64>(("VCARD", "b")).await, 8002);
    assert_eq!(epochs(&dataset).await, before);
}

/// Redis 8 hides the keys of a slot that it does not own.
#[tokio::test]
async fn s20_only_an_administrator_deletes_leftovers() {
    let options = CellOptions::default().server(stock_server("redis-8.8.0"));
    let mut dataset = Sharded::start(0, 0, options).await;
    dataset.create_shard(1, "3300-3301".parse().unwrap()).await;
    dataset
        .create_shard(2, "0-3299,3302-16383".parse().unwrap())
        .await;
    dataset.start_cells(1..=2, 1).await;
    dataset.client().exec(("SET", "b", 1)).await;
    let (assign, revision) = (
        Change::Assign("3300".parse().unwrap(), 9),
        dataset.record(2).await.revision,
    );
    dataset
        .journal(2)
        .change_shard(None, revision, &assign, SOON)
        .await
        .unwrap();
    dataset
        .wait_for_record(1, |record| !record.slots.contains(3300))
        .await;

    let back = "shards move data --slots 3300 --to data-1 --yes";
    assert_fails(&dataset, back, 1, "leftover keys (1, such as \"b\" in slot 3300)").await;
    assert_fails(
        &dataset,
        "shards remove data-1 --yes",
        1,
        "`redoubt shards discard data-1`",
    )
    .await;
    assert_fails(&dataset, "shards discard data-1", 1, "nothing was changed").await;
    let (file, server) = (dataset.nodes.dir().join("saved.rdb"), stock_server("redis-8.8.0"));
    run(
        &dataset,
        &format!(
            "export --journal data-1 {} --redis-server {}",
            file.display(),
            server.display()
        ),
    )
    .await;
    assert_eq!(summary(&file).keys, 1);

    let discarded = run(&dataset, "shards discard data-1 --yes").await;
    assert_contains(
        &discarded,
        &["(1) in the slots 3300", "data-1 has no leftover keys"],
    );
    run(&dataset, back).await;
    assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, 1);
}
