//! Tests that one client's large value or transaction does not block other clients. By default, a server disconnects a replica that is more
//! than 256 MB behind. The proxy captures the stream as a replica, so a large write could disconnect the proxy.

use redoubt_tests::{
    DevCluster, Options, RawClient, TokenWriters, assert_catches, master_offset, memory, wait_equal,
};
use std::time::{Duration, Instant};

/// The environment variable that sets the size of the large value in MB, up to the server's limit of 512 MB. The test's transaction is
/// twice as large as the value.
const VALUE_MB: &str = "REDOUBT_LARGE_MB";
const MB: usize = 1 << 20;
/// The timeout for steps that take longer when the value is larger.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);
/// The test fails if the proxy's peak memory reaches this many bytes. Far more data than this passes through the proxy.
const PROXY_BYTES_MAX: usize = 256 * MB;

#[tokio::test]
async fn writes_larger_than_a_replicas_buffer_block_no_other_client() {
    let mb = std::env::var(VALUE_MB).map_or(150, |mb| mb.parse().unwrap());
    let mut cluster = DevCluster::start(Options::default()).await;
    let port = cluster.port("proxy-1");
    let proxy = cluster.component("proxy-1").pid.unwrap();
    let tokens = TokenWriters::start(port, 4, "others");
    tokens.wait_for_progress(100, Duration::from_secs(10)).await;
    let before = cluster.describe(LONG_TIMEOUT).await.writer.epoch;
    let mut large = RawClient::connect(port).await;

    let (began, acked) = (Instant::now(), tokens.acked());
    let head = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${}\r\n", mb * MB);
    assert!(large.send_bytes(head.as_bytes()).await);
    let piece = vec![b'v'; MB];
    for _ in 0..mb {
        assert!(large.send_bytes(&piece).await, "the proxy takes no more");
    }
    let meanwhile = tokens.acked() - acked;
    assert!(meanwhile > 0, "nobody else was served while the value came");
    assert!(large.send_bytes(b"\r\n").await);
    large.expect("+OK\r\n", LONG_TIMEOUT).await;
    println!(
        "a value of {mb} MB: {:?}, others wrote {meanwhile} times meanwhile",
        began.elapsed()
    );

    let began = Instant::now();
    let script = "for n = 1, tonumber(ARGV[1]) do redis.call('SET', 'part:' .. n, ARGV[2]) end return 'all'";
    let parts = (2 * mb).to_string();
    large
        .send(&[b"EVAL", script.as_bytes(), b"0", parts.as_bytes(), &piece])
        .await;
    large.expect("$3\r\nall\r\n", LONG_TIMEOUT).await;
    println!("a transaction of {parts} MB: {:?}", began.elapsed());
    tokens.wait_for_progress(100, Duration::from_secs(60)).await;

    let outcome = tokens.stop().await;
    println!("the longest that others waited: {:?}", outcome.outage);
    assert_eq!(outcome.broken, 0, "somebody was disconnected");
    let after = cluster.describe(LONG_TIMEOUT).await.writer.epoch;
    assert_eq!(after, before, "the session ended");
    let peak_memory_bytes = memory(proxy, "VmHWM") as usize;
    println!("the proxy had {} MB at most", peak_memory_bytes / MB);
    assert!(
        peak_memory_bytes < PROXY_BYTES_MAX,
        "the proxy kept {peak_memory_bytes} bytes"
    );
    let mut master = cluster.connect("master-1").await;
    let mut replica = cluster.connect("replica-1").await;
    let offset: u64 = master_offset(&mut master).await;
    assert!(offset > 3 * (mb * MB) as u64, "that was no large write");
    wait_equal(&mut master, &mut replica).await;
    outcome.assert_kept_by(&mut replica).await;
    cluster.down().await;
}

#[test]
fn catches_a_replicas_buffer_that_is_limited() {
    assert_catches(
        "writes_larger_than_a_replicas_buffer_block_no_other_client",
        "replicas_output_is_limited",
    );
}
