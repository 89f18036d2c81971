//! A read replica never takes over, and the verdict does not count on it.

use crate::support::second_proxy::Standby;
use redoubt_tests::{
    DevCluster, Options, RawClient, assert_contains, ensure, eventually, exec, free_port, info_field,
    redoubt_until_success, succeeded,
};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Waits until the health route `path` of the proxy with the metrics port `port` answers with `status`. Returns the response.
pub(super) async fn wait_for_route(port: u16, path: &str, status: u16) -> String {
    eventually(&format!("{status} from {path}"), SOON, || async {
        let mut client = RawClient::connect(port).await;
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        client.send_bytes(request.as_bytes()).await;
        let response = client.read(SOON).await.unwrap_or_default();
        let response = String::from_utf8_lossy(&response).into_owned();
        ensure(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            response.clone(),
        )
        .map(|()| response)
    })
    .await
}

/// Waits until the verdict has a problem of `kind` whose message contains `text`.
async fn wait_for_problem(cluster: &DevCluster, kind: &str, text: &str) {
    eventually(text, SOON, || async {
        let (_, out, err) = cluster.admin(&["health", "--output", "json"]).await;
        let health: Value = serde_json::from_str(&out).unwrap_or_default();
        let problems = health["journals"][0]["verdict"]["problems"].as_array();
        let is_wanted = |it: &Value| it["kind"] == kind && it["message"].to_string().contains(text);
        ensure(problems.into_iter().flatten().any(is_wanted), out + &err)
    })
    .await;
}

#[tokio::test]
async fn a_read_replica_takes_over_neither_on_request_nor_when_the_master_dies() {
    let cluster = DevCluster::start(Options::default().restart("never")).await;
    let (epoch, metrics) = (cluster.epoch().await, free_port());
    let flags = ["--takeover=never", &format!("--metrics=127.0.0.1:{metrics}")];
    // The helper calls its cell `standby`.
    let replica = Standby::start_with(&cluster, cluster.port("replica-1"), None, &flags).await;
    replica
        .wait_for_log("is a read replica", "acquire the next epoch")
        .await;
    wait_for_route(metrics, "/ready?caught-up", 200).await;
    wait_for_route(metrics, "/replica", 200).await;
    exec(&mut redoubt_tests::connect(replica.port).await, ("SET", "k", "v")).await;

    let endpoints = cluster.endpoints().join(",");
    redoubt_until_success(&["health", "--standbys", "0", "--endpoints", &endpoints], SOON).await;
    wait_for_problem(
        &cluster,
        "few_standbys",
        "Read replicas never take over: standby.",
    )
    .await;
    let status = succeeded(cluster.admin(&["status"]).await);
    let is_its_row =
        |line: &str| line.contains(&format!(":{} ", replica.port)) && line.contains("read replica");
    assert!(status.lines().any(is_its_row), "{status}");
    let (code, _, err) = cluster.admin(&["failover", "--to", "standby"]).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(&err, &["standby is a read replica", "--takeover never"]);

    cluster.kill("master-1");
    cluster.kill("proxy-1");
    wait_for_problem(&cluster, "no_writer", "Read replicas never take over: standby.").await;
    wait_for_route(metrics, "/ready", 200).await;
    let mut server = cluster.connect("replica-1").await;
    assert_eq!(info_field(&mut server, "replication", "role").await, "slave");

    cluster.kill("replica-1");
    wait_for_problem(&cluster, "cell_unfit", "is a read replica, but can't serve reads").await;
    wait_for_route(metrics, "/ready", 503).await;
    assert_eq!(cluster.epoch().await, epoch);
}
