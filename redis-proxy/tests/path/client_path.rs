//! Tests the client path with a real server: which replies are held, and in which order they are released.

use crate::fake_journal::{
    Lab, QUIET_PERIOD, SHORT_DEADLINE, SUBSCRIBED, TIMEOUT, call, eval_command, session_on, set_command,
};
use redoubt_env::planted::patience;
use redoubt_proxy::session::{EndReason, Session};
use redoubt_types::Offset;
use redoubt_types::limits::PASSED_BYTES_MAX;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

async fn a_reply_is_held_until_its_effects_are_committed() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\n").await;
    client.expect_silence().await;
    let end = lab.offset().await;
    lab.commit(Offset::new(end.get() - 1));
    client.expect_silence().await;
    lab.commit(end);
    client.expect("+OK\r\n").await;
}

async fn a_reader_never_sees_uncommitted_data() {
    let lab = Lab::new().await;
    let (mut writer, mut reader) = (lab.client().await, lab.client().await);
    reader.exchange("GET k\r\n", "$-1\r\n").await;
    lab.write(&mut writer, "SET k dirty\r\n").await;
    writer.expect_silence().await;
    reader.send_unanswered("GET k\r\n").await;
    lab.commit_all().await;
    reader.expect("$5\r\ndirty\r\n").await;
    writer.expect("+OK\r\n").await;
}

async fn errors_and_pushes_are_held_as_well() {
    let lab = Lab::new().await;
    let (mut writer, mut subscriber) = (lab.client().await, lab.client().await);
    subscriber.exchange("SUBSCRIBE c\r\n", SUBSCRIBED).await;
    lab.write(&mut writer, "SET k v\r\nINCR k\r\nPUBLISH c m\r\n")
        .await;
    writer.expect_silence().await;
    subscriber.expect_silence().await;
    lab.commit_all().await;
    writer
        .expect("+OK\r\n-ERR value is not an integer or out of range\r\n:1\r\n")
        .await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n")
        .await;
}

async fn a_big_value_passes_both_ways() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let value: Vec<u8> = (0..20 * 1024 * 1024u32).map(|i| (i % 251) as u8).collect();
    let header = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${}\r\n", value.len());
    client.send(header).await;
    client.send(&value).await;
    client.send("\r\nGET big\r\nSTRLEN big\r\n").await;
    client.expect(format!("+OK\r\n${}\r\n", value.len())).await;
    client.expect(&value).await;
    client.expect(format!("\r\n:{}\r\n", value.len())).await;
}

async fn a_long_pipeline_keeps_its_order() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let n = 20_000;
    let (mut commands, mut replies) = (String::new(), String::new());
    for i in 1..=n {
        commands += &format!(
            "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n*2\r\n$4\r\nECHO\r\n${}\r\n{i}\r\n",
            i.to_string().len()
        );
        replies += &format!(":{i}\r\n${}\r\n{i}\r\n", i.to_string().len());
    }
    client.exchange(commands, replies).await;
}

async fn a_client_that_writes_before_reading_gets_all_replies() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let value = "v".repeat(100);
    // This is far more than socket buffers hold: 20 MB of commands and 2 MB of replies.
    let n = 20_000;
    let (missing, set) = ("x".repeat(1_000), format!("SET k {value}\r\n"));
    client
        .send(set + &format!("MGET k {missing}\r\n").repeat(n))
        .await;
    client
        .expect("+OK\r\n".to_owned() + &format!("*2\r\n$100\r\n{value}\r\n$-1\r\n").repeat(n))
        .await;
    client.send("PING\r\n".repeat(100)).await;
    client.expect("+PONG\r\n".repeat(100)).await;
}

async fn a_script_may_nest_its_reply_as_deeply_as_the_server_allows() {
    let lab = Lab::committing().await;
    let (mut client, mut other) = (lab.client().await, lab.client().await);
    let script = "local all={} local t=all for i=1,7000 do t[1]={} t=t[1] end return all";
    for _ in 0..3 {
        client.send(eval_command(script)).await;
        other.send("PING\r\n").await;
        client.expect("*1\r\n".repeat(7000) + "*0\r\n").await;
        other.expect("+PONG\r\n").await;
    }
}

async fn a_client_that_half_closes_gets_the_replies_that_remain() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\nGET k\r\n").await;
    client.conn.shutdown().await.unwrap();
    client.expect_silence().await;
    lab.commit_all().await;
    assert_eq!(client.read_to_end().await, b"+OK\r\n$1\r\nv\r\n");
}

async fn held_replies_are_delivered_before_the_servers_close() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\nQUIT\r\n").await;
    client.expect_silence().await;
    lab.commit_all().await;
    assert_eq!(client.read_to_end().await, b"+OK\r\n+OK\r\n");
}

async fn the_sessions_end_closes_and_writes_nothing() {
    let lab = Lab::new().await;
    let (mut writer, mut idle) = (lab.client().await, lab.pinged_client().await);
    writer.send_unanswered("SET k v\r\n").await;
    lab.session.end(EndReason::Fenced("by the test".to_owned()));
    writer.expect_end().await;
    idle.expect_end().await;
    lab.commit_forever();
}

async fn a_reply_held_past_the_deadline_closes_and_is_never_written() {
    let lab = Lab::with(|o| o.release_deadline = SHORT_DEADLINE).await;
    let mut client = lab.pinged_client().await;
    client.send_unanswered("SET k v\r\n").await;
    client.expect_end().await;
}

async fn a_client_that_waits_for_its_own_command_is_not_past_the_deadline() {
    let lab = Lab::with(|o| o.release_deadline = SHORT_DEADLINE).await;
    let mut client = lab.pinged_client().await;
    client.send_unanswered("BLPOP l 3\r\n").await;
    client.expect_silence().await;
    client.expect("*-1\r\n").await;
}

/// Turns backpressure on or off.
fn set_backpressure(session: &Session, on: bool) {
    let at = session.hold.committed();
    session.pressure.capture(at, at, on);
}

async fn backpressure_stops_requests_but_not_replies() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\n").await;
    client.expect_silence().await;
    set_backpressure(&lab.session, true);
    client.send("INCR n\r\n").await;
    lab.commit_forever();
    client.expect("+OK\r\n").await;
    client.expect_silence().await;
    let mut direct = lab.direct_client().await;
    direct.exchange("EXISTS n\r\n", ":0\r\n").await;
    set_backpressure(&lab.session, false);
    client.expect(":1\r\n").await;
    set_backpressure(&lab.session, true);
    client.send_unanswered("INCR n\r\n").await;
    set_backpressure(&lab.session, false);
    client.expect(":2\r\n").await;
}

async fn the_deadline_drops_waiting_requests_but_keeps_idle_clients() {
    let lab = Lab::with(|o| o.release_deadline = SHORT_DEADLINE).await;
    let (mut client, mut silent) = (lab.client().await, lab.client().await);
    for client in [&mut client, &mut silent] {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
    set_backpressure(&lab.session, true);
    client.send_unanswered("INCR n\r\n").await;
    client.expect_end().await;
    silent.expect_silence().await;
    set_backpressure(&lab.session, false);
    lab.commit_forever();
    silent.exchange("EXISTS n\r\n", ":0\r\n").await;
}

async fn requests_before_a_half_close_are_executed_although_they_had_to_wait() {
    let lab = Lab::committing().await;
    let mut client = lab.pinged_client().await;
    set_backpressure(&lab.session, true);
    client.send("INCR n\r\n").await;
    client.conn.shutdown().await.unwrap();
    client.expect_silence().await;
    set_backpressure(&lab.session, false);
    client.expect(":1\r\n").await;
    client.expect_end().await;
}

async fn a_new_client_waits_for_a_session() {
    let lab = Lab::with(|o| o.serving = false).await;
    let mut client = lab.client().await;
    client.send_unanswered("PING\r\n").await;
    lab.serving.send_replace(Some(lab.session.clone()));
    client.expect("+PONG\r\n").await;
}

async fn a_client_without_a_session_is_closed_at_the_deadline() {
    let lab = Lab::with(|o| (o.serving, o.release_deadline) = (false, SHORT_DEADLINE)).await;
    let mut client = lab.client().await;
    client.expect_silence().await;
    client.expect_end().await;
}

async fn h14_a_lapsed_lease_holds_replies_and_a_renewal_lets_them_go() {
    let lab = Lab::with(|o| o.lease = Duration::ZERO).await;
    lab.commit_forever();
    let mut client = lab.client().await;
    client.send_unanswered("GET k\r\n").await;
    // A renewal with a duration of zero releases the reply only if the barrier's reply arrived before that renewal. So renew repeatedly.
    let renews = async {
        loop {
            lab.renew(Duration::ZERO);
            lab.env.sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        () = client.expect("$-1\r\n") => {}
        () = renews => unreachable!("it never ends"),
    }
    client.send_unanswered("GET k\r\n").await;
    lab.renew(patience(TIMEOUT));
    client.expect("$-1\r\n").await;
    client.exchange("GET k\r\n", "$-1\r\n").await;
}

async fn h09_another_process_at_the_address_ends_the_session() {
    let lab = Lab::with(|o| o.serving = false).await;
    let other = crate::fake_journal::Server::start(&lab.env).await;
    let expected = session_on(&lab.env, &other, TIMEOUT).await;
    let hold = lab.session.hold.clone();
    // The session is bound to a different process from the one at its address.
    let wrong = Session::new(
        lab.session.epoch,
        lab.session.replid,
        expected.run_id,
        lab.server.upstream(),
        hold,
        u64::MAX,
    );
    let wrong = std::sync::Arc::new(wrong);
    lab.serving.send_replace(Some(wrong.clone()));
    let mut client = lab.client().await;
    client.send("SET k v\r\n").await;
    let reason = lab
        .env
        .timeout(patience(TIMEOUT), wrong.wait_end())
        .await
        .unwrap();
    assert!(matches!(reason, EndReason::ServerChanged(_)), "{reason:?}");
    let mut direct = lab.direct_client().await;
    direct.exchange("EXISTS k\r\n", ":0\r\n").await;
}

async fn h09_an_outside_promotion_ends_the_session_and_drops_held_replies() {
    let lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\n").await;
    client.expect_silence().await;
    // After REPLICAOF and REPLICAOF NO ONE, the process is the same, the replid is new, and the offset need not be lower.
    let mut control = lab.server.control(&lab.env).await;
    call(&mut control, "REPLICAOF 127.0.0.1 1").await;
    call(&mut control, "REPLICAOF NO ONE").await;
    let mut reader = lab.client().await;
    reader.send("GET k\r\n").await;
    let reason = lab
        .env
        .timeout(patience(TIMEOUT), lab.session.wait_end())
        .await
        .unwrap();
    assert!(matches!(reason, EndReason::ServerChanged(_)), "{reason:?}");
    lab.commit_forever();
    reader.expect_end().await;
    client.expect_end().await;
}

async fn committed_replies_are_delivered_after_the_server_dies() {
    let mut lab = Lab::new().await;
    let mut client = lab.client().await;
    lab.write(&mut client, "SET k v\r\n").await;
    client.expect_silence().await;
    let end = lab.offset().await;
    lab.server.kill();
    client.expect_silence().await;
    lab.commit(end);
    client.expect("+OK\r\n").await;
}

async fn failing_barriers_end_the_session_after_a_while() {
    let lab = Lab::with(|o| o.barrier_failing_max = 2 * QUIET_PERIOD).await;
    lab.commit_forever();
    let mut client = lab.client().await;
    client.exchange("SET k v\r\n", "+OK\r\n").await;
    let mut control = lab.server.control(&lab.env).await;
    call(&mut control, "ACL SETUSER default -info").await;
    client.send("GET k\r\n").await;
    let reason = lab
        .env
        .timeout(patience(TIMEOUT), lab.session.wait_end())
        .await
        .unwrap();
    assert!(
        matches!(&reason, EndReason::ServerChanged(why) if why.contains("NOPERM")),
        "{reason:?}"
    );
    client.expect_end().await;
}

async fn the_bytes_forwarded_between_two_barriers_are_bounded() {
    let mut lab = Lab::with(|o| o.sends_barriers = false).await;
    lab.commit_forever();
    let (mut large, mut small) = (lab.client().await, lab.client().await);
    let value = "x".repeat(PASSED_BYTES_MAX as usize);
    large.send(set_command("k", &value)).await;
    lab.env.sleep(QUIET_PERIOD).await;
    small.send_unanswered("INCR n\r\n").await;
    let mut direct = lab.direct_client().await;
    direct.exchange("EXISTS n\r\n", ":0\r\n").await;
    lab.start_barriers();
    large.expect("+OK\r\n").await;
    small.expect(":1\r\n").await;
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_requests_that_are_passed_without_a_bound() {
    crate::mode::assert_both_modes_catch(
        "client_path",
        "the_bytes_forwarded_between_two_barriers_are_bounded",
        "passed_without_bound",
    );
}

async fn a_client_that_begins_to_cache_and_gets_no_reply_delays_no_write() {
    let lab = Lab::committing().await;
    let (mut silent, mut writer) = (lab.client().await, lab.client().await);
    silent.exchange("SELECT 1\r\n", "+OK\r\n").await;
    silent.send("CLIENT REPLY OFF\r\nCLIENT TRACKING on\r\n").await;
    silent.expect_silence().await;
    writer.exchange("SET k v\r\n", "+OK\r\n").await;
}

crate::mode::in_both_modes! {
    a_reply_is_held_until_its_effects_are_committed,
    a_reader_never_sees_uncommitted_data,
    errors_and_pushes_are_held_as_well,
    a_big_value_passes_both_ways,
    a_long_pipeline_keeps_its_order,
    a_client_that_writes_before_reading_gets_all_replies,
    a_script_may_nest_its_reply_as_deeply_as_the_server_allows,
    a_client_that_half_closes_gets_the_replies_that_remain,
    held_replies_are_delivered_before_the_servers_close,
    the_sessions_end_closes_and_writes_nothing,
    a_reply_held_past_the_deadline_closes_and_is_never_written,
    a_client_that_waits_for_its_own_command_is_not_past_the_deadline,
    backpressure_stops_requests_but_not_replies,
    the_deadline_drops_waiting_requests_but_keeps_idle_clients,
    requests_before_a_half_close_are_executed_although_they_had_to_wait,
    a_new_client_waits_for_a_session,
    a_client_without_a_session_is_closed_at_the_deadline,
    h14_a_lapsed_lease_holds_replies_and_a_renewal_lets_them_go,
    h09_another_process_at_the_address_ends_the_session,
    h09_an_outside_promotion_ends_the_session_and_drops_held_replies,
    committed_replies_are_delivered_after_the_server_dies,
    failing_barriers_end_the_session_after_a_while,
    the_bytes_forwarded_between_two_barriers_are_bounded,
    a_client_that_begins_to_cache_and_gets_no_reply_delays_no_write,
}
