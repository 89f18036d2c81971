//! Turns an RDB file into journal entries that give any server the file's dataset. This module is pure.

use bytes::{Bytes, BytesMut};
use redoubt_rdb::{Item, RdbError, RdbReader};
use redoubt_resp::stream::encoded;
use redoubt_types::limits::ENTRY_PAYLOAD_BYTES_MAX;
use redoubt_types::{Db, WallTime};

#[derive(Default)]
pub(super) struct Commands {
    reader: RdbReader,
    entries: Entries,
    now: WallTime,
    db: Option<Db>,
    keys: u64,
    expired_keys: u64,
    lacks_module_data: bool,
}

impl Commands {
    /// Keys that have expired at `now` are left out.
    pub(super) fn new(now: WallTime) -> Commands {
        let mut entries = Entries::default();
        entries.push(&[b"FLUSHALL"]);
        entries.push(&[b"FUNCTION", b"FLUSH"]);
        Commands {
            entries,
            now,
            ..Commands::default()
        }
    }

    /// Reads the next bytes of the file, and returns the entries for the items that end in those bytes.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Result<Vec<Bytes>, RdbError> {
        let now_ms = i64::try_from(self.now.ms()).unwrap_or(i64::MAX);
        self.reader.feed_items(bytes, |item| match item {
            Item::ModuleAux => self.lacks_module_data = true,
            Item::Function(code) => self.entries.push(&[b"FUNCTION", b"LOAD", code]),
            Item::Key(key) if key.expires_at_ms.is_some_and(|at| at <= now_ms) => self.expired_keys += 1,
            Item::Key(key) => {
                if self.db.replace(key.db) != Some(key.db) {
                    self.entries.push(&[b"SELECT", key.db.to_string().as_bytes()]);
                }
                let expiry = key.expires_at_ms.unwrap_or(0).to_string();
                self.entries
                    .push(&[b"RESTORE", key.key, expiry.as_bytes(), &key.dump(), b"ABSTTL"]);
                self.keys += 1;
            }
        })?;
        self.entries.close();
        Ok(std::mem::take(&mut self.entries.closed))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.reader.is_finished()
    }

    /// Returns the text for the task's event.
    pub(super) fn outcome(&self) -> String {
        let mut text = format!(
            "{} keys are restored, and {} had expired",
            self.keys, self.expired_keys
        );
        if self.lacks_module_data {
            text += "; a module's data that belongs to no key can't be restored";
        }
        text
    }
}

/// Packs commands into entries. An entry holds whole commands, or a fragment of one large command.
#[derive(Default)]
struct Entries {
    closed: Vec<Bytes>,
    open: BytesMut,
}

impl Entries {
    fn push(&mut self, args: &[&[u8]]) {
        let command = encoded(args);
        if self.open.len() + command.len() > ENTRY_PAYLOAD_BYTES_MAX {
            self.close();
        }
        if command.len() <= ENTRY_PAYLOAD_BYTES_MAX {
            return self.open.extend_from_slice(&command);
        }
        self.closed.extend(
            command
                .chunks(ENTRY_PAYLOAD_BYTES_MAX)
                .map(|fragment| command.slice_ref(fragment)),
        );
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed.push(self.open.split().freeze());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_command_shares_no_entry() {
        let mut entries = Entries::default();
        let [half, large] =
            [ENTRY_PAYLOAD_BYTES_MAX / 2, ENTRY_PAYLOAD_BYTES_MAX].map(|size| vec![b'v'; size]);
        for value in [&b"small"[..], &half, &half, &large, b"small"] {
            entries.push(&[value]);
        }
        entries.close();
        let commands = |entry: &Bytes| entry.iter().filter(|&&byte| byte == b'*').count();
        assert_eq!(
            Vec::from_iter(entries.closed.iter().map(commands)),
            [2, 1, 1, 0, 1]
        );
        assert!(
            entries
                .closed
                .iter()
                .all(|entry| entry.len() <= ENTRY_PAYLOAD_BYTES_MAX)
        );
    }
}
