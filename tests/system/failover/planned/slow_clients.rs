//! A planned event also answers the clients that read late, and those whose commands wait in the proxy.

use super::cells::{SOON, client_of, hand_over, restart, steady_cells, wait_for_roles};
use futures_util::future::join_all;
use redoubt_tests::{DevCluster, RawClient, exec, query, wait_for_key, wait_for_log};
use std::time::Duration;

#[tokio::test]
async fn a_client_that_reads_late_and_sends_first_gets_all_replies_after_a_handover() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut admin = cluster.connect(serving.proxy).await;
    let mut clients = Vec::new();
    // The smaller reply fits into the kernel's buffers, and the larger one does not.
    for size in [500_000, 12_000_000] {
        exec(&mut admin, ("SETRANGE", size, size - 1, "x")).await;
        for proxy in [serving.proxy, standby.proxy] {
            let mut client = RawClient::connect(cluster.port(proxy)).await;
            let pipeline = format!("GET {size}\r\nSET {proxy}{size} ran\r\n");
            client.send_bytes(pipeline.as_bytes()).await;
            wait_for_key(&admin, &format!("{proxy}{size}"), SOON).await;
            clients.push((client, size, proxy == standby.proxy));
        }
    }
    let read_late = async |(mut client, size, is_kept): (RawClient, usize, bool)| {
        // The clients are late by more than the second for which a standby keeps a silent connection. But a proxy waits only 5 s for
        // them, so none waits for another client, or for the end of `redoubt failover`.
        wait_for_log("serving epoch=", SOON, || cluster.log(standby.proxy)).await;
        tokio::time::sleep(Duration::from_millis(1200)).await;
        client.send(&[b"PING"]).await;
        if is_kept {
            let replies = format!("${size}\r\n{}x\r\n+OK\r\n+PONG\r\n", "\0".repeat(size - 1));
            return client.expect(&replies, SOON).await;
        }
        let replies = client.read_until_closed(SOON, "a late client").await;
        let (count, is_whole) = (replies.len(), replies.ends_with(b"x\r\n+OK\r\n"));
        assert!(count > size && is_whole, "{count} of {size} bytes");
    };
    tokio::join!(hand_over(&cluster), join_all(clients.into_iter().map(&read_late)));
    cluster.down().await;
}

#[tokio::test]
async fn a_stopping_standby_leaves_no_command_waiting_at_the_master() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut admin = cluster.connect(serving.proxy).await;
    let mut waiter = client_of(&cluster, standby.proxy).await;
    let mut paused = client_of(&cluster, standby.proxy).await;
    waiter.send_bytes(b"INCR n\r\nWAIT 5 0\r\nGET n\r\n").await;
    waiter.expect(":1\r\n", SOON).await;
    exec(&mut admin, ("CLIENT", "PAUSE", 60_000, "WRITE")).await;
    paused.send(&[b"INCR", b"n"]).await;
    restart(&cluster, standby.proxy).await;

    let replies = waiter.read_until_closed(SOON, "the client in WAIT").await;
    assert_eq!(String::from_utf8_lossy(&replies), ":1\r\n$1\r\n1\r\n");
    paused.assert_closed_without_data(SOON, "the paused client").await;
    exec(&mut admin, ("CLIENT", "UNPAUSE")).await;
    assert_eq!(query::<u64>(&mut admin, ("INCR", "n")).await, 2);
    cluster.down().await;
}
