//! Tests the storage's guarantees on the simulated disk, with one file for each guarantee.

mod basics;
mod damage;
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
use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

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
        // Use small sizes, so that a few records are enough to fill an editlog, to overflow the cache and to go beyond the zeros written
        // ahead.
        let options = Options {
            segment_bytes: 16 * 1024,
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
        let env = Env::real().with_files(Arc::new(self.files.clone()));
        Storage::open(&env, Path::new(DIR), "n1", self.options, self.metadata.clone())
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

    /// Returns an editlog's location, in a merged file or in its own.
    pub(super) fn location(&self, number: u32) -> layout::EditlogLocation {
        let dir = Path::new(DIR);
        let paths = self.files.paths().into_iter();
        let tables = paths.filter(|p| merged::range_of_path(p).is_some());
        let tables = tables.filter_map(|p| merged::MergeTable::decode(&self.bytes(&p)).ok());
        let holds = |m: &merged::MergeTable| (m.range().0..=m.range().1).contains(&number);
        let merged = tables.filter(holds).max_by_key(|m| m.range().1 - m.range().0);
        let merged_location = merged.and_then(|m| {
            let found = m
                .locations(dir)
                .find(|(member, _)| member.header.editlog == number);
            found.map(|(_, location)| location)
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

    /// Merges until nothing is left to merge. Returns the number of merges.
    pub(super) fn merge_all(&self, storage: &Storage) -> usize {
        let merged = std::iter::repeat_with(|| storage.merge(&mut |_| true));
        merged.take_while(|m| matches!(m, Merging::Done { .. })).count()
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
        id: LogId {
            term,
            leader: 7,
            index,
        },
        kind: RecordKind::Normal,
        payload: payload.into(),
    }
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

/// Appends records `from` up to `end`, one batch each.
pub(super) fn fill(storage: &Storage, term: u64, from: u64, end: u64, bytes: usize) {
    for i in from..end {
        append(storage, vec![record(term, i, payload(term, i, bytes))]);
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
    match Box::pin(f).as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(out) => out,
        Poll::Pending => panic!("in-line storage answers at once"),
    }
}
