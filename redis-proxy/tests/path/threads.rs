//! Tests the guarantees while one of the proxy's threads is blocked.

use crate::fake_journal::{Client, Lab, eval_command};
use redoubt_env::Task;
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Returns one client for each of the proxy's threads. The client at index 0 is served by thread 0, and so on.
async fn client_per_thread(lab: &Lab) -> [Client; 3] {
    lab.commit_forever();
    let mut clients = [lab.client().await, lab.client().await, lab.client().await];
    for client in &mut clients {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
    clients
}

/// Blocks a thread until the result is dropped.
async fn block(lab: &Lab, thread: usize) -> (mpsc::Sender<()>, Task<()>) {
    let (release, released) = mpsc::channel();
    let (blocks, blocked) = oneshot::channel::<()>();
    let task = lab.env.spawn_on(thread, async move {
        drop(blocks);
        let _ = released.recv();
    });
    let _ = blocked.await;
    (release, task)
}

async fn a_blocked_thread_delays_only_its_own_clients() {
    let lab = Lab::with_threads().await;
    let [mut first, mut second, mut third] = client_per_thread(&lab).await;
    let blocked = block(&lab, 1).await;
    second.send("INCR n\r\n").await;
    first.exchange("INCR n\r\n", ":1\r\n").await;
    third.exchange("INCR n\r\n", ":2\r\n").await;
    drop(blocked);
    second.expect(":3\r\n").await;
}

async fn a_pause_is_confirmed_only_when_every_thread_obeys_it() {
    let lab = Lab::with_threads().await;
    let [mut pausing, mut writer, _] = client_per_thread(&lab).await;
    let blocked = block(&lab, 1).await;
    pausing.send_unanswered("CLIENT PAUSE 600000 WRITE\r\n").await;
    drop(blocked);
    pausing.expect("+OK\r\n").await;
    writer.send_unanswered("SET k v\r\n").await;
    pausing.send("CLIENT UNPAUSE\r\n").await;
    writer.expect("+OK\r\n").await;
}

async fn a_write_is_answered_only_after_another_thread_has_sent_its_invalidation() {
    let lab = Lab::with_threads().await;
    let [_first, mut reader, mut writer] = client_per_thread(&lab).await;
    reader.send("HELLO 3\r\nCLIENT TRACKING on\r\nGET k\r\n").await;
    while reader.read_line().await != "_" {}
    let blocked = block(&lab, 1).await;
    writer.send_unanswered("SET k v\r\n").await;
    drop(blocked);
    writer.expect("+OK\r\n").await;
    let _blocked = block(&lab, 1).await;
    reader
        .expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n")
        .await;
}

async fn h11_a_script_is_refused_while_another_threads_script_runs() {
    let lab = Lab::with_threads().await;
    let [mut killer, mut long, mut short] = client_per_thread(&lab).await;
    let mut direct = lab.direct_client().await;
    direct.send("CONFIG SET busy-reply-threshold 2000\r\n").await;
    direct.expect("+OK\r\n").await;
    long.send(eval_command("while true do end")).await;
    // The server is silent for two seconds before it says that it is busy.
    let patience = Duration::from_secs(1);
    while lab.env.timeout(patience, answers_ping(&mut direct)).await == Ok(true) {}
    short.send("EVAL return(1) 0\r\n").await;
    // Another connection now reads a reply that the server had made before the script began.
    short.expect_silence().await;
    lab.session.hold.busy_tracker().on_free();
    short.expect_busy().await;
    killer.exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
}

async fn answers_ping(client: &mut Client) -> bool {
    client.send("PING\r\n").await;
    client.read_line().await == "+PONG"
}

crate::mode::in_both_modes! {
    a_blocked_thread_delays_only_its_own_clients,
    a_pause_is_confirmed_only_when_every_thread_obeys_it,
    a_write_is_answered_only_after_another_thread_has_sent_its_invalidation,
    h11_a_script_is_refused_while_another_threads_script_runs,
}
