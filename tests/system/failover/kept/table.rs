//! Tests the table "Which connections stay open" of docs/setup/clients.md, and the list below it. The parent module has the rows of a
//! handover and of a server's crash, and `regions::planned` has the row of a switch.

use super::{
    PROXIES, SOON, call, client_of, hand_over, keeping, keeping_cells, wait_for_blocked, wait_for_roles,
};
use crate::failover::planned::cells::two_cells;
use redoubt_tests::{DevCluster, RawClient, ensure, eventually};
use rustix::process::Signal;
use std::time::Duration;

/// An idle client and a subscriber at each of [`PROXIES`].
struct Clients(Vec<(&'static str, RawClient, RawClient)>);

impl Clients {
    async fn of(cluster: &DevCluster) -> Clients {
        let mut clients = Vec::new();
        for proxy in PROXIES {
            let mut subscriber = client_of(cluster, proxy).await;
            subscriber.subscribe("news", SOON).await;
            clients.push((proxy, client_of(cluster, proxy).await, subscriber));
        }
        Clients(clients)
    }

    /// Asserts that only the clients of `closed` are closed, and all subscribers unless `keeps_subscribers` is set.
    async fn assert_kept(self, closed: &str, keeps_subscribers: bool) {
        for (proxy, mut idle, mut subscriber) in self.0 {
            match proxy == closed {
                true => idle.assert_closed_without_data(SOON, proxy).await,
                false => call(&mut idle, "SET k v", "+OK\r\n").await,
            }
            match proxy != closed && keeps_subscribers {
                true => call(&mut subscriber, "PING", "*2\r\n$4\r\npong\r\n$0\r\n\r\n").await,
                false => subscriber.assert_closed_without_data(SOON, proxy).await,
            }
        }
    }
}

#[tokio::test]
async fn the_serving_proxy_stops() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let clients = Clients::of(&cluster).await;
    cluster.dev("stop", serving.proxy).await;
    clients.assert_kept(serving.proxy, true).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_serving_proxy_crashes() {
    let mut cluster = DevCluster::start(keeping(two_cells())).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let clients = Clients::of(&cluster).await;
    let mut writers = [
        client_of(&cluster, "front-1").await,
        client_of(&cluster, standby.proxy).await,
    ];
    for writer in &mut writers {
        writer.send(&[b"BLPOP", b"jobs", b"0"]).await;
    }
    wait_for_blocked(&cluster, &serving, 2).await;
    cluster.kill(serving.proxy);
    for writer in &mut writers {
        writer
            .assert_closed_without_data(SOON, "an unanswered write")
            .await;
    }
    // An earlier write could still reach the dying proxy.
    wait_for_roles(&cluster).await;
    clients.assert_kept(serving.proxy, false).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_serving_server_crashes() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let (clients, epoch) = (Clients::of(&cluster).await, cluster.epoch().await);
    cluster.kill(serving.server);
    // An earlier write could still reach a proxy that has not noticed the crash.
    eventually("the next master", SOON, || async {
        ensure(cluster.epoch().await > epoch, "not yet")
    })
    .await;
    wait_for_roles(&cluster).await;
    clients.assert_kept("", false).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_journal_node_dies() {
    let mut cluster = DevCluster::start(keeping(two_cells())).await;
    wait_for_roles(&cluster).await;
    let clients = Clients::of(&cluster).await;
    cluster.kill(&cluster.leader().await);
    clients.assert_kept("", true).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_journal_has_no_majority() {
    let mut cluster = DevCluster::start(keeping(two_cells())).await;
    wait_for_roles(&cluster).await;
    let clients = Clients::of(&cluster).await;
    cluster.signal_nodes(Signal::STOP);
    for (proxy, mut writer, mut subscriber) in clients.0 {
        subscriber
            .assert_closed_without_data(Duration::from_secs(5), proxy)
            .await;
        writer.send(&[b"SET", b"k", b"v"]).await;
        writer.assert_silent(Duration::from_millis(200), proxy).await;
    }
    cluster.signal_nodes(Signal::CONT);
    cluster.down().await;
}

#[tokio::test]
async fn a_handover_closes_the_listed_connections() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    let mut clients = Vec::new();
    for (commands, last_reply) in [
        ("MONITOR", "+OK"),
        ("CLIENT TRACKING on", "+OK"),
        ("SUBSCRIBE __redis__:invalidate", ":1"),
        ("CLIENT REPLY ON", "+OK"),
        ("MULTI|SELECT 1|EXEC", "*1\r\n+OK"),
        ("HELLO 3 AUTH nobody pw", "disabled."),
        ("HELLO 3|SUBSCRIBE news|MULTI|EXEC", "*0"),
    ] {
        let mut client = client_of(&cluster, "front-1").await;
        client
            .send_bytes((commands.replace('|', "\r\n") + "\r\n").as_bytes())
            .await;
        let mut replies = String::new();
        while !replies.contains(&format!("{last_reply}\r\n")) {
            replies += str::from_utf8(&client.read(SOON).await.expect(commands)).unwrap();
        }
        clients.push((client, commands));
    }
    hand_over(&cluster).await;
    for (mut client, commands) in clients {
        client.read_until_closed(SOON, commands).await;
    }
    cluster.down().await;
}
