//! Tests the client path with a dedicated connection for each client.

use crate::fake_journal::{Lab, TIMEOUT, eval_command};
use crate::mode::use_dedicated_connections;
use redoubt_env::planted::patience;
use redoubt_proxy::session::EndReason;

#[tokio::test]
async fn h09_a_reply_whose_server_was_restarted_before_its_barrier_is_dropped() {
    use_dedicated_connections();
    let mut lab = Lab::with(|o| o.sends_barriers = false).await;
    let mut client = lab.client().await;
    client.send_unanswered("SET k v\r\n").await;
    // Another process now listens at the address, and its offsets look plausible.
    lab.server.replace(&lab.env).await;
    lab.commit_forever();
    lab.start_barriers();
    let reason = lab
        .env
        .timeout(patience(TIMEOUT), lab.session.wait_end())
        .await
        .unwrap();
    assert!(matches!(reason, EndReason::ServerChanged(_)), "{reason:?}");
    client.expect_end().await;
}

#[tokio::test]
async fn h11_a_busy_script_delays_no_refusal_and_ends_nothing() {
    use_dedicated_connections();
    let lab = Lab::committing().await;
    let (mut busy, mut other) = (lab.client().await, lab.pinged_client().await);
    let script = "local t=redis.call('TIME'); local e=t[1]*1000000+t[2]+2000000; \
                  repeat t=redis.call('TIME') until t[1]*1000000+t[2]>e; return redis.call('INCR','n')";
    busy.send(eval_command(script)).await;
    lab.wait_until_busy().await;
    other.send("GET n\r\n").await;
    other.expect_busy().await;
    busy.expect(":1\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn a_client_is_closed_when_its_server_connection_ends() {
    use_dedicated_connections();
    let mut lab = Lab::new().await;
    let mut idle = lab.pinged_client().await;
    lab.server.kill();
    idle.expect_end().await;
}

#[tokio::test]
async fn h37_a_subscribers_receipt_holds_although_a_later_command_ends_the_count() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("HELLO 3\r\nSUBSCRIBE a\r\nCLIENT KILL ID 999999\r\nCLIENT REPLY ON\r\nECHO end\r\n")
        .await;
    while !client.read_line().await.starts_with("subscribe") {}
    client.expect("$1\r\na\r\n:1\r\n:0\r\n+OK\r\n$3\r\nend\r\n").await;
}
