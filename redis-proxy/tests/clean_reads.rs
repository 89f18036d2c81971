//! Tests which replies to reads the proxy may release before a commit, and which replies must wait (H21).

use crate::fake_journal::{Client, Lab, LabOptions};
use redoubt_env::planted::assert_catches;
use redoubt_types::Offset;
use std::time::Duration;

/// Returns a lab, a writer and a reader. The keys `a` and `b` both have the value 1, and everything is committed and indexed.
async fn start_with_committed_keys() -> (Lab, Client, Client) {
    start_with(|_| {}).await
}

async fn start_with(adjust: impl FnOnce(&mut LabOptions)) -> (Lab, Client, Client) {
    let mut lab = Lab::with(adjust).await;
    lab.begin_capture().await;
    // These renewals release the following replies even if the lab has no lease. They leave no lease behind.
    let (env, hold) = (lab.env.clone(), lab.session.hold.clone());
    let _renewing = lab.env.spawn(async move {
        loop {
            hold.on_renewed(env.now(), Duration::ZERO, Duration::ZERO);
            env.sleep(Duration::from_millis(20)).await;
        }
    });
    let (mut writer, mut reader) = (lab.client().await, lab.client().await);
    // After this PING the server's command table is loaded, and both clients use the shared connection.
    writer.exchange("PING\r\n", "+PONG\r\n").await;
    lab.write(&mut writer, "MSET a 1 b 1\r\n").await;
    writer.expect_silence().await;
    lab.commit_all().await;
    writer.expect("+OK\r\n").await;
    reader.exchange("GET b\r\n", "$1\r\n1\r\n").await;
    (lab, writer, reader)
}

#[tokio::test]
async fn h21_a_read_waits_only_for_effects_on_its_keys() {
    let (lab, mut writer, mut reader) = start_with_committed_keys().await;
    lab.write(&mut writer, "SET a 2\r\n").await;
    writer.expect_silence().await;
    for (command, reply) in [
        ("GET b", "$1\r\n1\r\n"),
        ("GET none", "$-1\r\n"),
        ("MGET b none", "*2\r\n$1\r\n1\r\n$-1\r\n"),
        ("STRLEN b", ":1\r\n"),
        ("OBJECT ENCODING b", "$3\r\nint\r\n"),
        (
            "LLEN b",
            "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
        ),
    ] {
        reader.exchange(format!("{command}\r\n"), reply).await;
    }
    reader.send_unanswered("GET a\r\n").await;
    lab.commit_all().await;
    writer.expect("+OK\r\n").await;
    reader.expect("$1\r\n2\r\n").await;
}

#[tokio::test]
async fn h21_a_read_of_more_than_it_names_waits() {
    let (lab, mut writer, _) = start_with_committed_keys().await;
    lab.write(&mut writer, "SET a 2\r\n").await;
    writer.expect_silence().await;
    for command in [
        "DBSIZE",
        "KEYS x*",
        "SCAN 0",
        "RANDOMKEY",
        "SORT_RO none GET a",
        "PFCOUNT none",
        "MGET 1 2 3 4 5 6 7 8",
        "PING",
    ] {
        let mut reader = lab.client().await;
        reader.send(format!("{command}\r\n")).await;
        reader.expect_silence().await;
    }
    let mut reader = lab.client().await;
    reader
        .send("*3\r\n$7\r\nEVAL_RO\r\n$8\r\nreturn 1\r\n$1\r\n0\r\n")
        .await;
    reader.expect_silence().await;
}

#[tokio::test]
async fn h21_an_effect_on_more_than_it_names_delays_every_read() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    let mut direct = lab.direct_client().await;
    direct.send_raw("SWAPDB 1 2\r\n").await;
    direct.expect("+OK\r\n").await;
    reader.send_unanswered("GET b\r\n").await;
    lab.commit_all().await;
    reader.expect("$1\r\n1\r\n").await;
}

#[tokio::test]
async fn h21_keys_count_in_every_database() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    let mut direct = lab.direct_client().await;
    direct
        .send_raw("SELECT 3\r\nMOVE none 0\r\nSET c 1\r\nCOPY c b DB 0 REPLACE\r\n")
        .await;
    direct.expect("+OK\r\n:0\r\n+OK\r\n:1\r\n").await;
    reader.send_unanswered("GET b\r\n").await;
    lab.commit_all().await;
    reader.expect("$1\r\n1\r\n").await;
}

#[tokio::test]
async fn h21_a_transaction_is_dirty_as_a_whole() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    let mut direct = lab.direct_client().await;
    direct.send_raw("MULTI\r\nSET b 2\r\nSET c 2\r\nEXEC\r\n").await;
    direct
        .expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n")
        .await;
    // Commit all of the transaction except its last byte.
    lab.commit(Offset::new(lab.offset().await.get() - 1));
    reader.send_unanswered("GET b\r\n").await;
    lab.commit_all().await;
    reader.expect("$1\r\n2\r\n").await;
}

#[tokio::test]
async fn h21_a_read_waits_until_earlier_effects_are_captured() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    lab.pause_capture();
    let mut direct = lab.direct_client().await;
    direct.send_raw("SET b 2\r\n").await;
    direct.expect("+OK\r\n").await;
    reader.send_unanswered("GET b\r\n").await;
    lab.resume_capture();
    reader.expect_silence().await;
    lab.commit_all().await;
    reader.expect("$1\r\n2\r\n").await;
}

#[tokio::test]
async fn h21_a_clean_read_leaves_once_capture_catches_up() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    lab.pause_capture();
    let mut direct = lab.direct_client().await;
    direct.send_raw("SET a 2\r\n").await;
    direct.expect("+OK\r\n").await;
    reader.send_unanswered("GET b\r\n").await;
    lab.resume_capture();
    reader.expect("$1\r\n1\r\n").await;
}

#[tokio::test]
async fn a_read_never_overtakes_its_clients_earlier_commands() {
    let (lab, _, mut reader) = start_with_committed_keys().await;
    lab.write(&mut reader, "SET a 2\r\nGET b\r\n").await;
    reader.expect_silence().await;
    reader.send_unanswered("GET b\r\n").await;
    lab.commit_all().await;
    reader.expect("+OK\r\n$1\r\n1\r\n$1\r\n1\r\n").await;
}

#[tokio::test]
async fn reads_behind_a_write_leave_with_it_although_more_was_written_since() {
    let (lab, mut writer, mut reader) = start_with_committed_keys().await;
    lab.write(&mut reader, "SET c 2\r\nGET b\r\n").await;
    reader.expect_silence().await;
    let written = lab.offset().await;
    lab.write(&mut writer, "SET a 3\r\n").await;
    writer.expect_silence().await;
    reader.send_unanswered("GET b\r\n").await;
    lab.commit(written);
    // After the second GET, the proxy asks the server for its replication offset. That offset includes the writer's SET, which is not
    // committed yet. The GET need not wait for that SET, because the SET does not touch the key `b`.
    reader.expect("+OK\r\n$1\r\n1\r\n$1\r\n1\r\n").await;
    writer.expect_silence().await;
}

#[tokio::test]
async fn h14_a_clean_read_needs_a_valid_lease() {
    let (lab, mut writer, mut reader) = start_with(|o| o.lease = Duration::ZERO).await;
    lab.write(&mut writer, "SET a 2\r\n").await;
    writer.expect_silence().await;
    reader.send_unanswered("GET b\r\n").await;
    lab.renew(Duration::from_secs(60));
    reader.expect("$1\r\n1\r\n").await;
    writer.expect_silence().await;
}

#[tokio::test]
async fn without_clean_reads_every_read_waits() {
    let (lab, mut writer, mut reader) = start_with(|o| o.clean_reads = false).await;
    lab.write(&mut writer, "SET a 2\r\n").await;
    writer.expect_silence().await;
    reader.send_unanswered("GET b\r\n").await;
    lab.commit_all().await;
    reader.expect("$1\r\n1\r\n").await;
}

#[test]
fn catches_reads_that_do_not_ask_for_their_keys() {
    assert_catches(
        "h21_a_read_waits_only_for_effects_on_its_keys",
        "h21_keys_are_not_asked",
    );
}

#[test]
fn catches_unclear_effects_that_touch_nothing() {
    assert_catches(
        "h21_an_effect_on_more_than_it_names_delays_every_read",
        "h21_unclear_touches_nothing",
    );
}

#[test]
fn catches_reads_that_do_not_wait_for_capture() {
    assert_catches(
        "h21_a_read_waits_until_earlier_effects_are_captured",
        "h21_capture_is_not_awaited",
    );
}

#[test]
fn catches_clean_reads_without_a_lease() {
    assert_catches(
        "h14_a_clean_read_needs_a_valid_lease",
        "h14_release_without_lease",
    );
}
