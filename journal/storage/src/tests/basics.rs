//! Tests that appended records can be read: before and after they are durable, and after the storage is reopened.

use super::*;
use proptest::prelude::*;
use redoubt_env::sim_files::{Call, Fault};
use redoubt_types::{ClusterId, NodeId, ReplId};

#[test]
fn h06_an_empty_directory_gets_a_new_node_id() {
    let node = Node::new(1);
    let (_, first) = node.open().unwrap();
    assert_eq!((first.vote, first.last, first.committed), (None, None, None));
    assert_eq!(first.identity.cluster, None);
    let (_, again) = node.open().unwrap();
    assert_eq!(again.identity, first.identity);
    let other = Node::new(1);
    assert_ne!(other.open().unwrap().1.identity.node, first.identity.node);
}

#[test]
fn records_read_back_from_memory_and_from_many_editlogs() {
    let node = Node::new(1);
    let storage = node.start();
    let mut want = Vec::new();
    for i in 0..60 {
        let size = [0, 1, 7, 100, 3000, 5000, 40_000][i as usize % 7];
        want.push(record(1 + i / 20, i, payload(1, i, size)));
        append(&storage, vec![want[i as usize].clone()]);
    }
    assert!(
        node.files.contents(&node.editlog(5)).is_some(),
        "this is to cross segments"
    );
    assert_eq!(read_all(&storage).unwrap(), want);
    assert_eq!(storage.last_log_id(), Some(want[59].id));
    assert_eq!(storage.log_id_at(25), Some(want[25].id));
    assert_eq!(storage.log_id_at(60), None);
    drop(storage);
    let (storage, recovered) = node.open().unwrap();
    assert_eq!(recovered.last, Some(want[59].id));
    assert_eq!(recovered.truncated_bytes, 0);
    assert_eq!(read_all(&storage).unwrap(), want);
    assert_eq!(ready(storage.read(3, 5, 1)).unwrap(), want[3..4]);
    append(&storage, vec![record(9, 60, "in memory")]);
    want.push(record(9, 60, "in memory"));
    for start in [0, 30, 59, 60] {
        let all = ready(storage.read(start, u64::MAX, u64::MAX)).unwrap();
        assert_eq!(all, want[start as usize..], "from files into memory");
        for max in [0, 1, 8, 9, 3000, 50_000] {
            let some = ready(storage.read(start, u64::MAX, max)).unwrap();
            let bytes: u64 = some.iter().map(|r| r.payload.len() as u64).sum();
            assert_eq!(some, want[start as usize..][..some.len()]);
            assert!(some.len() == 1 || bytes <= max, "{bytes} bytes, not {max}");
        }
    }
    assert_eq!(ready(storage.read(61, 70, 1)).unwrap(), []);
}

#[test]
fn a_long_read_does_not_read_the_file_again_for_each_place() {
    let mut node = Node::new(1);
    node.options.editlog_bytes = 2 << 20;
    let storage = node.start();
    fill(&storage, 1, 0, 20, 50_000);
    let before = node.files.calls(Call::Read);
    let records = ready(storage.read(0, 18, 1 << 20)).unwrap();
    assert_eq!(node.files.calls(Call::Read) - before, 1);
    let want = (0..18).map(|i| sized_record(1, i, 50_000));
    assert!(records.into_iter().eq(want));
}

#[test]
fn a_record_is_readable_before_it_is_durable() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Manual;
    node.options.cache_bytes = 0;
    let storage = node.start();
    let (a, b) = (Completion::default(), Completion::default());
    storage.append(vec![record(1, 0, "a")], a.callback());
    storage.append(vec![record(1, 1, "b")], b.callback());
    assert!(!a.is_ok());
    assert_eq!(storage.read_cached(0, 2, 100).unwrap().len(), 2);
    let syncs = node.files.calls(Call::Sync);
    assert_eq!(storage.turn(), 2);
    assert!(a.is_ok() && b.is_ok());
    assert_eq!(node.files.calls(Call::Sync) - syncs, 1, "one sync for both");
    assert_eq!(
        storage.read_cached(0, 2, 100),
        None,
        "written records leave a cache of no bytes"
    );
    assert_eq!(read_all(&storage).unwrap().len(), 2);
}

#[test]
fn a_truncated_index_is_rewritten_while_its_old_record_is_queued() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Manual;
    node.options.cache_bytes = 0;
    let storage = node.start();
    storage.append((0..4).map(|i| sized_record(1, i, 50)).collect(), ignore_result());
    storage.truncate_after(Some(1), ignore_result());
    storage.append(vec![record(2, 2, "new")], ignore_result());
    let want = vec![
        sized_record(1, 0, 50),
        sized_record(1, 1, 50),
        record(2, 2, "new"),
    ];
    assert_eq!(read_all(&storage).unwrap(), want);
    while storage.turn() > 0 {}
    assert_eq!(read_all(&storage).unwrap(), want);
    drop(storage);
    assert_eq!(read_all(&node.start()).unwrap(), want);
}

#[test]
fn h08_the_committed_index_is_saved_with_the_next_batch_or_when_idle() {
    let node = Node::new(1);
    let storage = node.start();
    fill(&storage, 1, 0, 5, 10);
    storage.save_committed(LogId::new(1, 7, 2));
    fill(&storage, 1, 5, 6, 10);
    storage.save_committed(LogId::new(1, 7, 4));
    drop(storage);
    let (storage, recovered) = node.open().unwrap();
    assert_eq!(
        recovered.committed.unwrap().index,
        2,
        "the later one had no batch to ride with"
    );
    storage.save_committed(LogId::new(1, 7, 4));
    storage.idle();
    let syncs = node.files.calls(Call::Sync);
    storage.idle();
    assert_eq!(
        node.files.calls(Call::Sync),
        syncs,
        "an idle log that is marked is not written to"
    );
    drop(storage);
    node.files.power_cut(1);
    assert_eq!(node.open().unwrap().1.committed.unwrap().index, 4);
}

#[test]
fn a_failed_sync_is_final() {
    for (call, fault) in [(Call::Sync, Fault::Io), (Call::Write, Fault::NoSpace)] {
        let node = Node::new(3);
        let storage = node.start();
        fill(&storage, 1, 0, 3, 10);
        node.files.fail_nth(call, 1, fault);
        let failed = storage.failed();
        let completions = [(); 5].map(|()| Completion::default());
        storage.append(vec![record(1, 3, "x")], completions[0].callback());
        storage.append(vec![record(1, 4, "y")], completions[1].callback());
        storage.save_vote(vote_for(1, 5, false), completions[2].callback());
        storage.truncate_after(Some(1), completions[3].callback());
        storage.close(completions[4].callback());
        assert!(completions.iter().all(Completion::is_err), "{call:?}");
        assert!(failed.borrow().is_some());
        drop(storage);
        node.files.power_cut(9);
        let (storage, recovered) = node.open().unwrap();
        assert_eq!(recovered.vote, None);
        assert_eq!(read_all(&storage).unwrap()[..3].len(), 3);
    }
}

#[test]
fn a_failed_vote_is_final_and_earlier_appends_are_durable() {
    let mut node = Node::new(3);
    node.options.execution = Execution::Manual;
    let storage = node.start();
    let (a, v) = (Completion::default(), Completion::default());
    storage.append(vec![record(1, 0, "x")], a.callback());
    storage.save_vote(vote_for(1, 5, false), v.callback());
    node.files.fail_nth(Call::Sync, 2, Fault::Io);
    storage.turn();
    assert!(a.is_ok() && v.is_err());
    assert!(storage.failed().borrow().is_some());
}

#[test]
fn lost_or_corrupt_metadata_only_costs_a_rescan() {
    let node = Node::new(1);
    let storage = node.start();
    fill(&storage, 1, 0, 40, 1500);
    storage.truncate_after(Some(25), ignore_result());
    fill(&storage, 2, 26, 60, 1500);
    let want = read_all(&storage).unwrap();
    drop(storage);
    let reads = |metadata: Arc<MapMetadata>| {
        let node = node.with_metadata(metadata);
        let before = node.files.calls(Call::Read);
        let storage = node.start();
        let reads = node.files.calls(Call::Read) - before;
        assert_eq!(read_all(&storage).unwrap(), want);
        reads
    };
    let with = reads(node.metadata.clone());
    let without = reads(Arc::default());
    let garbage = MapMetadata::default();
    let mixed = MapMetadata::default();
    let all = node.metadata.all();
    assert!(all.len() >= 5);
    for (i, (key, value)) in all.iter().enumerate() {
        let mut bad = value.clone();
        bad[i % value.len()] ^= 4;
        garbage.put(key, &bad).unwrap();
        // A valid summary, but of another editlog.
        mixed.put(key, &all[(i + 1) % all.len()].1).unwrap();
    }
    assert_eq!(reads(Arc::new(garbage)), without);
    assert_eq!(reads(Arc::new(mixed)), without);
    assert!(
        with < without,
        "{with} reads with the summaries, {without} without"
    );
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "spoils sled's own files, which are not behind the seam"
)]
fn the_storage_works_with_a_real_disk_sled_and_threads() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    let options = Options {
        editlog_bytes: 64 * 1024,
        cache_bytes: 8 * 1024,
        ..Options::default()
    };
    let runtime = runtime();
    let want: Vec<_> = (0..200).map(|i| sized_record(1, i, 2000)).collect();
    let open = || {
        let sled = SledMetadata::new(&dir.join("metadata"));
        Storage::open(&Env::real(), &dir, "n1", options, Arc::new(sled)).unwrap()
    };
    let close = |storage: Storage| {
        let (tx, rx) = tokio::sync::oneshot::channel();
        storage.close(Box::new(move |r| tx.send(r).unwrap()));
        runtime.block_on(rx).unwrap().unwrap();
    };
    std::fs::create_dir_all(&dir).unwrap();
    let (storage, _) = open();
    assert!(matches!(
        Storage::open(&Env::real(), &dir, "n1", options, Arc::<MapMetadata>::default()),
        Err(OpenError::Locked { .. })
    ));
    for r in &want {
        storage.append(vec![r.clone()], Box::new(|r| r.unwrap()));
    }
    assert_eq!(runtime.block_on(storage.read(0, 1, 1)).unwrap(), want[..1]);
    close(storage);
    for garbage in [false, true] {
        if garbage {
            std::fs::remove_dir_all(dir.join("metadata")).unwrap();
            std::fs::create_dir_all(dir.join("metadata")).unwrap();
            ["db", "conf", "snap.0000000000000001"]
                .iter()
                .for_each(|f| std::fs::write(dir.join("metadata").join(f), [0xa5; 5000]).unwrap());
        }
        let (storage, recovered) = open();
        assert_eq!(recovered.last, Some(want[199].id));
        assert_eq!(recovered.committed, None);
        let read = runtime.block_on(storage.read(10, 60, u64::MAX)).unwrap();
        assert_eq!(read, want[10..60]);
        close(storage);
    }
}

#[test]
fn the_identity_persists_and_files_of_another_node_are_refused() {
    let node = Node::new(1);
    let (storage, recovered) = node.open().unwrap();
    let members = (1..=3).map(|n| SeedMember {
        node: NodeId::new(n).unwrap(),
        name: format!("journal-{n}"),
        address: format!("127.0.0.1:{n}"),
    });
    let seed = ClusterMembershipSeed {
        cluster: ClusterId::new([9; 16]),
        replid: ReplId::from_random([5; 20]),
        members: members.collect(),
    };
    let identity = Identity {
        cluster: Some(seed),
        ..recovered.identity
    };
    let completion = Completion::default();
    storage.save_identity(identity.clone(), completion.callback());
    assert!(completion.is_ok());
    drop(storage);
    node.files.power_cut(4);
    assert_eq!(node.open().unwrap().1.identity, identity);
    // Put one node's editlog in another node's directory.
    let other = Node::new(2);
    drop(other.open().unwrap());
    other.files.put(&node.editlog(1), &node.bytes(&node.editlog(1)));
    assert!(matches!(other.open(), Err(OpenError::Foreign { .. })));
    let env = node.env();
    let named = Storage::open(&env, Path::new(DIR), "n2", node.options, node.metadata.clone());
    assert!(matches!(named, Err(OpenError::Foreign { .. })));
}

#[test]
fn opening_detects_a_lost_file_and_refuses_an_unknown_file() {
    let written = || {
        let node = Node::new(1);
        let storage = node.start();
        storage.save_vote(vote_for(2, 3, true), ignore_result());
        fill(&storage, 1, 0, 40, 1500);
        node
    };
    let paths: Vec<_> = written().files.paths();
    assert!(paths.len() >= 6, "identity, vote and some segments: {paths:?}");
    for path in paths.into_iter().filter(|p| !p.ends_with("LOCK")) {
        let node = written();
        node.files.lose(&path);
        let error = node.open().err();
        let name = path.file_name().unwrap().to_string_lossy();
        let is_expected = match &*name {
            "identity" | "vote" => matches!(error, Some(OpenError::Missing { .. })),
            // This file only records where the log ends, so opening the storage recreates it.
            "end" => error.is_none(),
            // A lost editlog counts as corruption, which a repair from the peers can fix.
            _ => matches!(error, Some(OpenError::Rot { .. })),
        };
        assert!(is_expected, "{path:?}: {error:?}");
    }
    let node = Node::new(1);
    node.files.put(&Path::new(DIR).join("appendonly.aof"), b"x");
    assert!(matches!(node.open(), Err(OpenError::NotOurs { .. })));
}

#[test]
fn record_positions_of_sealed_editlogs_are_not_kept_in_memory() {
    let node = Node::new(1);
    let places = |storage: &Storage| crate::mutex::lock(&storage.core().shared).places.list.len();
    let storage = node.start();
    fill(&storage, 1, 0, 200, 900);
    // Truncate into a sealed editlog, so that a part of it is replaced.
    storage.truncate_after(Some(150), ignore_result());
    fill(&storage, 2, 151, 400, 900);
    let want = read_all(&storage).unwrap();
    assert_eq!(want.len(), 400);
    let editlogs = (1..)
        .take_while(|n| node.files.contents(&node.editlog(*n)).is_some())
        .count();
    assert!(
        editlogs > 20 && places(&storage) < editlogs + 3,
        "{} of {editlogs}",
        places(&storage)
    );
    drop(storage);
    let storage = node.start();
    assert!(places(&storage) < editlogs + 3);
    assert!(read_all(&storage).unwrap() == want, "from the summaries");
    for index in [399, 0, 150, 151, 152, 77] {
        let read = ready(storage.read(index, index + 1, 1)).unwrap();
        assert!(read == want[index as usize..=index as usize], "record {index}");
    }
    drop(storage);
    // If the summaries are lost while the node runs, the reader finds the record positions by scanning the files.
    let storage = node.start();
    node.clear_metadata();
    assert!(read_all(&storage).unwrap() == want, "from the files");
}

proptest! {
    #[test]
    fn a_crash_while_formatting_leaves_a_directory_that_can_be_formatted(calls in 0u64..20, seed: u64) {
        let node = Node::new(seed);
        node.files.power_off_after(calls);
        let first = node.open().ok().map(|(_, r)| r.identity);
        node.files.power_cut(seed);
        let (storage, recovered) = node.open().unwrap();
        if let Some(first) = first {
            prop_assert_eq!(first, recovered.identity);
        }
        fill(&storage, 1, 0, 3, 10);
        prop_assert_eq!(read_all(&storage).unwrap().len(), 3);
    }
}

#[test]
fn an_oversized_file_is_not_read() {
    use redoubt_env::files::{Files, Mode, RealFiles};
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("editlog");
    let file = RealFiles.open(&path, Mode::CreateNew).unwrap();
    file.set_len(3 << 30).unwrap();
    let read = crate::files::editlog::read_all_zeroing_unreadable(&*file, &path);
    let error = read.map(|bytes| bytes.len()).unwrap_err();
    assert!(format!("{error:?}").contains("has more than"), "{error:?}");
}
