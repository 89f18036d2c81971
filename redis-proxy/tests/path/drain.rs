//! Tests what clients see while the proxy shuts down, with a real server.

use crate::fake_journal::{Lab, SUBSCRIBED, TIMEOUT, eval_command, set_command};
use redoubt_env::planted::patience;
use redoubt_types::limits::DRAIN_CLIENTS_MAX;

async fn a_drain_answers_only_earlier_commands_and_closes() {
    let lab = Lab::new().await;
    let (mut writer, mut midway) = (lab.client().await, lab.client().await);
    let (mut idle, mut blocked, mut listener) = (lab.client().await, lab.client().await, lab.client().await);
    listener.send("SUBSCRIBE c\r\n").await;
    lab.commit_all().await;
    listener.expect(SUBSCRIBED).await;
    idle.exchange("PING\r\n", "+PONG\r\n").await;
    blocked.send("BLPOP list 0\r\n").await;
    midway
        .send_raw("*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$100\r\nx")
        .await;
    midway.expect("+PONG\r\n").await;
    writer.send("SET k v\r\n").await;
    writer.send_unanswered("GET k\r\n").await;

    lab.drain.send_replace(true);
    for client in [&mut idle, &mut midway, &mut blocked, &mut listener] {
        client.expect_end().await;
    }
    assert!(
        lab.env.net().connect(&lab.addr).await.is_err(),
        "somebody new is let in"
    );
    // This command comes too late, and is not executed.
    writer.send_unanswered("SET k later\r\n").await;
    lab.commit_forever();
    writer.expect("+OK\r\n$1\r\nv\r\n").await;
    writer.expect_end().await;
    let mut direct = lab.direct_client().await;
    direct.send_raw("GET k\r\n").await;
    direct.expect("$1\r\nv\r\n").await;
    lab.drained(DRAIN_CLIENTS_MAX).await;
}

async fn a_drain_waits_for_a_slow_command() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let script = "local t=redis.call('TIME'); local e=t[1]*1000000+t[2]+900000; \
                  repeat t=redis.call('TIME') until t[1]*1000000+t[2]>e; return redis.call('INCR','n')";
    let eval = eval_command(script);
    client.send(format!("*1\r\n$4\r\nPING\r\n{eval}")).await;
    client.expect("+PONG\r\n").await;
    lab.drain.send_replace(true);
    client.expect(":1\r\n").await;
    client.expect_end().await;
}

async fn a_drain_answers_received_commands_and_waits_for_slow_readers() {
    let lab = Lab::new().await;
    let mut client = lab.pinged_client().await;
    // The commands fit in one read, so the drain sees all of them.
    let value = "v".repeat(20_000);
    client.send(set_command("k", &value)).await;
    client.send("GET k\r\n".repeat(100)).await;
    lab.drain.send_replace(true);
    client.expect_silence().await;
    lab.commit_forever();
    client.expect("+OK\r\n").await;
    for _ in 0..100 {
        client.expect(format!("$20000\r\n{value}\r\n")).await;
    }
    client.expect_end().await;
    lab.drained(patience(TIMEOUT)).await;
}

crate::mode::in_both_modes! {
    a_drain_answers_only_earlier_commands_and_closes,
    a_drain_waits_for_a_slow_command,
    a_drain_answers_received_commands_and_waits_for_slow_readers,
}
