//! Tests an instance and its mirror, each with its own operator.

use crate::lab::{A1, B1, CLIENT, Host, Lab, WAIT_TIMEOUT, clusters, output_of};
use redis::AsyncCommands;
use redoubt_tests::{Scrape, binary, ensure, eventually};
use std::process::Command;

fn declare(lab: &Lab, host: Host, keys: &str) {
    let cluster = if host == A1 { "east" } else { "west" };
    lab.declare(&format!(
        "rules.one.master = '{cluster}'
        {}
        [instances.orders]
        rule = 'one'
        containers = 1
        allow-no-password = true
        {keys}",
        clusters(&[host])
    ));
}

async fn start(lab: &Lab, host: Host, other: Host, keys: &str) {
    lab.start_agent(host, &[]).await;
    let (address, remote) = (host.address(7100), other.address(7100));
    let members = format!(
        "settings.remote-endpoints = '{remote}'\nmembers.journal-1 = {{ host = '{host}', address = '{address}' }}"
    );
    lab.write("members.toml", &members);
    declare(lab, host, keys);
    lab.start_operator(
        &format!("op-{host}"),
        CLIENT,
        &[&format!("--metrics={}", metrics_of(host))],
    );
}

fn metrics_of(region: Host) -> String {
    CLIENT.address(9100 + u16::from(region == B1))
}

fn run(words: &str, nodes: Host) {
    output_of(
        Command::new(binary("redoubt"))
            .args(words.split(' '))
            .args(["--endpoints", &nodes.address(7100)]),
    );
}

async fn count_at(host: Host) -> u32 {
    let count = || async { CLIENT.connect(&host.address(6379)).await?.incr("count", 1).await };
    eventually("a write", WAIT_TIMEOUT, count).await
}

/// Takes over 10 s, because two operators each start a journal and a cell, and one of them exports and deletes its instance.
#[tokio::test]
async fn a_declared_mirror_takes_over_and_the_former_source_is_deleted() {
    let Some(east) = Lab::enter() else { return };
    let west = east.region("west");
    tokio::join!(start(&east, A1, B1, ""), start(&west, B1, A1, "mirror = true"));
    assert_eq!(count_at(A1).await, 1);
    let add = format!("mirror add --journal orders --to {}", B1.address(7100));
    west.plan_until("the advice to pair", |plan| {
        format!("{:?}", plan.notes).contains(&add)
    })
    .await;
    eventually("a verdict without an outage", WAIT_TIMEOUT, || async {
        let metrics = Scrape::fetch(&metrics_of(B1)).await?;
        let found = ["mirror_lags", "no_writer"].map(|kind| metrics.sum_of("redoubt_operator_problem", kind));
        ensure(found == [1.0, 0.0], format!("{metrics:?}"))
    })
    .await;
    run(&add, A1);
    assert_eq!(west.settled().await.master("orders"), None);

    run("mirror switch --journal orders", A1);
    assert_eq!(count_at(B1).await, 2);
    assert_eq!(west.settled().await.master("orders"), Some("b1"));
    assert_eq!(east.settled().await.master("orders"), None);

    declare(&east, A1, "delete = true");
    let remove = "mirror remove --journal orders";
    east.plan_until("the advice to unpair", |plan| {
        format!("{:?}", plan.notes).contains(remove)
    })
    .await;
    run(remove, B1);
    east.wait_for_event("the deletion", |event| {
        event.what == "delete the instance" && event.result == "done"
    })
    .await;
    assert_eq!(count_at(B1).await, 3);
}
