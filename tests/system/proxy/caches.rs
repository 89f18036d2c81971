//! Tests client-side caching: once a write is acknowledged, no cache shows the old value.

use crate::support::LONG_LEASE;
use redoubt_tests::{DevCluster, Options, PausePoint, RawClient, assert_catches};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);

/// Returns a RESP3 client that caches `key`.
pub(crate) async fn caching_client(port: u16, key: &str) -> RawClient {
    let mut reader = RawClient::connect(port).await;
    reader.send(&[b"HELLO", b"3"]).await;
    reader.expect_prefix("%7\r\n", SOON).await;
    reader.send(&[b"CLIENT", b"TRACKING", b"ON"]).await;
    reader.expect("+OK\r\n", SOON).await;
    reader.exchange(&[b"GET", key.as_bytes()], "_\r\n", SOON).await;
    reader
}

fn invalidation(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

#[tokio::test]
async fn a_write_is_acknowledged_only_after_its_invalidations_are_sent() {
    let pause = PausePoint::new("pause_caching_clients");
    for shared in ["true", "false"] {
        let options = Options::default()
            .flags("proxy", LONG_LEASE)
            .bugs(pause.planted())
            .arg("proxy", format!("--shared-upstream={shared}"));
        let mut cluster = DevCluster::start(options).await;
        let port = cluster.port("proxy-1");
        let mut reader = caching_client(port, "k").await;
        let mut writer = RawClient::connect(port).await;
        writer.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
        // Keep the reader's task from running, as a busy machine would.
        pause.hold();
        writer.send(&[b"SET", b"k", b"new"]).await;
        writer
            .assert_silent(
                Duration::from_millis(300),
                "a write that a cache does not know of",
            )
            .await;
        pause.release();
        writer.expect("+OK\r\n", SOON).await;
        reader.expect(&invalidation("k"), SOON).await;
        cluster.down().await;
    }
}

#[test]
fn catches_a_write_that_is_acknowledged_before_its_invalidations() {
    assert_catches(
        "a_write_is_acknowledged_only_after_its_invalidations_are_sent",
        "caches_hear_when_they_may",
    );
}

/// Writers and caching readers keep the proxy busy. When a write is acknowledged, its invalidation must already be in the reader's socket.
/// A plain server gives the same guarantee.
#[tokio::test]
async fn no_cache_is_stale_after_an_acknowledged_write() {
    const WRITES: u64 = 400;
    let mut cluster = DevCluster::start(Options::default().flags("proxy", LONG_LEASE)).await;
    let port = cluster.port("proxy-1");
    let (stop, stale) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut load = Vec::new();
    for n in 0..8 {
        let stop = Arc::clone(&stop);
        load.push(tokio::spawn(async move {
            let mut client = RawClient::connect(port).await;
            while !stop.load(Ordering::Relaxed) {
                client
                    .send(&[b"SET", format!("load:{n}").as_bytes(), &[b'x'; 1000]])
                    .await;
                client.expect("+OK\r\n", SOON).await;
            }
        }));
    }
    let mut pairs = Vec::new();
    for n in 0..4 {
        let stale = Arc::clone(&stale);
        pairs.push(tokio::spawn(async move {
            let key = format!("k{n}");
            let mut reader = caching_client(port, &key).await;
            let mut writer = RawClient::connect(port).await;
            for value in 0..WRITES / 4 {
                let value = value.to_string();
                writer.send(&[b"SET", key.as_bytes(), value.as_bytes()]).await;
                writer.expect("+OK\r\n", SOON).await;
                // The loopback interface delivers bytes at once. So 2 ms is enough here: the runtime only needs time to poll the socket.
                let wanted = invalidation(&key);
                match reader.read(Duration::from_millis(2)).await {
                    Some(received) => assert_eq!(String::from_utf8_lossy(&received), wanted),
                    None => {
                        stale.fetch_add(1, Ordering::Relaxed);
                        reader.expect(&wanted, SOON).await;
                    }
                }
                reader.send(&[b"GET", key.as_bytes()]).await;
                reader
                    .expect(&format!("${}\r\n{value}\r\n", value.len()), SOON)
                    .await;
            }
        }));
    }
    for pair in pairs {
        pair.await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    for client in load {
        client.await.unwrap();
    }
    assert_eq!(stale.load(Ordering::Relaxed), 0, "of {WRITES} writes");
    cluster.down().await;
}
