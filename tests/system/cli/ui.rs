//! The web page's server shows a cluster, and refuses the requests that it must not answer. `make ui-check` tests the page itself.

use redoubt_tests::{
    DevCluster, Options, Program, assert_contains, ensure, eventually, free_address, redoubt,
};
use rustix::process::Signal;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(30);
const LOCAL: &str = "host: localhost";

/// Returns the whole response, or an empty text if nothing listens.
async fn send(address: &str, request: &str, headers: &str) -> String {
    let mut response = String::new();
    if let Ok(mut conn) = TcpStream::connect(address).await {
        let request = format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n");
        conn.write_all(request.as_bytes()).await.unwrap();
        conn.read_to_string(&mut response).await.unwrap();
    }
    response
}

/// Waits until the JSON at `path` has the value `expected` at `pointer`.
async fn wait_for(address: &str, path: &str, pointer: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    eventually(pointer, SOON, || async {
        let response = send(address, &format!("GET /api/{path}"), LOCAL).await;
        let body = response.split_once("\r\n\r\n").unwrap_or_default().1;
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        ensure(json.pointer(pointer) == Some(&expected), response)
    })
    .await;
}

#[tokio::test]
async fn the_page_shows_a_cluster_to_those_who_may_see_it() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let page = format!("127.0.0.1:{}", cluster.port("proxy-1") + 8);
    let index = send(&page, "GET /", LOCAL).await;
    assert_contains(
        &index,
        &["200 OK", "policy: default-src 'none'", "<title>Redoubt"],
    );
    let (status, history) = ("status?journal=default", "history?journal=default");
    wait_for(&page, "journals", "/0/serving", "proxy-1").await;
    wait_for(&page, status, "/view/verdict/level", "well").await;
    wait_for(&page, status, "/commits/node", cluster.leader().await).await;
    wait_for(&page, status, "/disks/2/node", "journal-3").await;
    eventually("a well verdict in the metrics", SOON, || async {
        let metrics = send(&page, "GET /metrics", LOCAL).await;
        ensure(
            metrics.contains("redoubt_ui_verdict{journal=\"default\"} 0\n"),
            metrics,
        )
    })
    .await;
    wait_for(&page, history, "/events/0/cell", "proxy-1").await;
    wait_for(&page, history, "/restorable/from_first_write", true).await;
    assert_contains(
        &send(&page, "GET /", "host: other.test").await,
        &["403 Forbidden"],
    );
    assert_contains(&send(&page, "POST /api/journals", LOCAL).await, &["405 Method"]);
    assert_contains(
        &send(&page, "GET /api/status?journal=%3C", LOCAL).await,
        &["404 Not"],
    );

    let (dir, guarded) = (tempfile::tempdir().unwrap(), free_address());
    let (token, endpoints) = (dir.path().join("token"), cluster.endpoints().join(","));
    let args = [
        "ui",
        "--endpoints",
        &endpoints,
        "--listen",
        &guarded,
        "--token-file",
        token.to_str().unwrap(),
    ];
    let (code, _, err) = redoubt(&args).await;
    assert!(code == 1 && err.contains("can't read"), "{err}");
    std::fs::write(&token, "0123456789abcdef\n").unwrap();
    let _ui = Program::start("redoubt", &args, &dir.path().join("log"));
    eventually("a refusal", SOON, || async {
        let response = send(&guarded, "GET /api/journals", LOCAL).await;
        ensure(response.contains("401 Unauthorized"), response)
    })
    .await;
    let with_token = "host: localhost\r\nauthorization: Bearer 0123456789abcdef";
    assert_contains(
        &send(&guarded, "GET /api/journals", with_token).await,
        &["200 OK"],
    );

    let follower = cluster.other_nodes(&cluster.leader().await).remove(0);
    cluster.signal(&follower, Signal::STOP);
    wait_for(&page, status, "/view/verdict/problems/0/kind", "member_missing").await;
    cluster.signal(&follower, Signal::CONT);
}
