//! Moves an [`RdbReader`] through the stages of a file, and adds each field and key to its summary.

use super::{RdbReader, Stage, magic_of};
use crate::digest::{Digest, FieldHasher};
use crate::error::Fault;
use crate::item::ItemObserver;
use crate::lexer::Input;
use crate::name::KeyName;
use crate::opcode;
use crate::summary::{KeySeen, Kind, Magic, Summary};
use crate::value::{ModuleData, Value, ValueDigests};
use redoubt_types::{Db, Offset, ReplId};

/// The dataset's digest combines the digests of keys, functions and module data. The hash of each such item begins with the tag of its
/// kind.
mod tag {
    pub(super) const KEY: u8 = b'K';
    pub(super) const FUNCTION: u8 = b'F';
    pub(super) const MODULE_AUX: u8 = b'A';
}

/// From this version on a file ends with a checksum.
const CHECKSUM_SINCE: u32 = 5;

impl RdbReader {
    /// Consumes `input` until the file ends, or fails with [`Fault::Incomplete`] when no input is left.
    pub(super) fn advance(
        &mut self,
        input: &mut Input<'_>,
        watch: &mut dyn ItemObserver,
    ) -> Result<(), Fault> {
        let begin = input.rest();
        let before = input.consumed();
        let mut result = Ok(());
        while result.is_ok() && !matches!(self.stage, Stage::Crc | Stage::End) {
            result = self.step(input, watch);
        }
        // The checksum covers all bytes before it.
        self.crc.update(&begin[..input.consumed() - before]);
        result?;
        if let Stage::Crc = self.stage {
            let stored = u64::from_le_bytes(self.lexer.fixed(input)?);
            let computed = self.crc.finalize();
            if stored != 0 && stored != computed {
                return Err(Fault::WrongCrc { stored, computed });
            }
            self.summary.checksummed = stored != 0;
            self.stage = Stage::End;
        }
        Ok(())
    }

    /// Reads one primitive, or the available part of a value.
    fn step(&mut self, input: &mut Input<'_>, watch: &mut dyn ItemObserver) -> Result<(), Fault> {
        match &mut self.stage {
            Stage::Magic => {
                let magic = self.lexer.fixed::<9>(input)?;
                self.check_magic(magic)?;
            }
            Stage::Opcode => {
                let byte = self.lexer.byte(input)?;
                self.stage = self.stage_after_type_byte(byte, watch)?;
            }
            Stage::AuxName => {
                let name = self.lexer.whole_string(input)?;
                self.aux.clear();
                // Keep only 64 bytes, because every known field name fits in them.
                self.aux.extend_from_slice(&name[..name.len().min(64)]);
                self.stage = Stage::AuxValue;
            }
            Stage::AuxValue => {
                let value = self.lexer.whole_string(input)?;
                record_aux_field(&mut self.summary, &self.aux, value)?;
                self.stage = Stage::Opcode;
            }
            Stage::SelectDb => {
                let db = self.lexer.length(input)?;
                let db = u32::try_from(db).map_err(|_| Fault::Broken("a database number is invalid"))?;
                self.db = Db::new(db);
                self.stage = Stage::Opcode;
            }
            Stage::Skip(left) => {
                self.lexer.length(input)?;
                *left -= 1;
                if *left == 0 {
                    self.stage = Stage::Opcode;
                }
            }
            Stage::Freq => {
                self.lexer.byte(input)?;
                self.stage = Stage::Opcode;
            }
            Stage::ExpireMs => {
                self.expires_at_ms = Some(self.lexer.millis(input)?);
                self.stage = Stage::Opcode;
            }
            Stage::ExpireSeconds => {
                let at_s = i32::from_le_bytes(self.lexer.fixed(input)?);
                self.expires_at_ms = Some(i64::from(at_s) * 1000);
                self.stage = Stage::Opcode;
            }
            Stage::Function(hasher) => {
                let before = input.rest();
                let ended = self.lexer.string(input, hasher);
                if matches!(ended, Ok(()) | Err(Fault::Incomplete)) {
                    watch.raw(&before[..before.len() - input.rest().len()])?;
                }
                ended?;
                watch.function()?;
                self.summary.functions += 1;
                self.summary.digest = self.summary.digest.and(hasher.finish());
                self.summary.meaning = self.summary.meaning.and(hasher.finish());
                self.stage = Stage::Opcode;
            }
            Stage::ModuleAux(data) => {
                let found = data.advance(&mut self.lexer, input)?;
                watch.module_aux();
                let mut hasher = FieldHasher::new(tag::MODULE_AUX);
                hasher.digest(found.written);
                let summary = &mut self.summary;
                summary.digest = summary.digest.and(hasher.finish());
                summary.unread.digest = summary.unread.digest.and(hasher.finish());
                self.stage = Stage::Opcode;
            }
            Stage::KeyMetaCount | Stage::KeyMetaClass(_) | Stage::KeyMeta(..) => {
                let before = input.rest();
                let ended = self.key_meta(input);
                let taken = &before[..before.len() - input.rest().len()];
                self.key_meta_bytes += taken.len();
                watch.raw(taken)?;
                ended?;
            }
            Stage::KeyName => {
                let key = self.lexer.whole_string(input)?;
                self.key.clear();
                self.key.extend_from_slice(key);
                let (kind, value) = Value::new(self.type_byte, self.summary.magic, self.summary.version)?;
                self.stage = Stage::Value(kind, value);
            }
            Stage::Value(kind, value) => {
                let kind = *kind;
                let before = input.rest();
                let ended = value.advance(&mut self.lexer, input);
                if matches!(ended, Ok(_) | Err(Fault::Incomplete)) {
                    watch.raw(&before[..before.len() - input.rest().len()])?;
                }
                match ended {
                    Err(Fault::Empty) => {
                        self.take_key_attributes();
                        watch.empty_value();
                    }
                    ended => self.end_key(kind, ended?, watch),
                }
                self.stage = Stage::Opcode;
            }
            Stage::Crc | Stage::End => {}
        }
        Ok(())
    }

    fn check_magic(&mut self, bytes: [u8; 9]) -> Result<(), Fault> {
        let (magic, digits) = match &bytes {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (Magic::Redis, &digits[..]),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (Magic::Valkey, &digits[..]),
            _ => (Magic::Redis, &[][..]),
        };
        let version = digits.iter().try_fold(0, |n, digit| {
            digit.is_ascii_digit().then(|| n * 10 + u32::from(digit - b'0'))
        });
        let Some(version) = version.filter(|_| !digits.is_empty()) else {
            return Err(Fault::NotAnRdb(bytes));
        };
        if version == 0 || magic != magic_of(version) {
            return Err(Fault::UnknownVersion { magic, version });
        }
        self.summary.magic = magic;
        self.summary.version = version;
        self.stage = Stage::Opcode;
        Ok(())
    }

    /// Returns the stage that follows an opcode or a type.
    fn stage_after_type_byte(&mut self, byte: u8, watch: &mut dyn ItemObserver) -> Result<Stage, Fault> {
        let belongs_to_key = matches!(
            byte,
            opcode::IDLE | opcode::FREQ | opcode::EXPIRETIME | opcode::EXPIRETIME_MS | opcode::KEY_META
        );
        if byte >= opcode::LOWEST && !belongs_to_key && self.expires_at_ms.is_some() {
            return Err(Fault::Broken("an expiry time is not followed by a key"));
        }
        if byte >= opcode::LOWEST && self.key_meta.is_some() {
            return Err(Fault::Broken("a module's key metadata is not followed by a key"));
        }
        Ok(match byte {
            opcode::KEY_META if self.summary.magic == Magic::Redis && self.summary.version >= 13 => {
                watch.raw(&[byte])?;
                self.key_meta_bytes = 1;
                self.key_meta = Some(Digest::EMPTY);
                Stage::KeyMetaCount
            }
            opcode::SLOT_INFO => Stage::Skip(3),
            opcode::FUNCTION2 => Stage::Function(FieldHasher::new(tag::FUNCTION)),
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
            opcode if opcode >= opcode::LOWEST => return Err(Fault::UnknownOpcode(opcode)),
            type_byte => {
                // If the type is unknown, fail now, before the key's name is read.
                Value::new(type_byte, self.summary.magic, self.summary.version)?;
                self.type_byte = type_byte;
                Stage::KeyName
            }
        })
    }

    /// Continues to read a key's module metadata.
    fn key_meta(&mut self, input: &mut Input<'_>) -> Result<(), Fault> {
        let left = match &mut self.stage {
            Stage::KeyMetaCount => self.lexer.length(input)?,
            Stage::KeyMetaClass(left) => {
                let data = ModuleData::for_key_metadata(self.lexer.fixed(input)?);
                self.stage = Stage::KeyMeta(*left, data);
                return Ok(());
            }
            Stage::KeyMeta(left, data) => {
                let found = data.advance(&mut self.lexer, input)?;
                // The order of the entries depends on when the modules were loaded, so it must not affect the digest.
                self.key_meta = self.key_meta.map(|all| all.and(found.written));
                *left - 1
            }
            _ => return Err(Fault::Incomplete),
        };
        self.stage = match left {
            0 => Stage::Opcode,
            left => Stage::KeyMetaClass(left),
        };
        Ok(())
    }

    /// Takes the last key's expiry and module metadata, and resets them for the next key.
    fn take_key_attributes(&mut self) -> (Option<i64>, Option<Digest>, usize) {
        let metadata_bytes = std::mem::take(&mut self.key_meta_bytes);
        (self.expires_at_ms.take(), self.key_meta.take(), metadata_bytes)
    }

    fn end_key(&mut self, kind: Kind, found: ValueDigests, watch: &mut dyn ItemObserver) {
        let (expires_at_ms, key_meta, metadata_bytes) = self.take_key_attributes();
        let key_hasher = |value: Option<Digest>| {
            let mut hasher = FieldHasher::new(tag::KEY);
            hasher.number(self.db.get().into());
            hasher.str(&self.key);
            hasher.byte(kind.code());
            hasher.digest(value.unwrap_or(Digest::EMPTY));
            hasher.time(expires_at_ms);
            hasher
        };
        let mut hasher = key_hasher(Some(found.written));
        if let Some(key_meta) = key_meta {
            hasher.digest(key_meta);
        }
        let digest = hasher.finish();
        let as_written = found.meaning == Some(found.written) && key_meta.is_none();
        let meaning = match as_written {
            true => digest,
            false => key_hasher(found.meaning).finish(),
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
        let (magic, version) = (summary.magic, summary.version);
        watch.key(&seen, self.type_byte, magic, version, metadata_bytes);
    }
}

fn record_aux_field(summary: &mut Summary, name: &[u8], value: &[u8]) -> Result<(), Fault> {
    let number = || std::str::from_utf8(value).ok()?.parse::<i64>().ok();
    match name {
        b"redis-ver" | b"valkey-ver" => {
            let server = if name == b"redis-ver" { "redis" } else { "valkey" };
            let version = String::from_utf8_lossy(&value[..value.len().min(64)]);
            summary.server = Some(format!("{server} {version}"));
        }
        b"repl-stream-db" => {
            let db = number().ok_or(Fault::Broken("the field repl-stream-db is not a number"))?;
            // The value -1 means that the master's stream had not selected a database yet.
            summary.stream_db = u32::try_from(db).ok().map(Db::new);
        }
        b"repl-id" => {
            let id = ReplId::parse(value).map_err(|_| Fault::Broken("its repl-id field is invalid"))?;
            summary.repl_id = Some(id);
        }
        b"repl-offset" => {
            let offset = number().and_then(|n| u64::try_from(n).ok());
            let offset = offset.ok_or(Fault::Broken("the field repl-offset is not a valid offset"))?;
            summary.repl_offset = Some(Offset::new(offset));
        }
        b"ctime" => summary.created_s = number(),
        // Skip an unknown field, as Redis and Valkey do.
        _ => {}
    }
    Ok(())
}
