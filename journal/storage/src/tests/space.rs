//! Tests H4: a full disk stops new data while there is still space for everything else.

use super::*;
use crate::files::spares::Space;
use std::time::Duration;

const EDITLOG: u64 = 16 * 1024;

fn space(node: &Node) -> Space {
    let files: Arc<dyn redoubt_env::files::Files> = Arc::new(node.files.clone());
    files.create_dir(Path::new(DIR)).unwrap();
    let options = Options {
        reserve_bytes: 2 * EDITLOG,
        ..node.options
    };
    Space::open(&Env::real().with_files(files), Path::new(DIR), &options).unwrap()
}

fn free_space_level(space: &Space) -> FreeSpace {
    *space.free_space().borrow()
}

fn make_all_spares(space: &Space) -> usize {
    (0..).find(|_| !space.allocate_step().unwrap()).unwrap()
}

#[test]
fn spares_are_made_until_the_disk_is_full_and_again_when_it_is_not() {
    let node = Node::new(1);
    let files = || node.files.free_space();
    let first_space = space(&node);
    first_space.set_active_free_bytes(EDITLOG);
    assert_eq!(
        make_all_spares(&first_space),
        3,
        "the next segment, and two of reserve"
    );
    // Other programs take all free space.
    node.files.set_capacity(Some(0));
    assert_eq!(
        (
            files(),
            make_all_spares(&first_space),
            free_space_level(&first_space)
        ),
        (0, 0, FreeSpace::Plenty),
        "nothing is missing"
    );
    let taken = first_space.take().unwrap();
    assert_eq!(
        free_space_level(&first_space),
        FreeSpace::Plenty,
        "another may be made in a moment"
    );
    assert_eq!(
        (make_all_spares(&first_space), free_space_level(&first_space)),
        (0, FreeSpace::Low)
    );
    first_space.set_active_free_bytes(0);
    assert_eq!(
        free_space_level(&first_space),
        FreeSpace::Low,
        "the reserve is whole"
    );
    first_space.take().unwrap();
    first_space.set_active_free_bytes(EDITLOG);
    assert_eq!(free_space_level(&first_space), FreeSpace::Low);
    first_space.take().unwrap();
    first_space.set_active_free_bytes(EDITLOG / 2);
    assert_eq!(free_space_level(&first_space), FreeSpace::None);
    assert_eq!(first_space.take(), None);
    node.files.set_capacity(None);
    assert_eq!(
        (make_all_spares(&first_space), free_space_level(&first_space)),
        (3, FreeSpace::Plenty)
    );
    assert_eq!(taken.filled, 0);
}

#[test]
fn spares_are_taken_over_at_the_next_opening_unless_they_have_the_wrong_size() {
    let node = Node::new(1);
    let first_space = space(&node);
    make_all_spares(&first_space);
    let second_space = space(&node);
    assert_eq!(make_all_spares(&second_space), 0);
    let file = redoubt_env::files::Files::open(
        &node.files,
        &second_space.take().unwrap().path,
        redoubt_env::files::Mode::Write,
    );
    file.unwrap().set_len(EDITLOG + 1).unwrap();
    assert_eq!(make_all_spares(&space(&node)), 1);
}

#[test]
fn the_next_spare_is_zeroed_shortly_before_it_is_needed() {
    let node = Node::new(1);
    let first_space = space(&node);
    first_space.set_active_free_bytes(EDITLOG);
    make_all_spares(&first_space);
    assert_eq!(first_space.take().unwrap().filled, 0);
    make_all_spares(&first_space);
    first_space.set_active_free_bytes(EDITLOG / 4);
    make_all_spares(&first_space);
    assert_eq!(first_space.take().unwrap().filled, EDITLOG);
}

/// Appends until the disk is full and the log's space has dropped to `until`. Returns the next index. On a busy machine, the log may use
/// spares faster than they are made. This function then waits, as a real node's admission does.
fn fill_up(node: &Node, storage: &Storage, from: u64, until: FreeSpace) -> u64 {
    let is_full = || node.files.free_space() < EDITLOG + 8192;
    let mut next = from;
    let (tx, rx) = std::sync::mpsc::channel();
    loop {
        if *storage.space().borrow() >= until {
            if is_full() {
                return next;
            }
            std::thread::yield_now();
            continue;
        }
        let tx = tx.clone();
        let done = Box::new(move |result: io::Result<()>| tx.send(result).unwrap());
        storage.append(vec![record(1, next, payload(1, next, 1000))], done);
        rx.recv().unwrap().expect("there is room for what is asked");
        next += 1;
        assert!(next < from + 10_000, "the disk is never full");
    }
}

fn close(storage: Storage) {
    let (tx, rx) = std::sync::mpsc::channel();
    storage.close(Box::new(move |result| tx.send(result).unwrap()));
    rx.recv().unwrap().unwrap();
}

#[test]
fn h04_no_write_fails_on_a_full_disk_and_appends_resume_later() {
    let mut node = Node::new(1);
    node.options.execution = Execution::Threads;
    node.options.reserve_bytes = 4 * EDITLOG;
    node.files.set_capacity(Some(40 * EDITLOG));
    let (storage, _) = node.open().unwrap();
    let low = fill_up(&node, &storage, 0, FreeSpace::Low);
    let none = fill_up(&node, &storage, low, FreeSpace::None);
    let between = (none - low) * 1000;
    assert!(
        between >= EDITLOG,
        "only {between} bytes were left for control entries"
    );
    assert!(storage.failed().borrow().is_none());
    close(storage);
    // The storage starts, serves reads and votes on a full disk.
    let (storage, _) = node.open().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut free_space_level = storage.space();
        assert!(
            free_space_level
                .wait_for(|r| *r != FreeSpace::Plenty)
                .await
                .is_ok()
        );
        let read = storage.read(0, 1, 1).await.unwrap();
        assert_eq!(read[0].payload, payload(1, 0, 1000));
    });
    let (tx, rx) = std::sync::mpsc::channel();
    let vote = Vote {
        term: 3,
        node: 1,
        committed: false,
    };
    storage.save_vote(vote, Box::new(move |result| tx.send(result).unwrap()));
    rx.recv_timeout(Duration::from_secs(10)).unwrap().unwrap();
    node.files.set_capacity(None);
    runtime.block_on(async {
        let mut free_space_level = storage.space();
        assert!(
            free_space_level
                .wait_for(|r| *r == FreeSpace::Plenty)
                .await
                .is_ok()
        );
    });
    for i in none..none + 100 {
        let (tx, rx) = std::sync::mpsc::channel();
        storage.append(
            vec![record(1, i, payload(1, i, 1000))],
            Box::new(move |result| tx.send(result).unwrap()),
        );
        rx.recv().unwrap().unwrap();
    }
    close(storage);
    node.options.execution = Execution::Immediate;
    let log = read_all(&node.open().unwrap().0).unwrap();
    assert_eq!(log.len() as u64, none + 100);
    assert!(log.iter().all(|r| r.payload == payload(1, r.id.index, 1000)));
}
