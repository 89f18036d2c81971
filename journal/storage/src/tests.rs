//! Tests the storage's guarantees on the simulated disk, with one file for each guarantee.

mod basics;
mod damage;
mod early_roll;
mod faults;
mod full_disk;
mod golden;
mod history;
mod idle;
mod merge;
mod merge_and_damage;
mod model;
#[cfg(feature = "planted-bugs")]
mod planted;
mod repair;
mod scrub;
mod space;
mod torn_or_corrupt;
mod trim;
mod vote;
mod world;

use super::files::{editlog, index, layout, log_end, merged, patch, slots, summary, vote_and_identity};
use super::record::{format, image};
use super::recovery::recover;
use super::*;
use bytes::Bytes;
use futures_util::FutureExt;
use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::runtime::{Builder, Runtime};

pub(super) const DIR: &str = "/node";

/// A node's disk, metadata and options.
pub(super) struct Node {
    pub(super) files: SimFiles,
    pub(super) metadata: Arc<MapMetadata>,
    pub(super) options: Options,
}

impl Node {
    pub(super) fn new(seed: u64) -> Self {
        Node::with_files(SimFiles::new(seed))
    }

    pub(super) fn with_files(files: SimFiles) -> Self {
        // Use small sizes, so that a few records fill an editlog, overflow the cache, and pass the end of the zeros that the storage writes
        // in advance.
        let options = Options {
            editlog_bytes: 16 * 1024,
            cache_bytes: 1024,
            zero_ahead_bytes: 6 * 1024,
            merge_bytes: 64 * 1024,
            merge_at_files: 3,
            execution: Execution::Immediate,
            ..Options::default()
        };
        Node {
            files,
            metadata: Arc::default(),
            options,
        }
    }

    pub(super) fn open(&self) -> Result<(Storage, Recovered), OpenError> {
        Storage::open(
            &self.env(),
            Path::new(DIR),
            "n1",
            self.options,
            self.metadata.clone(),
        )
    }

    /// Opens the storage, which must succeed.
    #[track_caller]
    pub(super) fn start(&self) -> Storage {
        self.open().unwrap().0
    }

    pub(super) fn env(&self) -> Env {
        Env::real().with_files(Arc::new(self.files.clone()))
    }

    /// Returns a node that has the same disk as this one, but uses `metadata`.
    pub(super) fn with_metadata(&self, metadata: Arc<MapMetadata>) -> Node {
        Node {
            files: self.files.clone(),
            metadata,
            options: self.options,
        }
    }

    /// Removes every key from the shared metadata, so that a storage that is already open also loses the keys.
    pub(super) fn clear_metadata(&self) {
        for (key, _) in self.metadata.all() {
            self.metadata.remove(&key).unwrap();
        }
    }

    /// Flips a bit in an editlog. The editlog must not be part of a merged file.
    pub(super) fn flip_bit(&self, editlog: u32, byte: u32, bit: u8) {
        self.files.flip_bit(&self.editlog(editlog), byte.into(), bit);
    }

    pub(super) fn editlog(&self, number: u32) -> PathBuf {
        editlog::path_of(Path::new(DIR), number)
    }

    /// Returns the files whose names begin with `prefix`.
    pub(super) fn paths(&self, prefix: &str) -> Vec<PathBuf> {
        let named = |p: &PathBuf| {
            p.file_name()
                .is_some_and(|n| n.to_string_lossy().starts_with(prefix))
        };
        self.files.paths().into_iter().filter(named).collect()
    }

    /// Returns the highest editlog number in any file name, or 0.
    pub(super) fn last_editlog(&self) -> u32 {
        let last = |path: &PathBuf| {
            let name = path.file_name()?.to_str()?;
            editlog::number_of(name).or_else(|| Some(editlog::range_of(name)?.1))
        };
        self.files.paths().iter().filter_map(last).max().unwrap_or(0)
    }

    /// Returns an editlog's location, which is either a part of a merged file or a separate file.
    pub(super) fn location(&self, number: u32) -> layout::EditlogLocation {
        let dir = Path::new(DIR);
        let paths = self.files.paths().into_iter();
        let tables = paths.filter(|p| merged::range_of_path(p).is_some());
        let tables = tables.filter_map(|p| merged::MergeTable::decode(&self.bytes(&p)).ok());
        let holds = |m: &merged::MergeTable| (m.range().0..=m.range().1).contains(&number);
        let merged = tables.filter(holds).max_by_key(|m| m.range().1 - m.range().0);
        let merged_location = merged.and_then(|m| {
            let mut locations = m.locations(dir);
            locations.find_map(|(member, at)| (member.header.editlog == number).then_some(at))
        });
        merged_location.unwrap_or_else(|| layout::EditlogLocation::in_own_file(dir, number))
    }

    /// Returns an editlog's bytes, or `None` if no file holds it.
    pub(super) fn editlog_bytes(&self, number: u32) -> Option<Vec<u8>> {
        let location = self.location(number);
        let mut bytes = self.files.contents(&location.path)?;
        if let Some(part) = location.part {
            bytes.drain(..(part.from as usize).min(bytes.len()));
            bytes.truncate(part.bytes as usize);
        }
        Some(bytes)
    }

    pub(super) fn bytes(&self, path: &Path) -> Vec<u8> {
        self.files.contents(path).unwrap()
    }
}

/// The result of an operation, or `None` until it completes.
#[derive(Clone, Default)]
pub(super) struct Completion(Arc<Mutex<Option<io::Result<()>>>>);

impl Completion {
    pub(super) fn callback(&self) -> Done {
        let slot = self.0.clone();
        Box::new(move |result| *slot.lock().unwrap() = Some(result))
    }

    pub(super) fn is_ok(&self) -> bool {
        matches!(*self.0.lock().unwrap(), Some(Ok(())))
    }

    pub(super) fn is_err(&self) -> bool {
        matches!(*self.0.lock().unwrap(), Some(Err(_)))
    }
}

pub(super) fn record(term: u64, index: u64, payload: impl Into<Bytes>) -> LogRecord {
    LogRecord {
        id: LogId::new(term, 7, index),
        kind: RecordKind::Normal,
        payload: payload.into(),
    }
}

pub(super) fn sized_record(term: u64, index: u64, bytes: usize) -> LogRecord {
    record(term, index, payload(term, index, bytes))
}

/// Returns a payload that differs for each term and index.
pub(super) fn payload(term: u64, index: u64, bytes: usize) -> Bytes {
    let seed = (term * 31 + index * 7 + 1) as u8;
    (0..bytes).map(|i| seed.wrapping_add(i as u8)).collect()
}

/// Appends `records` and asserts that they are durable.
pub(super) fn append(storage: &Storage, records: Vec<LogRecord>) {
    let completion = Completion::default();
    storage.append(records, completion.callback());
    assert!(completion.is_ok());
}

/// Appends the records with the indexes `from..end`. Each record is a separate batch.
pub(super) fn fill(storage: &Storage, term: u64, from: u64, end: u64, bytes: usize) {
    for i in from..end {
        append(storage, vec![sized_record(term, i, bytes)]);
    }
}

/// Reads the whole log in small steps.
pub(super) fn read_all(storage: &Storage) -> Result<Vec<LogRecord>, ReadError> {
    let mut all: Vec<LogRecord> = Vec::new();
    let mut next = storage.first_index().unwrap_or(0);
    loop {
        let read = ready(storage.read(next, u64::MAX, 3000))?;
        let Some(last) = read.last() else { return Ok(all) };
        next = last.id.index + 1;
        all.extend(read);
    }
}

/// Returns the result of a future that must be ready at once. Reads are ready at once if the storage has no workers.
pub(super) fn ready<F: Future>(f: F) -> F::Output {
    f.now_or_never().expect("in-line storage answers at once")
}

/// Returns whether a merge was done.
pub(super) fn merge_once(storage: &Storage) -> bool {
    matches!(storage.merge(&mut |_| true), Merging::Done { .. })
}

/// Merges until nothing is left to merge. Returns the number of merges.
pub(super) fn merge_all(storage: &Storage) -> usize {
    (0..).take_while(|_| merge_once(storage)).count()
}

/// Returns a callback that ignores the result.
pub(super) fn ignore_result() -> Done {
    Box::new(drop)
}

/// Submits an operation to a storage with workers, and waits for the result.
pub(super) fn wait_for(submit: impl FnOnce(Done)) -> io::Result<()> {
    let (sender, results) = std::sync::mpsc::channel();
    submit(Box::new(move |result| sender.send(result).unwrap()));
    results.recv().unwrap()
}

pub(super) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

pub(super) const fn vote_for(node: u64, term: u64, committed: bool) -> Vote {
    Vote {
        term,
        node,
        committed,
    }
}
