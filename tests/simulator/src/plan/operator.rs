//! Adds operators and their faults to some plans. This module draws from its own random sequences, so it does not affect the plans without
//! operators.

use super::{Fault, Kind, Place, Setup, draw_faults};
use crate::machine::random::Random;

/// The number of the journal whose cells the operators manage.
const MANAGED: usize = 1;
const ADDED_FAULTS_MAX: usize = 12;
const SETUP_SALT: u64 = 0x6f70_6572_6174_6f72;
const FAULTS_SALT: u64 = 0x6661_756c_7473_0000;

/// The faults that hit an operator.
const KINDS: [Kind; 12] = [
    Kind::Kill,
    Kind::Kill,
    Kind::Stop,
    Kind::Pause,
    Kind::Pause,
    Kind::PowerCut,
    Kind::ClockJump,
    Kind::Isolate,
    Kind::CutFromNodes,
    Kind::CutLink,
    Kind::Delay,
    Kind::Reset,
];

impl Setup {
    /// Returns the number of journals on each node, including the operators' store.
    pub(crate) fn journals(&self) -> u64 {
        self.cells.len() as u64 + u64::from(self.operators > 0)
    }
}

/// Adds operators, and a named journal for them. Without a focus, one seed in eight gets operators. With a focus, every seed gets operators
/// if the focus includes `EditDeclaration`, and no seed gets operators otherwise. A seed with shards never does.
pub(super) fn add_operators(seed: u64, mut setup: Setup, focus: &[Kind]) -> Setup {
    let mut random = Random(seed ^ SETUP_SALT);
    let is_wanted = (random.one_in(8) && focus.is_empty()) || focus.contains(&Kind::EditDeclaration);
    if is_wanted && !setup.is_sharded {
        setup.operators = random.pick(&[1, 2, 2]);
        setup.cells = vec![1, random.pick(&[1, 2, 2, 3, 3])];
        // An operator takes no cluster id. So the faults that need a cluster id are left out: another cluster at a node's address, a
        // recovery, and a journal that is created again.
        setup.pins_cluster = false;
    }
    setup
}

/// Aims most faults at the managed journal. Without a focus, it also adds edits of the declaration and faults of the operators.
pub(super) fn add_faults(seed: u64, setup: &Setup, focus: &[Kind], faults: &mut Vec<Fault>) {
    if setup.operators == 0 {
        return;
    }
    let mut random = Random(seed ^ FAULTS_SALT);
    for fault in faults.iter_mut().filter(|_| !random.one_in(4)) {
        fault.journal = MANAGED;
    }
    let count = if focus.is_empty() { ADDED_FAULTS_MAX } else { 0 };
    for fault in draw_faults(&mut random, setup, focus).into_iter().take(count) {
        faults.push(Fault {
            number: faults.len(),
            kind: match random.one_in(3) {
                true => Kind::EditDeclaration,
                false => random.pick(&KINDS),
            },
            journal: MANAGED,
            place: Place::Operator(random.pick(&[0, 0, 0, 1])),
            other: random.pick(&[Place::ServingCell, Place::Standby(fault.number), Place::Leader]),
            ..fault
        });
    }
}
