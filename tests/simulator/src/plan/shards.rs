//! Turns some plans into plans for a sharded dataset. This module draws from its own random sequence, so it does not affect the other plans.

use super::{Fault, Focus, KIB, Kind, Place, Setup};
use crate::machine::random::Random;

const SALT: u64 = 0x7368_6172_6473_0000;
/// A lower seed has shards or reads at standbys only with a focus. Tests name such seeds, and a search begins far above them.
pub(crate) const UNFOCUSED_SEED_MIN: u64 = 1_000_000;

/// Gives the plan two or three shards, and spreads its faults over them. Without a focus, one in eight of the plans without operators gets shards.
pub(super) fn adapt(seed: u64, focus: &[Focus], setup: &mut Setup, faults: &mut [Fault]) {
    use Kind::*;
    let mut random = Random(seed ^ SALT);
    let is_drawn = random.one_in(8) && focus.is_empty() && seed >= UNFOCUSED_SEED_MIN;
    if !(setup.is_sharded || (is_drawn && setup.operators == 0)) {
        return;
    }
    let shards = random.pick(&[2, 2, 3]);
    setup.is_sharded = true;
    setup.cells = [vec![0], vec![setup.cells[0].min(2); shards]].concat();
    // Each move copies the values again.
    setup.value_bytes_max = setup.value_bytes_max.min(16 * KIB);
    for fault in faults {
        fault.journal = 1 + random.below(shards);
        // Replace the faults that need a server that other hosts can reach, or a journal that is no shard.
        fault.kind = match fault.kind {
            KillLink | Demote | ForeignServer | OverrunBacklog | StrayWrite | ResetLinks => ResetLinks,
            WrongJournal | CreateAgain | Recover | EditDeclaration | LateCopies => LateCopies,
            _ => continue,
        };
        (fault.place, fault.after_steps) = (Place::ServingCell, 0);
    }
}
