//! Defines the fuzz targets for the code that reads a disk (`tests/fuzz/`).
//!
//! Decoders ignore checksums during fuzzing. Otherwise the checksums would reject almost every mutated input. Also, the code that runs
//! after a checksum has matched must still cope with bad data. A target panics or hangs if it finds a fault.

use super::files::log_end::Witness;
use super::files::merged::{Member, MergeTable};
use super::files::summary::Summary;
use super::files::{editlog, log_end, slots, vote_and_identity};
use super::record::format;
use super::record::format::{
    EDITLOG_HEADER_BYTES, EditlogHeader, Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader,
};
use super::record::image::Cursor;
use super::record::types::{Execution, LogId, LogRecord, Options, RecordKind};
use super::{MapMetadata, OpenError, Salvage, Storage};
use futures_util::FutureExt;
use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use std::path::Path;
use std::sync::Arc;
use target::Target;

#[path = "../../../tests/fuzz/target.rs"]
pub mod target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 3] = [
    Target {
        name: "record",
        run: record,
        seeds: record_seeds,
    },
    Target {
        name: "directory",
        run: directory,
        seeds: directory_seeds,
    },
    Target {
        name: "values",
        run: values,
        seeds: value_seeds,
    },
];

/// Runs the target `name`.
///
/// # Panics
/// When no target has that name, or the target finds a fault.
pub fn run(name: &str, bytes: &[u8]) {
    target::run(&TARGETS, name, bytes);
}

const DIR: &str = "/node";
const GENERATION: u64 = 0x1122_3344_5566_7788;
/// The files that a fuzz input holds, in this order.
const FILES: [&str; 7] = [
    "editlog-0000000001",
    "editlog-0000000002",
    "editlog-0000000003",
    "patch-0000000001",
    "end",
    "editlog-0000000001-0000000002",
    "contents-0000000001-0000000002",
];

/// Decodes `bytes` as a record and as an editlog's header.
fn record(bytes: &[u8]) {
    let at = Position::new(1, EDITLOG_HEADER_BYTES);
    if let Some((header, _)) = RecordHeader::decode(bytes, GENERATION, at) {
        let payload = bytes.get(RECORD_HEADER_BYTES as usize..).unwrap_or_default();
        let payload = payload.get(..header.payload_bytes as usize).unwrap_or_default();
        let _ = header.matches_payload(payload, GENERATION, at);
        assert!(header.span() >= u64::from(RECORD_HEADER_BYTES));
        let (encoded_again, _) = header.encode(GENERATION, at);
        let read = RecordHeader::decode(&encoded_again, GENERATION, at).map(|(header, _)| header);
        assert_eq!(read, Some(header), "what is read is not what is written");
    }
    let _ = EditlogHeader::decode(bytes);
    let _ = EditlogHeader::decode_damaged(bytes);
}

/// Decodes `bytes` as each kind of value that is stored in a block or in the metadata.
fn values(bytes: &[u8]) {
    let header = first_header();
    let _ = Summary::decode(bytes, header.editlog, header.generation);
    let _ = Witness::decode(bytes);
    if let Ok(merged) = MergeTable::decode(bytes) {
        let encoded_again = MergeTable::decode(&merged.encode());
        assert_eq!(
            encoded_again.ok(),
            Some(merged),
            "what is read is not what is written"
        );
    }
    let _ = vote_and_identity::decode_vote(bytes);
    let _ = vote_and_identity::decode_identity(bytes);
    let _ = slots::decode(&vote_and_identity::VOTE_MAGIC, bytes);
}

/// Uses `bytes` as the files of a node's directory. Each file is preceded by its 16-bit length.
///
/// For any contents, the storage must either open the directory or refuse it. An opened directory must be readable, and a record that is
/// appended to it must survive reopening.
fn directory(mut bytes: &[u8]) {
    let files = formatted_directory();
    for name in FILES {
        let Some((len, rest)) = bytes.split_first_chunk::<2>() else {
            break;
        };
        let len = usize::from(u16::from_le_bytes(*len)).min(rest.len());
        let (content, rest) = rest.split_at(len);
        if len > 0 {
            files.put(&Path::new(DIR).join(name), content);
        }
        bytes = rest;
    }
    let env = Env::real().with_files(Arc::new(files));
    let metadata = MapMetadata::default();
    if let Ok(salvage) = Salvage::open(&env, Path::new(DIR), &metadata, &mut |_| {}) {
        salvage.gaps().iter().for_each(|gap| drop(gap.describe()));
        let _ = salvage.read(0, u64::MAX, 1 << 16);
    }
    let Ok(storage) = open(&env) else { return };
    let next = storage.last_log_id().map_or(0, |id| id.index.wrapping_add(1));
    let first = storage.first_index().unwrap_or(0);
    let _ = storage.read(first, u64::MAX, 1 << 16).now_or_never();
    let term = storage.last_log_id().map_or(1, |id| id.term);
    if next == 0 && storage.last_log_id().is_some() {
        return;
    }
    let appended = log_record(term, next, b"appended");
    storage.append(
        vec![appended.clone()],
        Box::new(|done| assert!(done.is_ok(), "{done:?}")),
    );
    drop(storage);
    let storage = open(&env).unwrap_or_else(|e| panic!("it opened before: {e}"));
    let read = storage.read(next, next + 1, 1 << 16).now_or_never();
    let read = read.and_then(Result::ok).unwrap_or_default();
    assert!(read == [appended], "what was appended is not there");
}

fn open(env: &Env) -> Result<Storage, OpenError> {
    let options = Options {
        editlog_bytes: 16 * 1024,
        cache_bytes: 512,
        zero_ahead_bytes: 2 * 1024,
        execution: Execution::Immediate,
        ..Options::default()
    };
    let metadata = Arc::new(MapMetadata::default());
    Storage::open(env, Path::new(DIR), "n1", options, metadata).map(|(storage, _)| storage)
}

fn log_record(term: u64, index: u64, payload: &'static [u8]) -> LogRecord {
    LogRecord {
        id: LogId::new(term, 0, index),
        kind: RecordKind::Normal,
        payload: payload.into(),
    }
}

/// Returns a newly formatted directory. Only its random ids vary, and nothing compares them during fuzzing.
fn formatted_directory() -> SimFiles {
    let files = SimFiles::new(1);
    let env = Env::real().with_files(Arc::new(files.clone()));
    drop(open(&env));
    let path = |name: &str| Path::new(DIR).join(name);
    let identity = vote_and_identity::encode_identity(&super::Identity {
        node: NODE,
        name: "n1".to_owned(),
        cluster: None,
    });
    let slot = slots::encode(&vote_and_identity::IDENTITY_MAGIC, 1, &identity);
    files.put(&path(vote_and_identity::IDENTITY), &[slot.clone(), slot].concat());
    let first = editlog::path_of(Path::new(DIR), 1);
    files.put(&first, &encode_editlog(&first_header(), &[]));
    files.lose(&path(log_end::END));
    files
}

const NODE: redoubt_types::NodeId = match redoubt_types::NodeId::new(7) {
    Some(node) => node,
    None => unreachable!(),
};

fn first_header() -> EditlogHeader {
    EditlogHeader {
        editlog: 1,
        generation: GENERATION,
        node: NODE.get(),
        follows: Follows::Nothing,
        previous_end: Position::default(),
        previous_link: 0,
        durable: Position::default(),
        next_index: 0,
        before: None,
    }
}

/// A record's kind, its term, leader and index, and its payload.
type Record<'a> = (Kind, (u64, u64, u64), &'a [u8]);

/// Encodes an editlog with these records, each linked to the previous one.
fn encode_editlog(header: &EditlogHeader, records: &[Record<'_>]) -> Vec<u8> {
    let (mut bytes, crc) = header.encode();
    let mut end = Cursor::start(crc);
    for (kind, (term, leader, index), payload) in records {
        let at = Position::new(header.editlog, end.offset);
        let record = RecordHeader {
            kind: *kind,
            payload_bytes: payload.len() as u32,
            payload_crc: format::checksum(header.generation, at, payload),
            id: LogId::new(*term, *leader, *index),
            durable: Position::new(header.editlog, EDITLOG_HEADER_BYTES),
            committed_end: index.saturating_sub(1),
            link: end.link,
        };
        let (head, crc) = record.encode(header.generation, at);
        bytes.extend_from_slice(&head);
        bytes.extend_from_slice(payload);
        bytes.resize(at.offset as usize + record.span() as usize, 0);
        end = Cursor::new(bytes.len() as u32, crc);
    }
    bytes
}

const LOG: Kind = Kind::Log(RecordKind::Normal);

fn first_editlog() -> Vec<u8> {
    let records: [Record<'_>; 7] = [
        (Kind::Log(RecordKind::Blank), (1, 0, 0), b""),
        (LOG, (1, 0, 1), b"one"),
        (LOG, (1, 0, 2), b"two"),
        (Kind::Truncate, (0, 0, 2), b""),
        (LOG, (2, 0, 2), b"another two"),
        (Kind::Mark, (0, 0, 0), b""),
        (Kind::Seal, (2, GENERATION + 1, 3), b""),
    ];
    encode_editlog(&first_header(), &records)
}

fn record_seeds() -> Vec<Vec<u8>> {
    let first = first_editlog();
    let (header, records) = first.split_at(EDITLOG_HEADER_BYTES as usize);
    vec![header.to_vec(), records.to_vec()]
}

fn value_seeds() -> Vec<Vec<u8>> {
    let witness = Witness {
        durable: Position::new(1, 5000),
        header: first_header(),
    };
    let vote = super::Vote {
        term: 3,
        node: 7,
        committed: true,
    };
    let vote = vote_and_identity::encode_vote(Some(vote));
    vec![
        witness.encode(),
        slots::encode(&vote_and_identity::VOTE_MAGIC, 4, &vote),
        vote,
    ]
}

/// Returns the header of the editlog that follows the sealed editlog in `bytes`.
fn next_header(before: &EditlogHeader, bytes: &[u8], next_index: u64) -> EditlogHeader {
    let at = |offset: usize| Position::new(before.editlog, offset as u32);
    let seal = bytes.len() - RECORD_HEADER_BYTES as usize;
    let sealed = RecordHeader::decode(&bytes[seal..], before.generation, at(seal));
    EditlogHeader {
        editlog: before.editlog + 1,
        generation: before.generation + 1,
        follows: Follows::Seal,
        previous_end: at(bytes.len()),
        previous_link: sealed.map_or(0, |(_, crc)| crc),
        durable: at(seal),
        next_index,
        before: Some(before.header_copy(before.encode().1)),
        ..first_header()
    }
}

/// Returns a merged file of these editlogs, and its table.
fn merged(editlogs: &[(EditlogHeader, &[u8])]) -> Option<(Vec<u8>, Vec<u8>)> {
    let members = editlogs.iter().map(|(header, bytes)| Member {
        header: *header,
        header_crc: header.encode().1,
        bytes: bytes.len() as u32,
    });
    let merged = MergeTable::new(members.collect())?;
    let table = merged.encode();
    let mut file = table.clone();
    for ((_, location), (_, bytes)) in merged.locations(Path::new(DIR)).zip(editlogs) {
        file.resize(location.file_offset(0) as usize, 0);
        file.extend_from_slice(bytes);
    }
    Some((file, table))
}

fn directory_seeds() -> Vec<Vec<u8>> {
    let first = first_editlog();
    let seal = first.len() - RECORD_HEADER_BYTES as usize;
    let second_header = next_header(&first_header(), &first, 3);
    let three: Record<'_> = (LOG, (2, 0, 3), b"three");
    let second = encode_editlog(&second_header, &[three, (Kind::Mark, (0, 0, 0), b"")]);
    let sealed = encode_editlog(
        &second_header,
        &[three, (Kind::Seal, (3, GENERATION + 2, 4), b"")],
    );
    let third_header = next_header(&second_header, &sealed, 4);
    let third = encode_editlog(&third_header, &[(LOG, (2, 0, 4), b"four")]);
    let both = merged(&[(first_header(), &first), (second_header, &sealed)]);
    let (both, table) = both.unwrap_or_default();
    let joined = |files: &[&[u8]]| {
        let mut all = Vec::new();
        for file in files {
            all.extend_from_slice(&(file.len() as u16).to_le_bytes());
            all.extend_from_slice(file);
        }
        all
    };
    let torn = &second[..second.len() - RECORD_HEADER_BYTES as usize - 20];
    let mut rotten = first.clone();
    rotten[EDITLOG_HEADER_BYTES as usize + 80] ^= 1;
    vec![
        joined(&[&first[..seal]]),
        joined(&[&first, &second]),
        joined(&[&first, torn]),
        joined(&[&rotten, &second]),
        joined(&[&[], &[], &third, &[], &[], &both, &table]),
        joined(&[&first, &sealed, &third, &[], &[], &both[..both.len() - 99], &[]]),
    ]
}

#[cfg(test)]
thread_local! {
    /// Whether the test on this thread is fuzzing.
    pub(crate) static IGNORES_CHECKSUMS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_accepts_its_current_seed_corpus() {
        target::take_seeds(&TARGETS);
    }

    #[test]
    fn record_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "record", 50_000);
    }

    #[test]
    fn directory_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "directory", 2_000);
    }

    #[test]
    fn values_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "values", 50_000);
    }
}
