//! Reads the whole file: magic, opcodes, keys, end marker and checksum.
//!
//! It decides whether an RDB is valid. The result is the same however the input is split, and an error is permanent. It knows no value's
//! encoding.

use crate::digest::{Digest, Sip};
use crate::error::{Fault, RdbError};
use crate::item::{Item, Items, Keys, Watch};
use crate::lexer::{Input, Lexer};
use crate::name::KeyName;
use crate::summary::{KeySeen, Kind, Magic, Summary, Unread};
use crate::value::{Found, ModuleData, Value};
use crc_fast::CrcAlgorithm;
use redoubt_types::{Db, Offset, ReplId};
use std::collections::BTreeMap;

/// The first hashed byte of each kind of item in the sum of digests.
mod tag {
    pub(super) const KEY: u8 = b'K';
    pub(super) const FUNCTION: u8 = b'F';
    pub(super) const MODULE_AUX: u8 = b'A';
}

/// `RDB_OPCODE_*` of `rdb.h`.
mod opcode {
    /// Module metadata of the next key (Redis 8.6).
    pub(super) const KEY_META: u8 = 243;
    pub(super) const SLOT_INFO: u8 = 244;
    pub(super) const FUNCTION2: u8 = 245;
    pub(super) const MODULE_AUX: u8 = 247;
    pub(super) const IDLE: u8 = 248;
    pub(super) const FREQ: u8 = 249;
    pub(super) const AUX: u8 = 250;
    pub(super) const RESIZEDB: u8 = 251;
    pub(super) const EXPIRETIME_MS: u8 = 252;
    pub(super) const EXPIRETIME: u8 = 253;
    pub(super) const SELECTDB: u8 = 254;
    pub(super) const EOF: u8 = 255;
    /// Bytes from this value on are opcodes, and lower ones are types. Redis uses 243 and above, and Valkey 9 also uses 242.
    pub(super) const LEAST: u8 = 242;
}

/// From this version on a file ends with a checksum.
const CHECKSUM_SINCE: u32 = 5;

/// Returns the newest supported version of the format.
pub fn newest(magic: Magic) -> u32 {
    match magic {
        Magic::Redis => 14,
        Magic::Valkey => VALKEY_SINCE,
    }
}

/// Valkey's own versions begin here. Lower versions belong to Redis.
const VALKEY_SINCE: u32 = 80;

/// Checks that a server's RDB version is supported, given its reply `dump` to `FUNCTION DUMP`. The version precedes the last eight bytes,
/// even if the server has no functions.
///
/// # Errors
/// [`RdbError::UnknownVersion`], or when the reply is not a dump.
pub fn reads_files_of(dump: &[u8]) -> Result<(), RdbError> {
    let version = dump.len().checked_sub(10).and_then(|at| dump[at..].first_chunk());
    let Some(version) = version.copied().map(u16::from_le_bytes).map(u32::from) else {
        return Err(RdbError::NotAnRdb {
            found: dump.escape_ascii().to_string(),
        });
    };
    let magic = match version {
        ..VALKEY_SINCE => Magic::Redis,
        _ => Magic::Valkey,
    };
    match known(magic, version) {
        true => Ok(()),
        false => Err(RdbError::UnknownVersion { magic, version }),
    }
}

/// Whether a version is supported: from the oldest that servers load, to the newest that the tested servers write.
fn known(magic: Magic, version: u32) -> bool {
    let oldest = match magic {
        Magic::Redis => 1,
        Magic::Valkey => VALKEY_SINCE,
    };
    (oldest..=newest(magic)).contains(&version)
}

enum Stage {
    Magic,
    Opcode,
    AuxName,
    AuxValue,
    SelectDb,
    /// Skipping this many irrelevant numbers.
    Skip(u8),
    Freq,
    ExpireMs,
    ExpireSeconds,
    Function(Sip),
    ModuleAux(ModuleData),
    /// Reading the number of the key's module metadata entries.
    KeyMetaCount,
    /// Reading an entry's class, with this many entries left.
    KeyMetaClass(u64),
    KeyMeta(u64, ModuleData),
    KeyName,
    Value(Kind, Value),
    Crc,
    End,
}

/// Reads an RDB that is pushed in pieces. Its memory is bounded by one element.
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
            summary: Summary {
                magic: Magic::Redis,
                version: 0,
                server: None,
                stream_db: None,
                repl_id: None,
                repl_offset: None,
                created_s: None,
                keys: 0,
                expires: 0,
                keys_by_db: BTreeMap::new(),
                functions: 0,
                digest: Digest::EMPTY,
                meaning: Digest::EMPTY,
                unread: Unread::default(),
                checksummed: false,
                bytes: 0,
            },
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
    /// When the file is broken, has an unknown version, or ends before `bytes` does. [`is_finished`](Self::is_finished) reports whether the
    /// file has ended.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), RdbError> {
        self.feed_with(bytes, |_| {})
    }

    /// Consumes all of `bytes`, and calls `seen` for each key. A caller can then compare two files without storing either, for example by
    /// sums in buckets.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed).
    pub fn feed_with(&mut self, bytes: &[u8], seen: impl FnMut(&KeySeen<'_>)) -> Result<(), RdbError> {
        let taken = self.take(bytes, &mut Keys(seen))?;
        self.nothing_behind(taken, bytes)
    }

    /// Consumes all of `bytes`, and calls `each` for every item, in a form that can be written to another server. This buffers each value
    /// whole, so use it for the entire file. The items are valid only if the file turns out to be complete.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed).
    pub fn feed_items(&mut self, bytes: &[u8], each: impl FnMut(Item<'_>)) -> Result<(), RdbError> {
        let mut items = Items {
            held: std::mem::take(&mut self.held),
            each,
        };
        let taken = self.take(bytes, &mut items);
        self.held = items.held;
        self.nothing_behind(taken?, bytes)
    }

    fn nothing_behind(&mut self, taken: usize, bytes: &[u8]) -> Result<(), RdbError> {
        if taken < bytes.len() {
            let error = RdbError::BytesBehind {
                at: self.summary.bytes,
            };
            self.failed = Some(error.clone());
            return Err(error);
        }
        Ok(())
    }

    /// Consumes `bytes` up to the end of the file, and returns how many it consumed. Use it when other data follows the file on a
    /// connection.
    ///
    /// # Errors
    /// In the same cases as [`feed`](Self::feed), except for bytes after the end.
    pub fn feed_until_end(&mut self, bytes: &[u8]) -> Result<usize, RdbError> {
        self.feed_until_end_with(bytes, |_| {})
    }

    /// Consumes `bytes` up to the end of the file, and calls `seen` for each key.
    ///
    /// # Errors
    /// In the same cases as [`feed_until_end`](Self::feed_until_end).
    pub fn feed_until_end_with(
        &mut self,
        bytes: &[u8],
        seen: impl FnMut(&KeySeen<'_>),
    ) -> Result<usize, RdbError> {
        self.take(bytes, &mut Keys(seen))
    }

    fn take(&mut self, bytes: &[u8], watch: &mut dyn Watch) -> Result<usize, RdbError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let mut input = Input::new(bytes);
        let ended = self.advance(&mut input, watch);
        self.summary.bytes += input.taken() as u64;
        let ended = ended.map_err(|stop| match stop {
            Stop::Fault(fault) => self.error(fault),
            Stop::Error(error) => error,
        });
        self.failed = ended.clone().err();
        ended.map(|()| input.taken())
    }

    /// Adds the position to a fault, and the key if a value was being read.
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
        match (self.failed, self.stage) {
            (Some(error), _) => Err(error),
            (None, Stage::End) => Ok(self.summary),
            (None, _) => Err(RdbError::Truncated {
                bytes: self.summary.bytes,
            }),
        }
    }

    /// Consumes input until it or the file ends.
    fn advance(&mut self, input: &mut Input<'_>, watch: &mut dyn Watch) -> Result<(), Stop> {
        let begin = input.rest();
        let before = input.taken();
        let mut result = Ok(true);
        while matches!(result, Ok(true)) && !matches!(self.stage, Stage::Crc | Stage::End) {
            result = self.step(input, watch);
        }
        // The checksum covers all bytes before it.
        self.crc.update(&begin[..input.taken() - before]);
        result?;
        if let Stage::Crc = self.stage
            && let Some(stored) = self.lexer.fixed(input).map(u64::from_le_bytes)
        {
            let computed = self.crc.finalize();
            if stored != 0 && stored != computed {
                return Err(Stop::Error(RdbError::WrongCrc { stored, computed }));
            }
            self.summary.checksummed = stored != 0;
            self.stage = Stage::End;
        }
        Ok(())
    }

    /// Reads one primitive, or the available part of a value. Returns `false` if it needs more input.
    fn step(&mut self, input: &mut Input<'_>, watch: &mut dyn Watch) -> Result<bool, Stop> {
        match &mut self.stage {
            Stage::Magic => {
                let Some(magic) = self.lexer.fixed::<9>(input) else {
                    return Ok(false);
                };
                self.take_magic(magic)?;
            }
            Stage::Opcode => {
                let Some(byte) = self.lexer.byte(input) else {
                    return Ok(false);
                };
                self.stage = self.begin(byte, watch)?;
            }
            Stage::AuxName => {
                let Some(name) = self.lexer.whole(input)? else {
                    return Ok(false);
                };
                self.aux.clear();
                // No known name is longer.
                self.aux.extend_from_slice(&name[..name.len().min(64)]);
                self.stage = Stage::AuxValue;
            }
            Stage::AuxValue => {
                let Some(value) = self.lexer.whole(input)? else {
                    return Ok(false);
                };
                take_aux(&mut self.summary, &self.aux, value)?;
                self.stage = Stage::Opcode;
            }
            Stage::SelectDb => {
                let Some(db) = self.lexer.length(input)? else {
                    return Ok(false);
                };
                let db = u32::try_from(db).map_err(|_| Fault::Broken("a database has no number"))?;
                self.db = Db::new(db);
                self.stage = Stage::Opcode;
            }
            Stage::Skip(left) => {
                if self.lexer.length(input)?.is_none() {
                    return Ok(false);
                }
                *left -= 1;
                if *left == 0 {
                    self.stage = Stage::Opcode;
                }
            }
            Stage::Freq => {
                if self.lexer.byte(input).is_none() {
                    return Ok(false);
                }
                self.stage = Stage::Opcode;
            }
            Stage::ExpireMs => {
                let Some(at_ms) = self.lexer.millis(input) else {
                    return Ok(false);
                };
                self.expires_at_ms = Some(at_ms);
                self.stage = Stage::Opcode;
            }
            Stage::ExpireSeconds => {
                let Some(at_s) = self.lexer.fixed(input).map(i32::from_le_bytes) else {
                    return Ok(false);
                };
                self.expires_at_ms = Some(i64::from(at_s) * 1000);
                self.stage = Stage::Opcode;
            }
            Stage::Function(sip) => {
                let before = input.rest();
                let ended = self.lexer.string(input, sip)?;
                watch.raw(&before[..before.len() - input.rest().len()])?;
                if !ended {
                    return Ok(false);
                }
                watch.function()?;
                self.summary.functions += 1;
                self.summary.digest = self.summary.digest.and(sip.finish());
                self.summary.meaning = self.summary.meaning.and(sip.finish());
                self.stage = Stage::Opcode;
            }
            Stage::ModuleAux(data) => {
                let Some(found) = data.advance(&mut self.lexer, input)? else {
                    return Ok(false);
                };
                watch.module_aux();
                let mut sip = Sip::new(tag::MODULE_AUX);
                sip.digest(found.written);
                let summary = &mut self.summary;
                summary.digest = summary.digest.and(sip.finish());
                summary.unread.digest = summary.unread.digest.and(sip.finish());
                self.stage = Stage::Opcode;
            }
            Stage::KeyMetaCount | Stage::KeyMetaClass(_) | Stage::KeyMeta(..) => {
                let before = input.rest();
                let ended = self.key_meta(input);
                let taken = &before[..before.len() - input.rest().len()];
                self.key_meta_bytes += taken.len();
                watch.raw(taken)?;
                return Ok(ended?);
            }
            Stage::KeyName => {
                let Some(key) = self.lexer.whole(input)? else {
                    return Ok(false);
                };
                self.key.clear();
                self.key.extend_from_slice(key);
                let (kind, value) = Value::new(self.type_byte, self.summary.magic, self.summary.version)?;
                self.stage = Stage::Value(kind, value);
            }
            Stage::Value(kind, value) => {
                let kind = *kind;
                let before = input.rest();
                let ended = match value.advance(&mut self.lexer, input) {
                    Err(Fault::Empty) => {
                        self.begin_key();
                        watch.nothing();
                        self.stage = Stage::Opcode;
                        return Ok(true);
                    }
                    ended => ended?,
                };
                watch.raw(&before[..before.len() - input.rest().len()])?;
                let Some(found) = ended else {
                    return Ok(false);
                };
                self.end_key(kind, found, watch);
                self.stage = Stage::Opcode;
            }
            Stage::Crc | Stage::End => return Ok(false),
        }
        Ok(true)
    }

    fn take_magic(&mut self, bytes: [u8; 9]) -> Result<(), Stop> {
        let (magic, digits) = match &bytes {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (Magic::Redis, &digits[..]),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (Magic::Valkey, &digits[..]),
            _ => (Magic::Redis, &[][..]),
        };
        let version = digits.iter().try_fold(0, |n, digit| {
            digit.is_ascii_digit().then(|| n * 10 + u32::from(digit - b'0'))
        });
        let Some(version) = version.filter(|_| !digits.is_empty()) else {
            let found = bytes.escape_ascii().to_string();
            return Err(Stop::Error(RdbError::NotAnRdb { found }));
        };
        if !known(magic, version) {
            return Err(Stop::Error(RdbError::UnknownVersion { magic, version }));
        }
        self.summary.magic = magic;
        self.summary.version = version;
        self.stage = Stage::Opcode;
        Ok(())
    }

    /// Returns the stage that follows an opcode or a type.
    fn begin(&mut self, byte: u8, watch: &mut dyn Watch) -> Result<Stage, Fault> {
        let of_key = matches!(
            byte,
            opcode::IDLE | opcode::FREQ | opcode::EXPIRETIME | opcode::EXPIRETIME_MS | opcode::KEY_META
        );
        if byte >= opcode::LEAST && !of_key && self.expires_at_ms.is_some() {
            return Err(Fault::Broken("an expiry belongs to no key"));
        }
        if byte >= opcode::LEAST && self.key_meta.is_some() {
            return Err(Fault::Broken("what modules keep of a key belongs to none"));
        }
        Ok(match byte {
            opcode::KEY_META if self.summary.magic == Magic::Redis && self.summary.version >= 13 => {
                watch.raw(&[byte])?;
                self.key_meta_bytes = 1;
                self.key_meta = Some(Digest::EMPTY);
                Stage::KeyMetaCount
            }
            opcode::SLOT_INFO => Stage::Skip(3),
            opcode::FUNCTION2 => Stage::Function(Sip::new(tag::FUNCTION)),
            opcode::MODULE_AUX => Stage::ModuleAux(ModuleData::new()),
            opcode::IDLE => Stage::Skip(1),
            opcode::FREQ => Stage::Freq,
            opcode::AUX => Stage::AuxName,
            opcode::RESIZEDB => Stage::Skip(2),
            opcode::EXPIRETIME_MS => Stage::ExpireMs,
            opcode::EXPIRETIME => Stage::ExpireSeconds,
            opcode::SELECTDB => Stage::SelectDb,
            opcode::EOF if self.summary.version < CHECKSUM_SINCE => Stage::End,
            opcode::EOF => Stage::Crc,
            opcode if opcode >= opcode::LEAST => return Err(Fault::UnknownOpcode(opcode)),
            type_byte => {
                // Refuse an unknown type before its key's name is read.
                Value::new(type_byte, self.summary.magic, self.summary.version)?;
                self.type_byte = type_byte;
                Stage::KeyName
            }
        })
    }

    /// Continues to read a key's module metadata. Returns `false` if it needs more input.
    fn key_meta(&mut self, input: &mut Input<'_>) -> Result<bool, Fault> {
        let left = match &mut self.stage {
            Stage::KeyMetaCount => self.lexer.length(input)?,
            Stage::KeyMetaClass(left) => {
                let left = *left;
                let Some(class) = self.lexer.fixed(input) else {
                    return Ok(false);
                };
                self.stage = Stage::KeyMeta(left, ModuleData::of_key(class));
                return Ok(true);
            }
            Stage::KeyMeta(left, data) => data.advance(&mut self.lexer, input)?.map(|found| {
                // The order depends on when the modules were loaded, so it must not affect the digest.
                self.key_meta = self.key_meta.map(|all| all.and(found.written));
                *left - 1
            }),
            _ => None,
        };
        let Some(left) = left else {
            return Ok(false);
        };
        self.stage = match left {
            0 => Stage::Opcode,
            left => Stage::KeyMetaClass(left),
        };
        Ok(true)
    }

    /// Takes the last key's expiry and module metadata, and resets them for the next key.
    fn begin_key(&mut self) -> (Option<i64>, Option<Digest>, usize) {
        let metadata_bytes = std::mem::take(&mut self.key_meta_bytes);
        (self.expires_at_ms.take(), self.key_meta.take(), metadata_bytes)
    }

    fn end_key(&mut self, kind: Kind, found: Found, watch: &mut dyn Watch) {
        let (expires_at_ms, key_meta, metadata_bytes) = self.begin_key();
        let of = |value: Option<Digest>| {
            let mut sip = Sip::new(tag::KEY);
            sip.number(self.db.get().into());
            sip.str(&self.key);
            sip.byte(kind.code());
            sip.digest(value.unwrap_or(Digest::EMPTY));
            sip.time(expires_at_ms);
            sip
        };
        let mut sip = of(Some(found.written));
        if let Some(key_meta) = key_meta {
            sip.digest(key_meta);
        }
        let digest = sip.finish();
        let as_written = found.meaning == Some(found.written) && key_meta.is_none();
        let meaning = if as_written {
            digest
        } else {
            of(found.meaning).finish()
        };
        let is_read = found.meaning.is_some() && key_meta.is_none();
        let summary = &mut self.summary;
        summary.keys += 1;
        summary.expires += u64::from(expires_at_ms.is_some());
        *summary.keys_by_db.entry(self.db).or_default() += 1;
        summary.digest = summary.digest.and(digest);
        summary.meaning = summary.meaning.and(meaning);
        if !is_read {
            summary.unread.keys += 1;
            summary.unread.digest = summary.unread.digest.and(digest);
            let first = || KeyName::new(self.db, &self.key);
            summary.unread.first.get_or_insert_with(first);
        }
        let seen = KeySeen {
            db: self.db,
            key: &self.key,
            kind,
            expires_at_ms,
            digest,
            meaning,
            is_read,
        };
        watch.key(
            &seen,
            self.type_byte,
            summary.magic,
            summary.version,
            metadata_bytes,
        );
    }
}

/// The reason that reading failed.
enum Stop {
    Fault(Fault),
    Error(RdbError),
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Stop {
        Stop::Fault(fault)
    }
}

fn take_aux(summary: &mut Summary, name: &[u8], value: &[u8]) -> Result<(), Fault> {
    let number = || std::str::from_utf8(value).ok()?.parse::<i64>().ok();
    match name {
        b"redis-ver" | b"valkey-ver" => {
            let server = if name == b"redis-ver" { "redis" } else { "valkey" };
            let version = String::from_utf8_lossy(&value[..value.len().min(64)]);
            summary.server = Some(format!("{server} {version}"));
        }
        b"repl-stream-db" => {
            let db = number().ok_or(Fault::Broken("repl-stream-db is no number"))?;
            // -1: the master's stream had selected none yet.
            summary.stream_db = u32::try_from(db).ok().map(Db::new);
        }
        b"repl-id" => {
            let id = ReplId::parse(value).map_err(|_| Fault::Broken("repl-id is no replid"))?;
            summary.repl_id = Some(id);
        }
        b"repl-offset" => {
            let offset = number().and_then(|n| u64::try_from(n).ok());
            summary.repl_offset = Some(Offset::new(
                offset.ok_or(Fault::Broken("repl-offset is no offset"))?,
            ));
        }
        b"ctime" => summary.created_s = number(),
        // Servers also skip unknown fields.
        _ => {}
    }
    Ok(())
}
