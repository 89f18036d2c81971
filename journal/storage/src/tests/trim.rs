//! Tests trimming: trimmed records never come back, while the later records and the state at the new beginning survive.

use super::history::Action;
use super::world::Simulation;
use super::*;
use redoubt_env::sim_files::Fault;
use std::ops::Range;

/// Writes records until the log has the number of files given in `editlogs`.
fn log(node: &Node, editlogs: u32) -> (Storage, Vec<LogRecord>) {
    let storage = node.start();
    let mut index = 0;
    while node.editlog_bytes(editlogs).is_none() {
        fill(&storage, 1 + index / 30, index, index + 1, 900);
        index += 1;
    }
    storage.idle();
    let all = read_all(&storage).unwrap();
    (storage, all)
}

fn trim(storage: &Storage, last: LogId, state: &[u8]) -> Completion {
    let completion = Completion::default();
    storage.trim_through(last, state.to_vec(), completion.callback());
    completion
}

fn assert_not_found(storage: &Storage, indexes: Range<u64>) {
    for index in indexes {
        let read = ready(storage.read(index, index + 1, u64::MAX));
        assert!(
            matches!(read, Err(ReadError::NotFound { .. })),
            "{index}: {read:?}"
        );
    }
}

#[test]
fn a_trim_removes_only_earlier_records_and_survives_a_restart() {
    // Trim to the start of a file, to the middle of a file, and to the last record.
    for at in 0..3 {
        let node = Node::new(1);
        let (storage, all) = log(&node, 6);
        let starts = storage.starts();
        assert_eq!(starts.len(), 6, "each has records: {starts:?}");
        let first = match at {
            0 => starts[3],
            1 => starts[3] + 5,
            _ => all.len() as u64 - 1,
        };
        let last = all[first as usize - 1].id;
        assert!(trim(&storage, last, b"state").is_ok());
        assert_eq!(storage.first_index(), Some(first));
        assert_eq!(
            storage.log_id_at(first - 1),
            Some(last),
            "the last one's id is known"
        );
        assert_eq!(storage.log_id_at(first.saturating_sub(2)), None);
        assert_not_found(&storage, 0..first);
        assert!(read_all(&storage).unwrap() == all[first as usize..]);
        let gone = if at < 2 { 3 } else { 5 };
        assert_eq!(storage.remove_trimmed(), gone);
        assert_eq!(storage.remove_trimmed(), 0);
        fill(&storage, 9, all.len() as u64, all.len() as u64 + 40, 900);
        let now = read_all(&storage).unwrap();
        drop(storage);
        node.files.power_cut(3);
        let (storage, recovered) = node.open().unwrap();
        assert_eq!(recovered.beginning.as_deref(), Some(&b"state"[..]));
        assert!(read_all(&storage).unwrap() == now);
        assert_not_found(&storage, 0..first);
        // Trim a second time.
        let later = *storage.starts().last().unwrap();
        let last = now[(later - first) as usize - 1].id;
        assert!(trim(&storage, last, b"later").is_ok());
        assert!(storage.remove_trimmed() > 0);
        assert_eq!(node.paths("beginning").len(), 1);
        assert_eq!(node.paths("editlog").len(), 1);
    }
}

#[test]
fn a_log_trimmed_beyond_its_end_continues_after_the_trim() {
    for records in [0, 5, 40] {
        let node = Node::new(2);
        let storage = node.start();
        fill(&storage, 1, 0, records, 900);
        let last = LogId::new(7, 0, 100);
        assert!(trim(&storage, last, b"theirs").is_ok());
        assert_eq!(
            (storage.first_index(), storage.last_log_id()),
            (Some(101), Some(last))
        );
        assert_not_found(&storage, 0..101);
        drop(storage);
        node.files.power_cut(4);
        let (storage, recovered) = node.open().unwrap();
        assert_eq!(recovered.last, Some(last));
        assert_eq!(recovered.beginning.as_deref(), Some(&b"theirs"[..]));
        fill(&storage, 7, 101, 140, 900);
        let now = read_all(&storage).unwrap();
        assert_eq!((now[0].id.index, now.len()), (101, 39));
        drop(storage);
        node.files.kill();
        let storage = node.start();
        assert!(read_all(&storage).unwrap() == now);
        assert_eq!(
            node.paths("editlog-0000000001"),
            [] as [PathBuf; 0],
            "removed by the opening"
        );
    }
}

/// A leader's snapshot may end after a follower's uncommitted records, and in an earlier term. openraft 0.10.2 does not truncate those
/// records, and can't start from a log that has them beside the snapshot. So the trim must remove them in the same durable step.
#[test]
fn a_trim_beyond_the_end_removes_records_of_a_later_term_at_once() {
    let last = LogId::new(2, 0, 100);
    let mut trimmed = 0;
    for calls in 0..40 {
        let node = Node::new(7);
        let storage = node.start();
        fill(&storage, 3, 0, 5, 900);
        let all = read_all(&storage).unwrap();
        node.files.power_off_after(calls);
        let is_acknowledged = trim(&storage, last, b"theirs").is_ok();
        drop(storage);
        node.files.power_cut(calls);
        let (storage, recovered) = node.open().unwrap_or_else(|e| panic!("{calls}: {e}"));
        if recovered.beginning.is_none() {
            assert!(read_all(&storage).unwrap() == all && !is_acknowledged, "{calls}");
            continue;
        }
        trimmed += 1;
        assert_eq!(
            (storage.trimmed(), storage.last_log_id()),
            (Some(last), Some(last))
        );
        assert_not_found(&storage, 0..101);
        // The next records may still be from the snapshot's term.
        fill(&storage, 2, 101, 105, 900);
        drop(storage);
        node.files.kill();
        assert_eq!(read_all(&node.start()).unwrap().len(), 4, "{calls}");
    }
    assert!((1..40).contains(&trimmed), "{trimmed} of 40");
}

#[test]
fn a_trim_to_a_record_of_another_log_fails() {
    let node = Node::new(3);
    let (storage, all) = log(&node, 4);
    let other = LogId {
        term: 99,
        ..all[20].id
    };
    assert!(trim(&storage, other, b"").is_err());
    assert!(storage.failed().borrow().is_some(), "it is nothing to go on with");
    drop(storage);
    let (storage, recovered) = node.open().unwrap();
    assert_eq!(recovered.beginning, None);
    assert!(read_all(&storage).unwrap() == all);
}

#[test]
fn a_damaged_copy_of_the_beginning_is_made_again_and_two_are_refused() {
    let node = Node::new(4);
    let (storage, all) = log(&node, 4);
    let first = storage.starts()[2];
    assert!(trim(&storage, all[first as usize - 1].id, b"state").is_ok());
    storage.remove_trimmed();
    drop(storage);
    let path = node.paths("beginning").remove(0);
    let fault_free = node.bytes(&path);
    let half = fault_free.len() as u64 / 2;
    for byte in [9, half + 9] {
        node.files.flip_bit(&path, byte, 1);
        let (storage, recovered) = node.open().unwrap();
        assert_eq!(recovered.beginning.as_deref(), Some(&b"state"[..]));
        drop(storage);
        assert!(node.bytes(&path) == fault_free, "made again");
    }
    for byte in [9, half + 9] {
        node.files.flip_bit(&path, byte, 1);
    }
    assert!(matches!(node.open(), Err(OpenError::Rot { .. })));
    node.files.lose(&path);
    assert!(node.open().is_err(), "what is missing is missed");
}

#[test]
fn a_trimmed_log_is_repaired_without_its_trimmed_records() {
    let mut node = Node::new(5);
    let (storage, all) = log(&node, 6);
    let first = storage.starts()[3];
    assert!(trim(&storage, all[first as usize - 1].id, b"state").is_ok());
    storage.remove_trimmed();
    drop(storage);
    // Drop the stored summaries of the editlogs. Otherwise the node would trust the summaries at start-up, and would not read the damaged
    // files.
    node.metadata = Arc::default();
    for (editlog, offset, _) in repair::record_positions(&node).into_iter().step_by(7) {
        repair::flip_bit_in_editlog(&node, editlog, offset + 70);
        match node.open() {
            Ok(_) => panic!("{editlog} at {offset}: not found"),
            Err(OpenError::Rot { .. }) => {
                let healed = repair::try_heal(&node, &all);
                assert!(matches!(healed, Ok(1)), "{editlog} at {offset}: {healed:?}");
            }
            Err(e) => panic!("{editlog} at {offset}: {e}"),
        }
        let storage = node.start();
        assert!(read_all(&storage).unwrap() == all[first as usize..]);
    }
}

#[test]
fn a_trim_survives_a_power_cut_at_any_call() {
    let template = Node::new(6);
    let (storage, all) = log(&template, 5);
    let first = storage.starts()[2];
    let last = all[first as usize - 1].id;
    drop(storage);
    let mut trimmed = 0;
    for seed in 0..4 {
        for calls in 0..40 {
            let node = Node::new(6);
            let (storage, _) = log(&node, 5);
            node.files.power_off_after(calls);
            let completion = trim(&storage, last, b"state");
            let is_acknowledged = completion.is_ok();
            storage.remove_trimmed();
            drop(storage);
            node.files.power_cut(seed * 100 + calls);
            let (storage, recovered) = node.open().unwrap_or_else(|e| panic!("{calls}: {e}"));
            let found = read_all(&storage).unwrap();
            match recovered.beginning {
                None => assert!(found == all && !is_acknowledged, "{calls}"),
                Some(state) => {
                    assert_eq!(state, b"state");
                    assert!(found == all[first as usize..], "{calls}");
                    trimmed += 1;
                }
            }
            assert!(node.paths("beginning").len() <= 1, "{calls}");
        }
    }
    assert!((4..160).contains(&trimmed), "{trimmed} of 160");
}

/// Returns a history with several trims. They trim to the start of a file, trim to the middle of a file, and trim the whole log. Some trims
/// happen while merged files exist.
fn history() -> Vec<Action> {
    let grow = Action::append(&[700, 3000, 2000, 3000], false);
    let trim = |upto, at_a_file| {
        [
            Action::Commit { upto: 16 },
            Action::Trim { upto, at_a_file },
            Action::ProcessBatch,
            Action::RemoveTrimmed,
        ]
    };
    let batch = [grow.clone(), Action::ProcessBatch];
    let mut history = [&batch[..]; 3].concat();
    history.extend(trim(8, true));
    history.extend([&batch[..], &[Action::Merge], &batch, &[Action::Kill]].concat());
    history.extend(trim(9, false));
    history.extend([Action::Read, Action::Kill, grow, Action::ProcessBatch]);
    history.extend(trim(16, false));
    history.extend([Action::Read, Action::Vote, Action::ProcessBatch, Action::Read]);
    history
}

#[test]
fn every_call_may_fail_once_without_losing_untrimmed_records() {
    let run_history = |fail: Option<(u64, Fault, bool)>| {
        let mut world = Simulation::new(SimFiles::new(7), 7);
        if let Some((nth, fault, kill)) = fail {
            world.fail(nth, fault, kill);
        }
        if let Err(why) = world.run(&history()) {
            panic!("{fail:?}, {:?}: {why}", world.files().failed_calls());
        }
        world
    };
    let fault_free = run_history(None);
    assert!(
        fault_free.removed > 1 && fault_free.merges == 1,
        "{} removed",
        fault_free.removed
    );
    for nth in 1..=fault_free.files().all_calls() {
        for kill in [false, true] {
            run_history(Some((nth, Fault::Io, kill)));
            run_history(Some((nth, Fault::NoSpace, kill)));
        }
    }
}

#[test]
fn a_trim_during_a_scrub_is_no_corruption() {
    let node = Node::new(1);
    let (storage, all) = log(&node, 6);
    let mut last = Some(all[storage.starts()[4] as usize - 1].id);
    let checked = storage.check(&mut |_| {
        if let Some(last) = last.take() {
            assert!(trim(&storage, last, b"state").is_ok());
            assert_eq!(storage.remove_trimmed(), 4);
        }
        true
    });
    assert_eq!((last, checked.rot, checked.unchecked), (None, vec![], vec![]));
}

#[test]
fn a_trim_during_a_merge_of_merged_files_is_no_corruption() {
    let mut node = Node::new(1);
    node.options.merge_at_files = 2;
    let (storage, all) = log(&node, 3);
    merge_all(&storage);
    let mut end = all.len() as u64;
    while node.editlog_bytes(5).is_none() {
        fill(&storage, 9, end, end + 1, 900);
        end += 1;
    }
    storage.idle();
    let mut last = storage.log_id_at(storage.starts().last().unwrap() - 1);
    let merging = storage.merge(&mut |_| {
        assert!(
            last.take()
                .is_none_or(|last| trim(&storage, last, b"state").is_ok())
        );
        true
    });
    assert!(
        matches!(&merging, Merging::NotNow(why) if why.contains("trimmed")),
        "{merging:?}"
    );
    assert_eq!(*storage.rot().borrow(), None);
}
