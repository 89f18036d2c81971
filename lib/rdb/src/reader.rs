//! Reads a whole RDB file: magic, opcodes, keys, end marker and checksum.
//!
//! This module decides whether the file is valid. The result does not depend on how the input is split, and an error is permanent. The
//! decoding of values is left to the module `value`.

mod parse;

use crate::digest::{Digest, FieldHasher};
use crate::error::{Fault, RdbError};
use crate::item::{Item, ItemObserver, ItemReporter, KeyReporter, split_dump};
use crate::lexer::{Input, Lexer};
use crate::name::KeyName;
use crate::summary::{KeySeen, Kind, Magic, Summary, VALKEY_SINCE};
use crate::value::{ModuleData, Value};
use crate::write::single_key_rdb;
use crc_fast::CrcAlgorithm;
use redoubt_types::Db;

/// Returns the product that writes `version`.
fn magic_of(version: u32) -> Magic {
    match version {
        ..VALKEY_SINCE => Magic::Redis,
        _ => Magic::Valkey,
    }
}

/// Describes the value in a reply to `DUMP`, as a key without a name or an expiry time. Returns `None` if the value can't be parsed.
pub fn key_of_dump(dump: &[u8]) -> Option<KeySeen<'static>> {
    let (value, version) = split_dump(dump).filter(|(value, _)| !value.is_empty())?;
    let (mut reader, mut found) = (RdbReader::new(), None);
    let rdb = single_key_rdb(version, Db::default(), b"", 0, value);
    let read = reader.feed_with(&rdb, |key| found = Some(KeySeen { key: b"", ..*key }));
    found.filter(|_| read.is_ok() && reader.is_finished())
}

enum Stage {
    Magic,
    Opcode,
    AuxName,
    AuxValue,
    SelectDb,
    /// Skipping numbers that do not affect the result. The field says how many are left.
    Skip(u8),
    Freq,
    ExpireMs,
    ExpireSeconds,
    Function(FieldHasher),
    ModuleAux(ModuleData),
    /// Reading how many entries of module metadata the key has.
    KeyMetaCount,
    /// Reading the class of a module metadata entry. The field says how many entries are left.
    KeyMetaClass(u64),
    KeyMeta(u64, ModuleData),
    KeyName,
    Value(Kind, Value),
    Crc,
    End,
}

/// Reads an RDB file that the caller supplies in chunks. The reader buffers at most one element of the file at a time.
///
/// After an error, every further call returns that error.
pub struct RdbReader {
    stage: Stage,
    lexer: Lexer,
    summary: Summary,
    crc: crc_fast::Digest,
    db: Db,
    /// The type of the current key.
    type_byte: u8,
    key: Vec<u8>,
    expires_at_ms: Option<i64>,
    /// The digest of the key's module metadata, and its length in the file.
    key_meta: Option<Digest>,
    key_meta_bytes: usize,
    aux: Vec<u8>,
    /// The raw bytes of the current value so far, if the caller wants items.
    held: Vec<u8>,
    failed: Option<RdbError>,
}

impl Default for RdbReader {
    fn default() -> Self {
        Self::new()
    }
}

impl RdbReader {
    /// Creates a reader at the start of a file.
    pub fn new() -> Self {
        RdbReader {
            stage: Stage::Magic,
            lexer: Lexer::default(),
            summary: Summary::default(),
            crc: crc_fast::Digest::new(CrcAlgorithm::Crc64Redis),
            db: Db::new(0),
            type_byte: 0,
            key: Vec::new(),
            expires_at_ms: None,
            key_meta: None,
            key_meta_bytes: 0,
            aux: Vec::new(),
            held: Vec::new(),
            failed: None,
        }
    }

    /// Consumes all of `bytes`.
    ///
    /// # Errors
    /// When the file is broken or has an unknown type, or when `bytes` continues past the end of the file.
    /// [`is_finished`](Self::is_finished) reports whether the file has ended.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), RdbError> {
        self.feed_with(bytes, |_| {})
    }

    /// Consumes all of `bytes`, and calls `seen` for each key. A caller can then compare two files without storing either, for example by
    /// adding up the keys' digests in buckets.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed).
    pub fn feed_with(&mut self, bytes: &[u8], seen: impl FnMut(&KeySeen<'_>)) -> Result<(), RdbError> {
        let taken = self.consume(bytes, &mut KeyReporter(seen))?;
        self.check_no_trailing_bytes(taken, bytes)
    }

    /// Consumes all of `bytes`, and calls `each` for every item, in a form that can be written to another server. A value is buffered
    /// across calls, so feed the entire file through this method. The items are valid only if the file turns out to be complete.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed).
    pub fn feed_items(&mut self, bytes: &[u8], each: impl FnMut(Item<'_>)) -> Result<(), RdbError> {
        let held = std::mem::take(&mut self.held);
        let mut items = ItemReporter { held, each };
        let taken = self.consume(bytes, &mut items);
        self.held = items.held;
        self.check_no_trailing_bytes(taken?, bytes)
    }

    fn check_no_trailing_bytes(&mut self, taken: usize, bytes: &[u8]) -> Result<(), RdbError> {
        if taken < bytes.len() {
            let at = self.summary.bytes;
            return Err(self.failed.insert(RdbError::BytesBehind { at }).clone());
        }
        Ok(())
    }

    /// Consumes `bytes` up to the end of the file, and returns how many it consumed. Calls `seen` for each key.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed), except for bytes after the end.
    pub(crate) fn feed_until_end(
        &mut self,
        bytes: &[u8],
        seen: impl FnMut(&KeySeen<'_>),
    ) -> Result<usize, RdbError> {
        self.consume(bytes, &mut KeyReporter(seen))
    }

    fn consume(&mut self, bytes: &[u8], observer: &mut dyn ItemObserver) -> Result<usize, RdbError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let mut input = Input::new(bytes);
        let ended = self.advance(&mut input, observer);
        self.summary.bytes += input.consumed() as u64;
        let error = match ended {
            Ok(()) | Err(Fault::Incomplete) => return Ok(input.consumed()),
            Err(fault) => self.error(fault),
        };
        Err(self.failed.insert(error).clone())
    }

    /// Turns a fault into an error that states the position in the file. If a value was being read, the error also names the value's key.
    fn error(&self, fault: Fault) -> RdbError {
        let error = fault.at(self.summary.bytes, self.summary.version);
        match self.stage {
            Stage::Value(..) => RdbError::InKey {
                key: Box::new(KeyName::new(self.db, &self.key)),
                why: Box::new(error),
            },
            _ => error,
        }
    }

    /// Whether the file's last byte was consumed.
    pub fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::End) && self.failed.is_none()
    }

    /// Returns the summary of the complete file.
    ///
    /// # Errors
    /// When the file has not ended, or [`feed`](Self::feed) has failed.
    pub fn finish(self) -> Result<Summary, RdbError> {
        self.why_unfinished().map_or(Ok(self.summary), Err)
    }

    /// Returns the error, if the consumed bytes are not a whole file.
    pub(crate) fn why_unfinished(&self) -> Option<RdbError> {
        let bytes = self.summary.bytes;
        let cut_off = (!self.is_finished()).then_some(RdbError::Truncated { bytes });
        self.failed.clone().or(cut_off)
    }

    /// Describes the part of the file that was parsed.
    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }
}
