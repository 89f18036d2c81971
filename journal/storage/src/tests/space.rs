//! Tests H4: a full disk stops new data while there is still space for everything else.

use super::*;
use crate::files::spares::Space;
use redoubt_env::files::{Files, Mode};
use std::time::Duration;

const EDITLOG: u64 = 16 * 1024;

fn open_space(node: &Node) -> Space {
    node.files.create_dir(Path::new(DIR)).unwrap();
    let options = Options {
        reserve_bytes: 2 * EDITLOG,
        ..node.options
    };
    Space::open(&node.env(), Path::new(DIR), &options).unwrap()
}

fn level(space: &Space) -> FreeSpace {
    *space.free_space().borrow()
}

fn make_all_spares(space: &Space) -> usize {
    (0..).find(|_| !space.allocate_step().unwrap()).unwrap()
}

#[test]
fn spares_are_made_until_the_disk_is_full_and_again_when_it_is_not() {
    let node = Node::new(1);
    let free = || node.files.free_space();
    let space = open_space(&node);
    space.set_active_free_bytes(EDITLOG);
    assert_eq!(make_all_spares(&space), 3, "the next segment, and two of reserve");
    // Other programs take all free space.
    node.files.set_capacity(Some(0));
    assert_eq!(
        (free(), make_all_spares(&space), level(&space)),
        (0, 0, FreeSpace::Plenty),
        "nothing is missing"
    );
    let taken = space.take().unwrap();
    assert_eq!(
        level(&space),
        FreeSpace::Plenty,
        "another may be made in a moment"
    );
    assert_eq!((make_all_spares(&space), level(&space)), (0, FreeSpace::Low));
    space.set_active_free_bytes(0);
    assert_eq!(level(&space), FreeSpace::Low, "the reserve is whole");
    space.take().unwrap();
    space.set_active_free_bytes(EDITLOG);
    assert_eq!(level(&space), FreeSpace::Low);
    space.take().unwrap();
    space.set_active_free_bytes(EDITLOG / 2);
    assert_eq!(level(&space), FreeSpace::None);
    assert_eq!(space.take(), None);
    node.files.set_capacity(None);
    assert_eq!((make_all_spares(&space), level(&space)), (3, FreeSpace::Plenty));
    assert_eq!(taken.filled, 0);
}

#[test]
fn spares_are_taken_over_at_the_next_opening_unless_they_have_the_wrong_size() {
    let node = Node::new(1);
    let space = open_space(&node);
    make_all_spares(&space);
    let reopened = open_space(&node);
    assert_eq!(make_all_spares(&reopened), 0);
    let file = node.files.open(&reopened.take().unwrap().path, Mode::Write);
    file.unwrap().set_len(EDITLOG + 1).unwrap();
    assert_eq!(make_all_spares(&open_space(&node)), 1);
}

#[test]
fn the_next_spare_is_zeroed_shortly_before_it_is_needed() {
    let node = Node::new(1);
    let space = open_space(&node);
    space.set_active_free_bytes(EDITLOG);
    make_all_spares(&space);
    assert_eq!(space.take().unwrap().filled, 0);
    make_all_spares(&space);
    space.set_active_free_bytes(EDITLOG / 4);
    make_all_spares(&space);
    assert_eq!(space.take().unwrap().filled, EDITLOG);
}

/// Appends until the disk is full and the log's free space has dropped to the level `until`. Returns the next index. On a busy machine, the
/// log may use spare editlogs faster than they are made, and so reach that level before the disk is full. This function then waits for more
/// spares, as a real node does before it admits more data.
fn fill_up(node: &Node, storage: &Storage, from: u64, until: FreeSpace) -> u64 {
    let is_full = || node.files.free_space() < EDITLOG + 8192;
    let mut next = from;
    loop {
        if *storage.space().borrow() >= until {
            if is_full() {
                return next;
            }
            std::thread::yield_now();
            continue;
        }
        let records = vec![sized_record(1, next, 1000)];
        wait_for(|done| storage.append(records, done)).expect("there is room for what is asked");
        next += 1;
        assert!(next < from + 10_000, "the disk is never full");
    }
}

fn close(storage: Storage) {
    wait_for(|done| storage.close(done)).unwrap();
}

#[test]
fn h04_no_write_fails_on_a_full_disk_and_appends_resume_later() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Threads;
    node.options.reserve_bytes = 4 * EDITLOG;
    node.files.set_capacity(Some(40 * EDITLOG));
    let storage = node.start();
    let low = fill_up(&node, &storage, 0, FreeSpace::Low);
    let none = fill_up(&node, &storage, low, FreeSpace::None);
    let between = (none - low) * 1000;
    assert!(
        between >= EDITLOG,
        "only {between} bytes were left for control entries"
    );
    assert!(storage.failed().borrow().is_none());
    close(storage);
    // On a full disk, the storage still starts, serves reads, and saves a vote.
    let storage = node.start();
    let runtime = runtime();
    let mut level = storage.space();
    assert!(
        runtime
            .block_on(level.wait_for(|r| *r != FreeSpace::Plenty))
            .is_ok()
    );
    let read = runtime.block_on(storage.read(0, 1, 1)).unwrap();
    assert_eq!(read[0].payload, payload(1, 0, 1000));
    let (tx, rx) = std::sync::mpsc::channel();
    let vote = vote_for(1, 3, false);
    storage.save_vote(vote, Box::new(move |result| tx.send(result).unwrap()));
    rx.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
    node.files.set_capacity(None);
    assert!(
        runtime
            .block_on(level.wait_for(|r| *r == FreeSpace::Plenty))
            .is_ok()
    );
    for i in none..none + 100 {
        wait_for(|done| storage.append(vec![sized_record(1, i, 1000)], done)).unwrap();
    }
    close(storage);
    node.options.execution = Execution::Immediate;
    let log = read_all(&node.start()).unwrap();
    assert_eq!(log.len() as u64, none + 100);
    assert!(log.iter().all(|r| r.payload == payload(1, r.id.index, 1000)));
}
