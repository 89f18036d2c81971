//! Makes the plans of the focus `clocks`. One host after the other has a wrong wall clock, while the nodes and the archive remove old history.

use super::focus::Setting;
use super::{Fault, Focus, KIB, Kind, Setup, draw_faults};
use crate::machine::random::Random;
use redoubt_journal::compaction::Retention;
use std::time::Duration;

const SALT: u64 = 0x636c_6f63_6b73_0000;
/// The nodes and the archive keep this much history.
pub(crate) const RETENTION: Duration = Duration::from_secs(40);
const DURATION: Duration = Duration::from_secs(90);
/// The other faults follow each other at this distance.
const STEP: Duration = Duration::from_secs(18);

pub(super) fn plan(seed: u64, focus: &[Focus]) -> Option<(Setup, Vec<Fault>)> {
    if !focus.contains(&Focus::Setting(Setting::Clocks)) {
        return None;
    }
    let mut random = Random(seed ^ SALT);
    let mut setup = Setup::draw(&mut random);
    (setup.nodes, setup.cells, setup.duration) = (3, vec![random.pick(&[1, 2, 2])], DURATION);
    // These seeds run for long, so their clients write little.
    (setup.clients, setup.think_millis, setup.value_bytes_max) = (1, 2047, 16);
    (setup.has_scripts, setup.has_archiver, setup.has_wrong_clocks) = (false, true, true);
    (setup.compact_at_bytes, setup.scrub_every) = (KIB * KIB, Duration::from_secs(86_400));
    setup.retention = Retention {
        age: RETENTION,
        ..Retention::default()
    };
    focus.iter().for_each(|focus| focus.adapt(&mut setup));
    let mut draw = |kinds: &[Kind], number, at, lasts: &[u64]| Fault {
        number,
        at,
        lasts: Duration::from_secs(random.pick(lasts)),
        after_steps: 0,
        ..draw_faults(&mut random, &setup, kinds)[0]
    };
    let mut faults = Vec::from_iter((0..5).map(|number| {
        let kinds = [Kind::Kill, Kind::Kill, Kind::Compact, Kind::HandOver];
        draw(&kinds, number, STEP * number as u32 + STEP / 3, &[1, 2])
    }));
    let mut at = Duration::from_secs(seed % 30);
    while at < DURATION {
        let jump = draw(&[Kind::ClockJump], faults.len(), at, &[1, 3, 15, 50, 3600]);
        at += jump.lasts + STEP * 2 / 3;
        faults.push(jump);
    }
    Some((setup, faults))
}
