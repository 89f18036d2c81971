//! Tests the Sentinel ports while the journal does not answer, and over TLS.

use super::resp_client::RespClient;
use super::site::{HOSTS, Site, Step};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, Identity, TlsNet};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::Duration;

const REPLICAS: &str = "SENTINEL replicas mymaster";
const IS_UP: &str = "flags\r\n$5\r\nslave\r\n";

/// Sends 100 queries. A Sentinel that waited for a frozen node would need a second for each, so its replies would miss the deadline.
async fn assert_prompt_replies(client: &mut RespClient, stale_reads: u16) {
    let replies = async {
        for _ in 0..25 {
            assert!(client.ask(REPLICAS).await.contains(&stale_reads.to_string()));
            assert!(client.ask("SENTINEL masters").await.contains("mymaster"));
            assert!(client.ask("SENTINEL sentinels mymaster").await.contains(HOSTS[1]));
            assert!(client.ask("INFO").await.contains("slaves=1,sentinels=2"));
        }
    };
    tokio::time::timeout(Duration::from_secs(20), replies)
        .await
        .unwrap();
}

/// Takes about 10 s, because a cell waits 3 s for a quorum.
#[tokio::test]
async fn frozen_journal_nodes_delay_no_reply() {
    let mut site = Site::start(|_| String::new()).await;
    site.step(Step::Start).await;
    let mut client = RespClient::connect(HOSTS[0], site.plain.sentinel).await;
    client.ask_until(REPLICAS, IS_UP).await;

    let leader = site
        .nodes
        .client("default")
        .describe(super::TIMEOUT)
        .await
        .unwrap()
        .leader;
    let leader = (0..3).find(|node| Some(site.nodes.address(*node)) == leader.as_deref());
    site.nodes.program(leader.unwrap()).signal(Signal::STOP);
    assert_prompt_replies(&mut client, site.plain.stale_reads).await;
    // The Sentinel can learn that the former master has caught up only by polling the new leader.
    site.step(Step::Handover).await;
    client
        .ask_until("INFO sentinel", &format!("status=ok,address={}", HOSTS[1]))
        .await;
    client.ask_until(REPLICAS, IS_UP).await;

    (0..3).for_each(|node| site.nodes.program(node).signal(Signal::STOP));
    assert_prompt_replies(&mut client, site.plain.stale_reads).await;
    client.ask_until("SENTINEL ckquorum mymaster", "-NOQUORUM").await;
    client.ask_until("INFO sentinel", "status=sdown").await;
    (0..3).for_each(|node| site.nodes.program(node).signal(Signal::CONT));
    client.ask_until("INFO sentinel", "status=ok").await;
}

#[tokio::test]
async fn a_tls_client_needs_a_certificate_and_learns_only_tls_ports() {
    let mut site = Site::start(|authority| format!("--tls-client-ca={}", authority.ca())).await;
    let (env, tls, plain) = (Env::real(), site.tls, site.plain);
    let (cert, key) = site.authority.sign("application");
    let identity = Identity {
        cert: cert.into(),
        key: key.into(),
    };
    let [net, anonymous] = [Some(identity), None].map(|identity| {
        let ca = site.authority.ca().into();
        let (below, name) = (Arc::clone(env.net()), Some("localhost".to_owned()));
        TlsNet::new(below, Arc::clone(env.files()), ClientFiles { ca, identity }, name).unwrap()
    });
    for port in [tls.sentinel, tls.stale_reads] {
        let mut stranger = RespClient::connect_over(&anonymous, HOSTS[0], port).await;
        assert_eq!(stranger.try_ask("PING").await, None);
    }

    let mut subscriber = RespClient::connect_over(&net, HOSTS[0], tls.sentinel).await;
    subscriber.ask("PSUBSCRIBE +switch-master").await;
    site.step(Step::Start).await;
    let secure = RespClient::connect_over(&net, HOSTS[0], tls.sentinel).await;
    for (mut client, ports) in [
        (secure, tls),
        (RespClient::connect(HOSTS[0], plain.sentinel).await, plain),
    ] {
        client.ask_until(REPLICAS, IS_UP).await;
        for (command, host, port) in [
            ("SENTINEL master mymaster", HOSTS[0], ports.clients),
            (REPLICAS, HOSTS[1], ports.stale_reads),
            ("SENTINEL sentinels mymaster", HOSTS[1], ports.sentinel),
        ] {
            let reply = client.ask(command).await;
            assert!(
                reply.contains(&format!("{host}\r\n$4\r\nport\r\n$5\r\n{port}")),
                "{reply}"
            );
        }
    }

    // The value is larger than a socket's buffer.
    let mut master = RespClient::connect_over(&net, HOSTS[0], tls.clients).await;
    master.ask_until("SETRANGE k 1000000 end", ":1000003").await;
    let mut replica = RespClient::connect_over(&net, HOSTS[1], tls.stale_reads).await;
    replica.ask_until("GET k", "\0end\r\n").await;
    assert!(replica.ask("SET k v").await.contains("is not a read command"));

    site.step(Step::Handover).await;
    let [from, to] = HOSTS.map(|host| format!("{host} {}", tls.clients));
    assert_eq!(
        subscriber.next_event().await,
        format!("+switch-master mymaster {from} {to}")
    );
}
