//! Tests that a large value passes through the proxy in both directions, and that the proxy never holds the entire value in memory. The
//! test measures the memory of its own process, so no other test may run in that process.
#![expect(clippy::unwrap_used, reason = "helpers of a test: a failure is the test's")]

use crate::fake_journal::{Lab, TIMEOUT};
use crate::mode::use_dedicated_connections;
use redoubt_env::planted::patience;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const MB: usize = 1024 * 1024;
/// The environment variable that sets the value's size for a manual run, up to the server's limit.
const VALUE_MB: &str = "REDOUBT_LARGE_MB";
/// How much the memory of client and proxy together may grow.
const GROWTH_MAX: usize = 24 * MB;

/// Returns the peak memory of this process, in bytes.
fn peak_memory() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|l| l.strip_prefix("VmHWM:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse::<usize>().unwrap() * 1024
}

#[tokio::test]
async fn a_large_value_is_never_held_as_a_whole() {
    use_dedicated_connections();
    let mb = std::env::var(VALUE_MB).map_or(256, |mb| mb.parse().unwrap());
    let lab = Lab::committing().await;
    let mut client = lab.pinged_client().await;
    let chunk: Vec<u8> = (0..MB).map(|i| (i % 251) as u8).collect();
    let mut received = vec![0; MB];
    let before = peak_memory();
    client
        .send_raw(format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${}\r\n", mb * MB))
        .await;
    for _ in 0..mb {
        client.send_raw(&chunk).await;
    }
    client.send_raw("\r\n").await;
    client.expect("+OK\r\n").await;
    // Report the write as captured. Otherwise backpressure would stop the proxy from reading the client.
    let end = lab.offset().await;
    lab.session.pressure.capture(end, end, false);
    client.send_raw("GET large\r\n").await;
    client.expect(format!("${}\r\n", mb * MB)).await;
    for n in 0..mb {
        let read = client.conn.read_exact(&mut received);
        lab.env.timeout(patience(TIMEOUT), read).await.unwrap().unwrap();
        assert!(received == chunk, "MB {n} differs");
    }
    client.expect("\r\n").await;
    client.conn.shutdown().await.unwrap();
    client.expect_end().await;
    let growth = peak_memory() - before;
    println!("{mb} MB passed with {} KB more than before", growth / 1024);
    assert!(growth < GROWTH_MAX, "it took {growth} bytes");
}
