//! A write through the proxy can be read back, and reaches the replica and the journal unchanged.

use redoubt_tests::{
    DevCluster, Options, ensure, eventually, exec, info_field, query, wait_equal, wait_for_value,
};
use std::time::Duration;
use tokio::process::Command;

#[tokio::test]
async fn a_write_is_read_back_and_is_on_the_replica() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut proxy = cluster.connect("proxy-1").await;
    exec(&mut proxy, ("SET", "greeting", "hello")).await;
    let read: String = query(&mut proxy, ("GET", "greeting")).await;
    assert_eq!(read, "hello");
    let mut replica = cluster.connect("replica-1").await;
    wait_for_value(&replica, "greeting", "hello", Duration::from_secs(5)).await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut replica).await;
    cluster.down().await;
}

#[tokio::test]
async fn after_every_redis_benchmark_master_replica_and_journal_are_equal() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let port = cluster.port("proxy-1").to_string();
    let mut run = Command::new("redis-benchmark");
    run.args(["-p", &port, "-n", "2000", "-c", "20", "-r", "500", "-q"]);
    let output = run.output().await.expect("redis-benchmark runs");
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !text.contains("ERR"), "{text}");

    let mut master = cluster.connect("master-1").await;
    let mut replica = cluster.connect("replica-1").await;
    wait_equal(&mut master, &mut replica).await;
    // The master writes a PING to its replication stream every 10 s, which moves the tail. Retry if such a PING falls between the two
    // reads.
    let journal = cluster.journal();
    eventually(
        "journal tail = master_repl_offset",
        Duration::from_secs(20),
        || async {
            let mut conn = master.clone();
            let offset = info_field(&mut conn, "replication", "master_repl_offset").await;
            let tail = journal
                .describe(Duration::from_secs(5))
                .await
                .unwrap()
                .position
                .tail;
            ensure(
                offset == tail.to_string(),
                format!("offset {offset}, tail {tail}"),
            )
        },
    )
    .await;
    // A server rebuilt from the journal alone is equal too.
    let fresh = cluster.rebuild_new_server().await;
    wait_equal(&mut master, &mut fresh.connect().await).await;
    cluster.down().await;
}
