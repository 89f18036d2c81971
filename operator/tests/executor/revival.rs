//! Tests that the real operator restarts a dead server on a healthy host while many other hosts misbehave.

use super::fake_host::{Behaviour, FakeHost, bad_hosts};
use super::wait_for;
use crate::lab::{A1, Event, Lab, clusters};
use redoubt_tests::binary;
use std::process::Command;
use std::time::Instant;

const PHASES: [&str; 3] = ["without bad hosts", "as they appear", "once they are known"];

#[tokio::test]
async fn the_operator_revives_a_server_beside_bad_hosts() {
    let Some(lab) = Lab::enter() else { return };
    // The agent must not restart the server by itself, even if the operator is slow.
    lab.start_agent(A1, &["--restart-after=1h"]).await;
    lab.write_members(&[("journal-1", A1)]);
    // Each phase has its own instance. If the test killed one instance repeatedly, its restarts would be delayed by a back-off, and that
    // would distort the measured time.
    let mut declaration = clusters(&[A1]) + "[rules.east]\nmaster = \"east\"\nreplicas = []\n";
    for n in 0..PHASES.len() {
        declaration += &format!(
            "[instances.i{n}]\nrule = \"east\"\ncontainers = 1\njournal = false\nport = 63{n}0\nallow-no-password = true\n"
        );
    }
    lab.declare(&declaration);
    let webhook = FakeHost::start(Behaviour::Refuses);
    lab.write(
        "webhook",
        &format!("http://me:hunter2@{}/hunter2?key=hunter2", webhook.address),
    );
    // The operator runs in the test's namespace, where the fake hosts are.
    let flags = "--name op-1 --declaration declaration.toml --members members.toml --bases-dir bases \
                 --alarm-webhook-file webhook --alarm-webhook-weights low";
    let operator = lab.spawn(
        "op-1",
        Command::new(binary("redoubt-operator")).args(flags.split(' ')),
    );
    lab.settled().await;
    kill_and_await_revival(&lab, 0).await;

    let bad = bad_hosts();
    declaration += "[clusters.bad.hosts]\n";
    for (n, host) in bad.iter().enumerate() {
        declaration += &format!("bad-{n} = \"{}\"\n", host.address);
    }
    lab.declare(&declaration);
    wait_for("a poll of a bad host", || bad[0].accepted() > 0).await;
    kill_and_await_revival(&lab, 1).await;

    for n in 0..bad.len() {
        operator.wait_for_log(&format!("bad-{n}: could not")).await;
    }
    kill_and_await_revival(&lab, 2).await;

    operator.wait_for_log("an alarm was not delivered: webhook").await;
    assert!(!operator.log().contains("hunter2"));
}

async fn kill_and_await_revival(lab: &Lab, phase: usize) {
    let instance = format!("i{phase}");
    let server = || lab.process(A1, &instance, "server");
    let began = Instant::now();
    server().unwrap().kill().await;
    wait_for("a new server", || server().is_some()).await;
    println!("from kill to revival, {}: {:.1?}", PHASES[phase], began.elapsed());
    // The event proves that the operator revived the server, and that the agent did not do it by itself.
    let is_revival =
        |event: &Event| event.kind == "revive" && event.subject.contains(&instance) && event.result == "done";
    lab.wait_for_event("the revival's event", is_revival).await;
}
