//! Each port refuses clients that exceed its limits, says why, and keeps serving others.

mod node;

use crate::support::lone_service::{
    LOCAL, SERVICES, SOON, Service, ask, certs, connect_from, wait_for_program_log,
};
use futures_util::future::join_all;
use redoubt_env::net::Net;
use redoubt_env::{Env, raise_open_files};
use redoubt_security::limits::{LOBBY_MAX, Limiter, PortLimits, Refusal};
use redoubt_tests::{DevCluster, Options, certificate, eventually, free_address};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// The host that exceeds the limits.
const GREEDY_HOST: &str = "127.0.0.2";
const PING: &str = "PING\r\n";
const GET: &str = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
const FULL: &str = "-ERR max number of clients reached\r\n";

async fn open(host: &str, address: &str, count: usize) -> Vec<TcpStream> {
    raise_open_files().unwrap();
    let mut held = Vec::new();
    for _ in 0..count {
        held.push(connect_from(host, address).await);
    }
    held
}

async fn reply(host: &str, address: &str, request: &str) -> String {
    ask(&mut connect_from(host, address).await, request).await
}

/// Connects in bursts until a reply contains `wanted`.
async fn until_reply(address: &str, request: &str, wanted: &str) {
    eventually(wanted, SOON, || async {
        let replies = join_all((0..8).map(|_| reply(GREEDY_HOST, address, request))).await;
        let found = replies.iter().any(|reply| reply.contains(wanted));
        found.then_some(()).ok_or(format!("{replies:?}"))
    })
    .await;
}

/// Opens `count` connections, and checks that the server answers on each. Then checks that the server refuses one more connection.
async fn fill(address: &str, count: usize, request: &str) -> Vec<TcpStream> {
    let mut held = Vec::new();
    for index in 0..count {
        held.extend(open(GREEDY_HOST, address, 1).await);
        let served = ask(&mut held[index], request).await;
        assert!(served != FULL && !served.is_empty(), "{index}: {served}");
    }
    assert_eq!(reply(GREEDY_HOST, address, request).await, FULL);
    held
}

#[tokio::test]
async fn the_reserve_is_bounded_and_always_admits_local_connections() {
    let limiter = Limiter::new(
        &Env::real(),
        PortLimits {
            connections: 100,
            reserve: 20,
            rate: u32::MAX,
        },
    );
    let take_all = |peer| std::iter::from_fn(|| limiter.admit(peer).ok()).collect::<Vec<_>>();
    let held = ["a:1", "b:1", "c:1", "d:1", "127.0.0.1:1"].map(take_all);
    assert_eq!(held.each_ref().map(Vec::len), [100, 16, 4, 0, 16]);
    assert_eq!(limiter.admit("a:2").err(), Some(Refusal::Full(100)));
    drop(held);
    assert_eq!(take_all("d:1").len(), 100);
}

#[tokio::test]
async fn metrics_ports_limit_connections_sizes_and_rates() {
    for name in SERVICES {
        let service = Service::start(name, "").await;
        let held = open(GREEDY_HOST, &service.metrics, 128).await;
        for _ in 0..20 {
            let refusal = reply(GREEDY_HOST, &service.metrics, GET).await;
            assert!(
                refusal.starts_with("HTTP/1.1 503") && refusal.contains("are open already"),
                "{refusal}"
            );
        }
        wait_for_program_log(&service.program, "to the metrics port was closed").await;
        assert_eq!(
            service
                .program
                .log()
                .matches("to the metrics port was closed")
                .count(),
            1
        );
        assert!(
            reply("127.0.0.3", &service.metrics, GET)
                .await
                .contains("metrics are at")
        );
        drop(held);
        until_reply(&service.metrics, GET, "metrics are at").await;
        let large = format!("GET / HTTP/1.1\r\nx: {}", "x".repeat(65 * 1024));
        let refusal = reply(LOCAL, &service.metrics, &large).await;
        assert!(refusal.starts_with("HTTP/1.1 431"), "{refusal}");

        let service = Service::start(name, "--connection-rate-max 2").await;
        until_reply(&service.metrics, GET, "HTTP/1.1 429").await;
    }
}

#[tokio::test]
async fn a_replays_ports_fill_separately_and_still_admit_its_own_server() {
    let (dir, tls) = (tempfile::tempdir().unwrap(), free_address());
    certs(dir.path(), "--cell 127.0.0.1").await;
    let certificate_dir = dir.path().join("cell-127.0.0.1").display().to_string();
    let flags = format!(
        "--tls-listen {tls} --tls-cert {certificate_dir}/cert.pem --tls-key {certificate_dir}/key.pem --tls-client-ca {certificate_dir}/ca.pem"
    );
    let replay = Service::start("redoubt-replay", &flags).await;
    let _plain = fill(&replay.listen, 256, PING).await;
    wait_for_program_log(&replay.program, "closed: 256 connections are open already").await;
    assert_eq!(reply(LOCAL, &replay.listen, PING).await, "+PONG\r\n");
    let refusal = reply(LOCAL, &replay.listen, &"x".repeat(17 * 1024)).await;
    assert!(refusal.contains("more than 16384 bytes"), "{refusal}");

    let _strangers = open(LOCAL, &tls, LOBBY_MAX + 1).await;
    wait_for_program_log(&replay.program, "waiting to be admitted").await;
    let net = certificate(dir.path(), "cell-127.0.0.1")
        .net(&Env::real())
        .unwrap()
        .unwrap();
    let mut replicas = Vec::new();
    for index in 0..256 {
        replicas.push(net.connect(&tls).await.unwrap());
        assert_eq!(ask(&mut replicas[index], PING).await, "+PONG\r\n");
        // The replay then waits for its nodes. Without a PSYNC, it would close the connection after 10 s.
        replicas[index].write_all(b"PSYNC ? -1\r\n").await.unwrap();
        replicas[index].flush().await.unwrap();
    }
    assert_eq!(ask(&mut net.connect(&tls).await.unwrap(), PING).await, FULL);
}

#[tokio::test]
async fn a_proxys_ports_limit_connections_and_sizes() {
    let sentinel = free_address();
    let flags = format!("--sentinel {sentinel} --clients-max 3 --threads 1");
    let proxy = Service::start("redoubt-proxy", &flags).await;
    let _clients = open(GREEDY_HOST, &proxy.listen, 3).await;
    assert_eq!(reply(GREEDY_HOST, &proxy.listen, "").await, FULL);
    wait_for_program_log(&proxy.program, "3 are connected (--clients-max)").await;

    let held = fill(&sentinel, 4096, PING).await;
    assert_eq!(reply("127.0.0.3", &sentinel, PING).await, "+PONG\r\n");
    drop(held);

    let large = "x".repeat(65 * 1024);
    assert_eq!(
        reply(LOCAL, &sentinel, &large).await,
        "-ERR Protocol error: a command is too long\r\n"
    );
    let mut subscriber = connect_from(LOCAL, &sentinel).await;
    for channel in 0..17 {
        let subscribed = ask(&mut subscriber, &format!("SUBSCRIBE {channel:01000}\r\n")).await;
        assert!(subscribed.contains("subscribe"), "{subscribed}");
    }
    assert_eq!(
        ask(&mut subscriber, PING).await,
        "-ERR Protocol error: too many subscriptions\r\n"
    );
}

/// This port needs a working cell, because it asks a server which commands are reads.
#[tokio::test]
async fn the_port_for_reads_limits_connections_and_sizes() {
    let stale = free_address();
    let flags = format!("--stale-reads={stale} --clients-max=3 --threads=1");
    let mut cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", &flags)).await;
    let files = raise_open_files().unwrap().unwrap_or(u64::MAX);
    let readers = ((files - redoubt_types::limits::OTHER_OPEN_FILES - 3) / 4).min(4096);
    // At a serving cell, a reader that sends a command also counts towards --clients-max. So only the last reader sends any.
    let mut held = open(GREEDY_HOST, &stale, readers as usize).await;
    assert_eq!(reply(GREEDY_HOST, &stale, PING).await, FULL);
    let last = held.last_mut().unwrap();
    assert_eq!(ask(last, PING).await, "+PONG\r\n");
    assert_eq!(
        ask(last, &"x".repeat(65 * 1024)).await,
        "-ERR Protocol error: too big inline request\r\n"
    );
    drop(held);
    cluster.down().await;
}

#[tokio::test]
async fn the_rate_limit_refuses_only_new_connections_of_the_offending_host() {
    let (sentinel, stale) = (free_address(), free_address());
    let flags = format!("--sentinel={sentinel} --stale-reads={stale} --connection-rate-max=5");
    let cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", &flags)).await;
    let replay = Service::start("redoubt-replay", "--connection-rate-max 5").await;
    for address in [
        &cluster.component("proxy-1").address,
        &sentinel,
        &stale,
        &replay.listen,
    ] {
        let mut earlier = connect_from(GREEDY_HOST, address).await;
        until_reply(address, PING, "-ERR more than 5 new connections per second").await;
        assert_eq!(reply("127.0.0.3", address, PING).await, "+PONG\r\n");
        for _ in 0..10 {
            assert_eq!(ask(&mut earlier, PING).await, "+PONG\r\n");
        }
        until_reply(address, PING, "+PONG").await;
    }
    assert!(
        cluster
            .log("proxy-1")
            .contains("from 127.0.0.2 to the client port was closed")
    );
}
