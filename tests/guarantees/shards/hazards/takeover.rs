//! Tests how a shard's server becomes a master or a replica. The key `b` is in slot 3300 of shard 1, and `a` is in slot 15495.

use super::{PATIENCE, SOON, ask, refusal};
use redoubt_tests::sharded::checks::wait_until_fed;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{
    PausePoint, RawClient, ensure, eventually, redoubt, stock_server, try_connect, try_query, wait_for_log,
    wait_for_log_with_all,
};
use std::time::Duration;

catches! {
    catches_s01_bus_is_open => s01_s02_a_server_that_others_could_change_is_refused,
    catches_s02_any_timeout => s01_s02_a_server_that_others_could_change_is_refused,
    catches_s03_restarted_master_stays => s03_s04_a_restarted_master_is_fed_and_serves_only_its_slots,
    catches_s04_serves_all_slots => s03_s04_a_restarted_master_is_fed_and_serves_only_its_slots,
    catches_s05_update_claims_some_slots => s05_a_demoted_master_keeps_its_data,
    catches_s15_relays_before_the_barrier => s15_a_message_is_relayed_after_its_commit,
    catches_s16_earlier_owner_keeps_its_slots => s16_a_recovered_shard_gives_up_the_slots_that_it_had_given,
}

#[tokio::test]
async fn s01_s02_a_server_that_others_could_change_is_refused() {
    // No machine has the second address, and its `-` lets the server start without it.
    let options = CellOptions::default().flags(
        "server",
        "--bind 127.0.0.1 -192.0.2.1 --cluster-node-timeout 15000",
    );
    let mut dataset = Sharded::start(1, 0, options).await;
    let cell = dataset.add_cell(1);
    cell.start().await;
    wait_for_log("refused: a shard's server needs", SOON, || cell.proxy.log()).await;
    assert!(
        cell.proxy
            .log()
            .contains("`bind 127.0.0.1`, `cluster-node-timeout 315360000000`")
    );
    assert_eq!(
        ask::<String>(cell.server_port, "CLUSTER NODES")
            .await
            .lines()
            .count(),
        1
    );
}

#[tokio::test]
async fn s04_a_cell_that_would_ignore_the_slots_gets_no_epoch() {
    let mut dataset = Sharded::start(1, 0, CellOptions::default()).await;
    for (has_bus, is_cluster, advice) in [
        (true, false, "not in cluster mode"),
        (false, true, "need --shard-bus"),
        (false, false, "need --shard-bus"),
    ] {
        let cell = dataset.add_cell(1);
        if !has_bus {
            cell.proxy.remove_flag("--shard-bus");
        }
        if !is_cluster {
            cell.server.set_flag("--cluster-enabled", "no");
            cell.server
                .args
                .extend(["--replicaof", "127.0.0.1", &cell.replay_port.to_string()].map(String::from));
        }
        cell.start().await;
        wait_for_log_with_all(&["refused: ", advice], SOON, || cell.proxy.log()).await;
    }
    assert_eq!(
        dataset.journal(1).describe(PATIENCE).await.unwrap().writer.holder,
        None
    );
}

#[tokio::test]
async fn the_remedy_for_a_foreign_server_works_in_cluster_mode() {
    let mut dataset = Sharded::start(1, 0, CellOptions::default()).await;
    let cell = dataset.add_cell(1);
    cell.server.start();
    eventually("the server", SOON, || try_connect(cell.server_port)).await;
    ask::<()>(cell.server_port, "CLUSTER ADDSLOTSRANGE 0 16383").await;
    ask::<()>(cell.server_port, "SAVE").await;
    cell.start().await;
    let refusal = [
        "ids are unknown to the journal",
        "delete its nodes.conf and its RDB file",
    ];
    wait_for_log_with_all(&refusal, SOON, || cell.proxy.log()).await;
    assert!(!cell.proxy.log().contains("--replicaof"));

    cell.server.kill().await;
    for file in ["nodes.conf", "dump.rdb"] {
        std::fs::remove_file(cell.dir().join(file)).unwrap();
    }
    cell.server.start();
    wait_for_log("serving epoch", PATIENCE, || cell.proxy.log()).await;
    ask::<()>(cell.port, "SET b 1").await;
}

#[tokio::test]
async fn s03_s04_a_restarted_master_is_fed_and_serves_only_its_slots() {
    let mut dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let (port, other) = (dataset.port(1).await, dataset.port(2).await);
    for (count, before_restart) in [(1, "PING"), (2, "SAVE")] {
        assert_eq!(
            refusal(port, "SET a 1").await,
            format!("MOVED 15495 127.0.0.1:{other}")
        );
        ask::<()>(port, before_restart).await;
        ask::<()>(port, "INCR b").await;
        let cell = dataset.cell(1, 1);
        cell.server.restart().await;
        eventually("the next session", SOON, || async {
            ensure(cell.proxy.log().matches("serving epoch").count() > count, "none")
        })
        .await;
        assert_eq!(ask::<usize>(port, "GET b").await, count);
    }
}

#[tokio::test]
async fn s03_a_restarted_master_is_fed_although_a_compaction_gave_it_a_backlog() {
    let mut dataset = Sharded::start(1, 1, CellOptions::default()).await;
    let cell = dataset.cell(1, 1);
    ask::<()>(cell.port, "SET b 1").await;
    cell.proxy.kill().await;
    cell.server.restart().await;
    eventually("the server", SOON, || try_connect(cell.server_port)).await;
    let mut replica = RawClient::connect(cell.server_port).await;
    replica.send(&[b"PSYNC", b"?", b"-1"]).await;
    wait_for_log("backlog created", SOON, || cell.server.log()).await;
    cell.proxy.start();
    assert_eq!(ask::<u64>(dataset.port(1).await, "GET b").await, 1);
}

/// Returns a shard whose proxy is stopped, and whose master has restarted twice. The journal knows neither of that master's replids.
async fn restart_master_twice() -> Sharded {
    let flags = "--key-load-delay 0 --loading-process-events-interval-bytes 1024 --rdbcompression no";
    let mut dataset = Sharded::start(1, 1, CellOptions::default().flags("server", flags)).await;
    let cell = dataset.cell(1, 1);
    ask::<()>(cell.port, "SET b 1").await;
    for key in 0..100 {
        ask::<()>(cell.port, &format!("SETRANGE {key} 1024 x")).await;
    }
    cell.proxy.stop().await;
    for _ in 0..2 {
        ask::<()>(cell.server_port, "SAVE").await;
        cell.server.restart().await;
        eventually("the server", SOON, || async {
            try_query::<u64>(&mut try_connect(cell.server_port).await?, "DBSIZE").await
        })
        .await;
    }
    dataset
}

async fn assert_saved_and_fed(mut dataset: Sharded) {
    let cell = dataset.cell(1, 1);
    wait_for_log("its dataset is saved", PATIENCE, || cell.proxy.log()).await;
    assert_eq!(ask::<u64>(dataset.port(1).await, "GET b").await, 1);
}

#[tokio::test]
async fn s03_a_master_that_still_loads_an_unknown_history_is_saved_and_fed() {
    let mut dataset = restart_master_twice().await;
    let cell = dataset.cell(1, 1);
    cell.server.set_flag("--key-load-delay", "200000");
    cell.server.restart().await;
    cell.proxy
        .set_flag("--aside-dir", cell.dir().display().to_string());
    cell.proxy.start();
    wait_for_log("the server is loading its data", SOON, || cell.proxy.log()).await;
    ask::<()>(cell.server_port, "CONFIG SET key-load-delay 0").await;
    assert_saved_and_fed(dataset).await;
}

#[tokio::test]
async fn s03_a_master_with_an_unknown_history_is_not_fed_until_it_is_saved() {
    let mut dataset = restart_master_twice().await;
    let cell = dataset.cell(1, 1);
    cell.proxy.set_flag("--aside-dir", "/dev/null/none");
    cell.proxy.start();
    wait_for_log_with_all(&["refused: ", "--aside-dir"], SOON, || cell.proxy.log()).await;
    cell.proxy.kill().await;
    // An interrupted save, or a compaction, reads the server in this way.
    let mut reader = RawClient::connect(cell.server_port).await;
    reader.send(&[b"SYNC"]).await;
    eventually("a transfer", SOON, || async {
        let info: String = ask(cell.server_port, "INFO").await;
        ensure(!info.contains("total_net_repl_output_bytes:0"), "none")
    })
    .await;
    drop(reader);
    cell.proxy
        .set_flag("--aside-dir", cell.dir().display().to_string());
    cell.proxy.start();
    assert_saved_and_fed(dataset).await;
}

/// Hands both shards over. The second has no slots. The first is at its memory limit, where a server queues no command.
async fn check_demotion(options: CellOptions) {
    // A lapse of the lease would give a shard back to its former master.
    let options = options.flags("proxy", "--lease-ms 20000");
    let mut dataset = Sharded::start(1, 0, options.flags("server", "--repl-ping-replica-period 3600")).await;
    dataset.create_shard(2, Default::default()).await;
    dataset.add_cell(1).start().await;
    let cell = dataset.cell(1, 1);
    wait_for_log("serving epoch", SOON, || cell.proxy.log()).await;
    dataset.start_cells([1, 2, 2], 1).await;
    ask::<()>(dataset.port(1).await, "SET b 1").await;
    for shard in [2, 1] {
        wait_until_fed(dataset.standby(shard).await.server_port).await;
        let old = dataset.serving_index(shard).await;
        eventually("a handover", SOON, || async {
            dataset.journal(shard).hand_over(None, SOON).await
        })
        .await;
        let old = &dataset.cells[old];
        wait_until_fed(old.server_port).await;
        assert_ne!(dataset.port(shard).await, old.port);
        assert_eq!(old.server.log().matches("Full resync").count(), 1);
        if shard == 2 {
            ask::<()>(dataset.port(1).await, "CONFIG SET maxmemory 1").await;
            dataset.move_slots(1, 2, "3000-3299").await;
        }
    }
    assert_eq!(ask::<u64>(dataset.port(1).await, "GET b").await, 1);
}

#[tokio::test]
async fn s05_a_demoted_master_keeps_its_data() {
    check_demotion(CellOptions::default()).await;
}

#[tokio::test]
async fn s05_a_demoted_master_of_the_newest_servers_keeps_its_data() {
    let [redis, valkey] = ["redis-8.8.0", "valkey-9.1.2"]
        .map(|name| check_demotion(CellOptions::default().server(stock_server(name))));
    tokio::join!(redis, valkey);
}

#[tokio::test]
async fn s15_a_message_is_relayed_after_its_commit() {
    let pause = PausePoint::new("pause_before_fence");
    // Valkey connects to a restarted proxy only when the proxy has connected first.
    let mut dataset = Sharded::start(2, 0, CellOptions::default().server(stock_server("valkey-9.1.2"))).await;
    dataset.add_cell(2).start().await;
    dataset.options = dataset.options.clone().bugs(pause.planted());
    dataset.start_cells([1], 1).await;
    dataset.cell(1, 1).proxy.restart().await;
    let mut subscriber = RawClient::connect(dataset.port(2).await).await;
    subscriber.subscribe("c", PATIENCE).await;
    let mut publisher = RawClient::connect(dataset.port(1).await).await;
    publisher.exchange(&[b"PING"], "+PONG\r\n", PATIENCE).await;
    pause.hold();
    publisher
        .send(&[
            b"EVAL",
            b"redis.call('set', 'b', 1) redis.call('publish', 'c', 'm')",
            b"1",
            b"b",
        ])
        .await;
    subscriber
        .assert_silent(Duration::from_secs(1), "before the barrier")
        .await;
    pause.release();
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", PATIENCE)
        .await;
}

#[tokio::test]
async fn s16_a_recovered_shard_gives_up_the_slots_that_it_had_given() {
    let mut dataset = Sharded::start(2, 1, CellOptions::default()).await;
    dataset.client().exec(&["SET", "b", "old"]).await;
    let (copy, earlier) = (
        dataset.nodes.copy_dir(0, "data-1").await,
        dataset.nodes.dir().join("earlier"),
    );
    dataset.nodes.kill(0).await;
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&copy, &earlier])
            .status()
            .unwrap()
            .success()
    );
    dataset.nodes.start_node(0);
    dataset.move_slots(1, 2, "3300").await;
    dataset.client().exec(&["SET", "b", "new"]).await;
    dataset.cells.clear();
    dataset.nodes.kill(0).await;
    // The survivor's copy of the source has missed the move.
    std::fs::remove_dir_all(&copy).unwrap();
    std::fs::rename(&earlier, &copy).unwrap();
    let (code, _, errors) = redoubt(&[
        "recover",
        dataset.nodes.data_dir(0).to_str().unwrap(),
        "--force-new-cluster",
    ])
    .await;
    assert_eq!(code, 0, "{errors}");
    dataset.nodes.start_node(0);
    dataset.start_cells([1, 2], 1).await;
    // This move raises the source's generation above the target's.
    dataset.move_slots(2, 1, "9000").await;
    assert!(refusal(dataset.port(1).await, "GET b").await.starts_with("MOVED"));
    assert_eq!(ask::<String>(dataset.port(2).await, "GET b").await, "new");
}
