//! Tests that a switch answers every command that ran.

use super::{SOON, pair};
use crate::failover::kept::Front;
use crate::support::queue_load::QueueLoad;
use crate::support::scripts::slow_script;
use redoubt_tests::regions::{CLIENTS, STALE_READS};
use redoubt_tests::{query, succeeded, try_exec};

#[tokio::test]
async fn a_switch_during_a_slow_script_answers_every_command_that_ran() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    let mut slow = a.connect(CLIENTS).await;
    a.start_cell(1, "");
    a.connect(CLIENTS + 1).await;
    b.connect(STALE_READS).await;
    let mut load = QueueLoad::default();
    load.add_all_roles(&a.address(CLIENTS));
    load.add_all_roles(&a.address(CLIENTS + 1));
    load.wait_for_progress().await;

    // The scripts follow each other, so one of them runs when the switch begins.
    let scripts = async {
        let mut answered = 0;
        let script = slow_script("", 0.7, "redis.call('INCR', 'runs')");
        while try_exec(&mut slow, ("EVAL", &script, 0)).await.is_ok() {
            answered += 1;
        }
        answered
    };
    let switch = async { succeeded(a.run("mirror switch").await) };
    let (answered, _) = tokio::join!(scripts, switch);
    let mut master = b.connect(CLIENTS).await;
    let runs: u64 = query(&mut master, ("GET", "runs")).await;
    assert_eq!(runs, answered, "a script ran without a reply");
    load.assert_all_answered(&master).await;
}

#[tokio::test]
async fn a_switch_closes_a_fronts_clients() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    a.connect(CLIENTS).await;
    b.connect(STALE_READS).await;
    let front = Front::start(&a.endpoints(), "").await;
    let (mut idle, mut subscriber) = (front.client().await, front.client().await);
    subscriber.subscribe("news", SOON).await;
    succeeded(a.run("mirror switch").await);
    idle.assert_closed_without_data(SOON, "an idle client").await;
    subscriber.assert_closed_without_data(SOON, "a subscriber").await;
    front.wait_for_reason("region").await;
}
