//! Reads from a journal's description whether a restore may write to that journal. This module is pure.

use super::RestoreState;
use redoubt_client::Description;
use redoubt_types::{Lineage, Offset};

/// The writer's name during a restore. No cell can have this name, because it contains a space.
pub(crate) const RESTORE_WRITER: &str = "operator's restore";

/// Returns whether a restore may write to the journal, and whether a restore has written only a part.
pub(crate) fn restore_state(journal: &Description) -> RestoreState {
    let (writer, position) = (&journal.writer, &journal.position);
    let session_start = writer.session.as_ref().map(|session| session.at);
    if has_had_a_master(&journal.lineage) || journal.base.is_some() {
        RestoreState::Forbidden
    } else if position.pending_end == Offset::ZERO {
        RestoreState::Allowed
    } else if writer.holder_name != RESTORE_WRITER {
        RestoreState::Forbidden
    } else if session_start == Some(position.tail) {
        RestoreState::Allowed
    } else {
        RestoreState::Unfinished
    }
}

/// Every promotion adds a replid before the master's first write.
pub(crate) fn has_had_a_master(lineage: &Lineage) -> bool {
    lineage.steps().len() > 1
}
