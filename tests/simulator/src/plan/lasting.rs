//! Makes the plans of the focus `lasting`. Their faults never end before the cluster has shown that it works in spite of them.

use super::focus::{self, Setting};
use super::{Direction, Fault, Focus, KIB, Kind, Place, Program, Setup, draw_faults, shards};
use crate::machine::random::Random;
use std::time::Duration;

const SALT: u64 = 0x6c61_7374_696e_6700;
const FOR_GOOD: Duration = Duration::from_secs(3600);
/// The first moves of the leaders have ended by this time.
const SETTLED_AT: Duration = Duration::from_secs(12);
/// The time between the steps of a seed with slow syncs.
const SLOW_STEP: Duration = Duration::from_secs(25);

const KINDS: [Kind; 11] = [
    Kind::CutSome,
    Kind::CutSome,
    Kind::CutSome,
    Kind::CutCells,
    Kind::SmallPackets,
    Kind::SmallPackets,
    Kind::SmallPackets,
    Kind::SlowDisk,
    Kind::HungDisk,
    Kind::Kill,
    Kind::BlockedLog,
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Lasting {
    /// Chooses the core, and the node that a journal loses while it is well.
    pub(crate) seed: u64,
    /// If all nodes get slow syncs, the time of the next fault. No leader and no writer may change before it.
    pub(crate) calm_until: Option<Duration>,
}

pub(super) fn plan(seed: u64, focus: &[Focus]) -> Option<(Setup, Vec<Fault>)> {
    if !focus.contains(&Focus::Setting(Setting::Lasting)) {
        return None;
    }
    let (mut random, (mut kinds, ..)) = (Random(seed ^ SALT), focus::split(focus));
    let mut setup = Setup::draw(&mut random);
    (setup.nodes, setup.has_zones, setup.is_sharded) =
        (random.pick(&[3, 5]), random.one_in(2), random.one_in(5));
    // These seeds run for long. Scripts and rate quotas would cause pauses that no fault explains.
    (setup.clients, setup.think_millis, setup.value_bytes_max) = (2, 2047, 4 * KIB);
    (setup.has_scripts, setup.bytes_per_second, setup.has_archiver) = (false, None, false);
    // A new editlog costs six syncs. With smaller ones, a slow disk could not keep up with the clients, unlike with a real editlog.
    (setup.editlog_bytes, setup.merge_bytes) = (256 * KIB, 0);
    focus.iter().for_each(|focus| focus.adapt(&mut setup));
    let is_slow = kinds.contains(&Kind::SlowSyncs) || (random.one_in(8) && kinds.is_empty());
    if kinds.is_empty() {
        kinds = KINDS.to_vec();
    }
    let mut faults = match is_slow {
        true => with_slow_syncs(&mut random, &mut setup),
        false => outside_the_core(&mut random, &mut setup, &kinds),
    };
    shards::adapt(seed, focus, &mut setup, &mut faults);
    setup.lasting = Some(Lasting {
        seed: random.next(),
        calm_until: is_slow.then(|| faults[1].at),
    });
    Some((setup, faults))
}

fn outside_the_core(random: &mut Random, setup: &mut Setup, kinds: &[Kind]) -> Vec<Fault> {
    setup.duration = SETTLED_AT;
    let mut faults = draw_faults(random, setup, kinds);
    faults.truncate(random.pick(&[1, 1, 2, 3, 4, 6]));
    for fault in &mut faults {
        let (number, is_of_links) = (
            random.pick(&[0, 0, 1]),
            matches!(fault.kind, Kind::CutSome | Kind::SmallPackets),
        );
        fault.place = match (is_of_links && random.one_in(4)) || fault.kind == Kind::BlockedLog {
            true => Place::OutsideCell(number),
            false => Place::OutsideNode(number),
        };
        (fault.lasts, fault.program, fault.after_steps) = (FOR_GOOD, Program::Proxy, 0);
    }
    faults
}

/// All nodes get slow syncs. Then the leader is killed, and then all nodes restart.
fn with_slow_syncs(random: &mut Random, setup: &mut Setup) -> Vec<Fault> {
    // Each new editlog stops the writes for seconds, so fewer end.
    setup.value_bytes_max = KIB;
    setup.retention.age = setup.retention.age.max(Duration::from_secs(3600));
    setup.duration = SETTLED_AT + 2 * SLOW_STEP;
    let steps = [
        (Kind::SlowSyncs, FOR_GOOD),
        (Kind::Kill, SLOW_STEP),
        (Kind::RestartNodes, Duration::ZERO),
    ];
    let fault = |(number, (kind, lasts))| Fault {
        number,
        at: SETTLED_AT + SLOW_STEP * number as u32,
        lasts,
        place: Place::Leader,
        after_steps: 0,
        direction: Direction::Both,
        ..draw_faults(random, setup, &[kind])[0]
    };
    steps.into_iter().enumerate().map(fault).collect()
}
