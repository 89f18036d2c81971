//! Decodes RDB files that hold only strings. This module is pure.
//!
//! The store's journal can be compacted by a replay like any other journal, and a Redis server then writes the RDB file. So the decoder
//! reads all of Redis's string encodings, and not only plain strings.

use crate::Entries;
use redoubt_rdb::{Item, RdbReader};
use redoubt_types::Db;

/// Decodes an RDB file. Returns `None` unless the file is complete, and all its keys are UTF-8 strings in database 0 without an expiry.
pub(crate) fn decode(file: &[u8]) -> Option<Entries> {
    let (mut reader, mut entries) = (RdbReader::new(), Vec::new());
    reader.feed_items(file, |item| entries.push(entry(item))).ok()?;
    reader.finish().ok()?;
    entries.into_iter().collect()
}

fn entry(item: Item<'_>) -> Option<(String, String)> {
    let item = match item {
        Item::Key(item) if item.db == Db::default() && item.expires_at_ms.is_none() => item,
        _ => return None,
    };
    Some((
        String::from_utf8(item.key.to_vec()).ok()?,
        String::from_utf8(item.string()?).ok()?,
    ))
}
