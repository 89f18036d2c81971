//! Adds the faults that test the verdict to the plans without a focus. This module draws from its own random sequence, so it does not affect
//! the other faults.

use super::{Fault, Kind, Place, Program, Setup, draw_faults, is_tolerable};
use crate::machine::random::Random;
use std::time::Duration;

const SALT: u64 = 0x7665_7264_6963_7400;

/// The faults of a server's own state.
const SERVER_KINDS: [Kind; 4] = [
    Kind::FailedSnapshot,
    Kind::FailedAof,
    Kind::FailedAof,
    Kind::OutOfMemory,
];
/// The faults that may keep a standby from taking over, and that no client of the serving cell notices.
const STANDBY_KINDS: [Kind; 9] = [
    Kind::Pause,
    Kind::Pause,
    Kind::Kill,
    Kind::CutFromNodes,
    Kind::CutLink,
    Kind::Delay,
    Kind::WrongJournal,
    Kind::FailedSnapshot,
    Kind::FailedAof,
];

pub(super) fn add_faults(seed: u64, setup: &mut Setup, faults: &mut Vec<Fault>) {
    let mut random = Random(seed ^ SALT);
    (setup.loses_cell, setup.stays_well) = (random.one_in(2), random.one_in(8));
    if random.one_in(3) {
        let mut fault = draw_fault(&mut random, setup, &SERVER_KINDS, faults.len());
        (fault.program, fault.lasts) = (Program::Server, random.millis(2048..=16_383));
        let is_first = faults.iter().all(|other| !other.outlasts_healing);
        fault.outlasts_healing = is_first && is_tolerable(&fault, faults, setup);
        faults.push(fault);
    }
    if setup.loses_cell && random.one_in(2) {
        let fault = draw_fault(&mut random, setup, &STANDBY_KINDS, faults.len());
        faults.push(Fault {
            at: setup.duration,
            after_steps: 0,
            lasts: Duration::from_secs(60),
            place: Place::Standby(fault.number),
            program: random.pick(&[Program::Proxy, Program::Server, Program::Replay, Program::Replay]),
            // A shard's replay can't read another journal.
            kind: if setup.is_sharded && fault.kind == Kind::WrongJournal {
                Kind::Pause
            } else {
                fault.kind
            },
            ..fault
        });
    }
}

/// Draws a fault for a journal that has cells.
fn draw_fault(random: &mut Random, setup: &Setup, kinds: &[Kind], number: usize) -> Fault {
    let fault = draw_faults(random, setup, kinds)[0];
    let journal = fault
        .journal
        .max(usize::from(setup.is_sharded || setup.operators > 0));
    Fault {
        number,
        journal,
        ..fault
    }
}
