//! Makes the plans for seeds with [an administrator who may err](crate::administrator). Only a focus chooses them.

use super::focus::{self, Setting};
use super::{Fault, Focus, KIB, Kind, Setup, draw_faults, regions, script};
use crate::machine::random::Random;
use std::time::Duration;

/// Some checks need a time without faults, so these seeds have fewer faults than others.
const FAULTS_MAX: usize = 14;

impl Kind {
    fn needs_administrator(self) -> bool {
        use Kind::*;
        matches!(
            self,
            AddMirror
                | RemoveMirror
                | Rejoin
                | FollowRemedy
                | StopCells
                | LimitMemory
                | Snapshot
                | LoseRegion
        )
    }
}

/// Returns `None` unless `focus` asks for an administrator. Two seeds of three have regions, and the others have a recovery.
pub(super) fn plan(seed: u64, focus: &[Focus]) -> Option<(Setup, Vec<Fault>)> {
    let (mut random, (mut kinds, _, script)) = (Random(seed), focus::split(focus));
    let named = Vec::from_iter(kinds.iter().copied().chain(script.iter().map(|fault| fault.kind)));
    let has = |setting| focus.contains(&Focus::Setting(setting));
    if !has(Setting::Administrator) && !named.iter().any(|kind| kind.needs_administrator()) {
        return None;
    }
    let has_regions =
        !named.contains(&Kind::Recover) && (seed % 3 != 2 || has(Setting::Regions) || !named.is_empty());
    let mut setup = draw_setup(&mut random, has_regions);
    if !script.is_empty() {
        let journals = setup.cells.len();
        let mut faults = script::faults(&mut random, &mut setup, &script);
        // The checks of a guard need the earlier faults to have lasted a while.
        for (number, fault) in (1..).zip(&mut faults) {
            fault.at += number * Duration::from_secs(8);
            fault.lasts += Duration::from_secs(20);
        }
        setup.duration += (faults.len() as u32 + 2) * Duration::from_secs(8);
        setup.cells.resize(journals, setup.cells[0]);
        return Some((setup, faults));
    }
    if kinds.is_empty() {
        kinds = draw_kinds(&mut random, has_regions);
    }
    let mut faults = draw_faults(&mut random, &setup, &kinds);
    faults.truncate(FAULTS_MAX);
    if !has_regions {
        faults[0] = draw_faults(&mut random, &setup, &[Kind::Recover])[0];
    }
    for fault in &mut faults {
        // The administrator acts only after a side has been silent for some seconds.
        if random.one_in(2) {
            fault.lasts += Duration::from_secs(random.within(8..=24));
        }
    }
    Some((setup, faults))
}

fn draw_setup(random: &mut Random, has_regions: bool) -> Setup {
    let mut setup = regions::draw_setup(random);
    match setup.regions.as_mut().filter(|_| has_regions) {
        Some(regions) => regions.pairs_after = Duration::ZERO,
        None => {
            (setup.regions, setup.nodes) = (None, random.pick(&[3, 3, 3, 5]));
            setup.cells = vec![2; random.pick(&[1, 2])];
        }
    }
    Setup {
        has_administrator: true,
        // A program with a cluster id never chooses its cluster.
        pins_cluster: false,
        compact_at_bytes: random.scaled(4 * KIB..=64 * KIB),
        duration: Duration::from_secs(random.within(16..=48)),
        ..setup
    }
}

fn draw_kinds(random: &mut Random, has_regions: bool) -> Vec<Kind> {
    use Kind::*;
    let mut kinds = vec![Stop, Pause, PowerCut, SlowDisk, HandOver, Compact];
    kinds.extend([Isolate, CutFromNodes, Partition, CutLink, Delay, Reset]);
    if has_regions {
        kinds.extend([RegionDown, StopCells, LimitMemory, Snapshot, LoseRegion]);
    }
    kinds.retain(|_| random.one_in(3));
    kinds.extend([Kill, FollowRemedy]);
    if has_regions {
        kinds.extend([CutRegions, CutRegions, CutNode, FollowRemedy]);
        kinds.extend([AddMirror, RemoveMirror, Rejoin, Switch, Switch, Promote, Promote]);
    }
    kinds
}
