//! Tests which nodes lead the named journals, and the activity and cost of idle journals.

use super::load::{Load, WriteSettings, append, new_writer};
use super::{SMALL_FILES, SOON, names};
use futures_util::future::join_all;
use redoubt_tests::{NodeSet, Scrape, Usage, ensure, eventually};
use std::time::Duration;

/// This time is many times longer than the election timeout. If a journal mistook idleness for a dead leader, it would hold an election
/// within this time.
const IDLE_TIME: Duration = Duration::from_secs(6);

#[tokio::test]
async fn idle_journals_spread_their_leaders_and_elect_only_when_the_leader_dies() {
    let mut nodes = NodeSet::start(SMALL_FILES).await;
    let journals = names(0..6);
    nodes.create(&journals).await;
    let mut writers = Vec::new();
    for journal in &journals {
        let mut writer = new_writer(&nodes.client(journal)).await;
        append(&mut writer, journal, 0).await.unwrap();
        writers.push(writer);
    }
    let before = nodes.wait_for_spread_leaders().await;
    for node in 0..3 {
        let metrics = Scrape::fetch(&nodes.metrics_address(node)).await.unwrap();
        let leads = |journal| {
            metrics.value(&format!(
                r#"redoubt_journal_role{{journal="{journal}",role="leader"}}"#
            ))
        };
        assert_eq!(journals.iter().map(leads).sum::<f64>(), 2.0, "node {node}");
        assert!(
            metrics.get(r#"redoubt_journal_role{role="leader"}"#).is_some(),
            "`default` keeps its labels"
        );
    }

    tokio::time::sleep(IDLE_TIME).await;
    assert_eq!(
        nodes.leaders().await.as_ref(),
        Ok(&before),
        "an idle journal held an election"
    );

    // No client sends a request, so the nodes must notice the dead leader by themselves.
    nodes.kill(0).await;
    eventually("new leaders", SOON, || nodes.leaders()).await;
    nodes.start_node(0);
    let after = nodes.wait_for_spread_leaders().await;
    for (journal, led) in before.iter().filter(|(_, (leader, _))| *leader != 0) {
        assert_eq!(
            after[journal], *led,
            "{journal} held an election because a follower restarted"
        );
    }

    for (journal, writer) in journals.iter().zip(&mut writers) {
        append(writer, journal, 1).await.unwrap();
    }
}

#[tokio::test]
async fn leaders_leave_a_slow_disk_and_return_when_it_is_well() {
    let nodes = NodeSet::start(SMALL_FILES).await;
    let journals = names(0..6);
    nodes.create(&journals).await;
    nodes.wait_for_spread_leaders().await;
    let loads: Vec<Load> = journals
        .iter()
        .map(|journal| Load::start(&nodes, journal, WriteSettings::STEADY))
        .collect();
    join_all(loads.iter().map(Load::progress)).await;

    nodes.set_slow_disk(Some(1));
    eventually("no leader on the slow disk", SOON, || async {
        let leaders = nodes.leaders().await?;
        ensure(
            leaders.values().all(|(node, _)| *node != 1),
            format!("{leaders:?}"),
        )
    })
    .await;
    join_all(loads.iter().map(Load::progress)).await;

    nodes.set_slow_disk(None);
    nodes.wait_for_spread_leaders().await;
    join_all(loads.into_iter().map(|load| load.assert_kept(&nodes))).await;
}

#[tokio::test]
async fn idle_journals_hold_no_threads_and_no_open_files() {
    const MORE: u64 = 24;
    let nodes = NodeSet::start(&format!("{SMALL_FILES} --named-editlog-bytes 64KiB")).await;
    nodes.create(&names(0..3)).await;
    let usage = || [0, 1, 2].map(|node| Usage::of_processes(&[nodes.program(node).pid()]));
    let before = usage();

    let journals = names(3..3 + MORE);
    nodes.create(&journals).await;
    for journal in &journals {
        append(&mut new_writer(&nodes.client(journal)).await, journal, 0)
            .await
            .unwrap();
    }
    // If each new journal kept one thread or one file, the nodes would exceed these margins. The margins allow for the nine threads that
    // the metadata stores start when they are first used.
    let (more_threads, more_files) = (12, 6);
    eventually("nodes at rest", SOON, || async {
        let now = usage();
        let is_within_limits = |(now, before): (&Usage, &Usage)| {
            now.threads <= before.threads + more_threads && now.open_files <= before.open_files + more_files
        };
        ensure(
            now.iter().zip(&before).all(is_within_limits),
            format!("{before:?} became {now:?}"),
        )
    })
    .await;

    // A journal that has closed its files accepts a write again.
    for journal in &journals {
        append(&mut new_writer(&nodes.client(journal)).await, journal, 1)
            .await
            .unwrap();
    }
}
