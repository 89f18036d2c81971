//! Readers and unauthenticated clients may fill a node's port, but they can't lock out the writer or other nodes.

use super::open;
use crate::support::lone_service::{LOCAL, SOON, Service, certs, wait_for_program_log, words};
use redoubt_proto::v1::ListBasesRequest;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_security::limits::LOBBY_MAX;
use redoubt_tests::{DevCluster, Options, Program, certificate, eventually, try_connect, try_exec};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Connects as a new reader. Fails if the node refuses it.
async fn reader(address: &str) -> Result<JournalClient<Channel>, Status> {
    let mut client = JournalClient::connect(format!("http://{address}")).await.unwrap();
    client.list_bases(ListBasesRequest::default()).await?;
    Ok(client)
}

/// Adds readers until the node refuses one.
async fn fill(address: &str) -> (Vec<JournalClient<Channel>>, Status) {
    let mut held = Vec::new();
    loop {
        match reader(address).await {
            Ok(client) => held.push(client),
            Err(refusal) => return (held, refusal),
        }
        assert!(held.len() < 500, "no reader is refused");
    }
}

async fn cluster(tls: bool, readers_max: usize) -> DevCluster {
    let options = Options::default().tls(tls).replicas(0);
    DevCluster::start(options.arg("journal", format!("--readers-max={readers_max}"))).await
}

/// Opens more silent connections to `journal-1` than the node's limit on unauthenticated connections allows. Then restarts processes, so
/// that a write needs new connections to that node. Asserts that the write succeeds.
async fn assert_writes_after_restarts(cluster: &DevCluster) {
    cluster.dev("stop", "journal-3").await;
    let _strangers = open(LOCAL, &cluster.component("journal-1").address, LOBBY_MAX + 1).await;
    for name in ["journal-2", "proxy-1"] {
        cluster.wait_for_restart(name, cluster.kill(name)).await;
    }
    eventually("a write", SOON, || async {
        let mut client = try_connect(cluster.port("proxy-1")).await?;
        try_exec(&mut client, ("SET", "k", "v")).await
    })
    .await;
    assert!(cluster.log("journal-1").contains("waiting to be admitted"));
}

#[tokio::test]
async fn a_node_limits_readers_and_their_rate() {
    let node = Service::start("redoubt-journal", "--readers-max 20").await;
    let (held, refusal) = fill(&node.listen).await;
    assert_eq!(
        (held.len(), refusal.code()),
        (20, Code::ResourceExhausted),
        "{refusal}"
    );
    wait_for_program_log(&node.program, "the role reader is reached: 20 connections").await;
    drop(held);
    eventually("room for a reader", SOON, || reader(&node.listen)).await;

    let node = Service::start("redoubt-journal", "--connection-rate-max 2").await;
    let (_held, refusal) = fill(&node.listen).await;
    assert!(
        refusal
            .message()
            .contains("more than 2 new connections per second"),
        "{refusal}"
    );
    eventually("the next second", SOON, || reader(&node.listen)).await;
}

#[tokio::test]
async fn without_tls_a_full_node_admits_peers_and_the_writer() {
    let cluster = cluster(false, 20).await;
    let (_held, refusal) = fill(&cluster.component("journal-1").address).await;
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    assert_writes_after_restarts(&cluster).await;
}

#[tokio::test]
async fn with_tls_a_cluster_works_with_a_reader_limit_of_zero() {
    let cluster = cluster(true, 0).await;
    let dir = cluster.dir.join("tls");
    certs(&dir, "--reader reports").await;
    let line = format!("status --endpoints {}", cluster.endpoints().join(","));
    let status = Program::start_with_env(
        &certificate(&dir, "reports").variables(),
        "redoubt",
        &words(&line),
        &dir.join("log"),
    );
    wait_for_program_log(&status, "the limit for the role reader is reached").await;
    assert_writes_after_restarts(&cluster).await;
}
