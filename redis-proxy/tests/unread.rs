//! Tests how much memory unread replies take on a shared connection.

use crate::fake_journal::{Lab, TIMEOUT};
use redoubt_env::planted::patience;
use redoubt_types::limits::{SHARED_CLIENT_IN_FLIGHT_INITIAL, SHARED_CLIENT_IN_FLIGHT_MAX};
use std::time::Duration;

const MIB: usize = 1024 * 1024;

/// Returns the resident memory of this process, in bytes.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).unwrap();
    let kb: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kb * 1024
}

#[tokio::test]
async fn a_pipeline_of_large_replies_takes_little_memory() {
    const VALUE: usize = 10 * 1024 * 1024;
    let lab = Lab::committing().await;
    let mut control = lab.server.control(&lab.env).await;
    let value = vec![b'x'; VALUE];
    let set: &[&[u8]] = &[b"SET", b"k", &value];
    control.call(set, patience(TIMEOUT)).await.unwrap();
    let mut client = lab.pinged_client().await;
    let before = memory();
    // The replies add up to 600 MB.
    client.send("GET k\r\n".repeat(60)).await;
    let mut peak_growth = 0;
    for _ in 0..150 {
        lab.env.sleep(Duration::from_millis(10)).await;
        peak_growth = peak_growth.max(memory().saturating_sub(before));
    }
    println!("{} MB more in memory at most", peak_growth / 1024 / 1024);
    // When a buffer is full, its contents are copied into a new buffer of twice the size. So three times the old size is briefly in use.
    let bound = 3 * SHARED_CLIENT_IN_FLIGHT_INITIAL * VALUE;
    assert!(
        peak_growth < bound as u64,
        "{peak_growth} bytes, more than {bound}"
    );
    for _ in 0..20 {
        client.expect(format!("${VALUE}\r\n")).await;
        client.expect(&value).await;
        client.expect("\r\n").await;
    }
}

#[tokio::test]
async fn only_a_client_over_the_reply_budget_is_closed() {
    let lab = Lab::with(|o| o.reply_bytes_max = 8 * MIB).await;
    lab.commit_forever();
    let value = vec![b'x'; 2 * MIB];
    let mut control = lab.server.control(&lab.env).await;
    control
        .call(&[b"SET", b"k", &value], patience(TIMEOUT))
        .await
        .unwrap();
    let mut greedy = lab.client().await;
    // Begin with small replies, because the proxy then allows this client a longer pipeline.
    greedy.send("PING\r\n".repeat(SHARED_CLIENT_IN_FLIGHT_MAX)).await;
    greedy
        .expect("+PONG\r\n".repeat(SHARED_CLIENT_IN_FLIGHT_MAX))
        .await;
    greedy.send("GET k\r\n".repeat(32)).await;
    assert_eq!(greedy.read_to_end().await.len(), 0);

    let readers = (0..8).map(|_| async {
        let mut reader = lab.client().await;
        reader.send("GET k\r\n").await;
        reader.expect(format!("${}\r\n", value.len())).await;
        reader.expect(&value).await;
    });
    futures_util::future::join_all(readers).await;
}
