//! Tests which commands CLIENT PAUSE delays, and for how long. The proxy implements the pause, and the real server does not see it.

use crate::fake_journal::{Client, Lab, SHORT_DEADLINE};
use redoubt_proxy::session::EndReason;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

async fn two_clients(lab: &Lab) -> (Client, Client) {
    lab.commit_forever();
    let (mut one, mut other) = (lab.client().await, lab.client().await);
    for client in [&mut one, &mut other] {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
    (one, other)
}

async fn a_pause_of_all_keeps_every_command_until_its_end() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let end = lab.env.now().plus(Duration::from_millis(600));
    one.exchange("CLIENT PAUSE 600\r\nGET k\r\n", "+OK\r\n").await;
    other.send("PING\r\nSET k v\r\n").await;
    // As in Redis, a new client waits too, even if it sends CLIENT UNPAUSE.
    let mut third = lab.client().await;
    third.send("CLIENT UNPAUSE\r\n").await;
    tokio::join!(
        one.expect_after(end, "$"),
        other.expect_after(end, "+PONG\r\n+OK\r\n"),
        third.expect_after(end, "+OK\r\n"),
    );
}

async fn a_write_pause_holds_writing_commands_until_unpause() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let mut watching = lab.client().await;
    watching.send("SET k v\r\nSUBSCRIBE c\r\n").await;
    watching
        .expect("+OK\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n")
        .await;
    one.send("CLIENT PAUSE 600000 write\r\nGET k\r\nSET k w\r\nGET k\r\n")
        .await;
    one.expect("+OK\r\n$1\r\nv\r\n").await;
    one.expect_silence().await;
    other
        .send("GET k\r\nEXISTS k\r\nEVAL_RO return(1) 0\r\nWATCH other\r\nSCRIPT EXISTS x\r\n")
        .await;
    other.expect("$1\r\nv\r\n:1\r\n:1\r\n+OK\r\n*1\r\n:0\r\n").await;
    let mut waiting = Vec::new();
    for command in [
        "PUBLISH c m",
        "EVAL return(1) 0",
        "PFCOUNT p",
        "EXPIRE k 100",
        "FUNCTION FLUSH",
        "SORT l",
        "BLPOP l 0.01",
        "FCALL f 0",
    ] {
        let mut client = lab.client().await;
        client.send(format!("{command}\r\n")).await;
        waiting.push((client, command));
    }
    // A transaction that writes is not executed either, no matter when it began.
    other.exchange("MULTI\r\nGET k\r\n", "+OK\r\n+QUEUED\r\n").await;
    other.send("DEL k\r\nEXEC\r\n").await;
    for (client, _) in &mut waiting {
        client.expect_silence().await;
    }
    other.expect_silence().await;
    watching.expect_silence().await;
    let mut last = lab.client().await;
    last.exchange("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    for (client, command) in &mut waiting {
        let reply = client.read_line().await;
        assert!(!reply.is_empty(), "{command}");
    }
    // Clients need not resume in the order in which they waited.
    let queued = other.read_line().await;
    assert_eq!(queued, "+QUEUED");
    other.expect("*2\r\n$1\r\n").await;
    one.expect("+OK\r\n").await;
}

async fn a_transaction_with_a_write_from_before_the_pause_waits_with_its_exec() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    other.exchange("MULTI\r\nSET k v\r\n", "+OK\r\n+QUEUED\r\n").await;
    one.send("CLIENT PAUSE 600000 WRITE\r\nPING\r\n").await;
    one.expect("+OK\r\n+PONG\r\n").await;
    other.send_unanswered("EXEC\r\n").await;
    one.exchange("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    other.expect("*1\r\n+OK\r\n").await;
}

async fn the_latest_end_and_the_stronger_kind_win() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let begun = lab.env.now();
    one.exchange("CLIENT PAUSE 700 WRITE\r\n", "+OK\r\n").await;
    one.exchange("CLIENT PAUSE 50 ALL\r\n", "+OK\r\n").await;
    other.exchange("GET k\r\n", "$-1\r\n").await;
    assert!(lab.env.now().since(begun) >= Duration::from_millis(700));
}

async fn a_paused_client_outlasts_the_deadline_but_not_the_session() {
    let lab = Lab::with(|o| o.release_deadline = SHORT_DEADLINE).await;
    let (mut one, mut other) = two_clients(&lab).await;
    for kind in ["WRITE", "ALL"] {
        let end = lab.env.now().plus(Duration::from_secs(3));
        one.send(format!("CLIENT PAUSE 3000 {kind}\r\n")).await;
        one.expect("+OK\r\n").await;
        other.send("INCR n\r\n").await;
        other.expect_after(end, ":").await;
        other.read_line().await;
    }
    one.exchange("CLIENT PAUSE 600000\r\n", "+OK\r\n").await;
    other.send_unanswered("INCR n\r\n").await;
    lab.session.end(EndReason::Fenced("by the test".to_owned()));
    other.expect_end().await;
    let mut direct = lab.direct_client().await;
    direct.exchange("GET n\r\n", "$1\r\n2\r\n").await;
}

async fn replies_to_earlier_commands_leave_during_a_pause() {
    let lab = Lab::new().await;
    let (mut one, mut other) = (lab.client().await, lab.client().await);
    lab.write(&mut other, "SET k v\r\n").await;
    other.expect_silence().await;
    one.send_unanswered("CLIENT PAUSE 600000\r\n").await;
    lab.commit_all().await;
    other.expect("+OK\r\n").await;
    one.expect("+OK\r\n").await;
    // The server is not paused, so the proxy's own connections are not either.
    let mut direct = lab.direct_client().await;
    direct.exchange("SET k w\r\n", "+OK\r\n").await;
}

async fn commands_of_a_half_closed_client_run_after_the_pause() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let end = lab.env.now().plus(Duration::from_millis(400));
    one.exchange("CLIENT PAUSE 400\r\n", "+OK\r\n").await;
    other.send("INCR n\r\nINCR n\r\n").await;
    other.conn.shutdown().await.unwrap();
    other.expect_after(end, ":1\r\n:2\r\n").await;
    other.expect_end().await;
}

async fn an_invalid_pause_gets_an_error_and_pauses_nothing() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let mut direct = lab.direct_client().await;
    for wrong in [
        "CLIENT PAUSE",
        "CLIENT PAUSE x",
        "CLIENT PAUSE -1",
        "CLIENT PAUSE 01 ALL",
        "CLIENT PAUSE 1000 SOME",
        "CLIENT PAUSE 99999999999999999999",
        "CLIENT UNPAUSE now",
    ] {
        direct.send(format!("{wrong}\r\n")).await;
        let want = direct.read_line().await;
        assert!(want.starts_with("-ERR "), "{want}");
        one.send(format!("{wrong}\r\n")).await;
        assert_eq!(one.read_line().await, want);
    }
    one.send("MULTI\r\nCLIENT PAUSE 600000\r\nEXEC\r\n").await;
    one.expect_line("+OK\r\n-ERR CLIENT PAUSE in a transaction").await;
    one.expect_line("-EXECABORT").await;
    one.send("CLIENT PAUSE 600000 ALL x\r\n").await;
    one.expect_line("-ERR CLIENT PAUSE in a transaction, or with more")
        .await;
    other.exchange("SET k v\r\n", "+OK\r\n").await;
    // This pause would end beyond the clock's range, so it lasts until CLIENT UNPAUSE.
    one.send("CLIENT PAUSE 9223372036854775807 WRITE\r\n").await;
    one.expect("+OK\r\n").await;
    other.send_unanswered("INCR n\r\n").await;
    one.exchange("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    other.expect(":1\r\n").await;
}

async fn a_client_without_permission_cannot_pause() {
    let lab = Lab::new().await;
    let (mut one, mut other) = two_clients(&lab).await;
    let mut direct = lab.direct_client().await;
    direct
        .exchange("ACL SETUSER few on nopass ~* +@all -client|kill\r\n", "+OK\r\n")
        .await;
    one.send("AUTH few x\r\nCLIENT PAUSE 600000\r\nPING\r\n").await;
    one.expect_line("+OK\r\n-NOPERM ").await;
    one.expect("+PONG\r\n").await;
    other.exchange("SET k v\r\n", "+OK\r\n").await;
    // A client that has turned replies off can't start a pause either. Without the server's reply, the proxy can't learn whether the client
    // has the permission.
    other
        .send("CLIENT REPLY OFF\r\nCLIENT PAUSE 600000\r\nINCR n\r\nCLIENT REPLY ON\r\nGET n\r\n")
        .await;
    other.expect("+OK\r\n$1\r\n1\r\n").await;
}

crate::mode::in_both_modes! {
    a_pause_of_all_keeps_every_command_until_its_end,
    a_write_pause_holds_writing_commands_until_unpause,
    a_transaction_with_a_write_from_before_the_pause_waits_with_its_exec,
    the_latest_end_and_the_stronger_kind_win,
    a_paused_client_outlasts_the_deadline_but_not_the_session,
    replies_to_earlier_commands_leave_during_a_pause,
    commands_of_a_half_closed_client_run_after_the_pause,
    an_invalid_pause_gets_an_error_and_pauses_nothing,
    a_client_without_permission_cannot_pause,
}
