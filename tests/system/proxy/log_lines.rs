//! Tests the proxy's log lines about refused logins and a slow server.

use redoubt_tests::{DevCluster, Options, RawClient, ensure, eventually, exec, words_of};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn refused_logins_are_logged_once_with_the_host_and_without_a_secret() {
    let mut cluster = DevCluster::start(Options::default().replicas(0)).await;
    let lines = || {
        cluster
            .log("proxy-1")
            .matches("a login from 127.0.0.1 was refused")
            .count()
    };
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client
        .assert_replies("ACL SETUSER app on >right +@all|AUTH app right", "+OK|+OK|", SOON)
        .await;
    assert_eq!(lines(), 0);
    let guesses = "AUTH app hunter2|HELLO 2 AUTH hunter2 app|".repeat(100);
    assert_eq!(
        client
            .replies_to(&guesses, SOON)
            .await
            .matches("-WRONGPASS")
            .count(),
        200
    );
    eventually("one line", SOON, || async {
        ensure(lines() == 1, cluster.log("proxy-1"))
    })
    .await;
    assert!(!cluster.log("proxy-1").contains("hunter2"));
    cluster.down().await;
}

#[tokio::test]
async fn a_slow_command_is_blamed_on_the_server() {
    let mut cluster = DevCluster::start(Options::default().replicas(0)).await;
    let wanted = format!("ms for the server 127.0.0.1:{}", cluster.port("master-1"));
    eventually("the line about slow replies", SOON, || async {
        exec(&mut cluster.connect("proxy-1").await, words_of("DEBUG SLEEP 0.3")).await;
        ensure(cluster.log("proxy-1").contains(&wanted), cluster.log("proxy-1"))
    })
    .await;
    cluster.down().await;
}
