//! Reads an RDB file in batches. Only about a megabyte of keys, or one large value, is in memory at a time.

use super::compare::State;
use super::error::GiveError;
use super::options::is_marker;
use super::router::Request;
use crate::config::RDB_READ_BYTES;
use redoubt_env::Env;
use redoubt_env::files::{File, Mode};
use redoubt_rdb::{Item, RdbReader, Summary};
use redoubt_types::Db;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// A batch ends once it holds this many keys.
const KEYS_AT_ONCE: usize = 500;
/// A batch also ends after this many bytes of the file.
const BYTES_AT_ONCE: u64 = 1024 * 1024;

/// The code of each function library, by the library's name.
pub(super) type Libraries = BTreeMap<Vec<u8>, Vec<u8>>;

/// A key with its value.
pub(super) struct Key {
    pub(super) db: Db,
    pub(super) name: Vec<u8>,
    pub(super) expires_at_ms: Option<i64>,
    pub(super) dump: Vec<u8>,
}

impl Key {
    pub(super) fn state(&self) -> State {
        State::of_dump(&self.dump, self.expires_at_ms)
    }

    /// Adds the `RESTORE` of this key to `request`.
    pub(super) fn restore(&self, request: Request, replace: bool) -> Request {
        let time = self.expires_at_ms.unwrap_or(0).to_string();
        let args: [&[u8]; 6] = [
            b"RESTORE",
            &self.name,
            time.as_bytes(),
            &self.dump,
            b"ABSTTL",
            b"REPLACE",
        ];
        request.and(if replace { &args[..] } else { &args[..5] })
    }

    /// Adds the two commands whose replies [`State::of_replies`] reads.
    pub(super) fn inspect(&self, request: Request) -> Request {
        request
            .and(&[b"DUMP", &self.name])
            .and(&[b"PEXPIRETIME", &self.name])
    }
}

/// An RDB file that is being read.
pub(super) struct RdbFile {
    file: Arc<dyn File>,
    reader: RdbReader,
    at: u64,
    has_ended: bool,
    /// The libraries so far.
    pub(super) libraries: Libraries,
    /// Whether module data that belongs to no key has appeared so far.
    pub(super) has_module_data: bool,
    /// Whether the marker of an unfinished restore has appeared so far.
    pub(super) has_marker: bool,
}

impl RdbFile {
    pub(super) fn open(env: &Env, path: &Path) -> Result<Self, GiveError> {
        Ok(RdbFile {
            file: env.files().open(path, Mode::Read)?,
            reader: RdbReader::new(),
            at: 0,
            has_ended: false,
            libraries: Libraries::new(),
            has_module_data: false,
            has_marker: false,
        })
    }

    /// Returns the next keys that `wants` accepts, which may be none. Returns `None` after the last batch.
    pub(super) fn next_keys(
        &mut self,
        wants: impl Fn(Db, &[u8]) -> bool,
    ) -> Result<Option<Vec<Key>>, GiveError> {
        if self.has_ended {
            return Ok(None);
        }
        let (mut keys, mut buffer, until) = (Vec::new(), vec![0; RDB_READ_BYTES], self.at + BYTES_AT_ONCE);
        while !self.has_ended && self.at < until && keys.len() < KEYS_AT_ONCE {
            let read = self.file.read_at(&mut buffer, self.at)?;
            (self.at, self.has_ended) = (self.at + read as u64, read == 0);
            self.reader.feed_items(&buffer[..read], |item| match item {
                Item::Key(key) if wants(key.db, key.key) => keys.push(Key {
                    db: key.db,
                    name: key.key.to_vec(),
                    expires_at_ms: key.expires_at_ms,
                    dump: key.dump(),
                }),
                Item::Key(key) => self.has_marker |= is_marker(key.db, key.key),
                Item::Function(code) => drop(self.libraries.insert(library_name(code), code.to_vec())),
                Item::ModuleAux => self.has_module_data = true,
            })?;
        }
        Ok(Some(keys))
    }

    /// Reads the rest of the file, and returns the database and name of each key that `wants` accepts.
    pub(super) async fn names(
        mut self,
        wants: impl Fn(Db, &[u8]) -> bool,
    ) -> Result<Vec<(Db, Vec<u8>)>, GiveError> {
        let mut names = Vec::new();
        while let Some(keys) = self.next_keys(&wants)? {
            names.extend(keys.into_iter().map(|key| (key.db, key.name)));
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        Ok(names)
    }

    /// Reads the rest of the file, and checks that the file is complete.
    pub(super) async fn summarize(mut self) -> Result<Summary, GiveError> {
        while self.next_keys(|_, _| false)?.is_some() {
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        Ok(self.reader.finish()?)
    }
}

/// Returns the name in a library's first line, such as `#!lua name=mine`.
pub(super) fn library_name(code: &[u8]) -> Vec<u8> {
    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let unquoted = Vec::from_iter(line.iter().copied().filter(|byte| !b"\"'".contains(byte)));
    let name = unquoted.split(u8::is_ascii_whitespace).find_map(|word| {
        let (label, name) = word.split_at_checked("name=".len())?;
        label.eq_ignore_ascii_case(b"name=").then_some(name)
    });
    name.unwrap_or(line).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_named_in_its_first_line() {
        assert_eq!(library_name(b"#!lua name=lib\r\n-- name=other"), b"lib");
        assert_eq!(library_name(b"#!lua  NAME=\"Lib\" \ncode"), b"Lib");
    }
}
