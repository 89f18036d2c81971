//! Presents the content of an RDB in a form that a client can write to another server.
//!
//! Each value keeps the bytes that it has in the file, and is wrapped in the `DUMP` format. Nothing is re-encoded, so a server accepts the
//! value if it supports the file's RDB version. A hash with expiring fields can also be read field by field, for callers that change the
//! expiry times.

use crate::error::{Fault, RdbError};
use crate::lexer::{Input, KEPT_BYTES_MAX, Lexer, check_held_bytes};
use crate::summary::{KeySeen, Magic};
use crate::value::{HASH_CUT_OFF, each_field};
use crc_fast::{CrcAlgorithm, checksum};
use redoubt_types::Db;

/// The type byte of a string.
pub(crate) const TYPE_STRING: u8 = 0;

/// One item of an RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// The code of a function library.
    Function(&'a [u8]),
    /// A key.
    Key(KeyItem<'a>),
    /// A module's data that belongs to no key. No command can write it to a server.
    ModuleAux,
}

/// A key with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyItem<'a> {
    /// Its database.
    pub db: Db,
    /// Its name.
    pub key: &'a [u8],
    /// Its expiry time in milliseconds since 1970.
    pub expires_at_ms: Option<i64>,
    pub(crate) type_byte: u8,
    magic: Magic,
    version: u32,
    /// The key's module metadata, preceded by its opcode.
    pub(crate) metadata: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl KeyItem<'_> {
    /// Returns the value as `DUMP` returns it and `RESTORE` accepts it.
    pub fn dump(&self) -> Vec<u8> {
        dump(self.metadata, self.type_byte, self.value, self.version)
    }

    /// Returns the decoded value, if the value is a string without module metadata.
    pub fn string(&self) -> Option<Vec<u8>> {
        if self.type_byte != TYPE_STRING || !self.metadata.is_empty() {
            return None;
        }
        let (mut lexer, mut input) = (Lexer::default(), Input::new(self.value));
        Some(lexer.whole_string(&mut input).ok()?.to_vec())
    }

    /// Whether it is a hash whose fields may expire.
    pub fn fields_may_expire(&self) -> bool {
        // Redis and Valkey use the same numbers for these types.
        matches!(self.type_byte, 22..=25)
    }

    /// Calls `each` with the name, value and expiry (milliseconds since 1970) of each field of a hash whose fields may expire.
    ///
    /// # Errors
    /// When the value is not such a hash.
    pub fn each_field(&self, mut each: impl FnMut(&[u8], &[u8], Option<i64>)) -> Result<(), RdbError> {
        let read = each_field(self.type_byte, self.magic, self.value, &mut each);
        read.map_err(|fault| fault.or_cut_off(HASH_CUT_OFF).at(0, self.version))
    }
}

/// Builds the `DUMP` format: the key's module metadata, the type, the value, the format's version, and a checksum of all these.
fn dump(metadata: &[u8], type_byte: u8, value: &[u8], version: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(metadata.len() + value.len() + 11);
    out.extend_from_slice(metadata);
    out.push(type_byte);
    out.extend_from_slice(value);
    // No version needs more than two bytes.
    out.extend_from_slice(&version.to_le_bytes()[..2]);
    let crc = checksum(CrcAlgorithm::Crc64Redis, &out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Returns a dump that has the RDB version `version` but no value. A caller sends it with `RESTORE` to test whether a server supports that
/// version. A server that supports the version answers with an error about the data. Any other server answers with an error about the
/// version. In both cases, no key is created.
pub fn empty_dump(version: u32) -> Vec<u8> {
    // This number is an opcode, so it is never a valid type.
    dump(b"", 0xff, b"", version)
}

/// Splits a reply to `DUMP` or `FUNCTION DUMP` into its content and the RDB version in its footer. It does not check the footer's checksum.
pub fn split_dump(dump: &[u8]) -> Option<(&[u8], u32)> {
    let (content, &[low, high, ..]) = dump.split_last_chunk::<10>()?;
    Some((content, u16::from_le_bytes([low, high]).into()))
}

/// Receives the items of the file as the reader reads them. By default, it ignores everything except keys.
pub(crate) trait ItemObserver {
    /// Receives raw bytes of a value or a function library.
    fn raw(&mut self, _bytes: &[u8]) -> Result<(), Fault> {
        Ok(())
    }
    /// Reports that the raw bytes so far were a complete function library.
    fn function(&mut self) -> Result<(), Fault> {
        Ok(())
    }
    /// Reports that the raw bytes so far were this key's complete value. The first `metadata_bytes` of them are its module metadata.
    fn key(&mut self, seen: &KeySeen<'_>, type_byte: u8, magic: Magic, version: u32, metadata_bytes: usize);
    /// Reports that the raw bytes so far were an empty value, which is skipped.
    fn empty_value(&mut self) {}
    /// Reports that the reader has read a module's global data, which belongs to no key.
    fn module_aux(&mut self) {}
}

/// Reports keys and buffers nothing.
pub(crate) struct KeyReporter<F>(pub(crate) F);

impl<F: FnMut(&KeySeen<'_>)> ItemObserver for KeyReporter<F> {
    fn key(&mut self, seen: &KeySeen<'_>, _: u8, _: Magic, _: u32, _: usize) {
        (self.0)(seen);
    }
}

/// Reports every item, and buffers one value at a time.
pub(crate) struct ItemReporter<F> {
    pub(crate) held: Vec<u8>,
    pub(crate) each: F,
}

impl<F> ItemReporter<F> {
    fn clear(&mut self) {
        self.held.clear();
        self.held.shrink_to(KEPT_BYTES_MAX);
    }
}

impl<F: FnMut(Item<'_>)> ItemObserver for ItemReporter<F> {
    fn raw(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        check_held_bytes((self.held.len() + bytes.len()) as u64)?;
        self.held.extend_from_slice(bytes);
        Ok(())
    }

    fn function(&mut self) -> Result<(), Fault> {
        let (mut lexer, mut input) = (Lexer::default(), Input::new(&self.held));
        let code = lexer.whole_string(&mut input);
        let code = code.map_err(|fault| fault.or_cut_off("a function library is cut off"))?;
        (self.each)(Item::Function(code));
        self.clear();
        Ok(())
    }

    fn key(&mut self, seen: &KeySeen<'_>, type_byte: u8, magic: Magic, version: u32, metadata_bytes: usize) {
        let (metadata, value) = self.held.split_at(metadata_bytes);
        (self.each)(Item::Key(KeyItem {
            db: seen.db,
            key: seen.key,
            expires_at_ms: seen.expires_at_ms,
            type_byte,
            magic,
            version,
            metadata,
            value,
        }));
        self.clear();
    }

    fn empty_value(&mut self) {
        self.clear();
    }

    fn module_aux(&mut self) {
        (self.each)(Item::ModuleAux);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_equals_the_dump_of_a_real_server() {
        // DUMP of SET k hello on Redis 7.0.
        assert_eq!(dump(b"", 0, b"\x05hello", 10), b"\x00\x05hello\n\x00cr\xdfve4 \n");
    }
}
