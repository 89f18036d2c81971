//! Handles a `RESTORE` in the stream whose value is a hash with expiring fields.
//!
//! The fields' expiry times are inside the serialized value, and must be deferred like all others (`expiry`). So the hash is sent field by
//! field, like a hash in a base. To reuse the code for bases, this module wraps the value in an RDB. It is pure.

use super::expiry::HASHES_WITH_TIMES;
use redoubt_types::Db;

/// The size of a serialized value's footer: the format's version and a checksum.
const FOOTER_BYTES: usize = 10;
/// The first of the format versions that only Valkey writes.
const VALKEY_FROM: u16 = 80;

/// A hash with expiring fields, as the arguments of a `RESTORE` give it.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestoredHash<'a> {
    pub(super) db: Db,
    pub(super) key: &'a [u8],
    /// When the key expires, in milliseconds since 1970. 0 means never.
    expires_at_ms: i64,
    /// Its type and value, without the footer.
    value: &'a [u8],
    version: u16,
}

impl<'a> RestoredHash<'a> {
    /// Returns the hash that `args` restores in `db`. Returns `None` for any other command or value, and for a relative expiry time.
    pub(super) fn of(args: &[&'a [u8]], db: Db) -> Option<Self> {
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
    pub(super) fn rdb(&self) -> Vec<u8> {
        let magic = if self.version < VALKEY_FROM {
            format!("REDIS{:04}", self.version)
        } else {
            format!("VALKEY{:03}", self.version)
        };
        let mut rdb = magic.into_bytes();
        rdb.push(0xfe);
        put_len(self.db.get(), &mut rdb);
        if self.expires_at_ms != 0 {
            rdb.push(0xfc);
            rdb.extend(self.expires_at_ms.to_le_bytes());
        }
        let (kind, value) = self.value.split_at(1);
        rdb.extend(kind);
        // The length always fits, because arguments in the stream are limited to 512 MB.
        put_len(u32::try_from(self.key.len()).unwrap_or(u32::MAX), &mut rdb);
        rdb.extend(self.key);
        rdb.extend(value);
        // The end marker, and a zero checksum, which means none.
        rdb.extend([0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
        rdb
    }
}

/// Writes a length in the 32-bit form, which fits any value.
fn put_len(len: u32, out: &mut Vec<u8>) {
    out.push(0x80);
    out.extend(len.to_be_bytes());
}
