//! Makes the plans for a pair of regions. Only a focus chooses them.

use super::focus::{self, Setting};
use super::{Fault, Focus, KIB, Kind, Setup, draw_faults, script};
use crate::machine::random::Random;
use redoubt_journal::compaction::Retention;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct RegionSetup {
    /// The time that a packet needs between the regions.
    pub(crate) distance: Duration,
    /// Whether the pair is a named journal, and not `default`.
    pub(crate) is_named: bool,
    /// How long the source serves alone.
    pub(crate) pairs_after: Duration,
}

/// Returns `None` unless `focus` asks for regions. One seed in five has shards.
pub(super) fn plan(seed: u64, focus: &[Focus]) -> Option<(Setup, Vec<Fault>)> {
    use Kind::*;
    let (mut random, (mut kinds, aims, script)) = (Random(seed), focus::split(focus));
    let mut named = kinds.iter().chain(script.iter().map(|fault| &fault.kind));
    let is_implied = named.any(|kind| matches!(kind, Switch | Promote | CutRegions | CutNode | RegionDown));
    if !is_implied && !focus.contains(&Focus::Setting(Setting::Regions)) {
        return None;
    }
    let mut setup = draw_setup(&mut random);
    focus.iter().for_each(|focus| focus.adapt(&mut setup));
    setup.is_sharded |= seed % 5 == 4;
    if setup.is_sharded {
        // Each move copies the values again.
        setup.value_bytes_max = 16 * KIB;
        setup.cells = vec![setup.cells[0]; 2 * random.pick(&[2, 2, 3])];
    }
    if !script.is_empty() {
        let journals = setup.cells.len();
        let faults = script::faults(&mut random, &mut setup, &script);
        setup.cells.resize(journals, setup.cells[0]);
        return Some((setup, faults));
    }
    if kinds.is_empty() {
        // The lag relies on a clock, which `PauseHost` may stop under quorum reads.
        let freeze = if setup.quorum_reads { Pause } else { PauseHost };
        kinds = vec![Kill, Stop, Pause, freeze, PowerCut, RegionDown, SlowDisk, Points];
        kinds.extend([Isolate, CutFromNodes, Partition, CutLink, Delay, Reset, HandOver]);
        kinds.extend([FullDisk, DiskError, Rot, WipeDisk]);
        kinds.retain(|_| random.one_in(2));
        kinds.extend([Kill, Compact, CutRegions, Switch, Switch, Switch]);
        if random.one_in(2) {
            kinds.extend([Promote; 3]);
        }
    }
    let mut faults = draw_faults(&mut random, &setup, &kinds);
    for fault in faults.iter_mut().filter(|_| !aims.is_empty()) {
        random.pick(&aims).apply(&mut random, fault);
    }
    Some((setup, faults))
}

pub(super) fn draw_setup(random: &mut Random) -> Setup {
    let usual = Setup::draw(random);
    Setup {
        regions: Some(RegionSetup {
            distance: random.millis(4..=127),
            is_named: random.one_in(3),
            pairs_after: random.millis(1024..=8191) * u32::from(random.one_in(2)),
        }),
        nodes: random.pick(&[1, 3, 3]),
        cells: vec![random.pick(&[1, 2]); 2],
        clients: 2,
        has_archiver: false,
        editlog_bytes: random.pick(&[32, 64]) * KIB,
        checkpoint_entries: random.scaled(8..=255),
        compact_at_bytes: random.scaled(4 * KIB..=256 * KIB),
        value_bytes_max: usual.value_bytes_max.max(16 * KIB),
        retention: match random.pick(&[0, 0, 64 * KIB, 64 * KIB * KIB, u64::MAX]) {
            u64::MAX => Retention::default(),
            bytes => Retention {
                age: Duration::ZERO,
                bytes,
            },
        },
        duration: Duration::from_secs(random.within(12..=32)),
        ..usual
    }
}
