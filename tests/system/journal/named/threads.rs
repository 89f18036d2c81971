//! Tests that each journal runs on one thread of a node, and that requests reach every thread.

use super::ledger::payload;
use super::load::{Load, WriteSettings, new_writer};
use super::{SMALL_FILES, SOON, names};
use futures_util::future::join_all;
use redoubt_tests::{NodeSet, Scrape, ensure, eventually};
use redoubt_types::{JournalName, WallTime};
use std::fs::{read_dir, read_to_string};

/// Returns the CPU time of a node's threads 0, 1 and 2, in nanoseconds.
fn cpu_times(pid: u32) -> [u64; 3] {
    let mut times = [0; 3];
    for task in read_dir(format!("/proc/{pid}/task")).unwrap().flatten() {
        // A disk worker may have ended meanwhile.
        let read = |file: &str| read_to_string(task.path().join(file)).unwrap_or_default();
        let thread = match read("comm").trim() {
            _ if task.file_name() == pid.to_string().as_str() => 0,
            "journal-1" => 1,
            "journal-2" => 2,
            _ => continue,
        };
        let statistics = read("schedstat");
        let on_a_core = statistics.split_whitespace().next();
        times[thread] += on_a_core.map_or(0, |time| time.parse::<u64>().unwrap());
    }
    times
}

#[tokio::test]
async fn a_journal_works_on_its_own_thread_and_answers_on_every_connection() {
    let mut nodes = NodeSet::start(&format!("{SMALL_FILES} --threads 2")).await;
    // These journals get the threads 2, 1 and one of those.
    let journals = names(0..3);
    nodes.create(&journals).await;
    let (busy, others) = (&journals[0], &journals[1..]);

    let mut writer = new_writer(&nodes.client(busy)).await;
    let before = Vec::from_iter(nodes.pids().into_iter().map(cpu_times));
    for sequence in 0..300 {
        // A write of this size is heavy traffic, so the leader replicates it over connections of their own.
        writer.push(payload(busy, sequence, 40_000), WallTime::from_ms(1));
        let response = tokio::time::timeout(SOON, writer.next()).await;
        response.unwrap().unwrap();
    }
    for (pid, before) in nodes.pids().into_iter().zip(before) {
        let after = cpu_times(pid);
        let used = [0, 1, 2].map(|thread| after[thread].saturating_sub(before[thread]));
        assert!(used[2] > used[0] + used[1], "the threads used {used:?} ns");
    }

    let start = |journal: &String| Load::start(&nodes, journal, WriteSettings::STEADY);
    let loads = Vec::from_iter(others.iter().map(start));
    join_all(loads.iter().map(Load::progress)).await;
    join_all(loads.into_iter().map(|load| load.assert_kept(&nodes))).await;
    let metrics = Scrape::fetch(&nodes.metrics_address(0)).await.unwrap();
    for journal in &journals {
        let epoch = metrics.get(&format!(r#"redoubt_journal_epoch{{journal="{journal}"}}"#));
        assert!(epoch >= Some(1.0), "{journal} has the epoch {epoch:?}");
    }

    let (name, dir) = (JournalName::parse(busy).unwrap(), nodes.copy_dir(0, busy).await);
    let catalog = nodes.client(JournalName::DEFAULT);
    catalog.delete_journal(&name, 1, SOON).await.unwrap();
    eventually("a removed copy", SOON, || async {
        ensure(!dir.exists(), format!("{} exists", dir.display()))
    })
    .await;
    nodes.stop(0).await;
}
