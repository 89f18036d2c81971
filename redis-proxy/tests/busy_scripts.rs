//! Tests the clients of a shared connection while a script keeps the server busy.

use crate::fake_journal::{Client, Lab, SHORT_DEADLINE, eval_command};
use crate::shared::{hello, return_to_shared, shared_connection_id};
use redoubt_types::limits::SPARES_MAX;
use std::time::Duration;

/// A script that runs for 2 s and then increments `n`. That is long enough for other commands to arrive, even on a loaded machine.
const SCRIPT: &str = "local t=redis.call('TIME'); local e=t[1]*1000000+t[2]+2000000; \
    repeat t=redis.call('TIME') until t[1]*1000000+t[2]>e; return redis.call('INCR','n')";

#[tokio::test]
async fn h11_a_client_of_resp3_that_shared_its_connection_can_end_a_script() {
    let lab = Lab::committing().await;
    let mut killer = lab.client().await;
    hello(&mut killer, "HELLO 3").await;
    return_to_shared(&mut killer).await;
    lab.env.sleep(Duration::from_millis(100)).await;
    let mut busy = lab.client().await;
    hello(&mut busy, "HELLO 3").await;
    return_to_shared(&mut busy).await;
    lab.env.sleep(Duration::from_millis(100)).await;
    busy.send(eval_command("while true do end")).await;
    lab.wait_until_busy().await;
    killer.exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
    busy.expect("-ERR Script killed by user").await;
}

#[tokio::test]
async fn h11_a_busy_script_delays_no_shared_client_and_ends_no_session() {
    let lab = Lab::committing().await;
    let (mut busy, mut other) = (lab.client().await, lab.pinged_client().await);
    busy.send(eval_command(SCRIPT)).await;
    lab.wait_until_busy().await;
    other.send("GET n\r\nSET n 7\r\nECHO x\r\n").await;
    for _ in 0..3 {
        other.expect_busy().await;
    }
    busy.expect(":1\r\n").await;
    other.exchange("GET n\r\n", "$1\r\n1\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn h11_a_shared_client_can_kill_an_endless_script() {
    let lab = Lab::committing().await;
    let (mut busy, mut other) = (lab.client().await, lab.pinged_client().await);
    busy.send(eval_command("while true do end")).await;
    lab.wait_until_busy().await;
    other.exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
    busy.expect("-ERR Script killed by user").await;
    assert_eq!(lab.session.ended(), None);
}

/// Stalls a pipeline batch with an endless script. Returns the script's client, and a reader that got `BUSY`.
async fn stall(lab: &Lab) -> (Client, Client) {
    let (mut busy, mut reader) = (lab.client().await, lab.client().await);
    for client in [&mut busy, &mut reader] {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
    busy.send(eval_command("while true do end")).await;
    lab.wait_until_busy().await;
    reader.send("GET n\r\n").await;
    reader.expect_busy().await;
    (busy, reader)
}

async fn end_stall(lab: &Lab, killer: &mut Client, (mut busy, mut reader): (Client, Client)) {
    killer.exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
    busy.expect("-ERR Script killed by user").await;
    reader.exchange("GET n\r\n", "$-1\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn h11_a_script_can_be_ended_although_others_wait_behind_it() {
    let lab = Lab::committing().await;
    let mut killer = lab.pinged_client().await;
    let stalled = stall(&lab).await;
    end_stall(&lab, &mut killer, stalled).await;
}

#[tokio::test]
async fn h11_a_script_can_be_killed_after_the_spares_were_taken() {
    let lab = Lab::committing().await;
    let stalled = stall(&lab).await;
    let mut waiting = Vec::new();
    for _ in 0..2 * SPARES_MAX {
        let mut client = lab.client().await;
        client.send("BLPOP l 0.1\r\n").await;
        waiting.push(client);
    }
    lab.env.sleep(Duration::from_millis(200)).await;
    let mut killer = lab.client().await;
    end_stall(&lab, &mut killer, stalled).await;
}

#[tokio::test]
async fn h11_a_script_can_be_killed_after_the_shared_connection_is_lost() {
    let lab = Lab::committing().await;
    let (mut killer, mut other) = (lab.client().await, lab.client().await);
    for client in [&mut killer, &mut other] {
        client.exchange("PING\r\n", "+PONG\r\n").await;
    }
    lab.env.sleep(Duration::from_millis(100)).await;
    let mut control = lab.server.control(&lab.env).await;
    let id = shared_connection_id(&mut control).await;
    let mut direct = lab.direct_client().await;
    let eval = eval_command("while true do end");
    direct.send(format!("CLIENT KILL ID {id}\r\n{eval}")).await;
    lab.wait_until_busy().await;
    other.send("GET n\r\n").await;
    other.expect_busy().await;
    killer.exchange("SCRIPT KILL\r\n", "+OK\r\n").await;
    direct.expect(":1\r\n-ERR Script killed by user").await;
    other.exchange("GET n\r\n", "$-1\r\n").await;
    assert_eq!(lab.session.ended(), None);
}

#[tokio::test]
async fn a_disconnect_is_noticed_while_the_server_is_busy() {
    let lab = Lab::with(|o| o.clients_max = 3).await;
    lab.commit_forever();
    let idle = lab.pinged_client().await;
    let stalled = stall(&lab).await;
    drop(idle);
    lab.wait_for_clients(2).await;
    // The proxy was at its client limit, so this client gets in only if the proxy has noticed that the idle client left.
    let mut killer = lab.client().await;
    end_stall(&lab, &mut killer, stalled).await;
}

#[tokio::test]
async fn an_endless_script_causes_refusals_but_closes_no_client() {
    let lab = Lab::with(|o| o.release_deadline = SHORT_DEADLINE).await;
    lab.commit_forever();
    let stalled = stall(&lab).await;
    let (mut waiting_client, mut killer) = (lab.client().await, lab.client().await);
    for _ in 0..6 {
        waiting_client.send("INCR n\r\n").await;
        waiting_client.expect_busy().await;
        lab.env.sleep(SHORT_DEADLINE / 4).await;
    }
    end_stall(&lab, &mut killer, stalled).await;
    killer.exchange("EXISTS n\r\n", ":0\r\n").await;
}
