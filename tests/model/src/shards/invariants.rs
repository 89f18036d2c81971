//! Says what must hold in every state of a sharded world.

use super::records::Records;
use super::state::World;

pub(super) fn find_violation(world: &World, records: &mut Records) -> Option<&'static str> {
    if world.serving().count() > 1 {
        return Some("two shards serve the slot");
    }
    // A read is answered once all earlier effects are committed.
    for master in world.serving().filter(|master| master.uncommitted.is_empty()) {
        match (master.value, world.acknowledged) {
            (None, Some(_)) if !world.may_be_flushed => return Some("an acknowledged write is lost"),
            (Some(_), None) => return Some("a deleted key returns"),
            (Some(read), Some(written)) if read != written => return Some("a read is stale"),
            _ => {}
        }
    }
    for (shard, journal) in world.journals.iter().enumerate() {
        if journal
            .value
            .is_some_and(|write| world.committed_writes & (1 << write) == 0)
        {
            return Some("the target shows a write that the source has not committed");
        }
        if journal.record.owns {
            let others = world.records_of_others(shard, records);
            if others
                .iter()
                .any(|other| !records.conclude(journal.record, *other).may_serve)
            {
                return Some("a map denies the slot to a shard whose record has it");
            }
        }
    }
    None
}

/// Whether the slot is served, all moves have ended, and only the owner has the key. Every state must have a path to such a state.
pub(super) fn is_settled(world: &World) -> bool {
    let mut journals = world.journals.iter();
    world.serving().count() == 1
        && journals
            .all(|journal| !journal.record.is_moving && (journal.record.owns || journal.value.is_none()))
}
