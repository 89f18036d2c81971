//! Tests, with a real server, the proxy's implementation of WAIT, and which connections a client may kill.

use crate::fake_journal::{Lab, SUBSCRIBED, TIMEOUT};
use std::time::Duration;

async fn h12_a_wait_is_answered_when_all_before_it_is_committed() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\nWAIT 1 0\r\nWAITAOF 1 1 0\r\n")
        .await;
    client.expect_silence().await;
    lab.commit_all().await;
    client.expect("+OK\r\n:1\r\n*2\r\n:1\r\n:1\r\n").await;
    // WAIT adds nothing to the stream.
    let before = lab.offset().await;
    client.send("WAIT 1 0\r\nWAIT 0 100\r\n").await;
    client.expect(":1\r\n:1\r\n").await;
    assert_eq!(lab.offset().await, before);
}

async fn h12_a_wait_for_too_many_replicas_ends_at_its_timeout() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    // The key has expired if GET runs only after the timeout.
    client.exchange("SET k v PX 250\r\n", "+OK\r\n").await;
    let end = lab.env.now().plus(Duration::from_millis(300));
    client.send("WAIT 3 300\r\nGET k\r\n").await;
    client.expect_after(end, ":1\r\n$-1\r\n").await;
}

async fn h12_a_wait_without_a_timeout_ends_at_the_release_deadline() {
    let lab = Lab::with(|o| o.release_deadline = Duration::from_secs(2)).await;
    lab.commit_forever();
    let (mut client, mut other) = (lab.client().await, lab.client().await);
    let begun = lab.env.now();
    client
        .exchange("INCR n\r\nWAIT 3 0\r\nINCR n\r\n", ":1\r\n")
        .await;
    other.exchange("GET n\r\n", "$1\r\n1\r\n").await;
    client.expect(":1\r\n:2\r\n").await;
    let took = lab.env.now().since(begun);
    assert!(took >= Duration::from_secs(2) && took < TIMEOUT, "{took:?}");
}

async fn a_wait_within_a_transaction_is_answered_in_its_place() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("MULTI\r\nSET k v\r\nWAIT 1 0\r\nWAITAOF 0 1 0\r\nGET k\r\nEXEC\r\n")
        .await;
    let queued = "+QUEUED\r\n".repeat(4);
    let replies = format!("+OK\r\n{queued}*4\r\n+OK\r\n:1\r\n*2\r\n:1\r\n:1\r\n$1\r\nv\r\n");
    client.expect(replies).await;
}

async fn an_invalid_wait_gets_the_servers_error() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    for (wrong, error) in [
        ("WAIT 1", "-ERR wrong number of arguments for 'wait' command\r\n"),
        ("WAIT x 0", "-ERR value is not an integer or out of range\r\n"),
        ("WAIT 1 -1", "-ERR timeout is negative\r\n"),
    ] {
        client.exchange(format!("{wrong}\r\n"), error).await;
    }
}

async fn h11_a_client_may_kill_any_connection_except_the_proxys() {
    let lab = Lab::committing().await;
    let (mut client, mut other, mut third) = (lab.client().await, lab.client().await, lab.client().await);
    client.send("CLIENT ID\r\n").await;
    let id: u64 = client.read_line().await[1..].parse().unwrap();
    third.exchange("SUBSCRIBE c\r\n", SUBSCRIBED).await;

    // The barrier connection exists by now.
    let own = lab.session.peers.own();
    let own_id = own[0].id;
    for refused in [
        format!("CLIENT KILL ID {own_id}"),
        format!(
            "CLIENT KILL TYPE normal SKIPME no LADDR {} USER default",
            own[0].laddr
        ),
        "CLIENT KILL TYPE normal".to_owned(),
        "CLIENT KILL USER default SKIPME yes".to_owned(),
    ] {
        other.send(format!("{refused}\r\n")).await;
        other
            .expect_line("-ERR CLIENT KILL of the proxy's own connections is refused by Redoubt: ")
            .await;
    }
    other.send(format!("CLIENT UNBLOCK {own_id}\r\n")).await;
    other
        .expect_line("-ERR CLIENT UNBLOCK of the proxy's own connection is refused by Redoubt: ")
        .await;

    other.send(format!("CLIENT KILL ID {id}\r\n")).await;
    other.expect(":1\r\n").await;
    client.expect_end().await;
    other.exchange("CLIENT KILL TYPE pubsub\r\n", ":1\r\n").await;
    third.expect_end().await;

    // The server itself answers for unknown targets and malformed commands.
    let mut direct = lab.direct_client().await;
    for line in [
        format!("CLIENT KILL ID {id}"),
        "CLIENT KILL ID 999999 TYPE normal USER default SKIPME no LADDR 127.0.0.1:1 ADDR 127.0.0.1:1"
            .to_owned(),
        "CLIENT KILL 127.0.0.1:1".to_owned(),
        "CLIENT KILL ADDR 127.0.0.1:1".to_owned(),
        "CLIENT KILL TYPE master".to_owned(),
        "CLIENT KILL ID x".to_owned(),
        "CLIENT KILL ID 0".to_owned(),
        "CLIENT KILL TYPE nosuch".to_owned(),
        "CLIENT KILL USER nosuch".to_owned(),
        "CLIENT KILL NOSUCH 1".to_owned(),
        "CLIENT KILL TYPE normal SKIPME maybe".to_owned(),
        "CLIENT KILL".to_owned(),
        format!("CLIENT UNBLOCK {id}"),
        "CLIENT UNBLOCK 999999 ERROR".to_owned(),
        "CLIENT UNBLOCK x".to_owned(),
        "CLIENT UNBLOCK 999999 x".to_owned(),
    ] {
        direct.send(format!("{line}\r\n")).await;
        other.send(format!("{line}\r\n")).await;
        assert_eq!(other.read_line().await, direct.read_line().await, "{line}");
    }

    other.send("CLIENT ID\r\n").await;
    let own: u64 = other.read_line().await[1..].parse().unwrap();
    other.send(format!("CLIENT KILL ID {own} SKIPME no\r\n")).await;
    other.expect(":1\r\n").await;
    other.expect_end().await;
}

#[test]
fn catches_waits_that_are_left_to_the_server() {
    crate::mode::assert_both_modes_catch(
        "wait_and_kill",
        "h12_a_wait_for_too_many_replicas_ends_at_its_timeout",
        "h12_wait_is_the_servers",
    );
}

crate::mode::in_both_modes! {
    h12_a_wait_is_answered_when_all_before_it_is_committed,
    h12_a_wait_for_too_many_replicas_ends_at_its_timeout,
    h12_a_wait_without_a_timeout_ends_at_the_release_deadline,
    a_wait_within_a_transaction_is_answered_in_its_place,
    an_invalid_wait_gets_the_servers_error,
    h11_a_client_may_kill_any_connection_except_the_proxys,
}
