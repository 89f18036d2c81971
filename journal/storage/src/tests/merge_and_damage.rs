//! Interrupts a merge at any point, and then damages any file. A repair from peers must restore the whole log.

use super::damage::{contents, open_after_repairs};
use super::merge::editlogs;
use super::*;

/// Kills the process or cuts the power after `nth` calls of a merge. With `has_merged_input`, the merge's input includes a merged
/// file. Returns the node, its log, and whether the merge had finished.
fn interrupt_merge(nth: u64, has_merged_input: bool, kill: bool) -> (Node, Vec<LogRecord>, bool) {
    let mut node = Node::new(nth);
    node.options.merge_bytes = 1 << 20;
    node.options.merge_at_files = 2;
    let storage = node.start();
    fill(&storage, 1, 0, 40, 900);
    if has_merged_input {
        assert!(merge_once(&storage));
        fill(&storage, 1, 40, 110, 900);
    }
    storage.idle();
    let log = read_all(&storage).unwrap();
    node.files.power_off_after(nth);
    let done = merge_once(&storage);
    drop(storage);
    match kill {
        true => node.files.kill(),
        false => node.files.power_cut(nth),
    }
    (node, log, done)
}

/// Removes a file, flips one of its bits, or shortens it.
fn damage_file(node: &Node, path: &Path, bytes: &[u8], damage_kind: usize) {
    let len = bytes.len();
    match damage_kind {
        0 => node.files.lose(path),
        1..=3 => node
            .files
            .flip_bit(path, [30, len / 2, len / 3][damage_kind - 1] as u64, 1),
        _ => node
            .files
            .put(path, &bytes[..len * (damage_kind - 3) / 4 - damage_kind]),
    }
}

#[test]
fn a_crash_within_a_merge_and_then_damage_of_any_file_lose_nothing() {
    let (mut cases, mut repaired) = (0, 0);
    for (has_merged_input, kill) in [(false, true), (false, false), (true, true)] {
        for nth in 0.. {
            let (template, log, done) = interrupt_merge(nth, has_merged_input, kill);
            let files = contents(&template);
            let logs = editlogs(&template);
            let harmed = files
                .iter()
                .filter(|(path, bytes)| logs.iter().any(|n| path.ends_with(n)) && !bytes.is_empty());
            for (path, bytes) in harmed {
                for damage_kind in 0..7 {
                    let mut node = Node::new(1);
                    node.options = template.options;
                    files.iter().for_each(|(path, bytes)| node.files.put(path, bytes));
                    if (nth as usize + damage_kind).is_multiple_of(2) {
                        for (key, value) in template.metadata.all() {
                            node.metadata.put(&key, &value).unwrap();
                        }
                    }
                    damage_file(&node, path, bytes, damage_kind);
                    let case_name = format!(
                        "{} harmed so: {damage_kind}, after {nth} calls, {has_merged_input}, {kill}: {logs:?}",
                        path.display()
                    );
                    let (storage, _, closed_gaps) = open_after_repairs(&node, &log, 12).unwrap();
                    cases += 1;
                    repaired += usize::from(closed_gaps > 0);
                    assert!(read_all(&storage).unwrap() == log, "{case_name}");
                    merge_all(&storage);
                    assert_eq!(*storage.rot().borrow(), None, "{case_name}");
                    assert!(read_all(&storage).unwrap() == log, "{case_name}: merged");
                    drop(storage);
                    node.files.kill();
                    node.metadata = Arc::default();
                    let (storage, _, closed_gaps) = open_after_repairs(&node, &log, 12).unwrap();
                    assert_eq!(closed_gaps, 0, "{case_name}: repaired again");
                    assert!(read_all(&storage).unwrap() == log, "{case_name}: opened again");
                }
            }
            if done {
                break;
            }
        }
    }
    println!("{cases} cases, {repaired} of them repaired");
    assert!(cases > 2000 && repaired > 500, "{cases}, {repaired}");
}
