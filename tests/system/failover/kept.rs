//! Clients keep their connections while the master changes. The simulator has the many timings, and these tests have a real server.

pub(crate) mod front;
mod libraries;
mod pipelines;
mod state;
mod subscribers;
mod table;

use super::planned::cells::{
    SOON, client_of, hand_over, restart, steady_cells, wait_for_blocked, wait_for_roles,
};
use super::read_replica::wait_for_route;
pub(crate) use front::Front;
use redoubt_tests::{DevCluster, Options, RawClient, Scrape, exec, query};
use std::collections::BTreeSet;

const PROXIES: [&str; 3] = ["front-1", "proxy-1", "proxy-2"];
const SCRIPT: &[u8] = b"return redis.call('INCR', KEYS[1])";

/// The cells of `dev up` have Sentinel ports, so by default they don't keep their own clients.
fn keeping(cells: Options) -> Options {
    cells.front().arg("proxy", "--keep-clients=all")
}

/// Returns [`steady_cells`] with a front. All their proxies keep clients.
pub(crate) fn keeping_cells() -> Options {
    keeping(steady_cells())
}

async fn user_of(cluster: &DevCluster, proxy: &str, user: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.port(proxy)).await;
    client
        .exchange(&[b"AUTH", user.as_bytes(), b"pw"], "+OK\r\n", SOON)
        .await;
    client
}

async fn add_users(cluster: &DevCluster, users: &[&str]) {
    let mut admin = cluster.connect("front-1").await;
    for user in users {
        exec(
            &mut admin,
            ("ACL", "SETUSER", user, "on", ">pw", "~*", "&*", "+@all"),
        )
        .await;
    }
}

/// Sends the words of `line` as an array, and checks the reply.
async fn call(client: &mut RawClient, line: &str, reply: &str) {
    let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
    client.exchange(&args, reply, SOON).await;
}

#[tokio::test]
async fn a_handover_keeps_each_clients_state_at_a_cell_a_standby_and_a_front() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    add_users(&cluster, &["app"]).await;
    let mut clients = Vec::new();
    for proxy in PROXIES {
        let (mut transacts, mut watches) = (
            user_of(&cluster, proxy, "app").await,
            client_of(&cluster, proxy).await,
        );
        // Each proxy's script has its own text, so that no other client loads it.
        let script = [SCRIPT, b" -- ", proxy.as_bytes()].concat();
        let sha = redis::Script::new(str::from_utf8(&script).unwrap())
            .get_hash()
            .to_owned();
        transacts
            .exchange(&[b"SCRIPT", b"LOAD", &script], &format!("$40\r\n{sha}\r\n"), SOON)
            .await;
        for line in ["SELECT 3", "CLIENT SETNAME me", "MULTI"] {
            call(&mut transacts, line, "+OK\r\n").await;
        }
        call(&mut transacts, &format!("EVALSHA {sha} 1 {proxy}"), "+QUEUED\r\n").await;
        call(&mut watches, "WATCH nothing", "+OK\r\n").await;
        let (mut blocks, mut caches) = (client_of(&cluster, proxy).await, client_of(&cluster, proxy).await);
        blocks.send(&[b"BLPOP", proxy.as_bytes(), b"60"]).await;
        call(&mut caches, "CLIENT TRACKING on", "+OK\r\n").await;
        clients.push((proxy, transacts, watches, blocks, caches));
    }
    wait_for_blocked(&cluster, &serving, PROXIES.len()).await;
    hand_over(&cluster).await;
    wait_for_blocked(&cluster, &standby, PROXIES.len()).await;

    let mut producer = cluster.connect(standby.proxy).await;
    for (proxy, mut transacts, mut watches, mut blocks, mut caches) in clients {
        call(&mut transacts, "EXEC", "*1\r\n:1\r\n").await;
        call(&mut transacts, "ACL WHOAMI", "$3\r\napp\r\n").await;
        call(&mut transacts, "CLIENT GETNAME", "$2\r\nme\r\n").await;
        for expected in ["*-1\r\n", "*1\r\n:1\r\n"] {
            call(&mut watches, "MULTI", "+OK\r\n").await;
            call(&mut watches, &format!("INCR watched:{proxy}"), "+QUEUED\r\n").await;
            call(&mut watches, "EXEC", expected).await;
        }
        // This push would fail if the script had used database 0.
        exec(&mut producer, ("RPUSH", proxy, "job")).await;
        blocks
            .expect(&format!("*2\r\n$7\r\n{proxy}\r\n$3\r\njob\r\n"), SOON)
            .await;
        caches.assert_closed_without_data(SOON, "a caching client").await;
    }
    let metrics = Scrape::fetch(&cluster.component("front-1").metrics.unwrap())
        .await
        .unwrap();
    let count = |outcome| metrics.sum_of("redoubt_front_interrupted_clients_total", outcome);
    assert_eq!((count("kept"), count("closed")), (3.0, 1.0));
    cluster.down().await;
}

#[tokio::test]
async fn a_cell_with_a_sentinel_port_keeps_only_the_clients_that_found_a_standby() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let (mut own, mut forwarded) = (
        client_of(&cluster, serving.proxy).await,
        client_of(&cluster, standby.proxy).await,
    );
    let mut scanner = cluster.connect(standby.proxy).await;
    exec(
        &mut scanner,
        ("EVAL", "for i = 1, 1000 do redis.call('SET', i, '') end", 0),
    )
    .await;
    let (mut cursor, found): (u64, Vec<u32>) = query(&mut scanner, ("SCAN", 0, "COUNT", 500)).await;
    hand_over(&cluster).await;

    own.assert_closed_without_data(SOON, "a client of the master")
        .await;
    call(&mut forwarded, "INCR n", ":1\r\n").await;
    call(&mut forwarded, "DEL n", ":1\r\n").await;
    // A pool may continue a scan on any connection.
    let (mut found, mut other) = (BTreeSet::from_iter(found), cluster.connect(serving.proxy).await);
    while cursor != 0 {
        let keys: Vec<u32>;
        (cursor, keys) = query(&mut other, ("SCAN", cursor, "COUNT", 500)).await;
        found.extend(keys);
    }
    assert_eq!(found.len(), 1000);
    cluster.down().await;
}

#[tokio::test]
async fn h31_no_killed_client_and_no_revoked_login_is_kept() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    add_users(&cluster, &["killed", "revoked"]).await;
    let (mut killed, mut revoked) = (Vec::new(), Vec::new());
    for proxy in PROXIES {
        killed.push(user_of(&cluster, proxy, "killed").await);
        revoked.push(user_of(&cluster, proxy, "revoked").await);
    }
    let mut admin = cluster.connect("front-1").await;
    exec(&mut admin, ("CLIENT", "KILL", "USER", "killed")).await;
    for mut client in killed {
        client.assert_closed_without_data(SOON, "a killed client").await;
    }
    exec(&mut admin, ("ACL", "SETUSER", "revoked", "resetpass", ">new")).await;
    hand_over(&cluster).await;
    for mut client in revoked {
        client.send(&[b"SET", b"as-default", b"1"]).await;
        client.assert_closed_without_data(SOON, "a revoked login").await;
    }
    assert!(!query::<bool>(&mut admin, ("EXISTS", "as-default")).await);
    cluster.down().await;
}

#[tokio::test]
async fn a_crash_closes_only_the_clients_with_a_write_in_flight() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    add_users(&cluster, &["app"]).await;
    let mut clients = Vec::new();
    for proxy in PROXIES {
        let mut three = Vec::new();
        for _ in 0..3 {
            three.push(user_of(&cluster, proxy, "app").await);
        }
        clients.push(<[RawClient; 3]>::try_from(three).ok().unwrap());
    }
    // The commands reach the server, which never answers them.
    cluster.signal(serving.server, rustix::process::Signal::STOP);
    for [_, reads, writes] in &mut clients {
        reads.send(&[b"GET", b"n"]).await;
        writes.send(&[b"INCR", b"n"]).await;
    }
    clients[0][2]
        .assert_silent(std::time::Duration::from_millis(200), "a stopped server")
        .await;
    cluster.kill(serving.server);
    for [mut idles, mut reads, mut writes] in clients {
        writes
            .assert_closed_without_data(SOON, "a client whose write may have run")
            .await;
        reads.expect("$-1\r\n", SOON).await;
        call(&mut idles, "ACL WHOAMI", "$3\r\napp\r\n").await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_fronts_client_outlives_the_only_cell() {
    let mut cluster = DevCluster::start(Options::default().replicas(0).front().tls(true)).await;
    let mut client = client_of(&cluster, "front-1").await;
    call(&mut client, "INCR n", ":1\r\n").await;
    restart(&cluster, "proxy-1").await;
    call(&mut client, "INCR n", ":2\r\n").await;
    cluster.kill_all(&["proxy-1", "master-1"]).await;
    call(&mut client, "GET n", "$1\r\n2\r\n").await;

    let metrics = cluster.component("front-1").metrics.unwrap();
    let metrics = metrics.rsplit(':').next().unwrap().parse().unwrap();
    assert!(
        wait_for_route(metrics, "/ready", 200)
            .await
            .contains("passes clients on")
    );
    cluster.dev("stop", "proxy-1").await;
    assert!(
        wait_for_route(metrics, "/ready", 503)
            .await
            .contains("no cell serves")
    );
    wait_for_route(metrics, "/live", 200).await;
    cluster.down().await;
}
