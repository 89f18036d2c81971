//! Tests that an idle log needs no thread, polling or cache, and that an event wakes each background job when the job has work.

use super::*;
use redoubt_test_server::block_until;
use std::sync::mpsc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);

fn with_workers(seed: u64) -> Node {
    let mut node = Node::new(seed);
    node.options.execution = Execution::Threads;
    node.options.reserve_bytes = 16 * 1024;
    node.options.merge_every = Duration::from_millis(1);
    node
}

/// Submits all records at once, and expects them to complete in order.
fn append_all(storage: &Storage, indexes: std::ops::Range<u64>) {
    let (sender, results) = mpsc::channel();
    for index in indexes.clone() {
        let sender = sender.clone();
        let done = move |result: io::Result<()>| sender.send((index, result.is_ok())).unwrap();
        storage.append(vec![sized_record(1, index, 1000)], Box::new(done));
    }
    indexes.for_each(|index| assert_eq!(results.recv_timeout(DEADLINE), Ok((index, true))));
}

#[test]
fn background_work_sleeps_until_an_event_makes_it_due() {
    let node = with_workers(1);
    let storage = node.start();
    let jobs = &storage.core().jobs;
    let all_sleep = || {
        [&jobs.make_spares, &jobs.merge, &jobs.remove]
            .iter()
            .all(|job| job.is_asleep())
    };
    block_until("a new log sleeps", DEADLINE, all_sleep);

    append_all(&storage, 0..6);
    let is_filled = |path: &PathBuf| node.bytes(path).len() == 16 * 1024;
    block_until("the next spare is filled", DEADLINE, || {
        node.paths("spare-0").iter().any(is_filled)
    });
    append_all(&storage, 6..80);
    block_until("editlogs are merged", DEADLINE, || {
        !node.paths("contents").is_empty()
    });
    block_until("spares are made again", DEADLINE, || {
        node.paths("spare-0").len() == 2
    });
    block_until("it sleeps after the rolls", DEADLINE, all_sleep);

    storage.trim_through(storage.last_log_id().unwrap(), Vec::new(), ignore_result());
    block_until("trimmed files go", DEADLINE, || node.paths("editlog").len() == 1);
    block_until("it sleeps after the trim", DEADLINE, all_sleep);
}

#[test]
fn h08_a_commit_that_no_append_follows_reaches_the_disk() {
    let node = with_workers(1);
    let storage = node.start();
    let committed_on_disk = || {
        let copy = Node::new(2);
        redoubt_env::files::Files::create_dir(&copy.files, Path::new(DIR)).unwrap();
        for path in node.files.paths() {
            copy.files.put(&path, &node.files.contents(&path)?);
        }
        copy.open().ok()?.1.committed
    };
    (0..3).for_each(|index| append_all(&storage, index..index + 1));
    // At the first commit, the writer's thread is still waiting for the next append. At the second commit, the writer no longer has a
    // thread.
    for index in [1, 2] {
        let id = storage.log_id_at(index).unwrap();
        storage.save_committed(id);
        block_until("a mark states it", DEADLINE, || committed_on_disk() == Some(id));
    }
}

#[test]
fn the_next_spare_is_filled_only_while_batches_are_small() {
    const EDITLOG: usize = 128 * 1024;
    let mut node = with_workers(1);
    node.options.editlog_bytes = EDITLOG as u32;
    let storage = node.start();
    let has_filled_spare = || {
        let spares = node.paths("spare-0");
        spares.iter().any(|path| node.bytes(path).len() == EDITLOG)
    };
    let large = Completion::default();
    storage.append(vec![sized_record(1, 0, 70_000)], large.callback());
    block_until("it is written", DEADLINE, || large.is_ok());
    block_until("the provider sleeps", DEADLINE, || {
        storage.core().jobs.make_spares.is_asleep()
    });
    assert!(!has_filled_spare());

    (1..40).for_each(|index| append_all(&storage, index..index + 1));
    block_until("the next spare is filled", DEADLINE, has_filled_spare);
}

#[test]
fn a_hanging_sync_delays_no_other_log_and_dropped_logs_are_freed() {
    let nodes: Vec<_> = (0..9).map(with_workers).collect();
    let storages: Vec<_> = nodes.iter().map(|node| node.start()).collect();
    let hang = |(node, storage): (&Node, &Storage)| {
        let held = node.files.hold_syncs(1);
        storage.append(vec![record(1, 0, "x")], ignore_result());
        held.wait_for(1);
        held
    };
    let hanging: Vec<_> = nodes.iter().zip(&storages).skip(1).map(hang).collect();
    append_all(&storages[0], 0..50);

    let cores: Vec<_> = storages.iter().map(|s| Arc::downgrade(s.core())).collect();
    drop(storages);
    drop(hanging);
    block_until("all are freed", DEADLINE, || {
        cores.iter().all(|core| core.strong_count() == 0)
    });
    assert_eq!(nodes[0].open().unwrap().1.last.unwrap().index, 49);
}

#[test]
fn a_record_leaves_the_cache_at_the_second_sweep_after_it_was_written() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Manual;
    let storage = node.start();
    let is_cached = |index| storage.read_cached(index, index + 1, 100).is_some();
    let renew = |index| storage.append(vec![sized_record(1, index, 26)], ignore_result());
    renew(0);
    storage.turn();
    renew(1);
    assert!(storage.core().sweep() && is_cached(0));
    assert!(storage.core().sweep() && !is_cached(0));
    assert!(storage.core().sweep() && is_cached(1), "it is in no file yet");
    storage.turn();
    assert!(storage.core().sweep());
    assert!(!storage.core().sweep() && !is_cached(1));
    assert_eq!(read_all(&storage).unwrap().len(), 2);
}

#[test]
fn removing_a_metadata_range_includes_both_ends() {
    let node = Node::new(1);
    let storage = node.start();
    (1..=5).for_each(|key| storage.keep(vec![key], Vec::new()));
    storage.forget_between(vec![2], vec![4]);
    assert_eq!(node.metadata.all(), [(vec![1], vec![]), (vec![5], vec![])]);
}
