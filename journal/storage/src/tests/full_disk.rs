//! Tests hazard H4 (a full disk) on a simulated disk that behaves as badly as ext4. Other programs repeatedly fill the disk and free the
//! space again, so any file operation may fail for lack of space. The log runs with its worker threads, and must still stay up, serve
//! reads, restart and trim. It must accept records as soon as there is space.

use super::*;
use redoubt_env::files::{Files, Mode};
use redoubt_env::sim_files::{Call, Fault};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const EDITLOG: u64 = 16 * 1024;
/// How long a test waits for the log to notice free space. This is longer than the log's pause between two checks for space.
const SPACE_TIMEOUT: Duration = Duration::from_secs(60);
const OTHER_PROGRAM_FILE: &str = "/others/file";

/// A log, and the records that it must hold.
struct LogUnderTest {
    node: Node,
    storage: Option<Storage>,
    log: Vec<LogRecord>,
    term: u64,
    random: u64,
}

impl LogUnderTest {
    fn new(seed: u64) -> LogUnderTest {
        let mut node = Node::new(seed);
        node.options.execution = Execution::Threads;
        node.options.reserve_bytes = 2 * EDITLOG;
        node.options.merge_every = Duration::from_millis(300);
        node.files.set_capacity(Some(40 * EDITLOG));
        node.files.set_crowded(true);
        let storage = node.start();
        LogUnderTest {
            node,
            storage: Some(storage),
            log: Vec::new(),
            term: 1,
            random: seed,
        }
    }

    fn storage(&self) -> &Storage {
        self.storage.as_ref().unwrap()
    }

    fn below(&mut self, n: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % n
    }

    /// Acts as another program that fills the disk, or removes its file again.
    fn set_disk_full(&self, is_full: bool) {
        self.node.files.lose(Path::new(OTHER_PROGRAM_FILE));
        let free = self.node.files.free_space();
        if is_full && free > 2 * 4096 {
            self.node
                .files
                .put(Path::new(OTHER_PROGRAM_FILE), &vec![1; free as usize - 4096]);
        }
    }

    /// Describes the disk's usage for a failure message.
    fn describe_disk(&self) -> String {
        let files = &self.node.files;
        let describe_file = |path: &PathBuf| {
            let taken = files.open(path, Mode::Read).and_then(|f| f.taken());
            format!("{} {:?}", path.display(), taken.ok())
        };
        let file_sizes: Vec<String> = files.paths().iter().map(describe_file).collect();
        let space = *self.storage().space().borrow();
        format!("{} free, {space:?}: {file_sizes:#?}", files.free_space())
    }

    /// Submits an operation, which must not fail. If the operation has not finished after a second, this function removes the other
    /// program's file to free space.
    fn submit_and_wait(&self, submit: impl FnOnce(&Storage, Done)) {
        let (tx, rx) = mpsc::channel();
        submit(self.storage(), Box::new(move |result| drop(tx.send(result))));
        let result = rx.recv_timeout(Duration::from_secs(1)).or_else(|_| {
            self.set_disk_full(false);
            rx.recv_timeout(SPACE_TIMEOUT)
        });
        let result =
            result.unwrap_or_else(|e| panic!("no answer once there is room: {e}; {}", self.describe_disk()));
        result.unwrap_or_else(|e| panic!("{e}; {}", self.describe_disk()));
        assert!(self.storage().failed().borrow().is_none());
    }

    fn append(&mut self, bytes: usize) {
        let index = self.log.last().map_or(0, |r| r.id.index + 1);
        let record = record(self.term, index, payload(self.term, index, bytes));
        self.log.push(record.clone());
        self.submit_and_wait(|storage, done| storage.append(vec![record], done));
    }

    fn trim(&mut self) {
        let starts = self.storage().starts();
        let Some(start) = starts.get(starts.len() / 2).copied() else {
            return;
        };
        let first = self.log[0].id.index;
        if start <= first {
            return;
        }
        let before = self.log[(start - first) as usize - 1].id;
        self.log.drain(..(start - first) as usize);
        self.submit_and_wait(|storage, done| storage.trim_through(before, vec![7; 3000], done));
    }

    /// Restarts the storage as a new process, after a clean close or a kill. The disk may be full.
    fn restart(&mut self, is_clean: bool) {
        if is_clean {
            self.submit_and_wait(|storage, done| storage.close(done));
        }
        self.storage = None;
        self.node.files.kill();
        self.node.options.execution = Execution::Threads;
        // Opening the storage may create a file, and the directory may have no space for the new name. Retry, as the node does.
        for _ in 0..100 {
            match self.node.open() {
                Ok((storage, _)) => {
                    self.storage = Some(storage);
                    return self.assert_log_matches();
                }
                Err(e) => assert!(e.is_out_of_space(), "{e:?}"),
            }
        }
        panic!("it never starts on a full disk");
    }

    fn assert_log_matches(&self) {
        let runtime = runtime();
        let first = self.log.first().map_or(0, |r| r.id.index);
        let mut read = Vec::new();
        while read.len() < self.log.len() {
            let next = first + read.len() as u64;
            let part = self.storage().read(next, u64::MAX, 30_000);
            read.extend(runtime.block_on(part).unwrap());
        }
        assert!(read == self.log, "{} records from {first} on", read.len());
    }

    fn random_action(&mut self) {
        let space = *self.storage().space().borrow();
        match self.below(16) {
            0..=5 if space == FreeSpace::Plenty => {
                let bytes = [100, 1000, 4000, 20_000][self.below(4) as usize];
                for _ in 0..8 {
                    // Like the journal, admit no data once space is low.
                    if *self.storage().space().borrow() == FreeSpace::Plenty {
                        self.append(bytes);
                    }
                }
            }
            // Append a small control entry, which is allowed even when space is low.
            0..=7 if space != FreeSpace::None => self.append(60),
            8 => self.set_disk_full(true),
            9 => self.set_disk_full(false),
            10 | 11 => self.trim(),
            12 => {
                self.term += 1;
                let vote = vote_for(1, self.term, false);
                self.submit_and_wait(|storage, done| storage.save_vote(vote, done));
            }
            13 => {
                let is_clean = self.below(2) == 0;
                self.restart(is_clean);
            }
            14 => {
                let call = [
                    Call::Create,
                    Call::Rename,
                    Call::Write,
                    Call::Allocate,
                    Call::Remove,
                ][self.below(5) as usize];
                let fault = [Fault::NoSpace, Fault::Quota][self.below(2) as usize];
                let nth = 1 + self.below(3);
                self.node.files.fail_nth(call, nth, fault);
            }
            _ => self.assert_log_matches(),
        }
    }
}

#[test]
fn h04_a_trim_frees_space_for_a_waiting_record() {
    let mut subject = LogUnderTest::new(1);
    // Disable merges, because they free space too.
    subject.node.options.merge_every = Duration::from_secs(3600);
    subject.restart(true);
    while subject.node.files.free_space() > 8 * EDITLOG {
        // The log may use up its preallocated spare files faster than it creates new ones, so append only while there is plenty of space.
        if *subject.storage().space().borrow() == FreeSpace::Plenty {
            subject.append(1000);
        }
    }
    // This record is larger than the free space and the reserve together.
    let index = subject.log.last().unwrap().id.index + 1;
    let large = sized_record(1, index, 14 * EDITLOG as usize);
    let (tx, written) = mpsc::channel();
    subject
        .storage()
        .append(vec![large.clone()], Box::new(move |result| drop(tx.send(result))));
    assert!(matches!(
        written.recv_timeout(Duration::from_secs(2)),
        Err(RecvTimeoutError::Timeout)
    ));
    subject.trim();
    let written = written.recv_timeout(SPACE_TIMEOUT);
    written
        .unwrap_or_else(|_| panic!("{}", subject.describe_disk()))
        .expect("no failure");
    subject.log.push(large);
    subject.assert_log_matches();
    subject.restart(false);
}

#[test]
fn h04_a_log_survives_a_disk_that_other_programs_fill() {
    std::thread::scope(|scope| {
        for seed in 0..8 {
            scope.spawn(move || {
                let mut subject = LogUnderTest::new(seed);
                (0..80).for_each(|_| subject.random_action());
                subject.set_disk_full(false);
                let runtime = runtime();
                let mut space = subject.storage().space();
                // The log itself may fill more than half of the disk. So expect `FreeSpace::Plenty` only if enough space is really free.
                if subject.node.files.free_space() > 8 * EDITLOG {
                    let plenty = space.wait_for(|r| *r == FreeSpace::Plenty);
                    let plenty = async { Env::real().timeout(SPACE_TIMEOUT, plenty).await.is_ok() };
                    assert!(
                        runtime.block_on(plenty),
                        "seed {seed}: no room though the disk has some"
                    );
                }
                subject.append(100);
                subject.assert_log_matches();
            });
        }
    });
}
