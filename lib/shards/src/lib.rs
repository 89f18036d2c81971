//! Decides which shard of a dataset owns each hash slot.
//!
//! Each shard is a journal with a [`SlotRecord`]. That record alone says which slots the shard may serve. A [`SlotMap`] merges the records
//! of one dataset. The whole crate is pure.

mod change;
mod map;
mod question;
mod record;
mod slots;
pub mod wire;

pub use change::Change;
pub use map::{Outcome, Shard, SlotMap, shard_name, split_shard_name};
pub use question::{Answer, Question, SlowSlot};
pub use record::{CellAddress, DropCause, Dropped, Incoming, Master, Outgoing, SlotRecord, Transfer};
pub use redis_protocol::redis_keyslot as slot_of;
pub use slots::{SLOT_COUNT, Slots};

#[cfg(test)]
mod tests;
