//! Tests kept clients that send much at once.

use super::{SOON, call, client_of, hand_over, keeping_cells, wait_for_roles};
use bytes::BytesMut;
use redoubt_tests::{DevCluster, RawClient, encode_args, exec};

/// Returns the commands in `lines` as arrays.
fn pipeline(lines: impl IntoIterator<Item = impl AsRef<str>>) -> BytesMut {
    let mut bytes = BytesMut::new();
    for line in lines {
        encode_args(&Vec::from_iter(line.as_ref().split(' ')), &mut bytes);
    }
    bytes
}

#[tokio::test]
async fn a_client_may_send_a_blocking_read_and_much_more_before_it_reads() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let value = "v".repeat(10_000);
    exec(&mut cluster.connect(serving.proxy).await, ("SET", "k", &value)).await;
    let set = format!("SET other {value}");
    let commands = [
        &["GET k"; 2000][..],
        &["XREAD BLOCK 1 STREAMS s $"],
        &[&*set; 2000],
    ]
    .concat();
    let replies = format!("$10000\r\n{value}\r\n").repeat(2000) + "*-1\r\n" + &"+OK\r\n".repeat(2000);
    for proxy in [serving.proxy, "front-1"] {
        let mut client = RawClient::connect_with_small_buffer(cluster.port(proxy)).await;
        let sent = tokio::time::timeout(SOON, client.send_bytes(&pipeline(&commands))).await;
        assert_eq!(sent, Ok(true), "{proxy}");
        client.expect(&replies, SOON).await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_handover_keeps_a_client_after_thousands_of_transactions() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    let mut transacts = client_of(&cluster, "front-1").await;
    // The blocked command keeps all transactions unanswered at once.
    let transactions = [&["BLPOP none 0.5"][..], &["MULTI", "INCR n", "EXEC"].repeat(3000)].concat();
    transacts.send_bytes(&pipeline(transactions)).await;
    let replies = String::from_iter((1..=3000).map(|n| format!("+OK\r\n+QUEUED\r\n*1\r\n:{n}\r\n")));
    transacts.expect(&format!("*-1\r\n{replies}"), SOON).await;

    hand_over(&cluster).await;
    call(&mut transacts, "INCR n", ":3001\r\n").await;
    cluster.down().await;
}

#[tokio::test]
async fn a_handover_keeps_a_clients_mode() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    let mut client = client_of(&cluster, "front-1").await;
    client
        .assert_replies("SELECT 1|CLIENT NO-EVICT on", "+OK|+OK|", SOON)
        .await;
    hand_over(&cluster).await;
    let info = client.replies_to("CLIENT INFO", SOON).await;
    assert!(info.contains(" flags=e db=1 "), "{info}");
    cluster.down().await;
}
