//! Tests H13 with real processes. The capture link is the connection on which the proxy reads the master's stream. The tests cut that link,
//! and check the recovery when the proxy can't resume the stream.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, PausePoint, RawClient, TokenWriters, assert_catches, config_set, ensure, eventually,
    exec, info_field, master_offset, query, wait_equal,
};
use rustix::process::Signal;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(10);

/// Kills the capture link. The function first suspends the proxy, so that the proxy can't reconnect yet.
async fn cut_capture(cluster: &DevCluster, master: &mut MultiplexedConnection) {
    cluster.signal("proxy-1", Signal::STOP);
    let killed: u64 = query(master, ("CLIENT", "KILL", "TYPE", "replica")).await;
    assert_eq!(killed, 1, "capture is the master's only replica");
    eventually("the master has no replica", SOON, || async {
        let mut master = master.clone();
        let count = info_field(&mut master, "replication", "connected_slaves").await;
        ensure(count == "0", count)
    })
    .await;
}

/// Writes `megabytes` directly to the master, bypassing the proxy.
async fn flood(master: &mut MultiplexedConnection, megabytes: usize) {
    let value = vec![b'x'; 64 << 10];
    for n in 0..megabytes * 16 {
        exec(master, ("SET", format!("direct:{n}"), &value)).await;
    }
}

#[tokio::test]
async fn h13_a_backlog_overrun_during_a_capture_cut_causes_a_full_sync() {
    let barrier = PausePoint::new("pause_before_fence");
    let attach = PausePoint::new("pause_before_attach");
    let options = Options::default().bugs(format!("{},{}", barrier.planted(), attach.planted()).leak());
    let mut cluster = DevCluster::start(options).await;
    let port = cluster.port("proxy-1");
    let tokens = TokenWriters::start(port, 2, "overrun");
    tokens.wait_for_progress(50, SOON).await;
    let (before, full_syncs) = (cluster.epoch().await, cluster.full_syncs());
    let mut master = cluster.connect("master-1").await;
    // Read a value that will be lost. Before the proxy replies to a read, it asks the master for the replication offset. The test delays
    // that query (the *barrier*), so the reply stays in the proxy.
    let mut reader = RawClient::connect(port).await;
    reader.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    barrier.hold();
    exec(&mut master, ("SET", "direct:0", "dirty")).await;
    // The proxy would repeat a `GET` in the next session, and that reply would look like the held one.
    reader.send(&[b"GETEX", b"direct:0"]).await;
    reader
        .assert_silent(Duration::from_millis(300), "a reply without a fence")
        .await;

    cut_capture(&cluster, &mut master).await;
    config_set(&mut master, "repl-backlog-size", "16384").await;
    flood(&mut master, 4).await;
    exec(&mut master, ("SET", "after", "flood")).await;
    // The proxy may have been suspended with a barrier in flight. That barrier's offset is committed and would rightly release the reply,
    // so the proxy must discard it before the barriers count again.
    attach.hold();
    cluster.signal("proxy-1", Signal::CONT);
    let moment = Duration::from_millis(300);
    reader.assert_silent(moment, "a reply without a barrier").await;
    barrier.release();
    reader
        .assert_silent(moment, "a reply before its barrier is committed")
        .await;
    let began = Instant::now();
    attach.release();
    reader
        .assert_closed_without_data(SOON, "a read of what is lost")
        .await;

    tokens.wait_for_progress(50, Duration::from_secs(60)).await;
    println!("served again {:?} after capture was lost", began.elapsed());
    assert!(cluster.epoch().await > before);
    assert_eq!(
        cluster.full_syncs(),
        full_syncs + 1,
        "the server is fed anew, once"
    );
    let mut replica = cluster.connect("replica-1").await;
    let outcome = tokens.stop().await;
    let mut master = cluster.connect("master-1").await;
    let lost: u64 = query(&mut master, ("EXISTS", "after", "direct:9")).await;
    assert_eq!(lost, 0, "what no journal has is still there");
    // The proxy enlarged the backlog before it served again.
    let backlog = info_field(&mut master, "replication", "repl_backlog_size").await;
    assert_eq!(backlog, (256 << 20).to_string());
    wait_equal(&mut master, &mut replica).await;
    let fresh = cluster.rebuild_new_server().await;
    let mut fresh = fresh.connect().await;
    wait_equal(&mut master, &mut fresh).await;
    outcome.assert_kept_by(&mut fresh).await;
    cluster.down().await;
}

#[test]
fn catches_a_read_of_lost_data_and_an_endless_wait_for_capture() {
    for bug in ["hold_no_hold", "h13_lost_capture_is_waited_for"] {
        assert_catches(
            "h13_a_backlog_overrun_during_a_capture_cut_causes_a_full_sync",
            bug,
        );
    }
}

#[tokio::test]
async fn h13_an_expiry_burst_during_a_capture_cut_needs_no_full_sync() {
    const KEYS: usize = 300_000;
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "burst");
    tokens.wait_for_progress(50, SOON).await;
    let mut master = cluster.connect("master-1").await;
    // The keys are overdue at once, but none is removed before the test allows it.
    exec(&mut master, ("DEBUG", "SET-ACTIVE-EXPIRE", 0)).await;
    let mut proxy = cluster.connect("proxy-1").await;
    let script = "for n = 1, 10000 do redis.call('SET', 'due:' .. ARGV[1] .. ':' .. n, 'x', 'PX', 1) end";

    for n in 0..KEYS / 10_000 {
        exec(&mut proxy, ("EVAL", script, 0, n)).await;
    }
    let key_count: usize = query(&mut master, "DBSIZE").await;
    assert!(key_count >= KEYS, "keys were removed early: {key_count}");
    let mut replica = cluster.connect("replica-1").await;
    eventually("all of them on the replica", SOON, || async {
        let mut replica = replica.clone();
        let key_count: usize = query(&mut replica, "DBSIZE").await;
        if key_count >= KEYS { Ok(()) } else { Err(key_count) }
    })
    .await;
    let (before, full_syncs) = (cluster.epoch().await, cluster.full_syncs());
    let offset: u64 = master_offset(&mut master).await;

    cut_capture(&cluster, &mut master).await;

    config_set(&mut master, "hz", "500").await;
    exec(&mut master, ("DEBUG", "SET-ACTIVE-EXPIRE", 1)).await;
    eventually("the burst is over", Duration::from_secs(60), || async {
        let mut master = master.clone();
        let key_count: usize = query(&mut master, "DBSIZE").await;
        ensure(key_count < 100, format!("{key_count} keys"))
    })
    .await;
    let now: u64 = master_offset(&mut master).await;
    println!("{} bytes of deletions while capture was cut", now - offset);
    assert!(now - offset > 5 << 20, "that was no burst");
    cluster.signal("proxy-1", Signal::CONT);

    tokens.wait_for_progress(50, Duration::from_secs(60)).await;
    assert_eq!(cluster.epoch().await, before, "the session ended");
    assert_eq!(cluster.full_syncs(), full_syncs, "something was synced anew");
    assert_eq!(info_field(&mut master, "stats", "sync_full").await, "0");
    let outcome = tokens.stop().await;
    assert_eq!(outcome.broken, 0, "a client's connection was closed");
    wait_equal(&mut master, &mut replica).await;
    outcome.assert_kept_by(&mut replica).await;
    cluster.down().await;
}
