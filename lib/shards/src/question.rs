//! Defines the questions that an administrator asks a shard's master. The journal's leader passes them on, and stores nothing.

use crate::Slots;
use std::time::Duration;

/// A request to a shard's master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Estimate the pauses of a move of these slots.
    Measure(Slots),
    /// List the leftovers.
    ListLeftovers,
    /// Delete the leftovers in these slots, and list the others.
    Discard(Slots),
}

/// The master's findings, after it has done the question's work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The expected pause of a batch without large keys.
    pub pause: Duration,
    /// The slots with the largest keys, slowest first.
    pub slow_slots: Vec<SlowSlot>,
    /// The number of keys in the slots of [`Question::Measure`].
    pub keys: u64,
    /// How many of those keys the master has measured within its time limit.
    pub measured_keys: u64,
    /// The slots with *leftovers*: keys in a slot that the shard neither owns nor moves.
    pub leftover_slots: Slots,
    /// The number of leftovers.
    pub leftover_keys: u64,
}

/// A slot with large keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlowSlot {
    /// The slot.
    pub slot: u16,
    /// The memory of its large keys.
    pub bytes: u64,
    /// The expected pause, if clients write these keys during the move.
    pub pause: Duration,
}
