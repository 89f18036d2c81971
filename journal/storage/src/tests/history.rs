//! Defines the actions that a test applies to the storage, and the types in which the test's model records their effects.

use super::*;
use redoubt_env::sim_files::Fault;

#[derive(Clone, Debug)]
pub(super) enum Action {
    Append {
        sizes: Vec<usize>,
        new_term: bool,
    },
    /// Truncates the log, and keeps `keep` sixteenths of the uncommitted records.
    Truncate {
        keep: u64,
    },
    Vote,
    /// Assigns the node to another cluster. A real bootstrap happens only once, but the storage does not know that.
    Identity,
    /// Commits `upto` sixteenths of the acknowledged records.
    Commit {
        upto: u64,
    },
    ProcessBatch,
    Idle,
    Read,
    /// Kills the process. Its writes stay in the page cache.
    Kill,
    PowerCut {
        seed: u64,
    },
    /// Cuts the power after `calls` more file system calls that modify the disk. The cut may happen while the storage starts. With `kill`,
    /// only the process dies, and its unsynced writes stay readable.
    PowerOffAfter {
        calls: u64,
        kill: bool,
    },
    /// Makes the `nth` call from now fail. The process then ends, and the power fails too unless `kill` is set.
    Fail {
        nth: u64,
        fault: Fault,
        kill: bool,
    },
    /// Leaves only `free` bytes free on the disk. The limit stays until the storage fails to start for lack of space.
    Full {
        free: u64,
    },
    Close,
    /// Stops the node and flips a bit in one record, which is never the last record. The node's peers still have the lost data.
    Rot {
        record: usize,
        byte: u64,
    },
    Merge,
    RollEarly,
    /// Trims `upto` sixteenths of the committed records. With `at_a_file`, the log then begins at the start of a file.
    Trim {
        upto: u64,
        at_a_file: bool,
    },
    /// Removes the files of trimmed editlogs.
    RemoveTrimmed,
    /// Does one step of preparing the spare file for the next editlog.
    MakeSpare,
}

impl Action {
    pub(super) fn append(sizes: &[usize], new_term: bool) -> Action {
        let sizes = sizes.to_vec();
        Action::Append { sizes, new_term }
    }
}

/// One change of the log.
#[derive(Clone)]
pub(super) enum Step {
    Push(LogRecord),
    Truncate(u64),
}

impl Step {
    pub(super) fn apply(&self, log: &mut Vec<LogRecord>) {
        match self {
            Step::Push(r) => log.push(r.clone()),
            Step::Truncate(first_removed) => log.retain(|r| r.id.index < *first_removed),
        }
    }
}

/// The history of a value that each save replaces: all versions submitted since the last start, and the last acknowledged version.
pub(super) struct VersionHistory<T> {
    pub(super) values: Vec<T>,
    pub(super) acked: usize,
}

impl<T: PartialEq> VersionHistory<T> {
    pub(super) fn new(value: T) -> Self {
        VersionHistory {
            values: vec![value],
            acked: 0,
        }
    }

    pub(super) fn newest(&self) -> usize {
        self.values.len() - 1
    }

    /// Whether `found` is the last acknowledged version or a later one.
    pub(super) fn allows(&self, found: &T) -> bool {
        self.values[self.acked..].contains(found)
    }
}

/// An unfinished operation, and the state that counts as durable once it is acknowledged.
pub(super) struct Pending {
    pub(super) completion: Completion,
    pub(super) steps: usize,
    pub(super) vote: usize,
    pub(super) identity: usize,
    pub(super) trim: usize,
    /// The index after the last committed record, at the time when this operation was submitted. It is 0 if the operation need not write
    /// that index to the disk.
    pub(super) committed_end: u64,
}
