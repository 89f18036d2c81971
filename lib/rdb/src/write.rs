//! Writes small RDB files, and files from the items of other files.
//!
//! | bytes | meaning |
//! |---|---|
//! | `REDIS0009` | the magic and the version. Every server from Redis 5 and Valkey 7.2 on reads version 9, whichever version it writes |
//! | `FE`, a length | the database of the following keys |
//! | `FC`, 8 bytes | the expiry time of the next key, if it has one |
//! | type, key, value | one for each key; a string is `80`, its length (4 bytes, big-endian) and its bytes |
//! | `FF`, 8 bytes | the end, and the CRC-64 of all bytes before the CRC (little-endian). Zero means no checksum |

use crate::error::{Fault, RdbError};
use crate::item::{KeyItem, TYPE_STRING, split_dump};
use crate::opcode;
use crate::summary::VALKEY_SINCE;
use crc_fast::{CrcAlgorithm, checksum};
use redoubt_types::Db;

/// Returns an RDB without keys or functions. It is the base of a journal that begins at offset 0. The RDB has no `repl-stream-db` field, so
/// the stream after it begins with database 0 selected.
pub fn empty_rdb() -> &'static [u8] {
    b"REDIS0009\xff\x9a\xac\x7a\xbc\xfb\x0f\xad\x74"
}

/// Returns an RDB that holds these keys and string values in database 0.
pub fn strings_rdb(entries: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>) -> Vec<u8> {
    let mut rdb = b"REDIS0009\xfe\x00".to_vec();
    for (key, value) in entries {
        rdb.push(TYPE_STRING);
        put_string(key.as_ref(), &mut rdb);
        put_string(value.as_ref(), &mut rdb);
    }
    rdb.push(opcode::EOF);
    rdb.extend(checksum(CrcAlgorithm::Crc64Redis, &rdb).to_le_bytes());
    rdb
}

/// Returns an RDB of `version` that holds one key and has no checksum. `value` is a type byte and a value, as in a `DUMP` without its
/// footer. An `expires_at_ms` of 0 means never.
///
/// # Panics
/// When `value` is empty.
pub fn single_key_rdb(version: u32, db: Db, key: &[u8], expires_at_ms: i64, value: &[u8]) -> Vec<u8> {
    let mut rdb = magic_and_version(version);
    rdb.push(opcode::SELECTDB);
    put_length(db.get(), &mut rdb);
    if expires_at_ms != 0 {
        rdb.push(opcode::EXPIRETIME_MS);
        rdb.extend(expires_at_ms.to_le_bytes());
    }
    rdb.push(value[0]);
    put_string(key, &mut rdb);
    rdb.extend(&value[1..]);
    rdb.extend([opcode::EOF, 0, 0, 0, 0, 0, 0, 0, 0]);
    rdb
}

/// Writes an RDB from the items of other files. Values keep their bytes, so these files MUST have the writer's version. The caller must
/// add no key or library twice.
pub struct RdbWriter {
    pending: Vec<u8>,
    crc: crc_fast::Digest,
    db: Option<Db>,
}

impl RdbWriter {
    /// Begins a file of `version`.
    pub fn new(version: u32) -> Self {
        RdbWriter {
            pending: magic_and_version(version),
            crc: crc_fast::Digest::new(CrcAlgorithm::Crc64Redis),
            db: None,
        }
    }

    /// Continues a file that exists. Pass all of it but its end to [`RdbWriter::follow`], and then add only fields.
    pub fn without_header() -> Self {
        RdbWriter {
            pending: Vec::new(),
            ..RdbWriter::new(0)
        }
    }

    /// Counts `bytes` that the file already has.
    pub fn follow(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
    }

    /// Adds an auxiliary field. A server ignores a field that it does not know.
    pub fn add_field(&mut self, name: &str, value: &[u8]) {
        self.pending.push(opcode::AUX);
        put_string(name.as_bytes(), &mut self.pending);
        put_string(value, &mut self.pending);
    }

    /// Adds a key.
    pub fn add_key(&mut self, item: &KeyItem<'_>) {
        self.add_attributes(item.db, item.expires_at_ms);
        self.pending.extend(item.metadata);
        self.add_value(item.type_byte, item.key, item.value);
    }

    /// Adds a key from a server's reply to `DUMP`, whose type may be unknown.
    ///
    /// # Errors
    /// When something other than the type begins the reply. The key's name belongs behind that part, whose end is unknown.
    pub fn add_dump(
        &mut self,
        db: Db,
        key: &[u8],
        expires_at_ms: Option<i64>,
        dump: &[u8],
    ) -> Result<(), RdbError> {
        match split_dump(dump) {
            Some(([type_byte @ ..opcode::TYPES_END, value @ ..], _)) => {
                self.add_attributes(db, expires_at_ms);
                self.add_value(*type_byte, key, value);
                Ok(())
            }
            Some(([opcode, ..], version)) => Err(Fault::UnknownOpcode(*opcode).at(0, version)),
            _ => Err(Fault::Empty.at(0, 0)),
        }
    }

    fn add_attributes(&mut self, db: Db, expires_at_ms: Option<i64>) {
        let out = &mut self.pending;
        if self.db.replace(db) != Some(db) {
            out.push(opcode::SELECTDB);
            put_length(db.get(), out);
        }
        if let Some(at_ms) = expires_at_ms {
            out.push(opcode::EXPIRETIME_MS);
            out.extend(at_ms.to_le_bytes());
        }
    }

    fn add_value(&mut self, type_byte: u8, key: &[u8], value: &[u8]) {
        self.pending.push(type_byte);
        put_string(key, &mut self.pending);
        self.pending.extend(value);
    }

    /// Adds a function library.
    pub fn add_function(&mut self, code: &[u8]) {
        self.pending.push(opcode::FUNCTION2);
        put_string(code, &mut self.pending);
    }

    /// Returns the file's next bytes.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        self.crc.update(&self.pending);
        std::mem::take(&mut self.pending)
    }

    /// Returns the file's last bytes.
    pub fn finish(mut self) -> Vec<u8> {
        self.pending.push(opcode::EOF);
        let mut bytes = self.take_bytes();
        bytes.extend(self.crc.finalize().to_le_bytes());
        bytes
    }
}

fn magic_and_version(version: u32) -> Vec<u8> {
    match version {
        ..VALKEY_SINCE => format!("REDIS{version:04}").into_bytes(),
        _ => format!("VALKEY{version:03}").into_bytes(),
    }
}

fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    // The length always fits, because a server limits strings to 512 MB.
    put_length(u32::try_from(bytes.len()).unwrap_or(u32::MAX), out);
    out.extend(bytes);
}

/// Writes a length in the 32-bit form.
fn put_length(length: u32, out: &mut Vec<u8>) {
    out.push(0x80);
    out.extend(length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_empty_rdb_ends_with_its_own_crc() {
        let rdb = empty_rdb();
        assert_eq!(rdb.len(), 18);
        assert_eq!(&rdb[..10], b"REDIS0009\xff");
        // A message followed by its CRC has the CRC 0.
        assert_eq!(checksum(CrcAlgorithm::Crc64Redis, rdb), 0);
        assert_ne!(checksum(CrcAlgorithm::Crc64Redis, &rdb[..10]), 0);
    }
}
