//! Handles a `RESTORE` command in the stream, if the restored value is a hash with expiring fields.
//!
//! The replay must *defer* all expiry times: it moves them far into the future, so that the target server expires nothing by its own clock
//! (see the module `expiry`). But the fields' times are inside the serialized value, which the replay does not edit. So the replay sends
//! the hash field by field, as it does for a hash in a base (an RDB snapshot). To reuse the code for bases, this module wraps the value in
//! an RDB. This module does no I/O.

use crate::client_mode::expiry::HASHES_WITH_TIMES;
use redoubt_rdb::{single_key_rdb, split_dump};
use redoubt_types::Db;

/// Returns an RDB that holds only the hash that `args` restores in `db`. Returns `None` for any other command or value, and for a relative
/// expiry time.
pub(crate) fn restored_hash_rdb(args: &[&[u8]], db: Db) -> Option<Vec<u8>> {
    let [name, key, time, dump, options @ ..] = args else {
        return None;
    };
    let is_restore = name.eq_ignore_ascii_case(b"RESTORE") || name.eq_ignore_ascii_case(b"RESTORE-ASKING");
    if !is_restore || !HASHES_WITH_TIMES.contains(dump.first()?) {
        return None;
    }
    // 0 means that the key never expires.
    let expires_at_ms: i64 = std::str::from_utf8(time).ok()?.parse().ok()?;
    if expires_at_ms != 0 && !options.iter().any(|o| o.eq_ignore_ascii_case(b"ABSTTL")) {
        return None;
    }
    let (value, version) = split_dump(dump)?;
    Some(single_key_rdb(version, db, key, expires_at_ms, value))
}
