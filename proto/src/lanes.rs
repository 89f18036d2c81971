//! Spreads one tail's messages over several connections, its *lanes*. By default Linux keeps less than 4 MiB in flight on one connection,
//! which is too little between regions.
//!
//! The reader opens lane 0 with a random id in the metadata of `Tail`, and then the other lanes with the same id. Both sides derive each
//! message's lane from the earlier messages.

use crate::v1::{TailResponse, tail_response::Event};
use tonic::metadata::{MetadataMap, MetadataValue};

const KEY: &str = "redoubt-lane-bin";
/// The number of a tail's lanes.
pub const COUNT: usize = 8;
/// A lane carries at least this many bytes before the next lane has its turn.
const TURN_BYTES: usize = 64 * 1024;

/// Makes a request one lane of the tail `id`.
pub fn write(metadata: &mut MetadataMap, id: u64, lane: usize) {
    let bytes = [&[lane as u8], &id.to_le_bytes()[..]].concat();
    metadata.insert_bin(KEY, MetadataValue::from_bytes(&bytes));
}

/// Returns the values of [`write`].
pub fn read(metadata: &MetadataMap) -> Option<(u64, usize)> {
    let bytes = metadata.get_bin(KEY)?.to_bytes().ok()?;
    let (lane, id) = bytes
        .split_first()
        .filter(|(lane, _)| usize::from(**lane) < COUNT)?;
    Some((u64::from_le_bytes(id.try_into().ok()?), usize::from(*lane)))
}

/// Chooses the lane of each message. A reader that has caught up stays on one lane, because TCP slows an idle connection down.
#[derive(Debug, Default)]
pub struct Turn {
    lane: usize,
    bytes: usize,
}

impl Turn {
    /// Returns the lane of the next message.
    pub const fn lane(&self) -> usize {
        self.lane
    }

    /// Counts a message.
    pub fn pass(&mut self, message: &TailResponse) {
        self.bytes = match &message.event {
            Some(Event::Entry(tailed)) => self.bytes + tailed.entry.as_ref().map_or(0, |it| it.payload.len()),
            _ => 0,
        };
        if self.bytes >= TURN_BYTES {
            (self.lane, self.bytes) = ((self.lane + 1) % COUNT, 0);
        }
    }
}
