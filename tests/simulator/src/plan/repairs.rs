//! Adds writes that the stream does not reproduce (H36). This module draws from its own random sequence, so it does not affect the other plans.

use super::focus::Setting;
use super::{Fault, Focus, Kind, Setup, draw_faults};
use crate::machine::random::Random;
use std::time::Duration;

const SALT: u64 = 0x7265_7061_6972_7300;
/// The fixed seeds lie below this one.
const UNFOCUSED_SEED_MIN: u64 = 2_000_000;
const KINDS: [Kind; 2] = [Kind::UnreplicatedWrite, Kind::FailingWrite];

/// The configuration of a seed with such writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RepairSetup {
    /// Whether a replica ends at a command that fails. Otherwise it skips the command.
    pub(crate) replicas_end: bool,
    pub(crate) compare_every: Duration,
    /// Whether an administrator follows every remedy, at the same time as the replays' own repairs. Otherwise the administrator only gives
    /// the consent that a journal needs after its master has gone.
    pub(crate) is_administered: bool,
    /// The seed of the administrator's choices.
    pub(crate) seed: u64,
}

fn is_possible(setup: &Setup) -> bool {
    !setup.is_sharded
        && setup.regions.is_none()
        && !setup.has_administrator
        && setup.extras.outage_max.is_none()
}

/// Returns the plan of `seed`. `plan` derives a plan without such writes.
pub(super) fn add_to(
    plan: impl Fn(u64, &[Focus]) -> (Setup, Vec<Fault>),
    seed: u64,
    focus: &[Focus],
) -> (Setup, Vec<Fault>) {
    let (mut random, mut others) = (Random(seed ^ SALT), focus.to_vec());
    others.retain(|it| *it != Focus::Setting(Setting::Repairs));
    let (is_in_focus, (mut setup, mut faults)) = (others.len() < focus.len(), plan(seed, &others));
    while is_in_focus && others.is_empty() && !is_possible(&setup) {
        (setup, faults) = plan(random.next(), &others);
    }
    let is_drawn = random.one_in(8) && focus.is_empty() && seed >= UNFOCUSED_SEED_MIN;
    if !is_possible(&setup) {
        faults.retain(|fault| !KINDS.contains(&fault.kind));
    } else if is_in_focus || is_drawn {
        let count = 1 + random.below(3);
        for fault in draw_faults(&mut random, &setup, &KINDS).into_iter().take(count) {
            faults.push(Fault {
                number: faults.len(),
                ..fault
            });
        }
    }
    if faults.iter().any(|fault| KINDS.contains(&fault.kind)) {
        // A repair keeps all data of the master, even a stray key from its time as a standby.
        faults.retain(|fault| fault.kind != Kind::StrayWrite);
        // The checks of the service begin after the repair, which may need any host.
        faults.iter_mut().for_each(|fault| fault.outlasts_healing = false);
        setup.repairs = Some(RepairSetup {
            replicas_end: !random.one_in(3),
            compare_every: random.millis(2048..=8191),
            is_administered: seed % 3 == 2,
            seed: random.next(),
        });
    }
    (setup, faults)
}
