//! Sharing a connection is invisible to other clients, whichever limits the server has and whatever a client sends.

use redoubt_tests::{DevCluster, Options, RawClient, config_set, encode_args, exec, info_field, query};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

async fn start(server_flags: &str) -> DevCluster {
    DevCluster::start(Options::default().replicas(0).flags("master", server_flags)).await
}

/// Returns a client that has sent a command which may use a shared connection.
async fn sharing_client(cluster: &DevCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    client
}

#[tokio::test]
async fn a_large_reply_closes_its_reader_and_evicts_no_key() {
    let mut cluster = start("--maxmemory 60mb --maxmemory-policy allkeys-lru --maxmemory-clients 10%").await;
    let mut admin = cluster.connect("proxy-1").await;
    for n in 0..330 {
        exec(&mut admin, ("RPUSH", "large", vec![b'x'; 100_000])).await;
        exec(&mut admin, ("SET", n, n)).await;
    }
    let mut reader = sharing_client(&cluster).await;
    reader.send(&[b"LRANGE", b"large", b"0", b"-1"]).await;
    reader.read_until_closed(SOON, "the reader").await;
    assert_eq!(info_field(&mut admin, "stats", "evicted_keys").await, "0");
    assert_eq!(query::<u64>(&mut admin, "DBSIZE").await, 331);
    cluster.down().await;
}

#[tokio::test]
async fn an_output_limit_closes_only_the_client_that_exceeds_it() {
    let mut cluster = start("--timeout 0").await;
    let mut admin = cluster.connect("proxy-1").await;
    exec(&mut admin, ("SET", "large", vec![b'x'; 4_000_000])).await;
    let (mut reader, mut other) = (sharing_client(&cluster).await, sharing_client(&cluster).await);
    config_set(&mut admin, "client-output-buffer-limit", "normal 1mb 0 0").await;
    let mut pipeline = bytes::BytesMut::new();
    (0..5000).for_each(|_| encode_args(&["PING"], &mut pipeline));
    other.send_bytes(&pipeline).await;
    reader.send(&[b"GET", b"large"]).await;
    reader.read_until_closed(SOON, "the reader").await;
    other.expect(&"+PONG\r\n".repeat(5000), SOON).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_servers_timeout_closes_idle_clients_and_no_others() {
    let mut cluster = start("--timeout 2").await;
    let mut silent = RawClient::connect(cluster.port("proxy-1")).await;
    let (mut idle, mut active) = (sharing_client(&cluster).await, sharing_client(&cluster).await);
    let closes = async {
        idle.assert_closed_without_data(SOON, "an idle client").await;
        silent.assert_closed_without_data(SOON, "a silent client").await;
    };
    let pings = async {
        loop {
            active.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        biased;
        () = closes => {}
        () = pings => {}
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_list_of_thousands_of_ids_among_thousands_of_clients_costs_no_lease() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let mut cluster = start("--timeout 0").await;
    let (epoch, mut clients) = (cluster.epoch().await, Vec::new());
    for _ in 0..90 {
        clients.extend(futures_util::future::join_all((0..100).map(|_| sharing_client(&cluster))).await);
    }
    let mut admin = cluster.connect("proxy-1").await;
    let list: String = query(&mut admin, ("CLIENT", "LIST")).await;
    let ids = Vec::from_iter(
        list.lines()
            .rev()
            .take(3000)
            .filter_map(|line| line.split(['=', ' ']).nth(1)),
    );
    let mut transaction = redis::pipe();
    for _ in 0..10 {
        transaction.atomic().cmd("CLIENT").arg("LIST").arg("ID").arg(&ids);
    }
    let lists: Vec<String> = transaction.query_async(&mut admin).await.unwrap();
    assert_eq!(
        Vec::from_iter(lists.iter().map(|list| list.lines().count())),
        [3000; 10]
    );
    assert_eq!(cluster.epoch().await, epoch);
    cluster.down().await;
}

#[tokio::test]
async fn a_client_that_often_watches_keys_keeps_its_connection() {
    let mut cluster = start("--timeout 0").await;
    let (mut client, mut server) = (sharing_client(&cluster).await, cluster.connect("master-1").await);
    let mut connections = async || {
        let count = info_field(&mut server, "stats", "total_connections_received").await;
        count.parse::<u64>().unwrap()
    };
    let before = connections().await;
    for _ in 0..100 {
        client
            .assert_replies("WATCH k|MULTI|EXEC", "+OK|+OK|*0|", SOON)
            .await;
        for _ in 0..20 {
            client.exchange(&[b"GET", b"k"], "$-1\r\n", SOON).await;
        }
    }
    let opened = connections().await - before;
    assert!(opened < 50, "100 transactions have opened {opened} connections");
    cluster.down().await;
}
