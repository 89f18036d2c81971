//! Tests H7: the scrub, which rereads all files, finds corruption in data that no reader asks for.

use super::repair::{flip_bit_in_editlog, heal, long_log, patched_node, record_positions};
use super::*;
use format::Kind;
use redoubt_env::sim_files::{Call, Fault};
use std::time::Duration;

fn check(storage: &Storage) -> Checked {
    let mut reported_bytes = 0;
    let checked = storage.check(&mut |bytes| {
        reported_bytes += bytes;
        true
    });
    assert_eq!(reported_bytes, checked.bytes);
    assert_eq!(checked.unchecked, Vec::<String>::new());
    checked
}

#[test]
fn the_scrub_finds_no_damage_after_cuts_and_repairs() {
    let mut node = Node::new(1);
    let want = long_log(&node);
    // Cut the power during a write, so that the log ends in a torn record. The next start truncates that record.
    let storage = node.start();
    node.files.power_off_after(1);
    storage.append(
        vec![sized_record(2, 32, 3000), sized_record(2, 33, 3000)],
        ignore_result(),
    );
    drop(storage);
    for seed in 0..=50 {
        node.files.power_cut(seed);
        if node.open().is_ok_and(|(_, found)| found.truncated_bytes > 0) {
            break;
        }
    }
    let storage = node.start();
    let kept = read_all(&storage).unwrap();
    assert!(kept.starts_with(&want));
    fill(&storage, 3, kept.len() as u64, 50, 900);
    storage.idle();
    let want = read_all(&storage).unwrap();
    let clean = check(&storage);
    assert_eq!((clean.rot.len(), clean.mended.len()), (0, 0));
    let record_bytes: u64 = record_positions(&node).iter().map(|(.., h)| h.span()).sum();
    assert!(
        clean.bytes > record_bytes,
        "{} bytes were read, {record_bytes} lie there",
        clean.bytes
    );
    drop(storage);
    // Damage a record and a seal, and repair each with a patch. Then damage an editlog's header, which the next start must rebuild.
    node.metadata = Arc::default();
    let all = record_positions(&node);
    let record = all.iter().find(|(.., h)| h.payload_bytes > 0).unwrap();
    let seal = all.iter().find(|(.., h)| h.kind == Kind::Seal).unwrap();
    flip_bit_in_editlog(&node, record.0, record.1 + 70);
    flip_bit_in_editlog(&node, seal.0, seal.1 + 20);
    assert_eq!(heal(&node, &want), 2);
    flip_bit_in_editlog(&node, 3, 100);
    let storage = node.start();
    assert_eq!(check(&storage).rot, []);
    assert_eq!(*storage.rot().borrow(), None);
}

#[test]
fn any_corrupt_record_is_found_and_repaired_at_the_next_start() {
    let template = Node::new(1);
    long_log(&template);
    for (editlog, offset, header) in record_positions(&template) {
        let node = Node::new(1);
        let want = long_log(&node);
        let storage = node.start();
        let byte = if header.payload_bytes > 0 { 70 } else { 20 };
        flip_bit_in_editlog(&node, editlog, offset + byte);
        let rot = Rot {
            path: node.editlog(editlog),
            segment: Some(editlog),
            offset: offset.into(),
        };
        assert_eq!(check(&storage).rot, std::slice::from_ref(&rot), "{header:?}");
        assert_eq!(*storage.rot().borrow(), Some(rot), "{header:?}");
        // A clean close marks the end of the log. Without that mark, damage in the last records would look like a torn write.
        storage.close(ignore_result());
        drop(storage);
        heal(&node, &want);
        let storage = node.start();
        assert_eq!(check(&storage).rot, [], "{header:?}");
        let found = read_all(&storage).unwrap();
        assert!(found == want, "{header:?}: {} of {}", found.len(), want.len());
    }
}

#[test]
fn the_scrub_checks_durable_records_without_a_mark() {
    let node = Node::new(1);
    let storage = node.start();
    fill(&storage, 1, 0, 3, 500);
    let (editlog, offset, _) = record_positions(&node)[2];
    flip_bit_in_editlog(&node, editlog, offset + 70);
    assert_eq!(check(&storage).rot[0].offset, u64::from(offset));
    let completion = Completion::default();
    storage.close(completion.callback());
    assert!(completion.is_ok());
    assert!(
        matches!(node.open(), Err(OpenError::Rot { index: 2, .. })),
        "closed in order, it is rot, and not torn"
    );
}

#[test]
fn a_patch_that_rots_is_found() {
    let (node, want) = patched_node();
    let storage = node.start();
    let patch = editlog::path_of(Path::new(DIR), editlog::PATCH_BIT | 1);
    node.files.flip_bit(&patch, 4096 + 100, 0);
    let rot = check(&storage).rot;
    assert_eq!((rot.len(), &rot[0].path, rot[0].segment), (1, &patch, None));
    drop(storage);
    assert_eq!(heal(&node, &want), 1);
}

#[test]
fn h05_a_copy_of_the_vote_that_rots_is_made_again() {
    let node = Node::new(1);
    let vote = vote_for(3, 9, true);
    for bad in [100, 4096 + 30] {
        let storage = node.start();
        storage.save_vote(vote, ignore_result());
        let path = Path::new(DIR).join("vote");
        let whole = node.bytes(&path);
        node.files.flip_bit(&path, bad, 2);
        assert_eq!(check(&storage).mended, ["vote"]);
        assert_eq!(node.bytes(&path), whole);
        assert_eq!(check(&storage).mended, Vec::<&str>::new());
        drop(storage);
        assert_eq!(node.open().unwrap().1.vote, Some(vote));
    }
}

#[test]
fn unreadable_sectors_are_repaired_like_corrupt_bytes() {
    let mut node = Node::new(1);
    let want = long_log(&node);
    node.metadata = Arc::default();
    // Make two reads fail while the node starts, and move both faults one read later in each round. In some round, the first fault hits the
    // read of a whole sealed editlog. The second fault then hits one of the page reads that follow.
    let mut repaired = 0;
    for nth in 1..20 {
        node.files.fail_nth(Call::Read, nth, Fault::Io);
        node.files.fail_nth(Call::Read, nth + 3, Fault::Io);
        match node.open() {
            Err(OpenError::Rot { .. }) => {
                repaired += 1;
                heal(&node, &want);
            }
            Ok(_) | Err(OpenError::Io { .. } | OpenError::Slots { .. }) => {}
            Err(e) => panic!("{e}"),
        }
        while node.open().is_err() {}
        assert!(read_all(&node.start()).unwrap() == want, "read {nth}");
    }
    assert!(repaired > 0);
    // Now make reads fail while the node runs.
    let storage = node.start();
    node.files.fail_nth(Call::Read, 1, Fault::Io);
    let read = ready(storage.read(0, 1, 1)).unwrap();
    assert!(read == want[..1], "what can't be read lies behind it");
    // Fail the read of a chunk, and then the read of the record alone.
    node.files.fail_nth(Call::Read, 1, Fault::Io);
    node.files.fail_nth(Call::Read, 2, Fault::Io);
    assert_eq!(ready(storage.read(0, 1, 1)), Err(ReadError::Damaged { index: 0 }));
    assert!(storage.rot().borrow().is_some());
}

#[test]
fn the_scrubbing_thread_finds_rot_by_itself_and_ends_with_its_storage() {
    let mut node = Node::new(1);
    long_log(&node);
    node.options.execution = Execution::Threads;
    node.options.scrub_every = Duration::from_millis(1);
    let storage = node.start();
    let (editlog, offset, _) = record_positions(&node)[4];
    flip_bit_in_editlog(&node, editlog, offset + 70);
    let runtime = runtime();
    let mut rot = storage.rot();
    runtime.block_on(async {
        assert!(rot.wait_for(Option::is_some).await.is_ok());
    });
    assert_eq!(rot.borrow().as_ref().unwrap().segment, Some(editlog));
    drop(storage);
    runtime.block_on(async { while rot.changed().await.is_ok() {} });
}

#[test]
fn operations_after_the_close_complete_with_an_error() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Threads;
    let storage = node.start();
    let (tx, rx) = std::sync::mpsc::channel();
    let done = |name: &'static str| {
        let tx = tx.clone();
        Box::new(move |result: io::Result<()>| tx.send((name, result.is_ok())).unwrap())
    };
    storage.close(done("close"));
    assert_eq!(rx.recv().unwrap(), ("close", true));
    storage.append(vec![sized_record(1, 0, 9)], done("append"));
    assert_eq!(rx.recv().unwrap(), ("append", false));
    assert!(!storage.check(&mut |_| true).unchecked.is_empty());
}
