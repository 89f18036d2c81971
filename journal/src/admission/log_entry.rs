//! Decodes every kind of application entry that the log can hold.

use super::command::{VERSION, kind};
use super::{AppendEntry, Command, DecodeError, RegionEntry, SettingsChange, ShardChange};
use bytes::Bytes;

/// An application entry of the log. A new kind of entry belongs here, because the exported [`Command`] can't gain a variant.
#[derive(Debug)]
pub(crate) enum LogEntry {
    /// Changes the stream, its writer, its base or the catalog.
    Command(Command),
    /// Replaces or edits the users and parameters.
    Settings(SettingsChange),
    /// Changes the slot record.
    Shard(ShardChange),
    /// Holds an append of the source, which a mirror has copied at this revision of its region record.
    Mirrored(u64, AppendEntry),
    /// Changes the journal's part in its pair of regions.
    Region(Box<RegionEntry>),
}

const MIRRORED_HEAD: [u8; 2] = [kind::MIRRORED, VERSION];

impl LogEntry {
    /// Reads an entry. The payload of an append is a slice of `bytes`, not a copy.
    ///
    /// # Errors
    /// When `bytes` is not exactly one entry of a kind and version that this release knows.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let entry = match bytes.first().copied() {
            Some(kind::SETTINGS | kind::SETTINGS_EDIT) => {
                SettingsChange::decode(bytes).map(LogEntry::Settings)
            }
            Some(kind::SHARD) => ShardChange::decode(bytes).map(LogEntry::Shard),
            Some(kind::MIRRORED) => LogEntry::decode_mirrored(bytes),
            Some(kind::REGION) => RegionEntry::decode(bytes).map(|entry| LogEntry::Region(entry.into())),
            _ => None,
        };
        entry.map_or_else(|| Command::decode(bytes).map(LogEntry::Command), Ok)
    }

    /// Works like [`Command::decode`], but also reads a mirrored entry as an append. Use it to find the bytes of the stream.
    pub(crate) fn decode_as_command(bytes: &Bytes) -> Result<Command, DecodeError> {
        match LogEntry::decode_mirrored(bytes) {
            Some(LogEntry::Mirrored(_, append)) => Ok(Command::Append(append)),
            _ => Command::decode(bytes),
        }
    }

    /// Wraps `append`, which is a [`Command::Append`].
    pub(crate) fn encode_mirrored(revision: u64, append: &Command) -> Bytes {
        [&MIRRORED_HEAD[..], &revision.to_le_bytes(), &append.encode()]
            .concat()
            .into()
    }

    fn decode_mirrored(bytes: &Bytes) -> Option<Self> {
        let (revision, append) = bytes.strip_prefix(&MIRRORED_HEAD)?.split_first_chunk()?;
        match Command::decode(&bytes.slice_ref(append)) {
            Ok(Command::Append(append)) => Some(LogEntry::Mirrored(u64::from_le_bytes(*revision), append)),
            _ => None,
        }
    }
}
