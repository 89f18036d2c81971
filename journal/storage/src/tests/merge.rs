//! Tests that merges are invisible to the log's users. Every read returns the same data as before the merge, even if the merge fails at any
//! point.

use super::repair::{flip_bit_in_editlog, heal, patched_node};
use super::*;
use redoubt_env::sim_files::{Call, Fault};

/// Returns the names of the `contents-` files and the editlog files.
pub(super) fn editlogs(node: &Node) -> Vec<String> {
    let paths = [node.paths("contents"), node.paths("editlog")].concat();
    let name = |p: &PathBuf| p.file_name().unwrap().to_string_lossy().into_owned();
    paths.iter().map(name).collect()
}

/// Creates a log with several sealed editlogs.
fn log_with_sealed_editlogs(node: &Node) -> (Storage, Vec<LogRecord>) {
    let storage = node.start();
    fill(&storage, 1, 0, 60, 900);
    let log = read_all(&storage).unwrap();
    (storage, log)
}

#[test]
fn a_merge_preserves_every_byte_of_every_editlog() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let before: Vec<_> = (1..=4).map(|n| node.editlog_bytes(n).unwrap()).collect();
    assert!(matches!(
        storage.merge(&mut |_| true),
        Merging::Done { files: 4, .. }
    ));
    let now = [
        "contents-0000000001-0000000004",
        "editlog-0000000001-0000000004",
        "editlog-0000000005",
    ];
    assert_eq!(editlogs(&node), now);
    for (number, before) in (1..).zip(before) {
        let now = node.editlog_bytes(number).unwrap();
        let (same, rest) = before.split_at(now.len());
        assert!(now == same, "segment {number} has other bytes");
        assert!(rest.iter().all(|b| *b == 0), "segment {number} is not all there");
    }
    assert!(read_all(&storage).unwrap() == log);
    // Write more files of similar size, and merge again. Do so once after a start without the metadata, and once with it.
    fill(&storage, 1, 60, 120, 900);
    let log = read_all(&storage).unwrap();
    drop(storage);
    for metadata in [Arc::default(), node.metadata.clone()] {
        let node = node.with_metadata(metadata);
        let (storage, recovered) = node.open().unwrap();
        assert_eq!(recovered.truncated_bytes, 0);
        assert!(read_all(&storage).unwrap() == log);
        merge_all(&storage);
        assert!(read_all(&storage).unwrap() == log);
        assert_eq!(storage.check(&mut |_| true).rot, []);
    }
    assert!(editlogs(&node).len() < 8, "{:?}", editlogs(&node));
}

#[test]
fn merged_files_are_merged_again() {
    let mut node = Node::new(1);
    // Let a merge start with only two files, so that a merged file can be merged again with a single neighbour.
    node.options.merge_at_files = 2;
    let mut largest = 0;
    for round in 0..24 {
        let storage = node.start();
        fill(&storage, 1, 10 * round, 10 * round + 10, 700);
        while let Merging::Done { bytes, .. } = storage.merge(&mut |_| true) {
            largest = largest.max(bytes);
        }
        assert_eq!(read_all(&storage).unwrap().len() as u64, 10 * round + 10);
    }
    assert!(largest > 40 * 1024, "none became larger than {largest} bytes");
    assert!(largest <= node.options.merge_bytes + 4 * 4096, "{largest} bytes");
}

#[test]
fn an_open_file_stays_readable_after_its_merge() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let old = layout::EditlogLocation::in_own_file(Path::new(DIR), 2)
        .open(&node.files, redoubt_env::files::Mode::Read)
        .unwrap();
    let before = editlog::read_all(&*old, Path::new("old")).unwrap();
    // This call reads from the files, so the storage keeps the files open afterwards.
    assert!(read_all(&storage).unwrap() == log);
    assert!(merge_once(&storage));
    assert!(node.files.contents(&node.editlog(2)).is_none());
    assert!(editlog::read_all(&*old, Path::new("old")).unwrap() == before);
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn tailers_and_writers_are_not_disturbed() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Threads;
    node.options.merge_every = std::time::Duration::from_millis(1);
    node.options.merge_bytes_per_second = u64::MAX;
    node.options.merge_at_files = 2;
    node.options.reserve_bytes = 0;
    let storage = node.start();
    let runtime = runtime();
    let mut merged = false;
    for n in 0..400 {
        wait_for(|done| storage.append(vec![sized_record(1, n, 900)], done)).unwrap();
        let from = n.saturating_sub(60);
        let read = runtime.block_on(storage.read(from, n + 1, u64::MAX)).unwrap();
        assert_eq!(read.first().map(|r| r.id.index), Some(from));
        assert!(read.iter().all(|r| r.payload == payload(1, r.id.index, 900)));
        merged |= editlogs(&node).iter().any(|n| n.starts_with("contents"));
    }
    assert!(merged, "nothing was merged meanwhile");
}

#[test]
fn the_caller_can_throttle_or_stop_a_merge() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let before = editlogs(&node);
    let mut reported_bytes = 0;
    let stopped = storage.merge(&mut |bytes| {
        reported_bytes += bytes;
        reported_bytes < 30_000
    });
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    assert_eq!(editlogs(&node), before);
    reported_bytes = 0;
    let Merging::Done { bytes, .. } = storage.merge(&mut |bytes| {
        reported_bytes += bytes;
        true
    }) else {
        panic!("it is not merged");
    };
    // Each byte is read, written, and read again.
    assert!(
        reported_bytes > 3 * (bytes - 4 * 4096),
        "{reported_bytes} of 3 x {bytes}"
    );
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn nothing_is_changed_once_the_storage_is_closed() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let before = editlogs(&node);
    let merging = storage.clone();
    let stopped = merging.merge(&mut |_| {
        storage.close(ignore_result());
        true
    });
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    let left = editlogs(&node);
    assert!(
        left.len() == before.len() + 1 && left.iter().any(|n| n.ends_with(".new")),
        "{left:?}"
    );
    drop((storage, merging));
    let storage = node.start();
    assert_eq!(editlogs(&node), before, "what was left is removed");
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn a_damaged_editlog_is_repaired_before_it_is_merged() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let before = editlogs(&node);
    flip_bit_in_editlog(&node, 2, 5000);
    let stopped = storage.merge(&mut |_| true);
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    assert_eq!(editlogs(&node), before);
    assert_eq!(storage.rot().borrow().as_ref().unwrap().segment, Some(2));
    storage.close(ignore_result());
    drop(storage);
    assert_eq!(heal(&node, &log), 1);
    let storage = node.start();
    assert!(merge_once(&storage), "with the patch");
    assert!(read_all(&storage).unwrap() == log);
    drop(storage);
    let storage = node.start();
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn a_corrupt_merged_file_replaces_no_editlog() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    let before = editlogs(&node);
    let fresh = Path::new(DIR).join("editlog-0000000001-0000000004.new");
    let (files, mut reported_bytes) = (node.files.clone(), 0);
    let stopped = storage.merge(&mut |bytes| {
        reported_bytes += bytes;
        // Corrupt the output once the first editlog is copied.
        if reported_bytes == bytes {
            files.flip_bit(&fresh, 10_000, 3);
        }
        true
    });
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    assert_eq!(editlogs(&node), before);
    assert!(read_all(&storage).unwrap() == log);
    assert_eq!(*storage.rot().borrow(), None, "nothing that counts is damaged");
}

#[test]
fn a_merge_survives_a_power_cut_at_any_call() {
    let calls = {
        let node = Node::new(1);
        let (storage, _) = log_with_sealed_editlogs(&node);
        let before = node.files.all_calls();
        assert!(merge_once(&storage));
        node.files.all_calls() - before
    };
    let (mut merged, mut left) = (0, 0);
    for (nth, kill) in (0..=calls).flat_map(|nth| [(nth, true), (nth, false)]) {
        for seed in 0..if kill { 1 } else { 8 } {
            let node = Node::new(seed);
            let (storage, log) = log_with_sealed_editlogs(&node);
            storage.idle();
            node.files.power_off_after(nth);
            storage.merge(&mut |_| true);
            drop(storage);
            match kill {
                true => node.files.kill(),
                false => node.files.power_cut(seed),
            }
            left += usize::from(editlogs(&node).len() > 6);
            let (storage, recovered) = node.open().unwrap();
            assert_eq!(recovered.truncated_bytes, 0, "after {nth} calls");
            assert!(read_all(&storage).unwrap() == log, "after {nth} calls");
            assert_eq!(storage.check(&mut |_| true).rot, [], "after {nth} calls");
            let names = editlogs(&node);
            merged += usize::from(names.iter().any(|n| n.starts_with("contents")));
            assert!(
                names.len() == 5 || (names.len() == 3 && names[0].starts_with("contents")),
                "after {nth} calls: {names:?}"
            );
        }
    }
    assert!(
        merged > 10 && left > 10,
        "{merged} were merged, {left} had something left over"
    );
}

#[test]
fn a_full_disk_postpones_a_merge_but_a_failed_sync_is_fatal() {
    let node = Node::new(1);
    let (storage, log) = log_with_sealed_editlogs(&node);
    node.files.set_capacity(Some(node.files.used_space() + 8192));
    let stopped = storage.merge(&mut |_| true);
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    assert_eq!(*storage.failed().borrow(), None);
    node.files.set_capacity(None);
    node.files.fail_nth(Call::Sync, 1, Fault::Io);
    let stopped = storage.merge(&mut |_| true);
    assert!(matches!(stopped, Merging::NotNow(_)), "{stopped:?}");
    assert!(storage.failed().borrow().is_some(), "a failed sync is final");
    drop(storage);
    node.files.kill();
    let storage = node.start();
    assert!(merge_once(&storage));
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn a_repair_restores_all_records_of_a_lost_merged_file() {
    let (mut node, _) = patched_node();
    let storage = node.start();
    fill(&storage, 3, 32, 60, 900);
    storage.idle();
    assert!(merge_all(&storage) > 0);
    let log = read_all(&storage).unwrap();
    drop(storage);
    let merged = node.location(2);
    assert!(merged.part.is_some());
    node.files.lose(&merged.path);
    node.metadata = Arc::default();
    assert!(heal(&node, &log) >= 3);
    let storage = node.start();
    assert!(read_all(&storage).unwrap() == log);
    assert_eq!(storage.check(&mut |_| true).rot, []);
    assert_eq!(node.location(2).part, None, "they have files of their own again");
    // These files are short, and patches hold all of their records.
    assert!(merge_all(&storage) > 0);
    assert_eq!(*storage.rot().borrow(), None);
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn a_merge_that_fills_the_disk_frees_its_space_again() {
    let mut refused = 0;
    for free in (0..160 * 1024).step_by(4096) {
        let node = Node::new(1);
        let (storage, log) = log_with_sealed_editlogs(&node);
        storage.idle();
        let (used, before) = (node.files.used_space(), editlogs(&node));
        node.files.set_capacity(Some(used + free));
        if let Merging::NotNow(_) = storage.merge(&mut |_| true) {
            refused += 1;
            assert_eq!(editlogs(&node), before, "{free} bytes were free");
            assert_eq!(node.files.used_space(), used, "{free} bytes were free");
        }
        drop(storage);
        node.files.kill();
        let storage = node.start();
        assert!(read_all(&storage).unwrap() == log);
    }
    assert!(refused > 10, "{refused}");
}

#[test]
fn a_log_that_ends_in_a_merged_file_accepts_appends() {
    let mut node = Node::new(1);
    node.options.merge_at_files = 2;
    for round in 0..4 {
        let storage = node.start();
        fill(&storage, 1, 10 * round, 10 * round + 10, 100);
        drop(storage);
        // Damage the end of the editlog as a torn write would, so that the next start cuts off the damaged part.
        let path = node.editlog(round as u32 + 1);
        let mut bytes = node.bytes(&path);
        let len = bytes.len();
        bytes[len - 100] = 7;
        node.files.put(&path, &bytes);
    }
    let storage = node.start();
    assert!(merge_all(&storage) > 0);
    let log = read_all(&storage).unwrap();
    drop(storage);
    node.files.lose(&node.editlog(5));
    node.files.lose(&Path::new(DIR).join(log_end::END));
    let storage = node.start();
    append(&storage, vec![record(1, 40, "goes on")]);
    let more = read_all(&storage).unwrap();
    assert!(more.starts_with(&log) && more.len() == log.len() + 1);
    drop(storage);
    assert!(read_all(&node.start()).unwrap() == more);
}

/// Prepares spare files for future editlogs, until the storage needs no more of them.
fn make_all_spares(storage: &Storage) {
    while storage.make_spare_step().unwrap() {}
}

#[test]
fn an_obsolete_file_is_recycled_as_an_editlog() {
    let mut node = Node::new(1);
    node.options.reserve_bytes = 0;
    let storage = node.start();
    make_all_spares(&storage);
    fill(&storage, 1, 0, 60, 900);
    assert!(merge_once(&storage));
    let used = node.paths("used-");
    assert_eq!(used.len(), 1, "{used:?}");
    assert!(node.bytes(&used[0]).iter().any(|b| *b != 0));
    make_all_spares(&storage);
    // The file is now zeroed. It becomes a spare file only when the storage needs another spare file.
    assert!(node.bytes(&used[0]).iter().all(|b| *b == 0));
    assert_eq!(node.paths("spare-").len(), 1);
    fill(&storage, 1, 60, 72, 900);
    node.files.set_capacity(Some(0));
    make_all_spares(&storage);
    assert_eq!(node.paths("used-").len(), 0);
    let spare = node.paths("spare-").pop().unwrap();
    assert_eq!(node.bytes(&spare), vec![0; 16 * 1024], "though the disk is full");
    node.files.set_capacity(None);
    fill(&storage, 1, 72, 100, 900);
    let log = read_all(&storage).unwrap();
    drop(storage);
    node.metadata = Arc::default();
    let (storage, recovered) = node.open().unwrap();
    assert_eq!(recovered.truncated_bytes, 0);
    assert!(read_all(&storage).unwrap() == log);
}

#[test]
fn an_open_file_is_not_recycled() {
    let mut node = Node::new(1);
    node.options.reserve_bytes = 0;
    let (storage, log) = log_with_sealed_editlogs(&node);
    // After this read, the reader has all files open.
    assert!(read_all(&storage).unwrap() == log);
    let before = node.editlog_bytes(1).unwrap();
    let open_file = storage.core().open_editlog(1).unwrap();
    assert!(merge_once(&storage));
    make_all_spares(&storage);
    assert_eq!(node.paths("used-").len(), 0);
    assert!(editlog::read_all(&*open_file, Path::new("old")).unwrap() == before);
}

#[test]
fn recycling_a_file_survives_a_power_cut_at_any_call() {
    let run_history = |seed, calls: Option<u64>| {
        let mut node = Node::new(seed);
        node.options.reserve_bytes = 0;
        let (storage, log) = log_with_sealed_editlogs(&node);
        storage.idle();
        drop(storage);
        // After the restart, no file is open and the storage has all the spare files that it needs.
        let storage = node.start();
        make_all_spares(&storage);
        if let Some(calls) = calls {
            node.files.power_off_after(calls);
        }
        let before = node.files.all_calls();
        storage.merge(&mut |_| true);
        while storage.make_spare_step().unwrap_or(false) {}
        (node.files.all_calls() - before, node, log)
    };
    let (calls, node, _) = run_history(0, None);
    assert_eq!(node.paths("used-").len(), 1);
    for nth in 0..calls {
        for seed in 0..8 {
            let (_, node, log) = run_history(seed, Some(nth));
            node.files.power_cut(seed);
            let storage = node.start();
            assert!(read_all(&storage).unwrap() == log, "after {nth} calls");
            assert_eq!(storage.check(&mut |_| true).rot, [], "after {nth} calls");
            make_all_spares(&storage);
            fill(&storage, 1, 60, 90, 900);
            let log = read_all(&storage).unwrap();
            drop(storage);
            assert!(
                read_all(&node.start()).unwrap() == log,
                "after {nth} calls, later"
            );
        }
    }
}
