//! Implements `SCAN`. Each process orders its keys differently, so a cursor means nothing to another process.

use super::{ClientId, Engine};
use crate::wire::{Outcome, Reply, integer, is};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum};

/// A cursor is a key's place in the order. A server ignores the cursor's higher bits.
const PLACE_MASK: u64 = (1 << 32) - 1;

impl Engine {
    pub(super) fn scan(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        let (cursor, prefix, count) = match &args[1..] {
            [cursor, first, pattern, second, count] if is(first, "match") && is(second, "count") => {
                (integer(cursor)?, pattern.strip_suffix(b"*"), integer(count)?)
            }
            _ => (0, None, 0),
        };
        let prefix = prefix.ok_or("ERR the model has only SCAN with MATCH PREFIX* and COUNT")?;
        let (db, salt) = (self.clients[&id].db, self.run_id.to_string());
        let place = |key: &Bytes| {
            let hash = checksum(CrcAlgorithm::Crc64Redis, &[key, salt.as_bytes()].concat());
            hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
        };
        let keys = self.data.keys().into_iter();
        let keys = keys.filter(|(of, key)| *of == db && key.starts_with(prefix));
        let mut rest = Vec::from_iter(keys.map(|(_, key)| (place(&key), key)));
        rest.retain(|(place, _)| *place >= cursor as u64 & PLACE_MASK);
        rest.sort();
        let next = rest.get(count as usize).map_or(0, |(place, _)| *place);
        let found = rest.into_iter().take(count as usize).map(|(_, key)| key);
        Ok(Reply::Array(vec![
            Reply::Bulk(next.to_string().into()),
            Reply::bulks(found),
        ]))
    }
}
