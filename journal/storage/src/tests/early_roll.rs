//! Tests that an early roll lets a trim erase old records, and that no other file keeps a copy of them.

use super::history::Action;
use super::world::Simulation;
use super::*;
use redoubt_env::sim_files::Fault;

const SECRET: &[u8] = b"a value that must go";

fn holds_secret(node: &Node) -> bool {
    let holds = |path: &PathBuf| node.bytes(path).windows(SECRET.len()).any(|w| w == SECRET);
    node.files.paths().iter().any(holds)
}

/// Trims up to the last early roll, and does the background work that follows.
fn trim_to_roll(storage: &Storage) {
    let last = storage.log_id_at(storage.rolled_early_at() - 1).unwrap();
    storage.trim_through(last, Vec::new(), ignore_result());
    storage.remove_trimmed();
    while storage.make_spare_step().unwrap() {}
}

#[test]
fn no_merge_crosses_an_early_roll_even_after_a_restart() {
    let node = Node::new(1);
    let storage = node.start();
    storage.roll_before(|record| record.id.index == 61);
    fill(&storage, 1, 0, 60, 900);
    append(&storage, vec![record(1, 60, SECRET)]);
    assert_eq!(storage.rolled_early_at(), 0);
    fill(&storage, 1, 61, 120, 900);
    drop(storage);
    node.files.power_cut(1);
    node.clear_metadata();
    let storage = node.start();
    assert_eq!(storage.rolled_early_at(), 61);
    assert!(merge_all(&storage) >= 2, "each side is merged");
    assert!(storage.starts().contains(&61));
    assert!(holds_secret(&node));
    trim_to_roll(&storage);
    assert!(!holds_secret(&node));
    assert_eq!(read_all(&storage).unwrap().len(), 59);
}

#[test]
fn a_trim_removes_patches_and_summaries_with_their_editlogs() {
    let node = Node::new(2);
    let storage = node.start();
    append(&storage, vec![record(1, 0, SECRET)]);
    fill(&storage, 1, 1, 3, 900);
    storage.roll_early();
    fill(&storage, 1, 3, 5, 900);
    let log = read_all(&storage).unwrap();
    drop(storage);
    node.clear_metadata();
    node.flip_bit(1, format::EDITLOG_HEADER_BYTES + 70, 1);
    assert_eq!(repair::heal(&node, &log), 1);
    let storage = node.start();
    storage.roll_early();
    fill(&storage, 1, 5, 6, 900);
    assert!(holds_secret(&node) && !node.metadata.all().is_empty());
    trim_to_roll(&storage);
    assert!(!holds_secret(&node) && node.metadata.all().is_empty());
    let checked = storage.check(&mut |_| true);
    assert_eq!((checked.rot, checked.unchecked), (vec![], vec![]));
}

#[test]
fn h04_an_early_roll_waits_for_space_and_takes_no_spare() {
    let node = Node::new(3);
    let storage = node.start();
    while storage.make_spare_step().unwrap() {}
    let spares = node.paths("spare-");
    fill(&storage, 1, 0, 1, 10);
    node.files.set_capacity(Some(node.files.used_space() + 8192));
    storage.roll_early();
    fill(&storage, 1, 1, 2, 10);
    assert_eq!(node.last_editlog(), 1);
    node.files.set_capacity(None);
    fill(&storage, 1, 2, 3, 10);
    assert_eq!((storage.starts(), node.paths("spare-")), (vec![0, 2], spares));
    assert!(node.bytes(&node.editlog(1)).len() < 5000, "the zeros are gone");
}

#[test]
fn every_call_of_an_early_roll_may_fail_or_lose_power() {
    let append = Action::append(&[700, 30], false);
    let history = |interruption: Action| {
        [
            append.clone(),
            Action::ProcessBatch,
            interruption,
            append.clone(),
            Action::RollEarly,
            append.clone(),
            Action::ProcessBatch,
            Action::Read,
        ]
    };
    for (nth, kill) in (1..40).flat_map(|nth| [(nth, false), (nth, true)]) {
        let fail = |fault| Action::Fail { nth, fault, kill };
        let power_off = Action::PowerOffAfter { calls: nth, kill };
        for interruption in [fail(Fault::Io), fail(Fault::NoSpace), power_off] {
            let history = history(interruption);
            let outcome = Simulation::new(SimFiles::new(nth), nth).run(&history);
            assert_eq!(outcome, Ok(()), "{history:?}");
        }
    }
}
