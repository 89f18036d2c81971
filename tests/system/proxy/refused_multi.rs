//! After a refused `MULTI`, a server runs each command at once. The proxy must treat their replies as it does outside a transaction.

use redoubt_tests::{DevCluster, Options, RawClient, exec, words_of};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// A cursor with a tag is at least this large.
const TAGGED: u64 = 1 << 45;

#[tokio::test]
async fn commands_after_a_refused_multi_are_answered_as_outside_a_transaction() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut admin = cluster.connect("proxy-1").await;
    exec(&mut admin, words_of("ACL SETUSER app on >pw ~* +@all -multi")).await;
    let fill = "for i = 1, 1000 do redis.call('SET', i, i) end";
    exec(&mut admin, ("EVAL", fill, 0)).await;
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client.assert_replies("AUTH app pw", "+OK|", SOON).await;
    // The first command follows `MULTI` before its refusal arrives, and the second one after it.
    let mut replies_after_multi = async |command: &str| {
        let pipelined = client.replies_to(&format!("MULTI|{command}"), SOON).await;
        let (refusal, first) = pipelined.split_once("\r\n").unwrap();
        assert!(refusal.starts_with("-NOPERM"), "{refusal}");
        [first.to_owned(), client.replies_to(command, SOON).await]
    };
    for reply in replies_after_multi("SCAN 0").await {
        let cursor: u64 = reply.lines().nth(2).unwrap().parse().unwrap();
        assert!(cursor >= TAGGED, "{reply}");
    }
    for reply in replies_after_multi("SLOWLOG LEN").await {
        assert!(reply.starts_with(':'), "{reply}");
    }
    for reply in replies_after_multi("INFO replication").await {
        assert!(
            reply.contains("connected_slaves:0") && !reply.contains("slave0"),
            "{reply}"
        );
    }
    client.assert_replies("CLIENT UNPAUSE", "+OK|", SOON).await;
    // One transaction may have only 1,000 such changes.
    let changes = "CONFIG SET maxmemory-samples 6|".repeat(1001);
    client.assert_replies(&changes, &"+OK|".repeat(1001), SOON).await;
    cluster.down().await;
}
