//! Handles a `RESTORE` command in the stream, if the restored value is a hash with expiring fields.
//!
//! The replay must *defer* all expiry times: it moves them far into the future, so that the target server expires nothing by its own clock
//! (see the module `expiry`). But the fields' times are inside the serialized value, which the replay does not edit. So the replay sends
//! the hash field by field, as it does for a hash in a base (an RDB snapshot). To reuse the code for bases, this module wraps the value in
//! an RDB. This module does no I/O.

use crate::client_mode::expiry::HASHES_WITH_TIMES;
use redoubt_rdb::single_key_rdb;
use redoubt_types::Db;

/// The size of a serialized value's footer: the format's version and a checksum.
const FOOTER_BYTES: usize = 10;

/// A hash with expiring fields, parsed from the arguments of a `RESTORE` command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestoredHash<'a> {
    pub(crate) db: Db,
    pub(crate) key: &'a [u8],
    /// When the key expires, in milliseconds since 1970. 0 means never.
    expires_at_ms: i64,
    /// Its type and value, without the footer.
    value: &'a [u8],
    version: u16,
}

impl<'a> RestoredHash<'a> {
    /// Returns the hash that `args` restores in `db`. Returns `None` for any other command or value, and for a relative expiry time.
    pub(crate) fn from_restore_args(args: &[&'a [u8]], db: Db) -> Option<Self> {
        let [name, key, time, dump, options @ ..] = args else {
            return None;
        };
        let is_restore =
            name.eq_ignore_ascii_case(b"RESTORE") || name.eq_ignore_ascii_case(b"RESTORE-ASKING");
        if !is_restore || !HASHES_WITH_TIMES.contains(dump.first()?) {
            return None;
        }
        let expires_at_ms = std::str::from_utf8(time).ok()?.parse().ok()?;
        if expires_at_ms != 0 && !options.iter().any(|o| o.eq_ignore_ascii_case(b"ABSTTL")) {
            return None;
        }
        let (value, footer) = dump.split_at_checked(dump.len().checked_sub(FOOTER_BYTES)?)?;
        Some(RestoredHash {
            db,
            key,
            expires_at_ms,
            value,
            version: u16::from_le_bytes([footer[0], footer[1]]),
        })
    }

    /// Returns an RDB that holds only this hash.
    pub(crate) fn single_key_rdb_file(&self) -> Vec<u8> {
        single_key_rdb(
            self.version.into(),
            self.db,
            self.key,
            self.expires_at_ms,
            self.value,
        )
    }
}
