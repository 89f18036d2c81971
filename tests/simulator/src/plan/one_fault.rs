//! Makes the plans that have a single fault, which a standby or a majority can cover. The outage must be as short as the manual says.

use super::focus::{self, Setting};
use super::shards::UNFOCUSED_SEED_MIN;
use super::{Direction, Fault, Focus, Kind, Place, Program, Setup, draw_faults};
use crate::check::outage::WATCHED_AFTER;
use crate::machine::random::Random;
use redoubt_types::limits::RELEASE_DEADLINE;
use std::time::Duration;

const SALT: u64 = 0x6f6e_6520_6661_756c;

/// Each fault, with the longest outage in milliseconds that docs/setup/high-availability.md gives for it.
const OUTAGES: [(Kind, Place, Program, u64); 15] = [
    (Kind::HandOver, Place::ServingCell, Program::Proxy, 140),
    (Kind::Kill, Place::ServingCell, Program::Server, 350),
    // A lease, and then a takeover.
    (Kind::Kill, Place::ServingCell, Program::Proxy, 1500 + 140),
    (Kind::PowerCut, Place::ServingCell, Program::Proxy, 1500 + 140),
    (Kind::PauseHost, Place::ServingCell, Program::Proxy, 1500 + 140),
    // The blocked clients get 300 ms, and then the cell hands over.
    (Kind::Stop, Place::ServingCell, Program::Proxy, 300 + 140),
    (Kind::Kill, Place::ServingCell, Program::Replay, 0),
    (Kind::Kill, Place::Standby(0), Program::Server, 0),
    (Kind::PowerCut, Place::Standby(0), Program::Proxy, 0),
    (Kind::Kill, Place::Leader, Program::Proxy, 1850),
    // The manual has no time for a silent leader alone. This one is for a silent zone.
    (Kind::PowerCut, Place::Leader, Program::Proxy, 2710),
    (Kind::Pause, Place::Leader, Program::Proxy, 2710),
    (Kind::Kill, Place::Follower, Program::Proxy, 0),
    (Kind::Pause, Place::Follower, Program::Proxy, 0),
    // No cell can cover this fault. The proxy must close its waiting clients in time.
    (
        Kind::LoseQuorum,
        Place::Leader,
        Program::Proxy,
        RELEASE_DEADLINE.as_millis() as u64,
    ),
];
/// This outage is long, so only a focus on pauses selects it.
const FROZEN_SERVER: (Kind, Place, Program, u64) = (Kind::Pause, Place::ServingCell, Program::Server, 22_000);

/// Without a focus, one plan in eight has a single fault. The kinds in a focus select among the faults.
pub(super) fn plan(seed: u64, focus: &[Focus]) -> Option<(Setup, Vec<Fault>)> {
    let mut random = Random(seed ^ SALT);
    let is_drawn = random.one_in(8) && focus.is_empty() && seed >= UNFOCUSED_SEED_MIN;
    if !is_drawn && !focus.contains(&Focus::Setting(Setting::OneFault)) {
        return None;
    }
    let (kinds, ..) = focus::split(focus);
    let rows = OUTAGES
        .into_iter()
        .chain((!kinds.is_empty()).then_some(FROZEN_SERVER))
        .filter(|(kind, ..)| kinds.is_empty() || kinds.contains(kind));
    let rows = Some(Vec::from_iter(rows)).filter(|rows| !rows.is_empty())?;
    let (kind, place, program, millis) = random.pick(&rows);
    let (allowed, at) = (Duration::from_millis(millis), random.millis(4096..=6000));
    let lasts = allowed + WATCHED_AFTER + Duration::from_secs(1);

    // The manual's times hold on a fast network, under a light load.
    let mut setup = Setup::draw(&mut random);
    (setup.nodes, setup.cells) = (setup.nodes.max(3), vec![setup.cells[0].max(2)]);
    (setup.latency, setup.sync_time) = (random.micros(32..=255), random.micros(128..=1023));
    (setup.has_scripts, setup.value_bytes_max, setup.duration) = (false, 1024, at + lasts);
    focus.iter().for_each(|focus| focus.adapt(&mut setup));
    setup.extras.outage_max = Some(allowed);
    let fault = Fault {
        at,
        lasts,
        place,
        program,
        after_steps: 0,
        direction: Direction::Both,
        ..draw_faults(&mut random, &setup, &[kind])[0]
    };
    Some((setup, vec![fault]))
}
