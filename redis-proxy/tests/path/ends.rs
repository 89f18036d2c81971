//! Tests clients that turn replies off, reset, quit, half-close or stop reading.

use crate::fake_journal::{Lab, QUIET_PERIOD, set_command};
use std::fmt::Write;
use tokio::io::AsyncWriteExt;

async fn suppressed_replies_are_omitted_and_the_rest_stay_in_order() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let mut commands = "INCR n\r\nCLIENT REPLY SKIP\r\nINCR n\r\nINCR n\r\nCLIENT REPLY OFF\r\n".to_owned();
    commands += &"INCR n\r\n".repeat(1000);
    commands += "MULTI\r\nINCR n\r\nEXEC\r\nSHUTDOWN\r\nNOSUCH\r\nCLIENT REPLY ON\r\nINCR n\r\nCLIENT NO-EVICT on\r\n";
    client.send(commands).await;
    client.expect(":1\r\n:3\r\n+OK\r\n:1005\r\n+OK\r\n").await;
}

async fn reset_clears_the_connections_state() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client
        .send("SELECT 3\r\nSET k v\r\nWATCH k\r\nMULTI\r\nINCR n\r\nRESET\r\nEXEC\r\nGET k\r\nGET n\r\n")
        .await;
    client
        .expect("+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n+RESET\r\n-ERR EXEC without MULTI\r\n$-1\r\n$-1\r\n")
        .await;
    client.send("SUBSCRIBE c\r\nRESET\r\nPING\r\n").await;
    client
        .expect("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n+RESET\r\n+PONG\r\n")
        .await;
    client.send("HELLO 3\r\nRESET\r\nGET none\r\n").await;
    while client.read_line().await != "+RESET" {}
    client.expect("$-1\r\n").await;
}

async fn commands_after_quit_are_not_executed() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    client.send("INCR n\r\nQUIT\r\nINCR n\r\n").await;
    assert_eq!(client.read_to_end().await, b":1\r\n+OK\r\n");
    let mut client = lab.client().await;
    client.exchange("GET n\r\n", "$1\r\n1\r\n").await;
}

async fn a_half_closed_client_gets_every_reply_of_its_pipeline() {
    let lab = Lab::committing().await;
    for is_dedicated in [false, true] {
        let (mut client, n) = (lab.client().await, 5_000);
        let (mut commands, mut replies) = ("DEL n\r\n".to_owned(), ":".to_owned());
        if is_dedicated {
            commands = "UNWATCH\r\nDEL n\r\n".to_owned();
            replies = "+OK\r\n:1\r\n".to_owned();
        } else {
            replies += "0\r\n";
        }
        for i in 1..=n {
            commands += "INCR n\r\n";
            write!(replies, ":{i}\r\n").unwrap();
        }
        client.send(commands).await;
        client.conn.shutdown().await.unwrap();
        assert!(client.read_to_end().await == replies.as_bytes());
    }
}

async fn a_client_with_large_unread_replies_may_keep_writing() {
    let lab = Lab::committing().await;
    let value = "v".repeat(1_000_000);
    let (set, get) = (set_command("k", &value), "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    let reply = format!("$1000000\r\n{value}\r\n");
    let mut client = lab.client().await;
    client.send_raw(set.as_bytes()).await;
    client.expect("+OK\r\n").await;
    client.send_raw(get.repeat(8) + &set.repeat(12)).await;
    client.expect(reply.repeat(8) + &"+OK\r\n".repeat(12)).await;
}

async fn a_client_that_stops_reading_delays_no_other_client() {
    let lab = Lab::committing().await;
    let (mut slow, mut other) = (lab.client().await, lab.client().await);
    let value = "v".repeat(1_000_000);
    other.send(set_command("k", &value)).await;
    other.expect("+OK\r\n").await;
    slow.send("GET k\r\n".repeat(60)).await;
    lab.env.sleep(2 * QUIET_PERIOD).await;
    for n in 1..=100 {
        other.exchange("INCR n\r\n", format!(":{n}\r\n")).await;
    }
    for _ in 0..60 {
        slow.expect("$1000000\r\n").await;
        slow.expect(&value).await;
        slow.expect("\r\n").await;
    }
    slow.exchange("PING\r\n", "+PONG\r\n").await;
}

crate::mode::in_both_modes! {
    suppressed_replies_are_omitted_and_the_rest_stay_in_order,
    reset_clears_the_connections_state,
    commands_after_quit_are_not_executed,
    a_half_closed_client_gets_every_reply_of_its_pipeline,
    a_client_with_large_unread_replies_may_keep_writing,
    a_client_that_stops_reading_delays_no_other_client,
}
