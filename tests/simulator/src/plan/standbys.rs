//! Lets some plans read at standbys, and adds the faults that test those reads. This module draws from its own random sequence, so it does
//! not affect the other plans.

use super::shards::UNFOCUSED_SEED_MIN;
use super::{Fault, Focus, Kind, Setup, draw_faults};
use crate::machine::random::Random;

const SALT: u64 = 0x7374_616e_6462_7900;
const ADDED_FAULTS_MAX: usize = 4;

/// The configuration of the standbys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Standbys {
    /// Whether clients read at the standbys. Without shards, the cells then have a stale-reads port that serves current reads.
    pub(crate) have_clients: bool,
    /// Whether a shard's standby passes every command on to the master.
    pub(crate) forward: bool,
    /// Whether the replays read from the leader.
    pub(crate) follow_leader: bool,
    /// Whether each journal with cells has one more cell, which never takes over.
    pub(crate) have_read_replica: bool,
}

/// Every plan with shards reads at standbys. Without a focus, one in three of the other plans does.
pub(super) fn adapt(seed: u64, focus: &[Focus], setup: &mut Setup, faults: &mut Vec<Fault>) {
    let (mut random, is_in_focus) = (Random(seed ^ SALT), setup.standbys.have_clients);
    let is_drawn = random.one_in(3) && focus.is_empty() && seed >= UNFOCUSED_SEED_MIN;
    if !(is_in_focus || is_drawn || setup.is_sharded) {
        return;
    }
    setup.standbys = Standbys {
        have_clients: true,
        forward: random.one_in(4) && setup.is_sharded && !is_in_focus,
        follow_leader: random.one_in(3),
        have_read_replica: random.one_in(4) && setup.operators == 0,
    };
    if !focus.is_empty() {
        return;
    }
    let kinds: &[Kind] = match setup.is_sharded {
        true => &[Kind::Lag, Kind::Strand, Kind::PauseDuringMove],
        false => &[Kind::Lag, Kind::Strand],
    };
    for fault in draw_faults(&mut random, setup, kinds)
        .into_iter()
        .take(ADDED_FAULTS_MAX)
    {
        faults.push(Fault {
            number: faults.len(),
            journal: fault.journal.max(usize::from(setup.is_sharded)),
            ..fault
        });
    }
}
