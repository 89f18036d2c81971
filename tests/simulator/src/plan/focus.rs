//! Narrows the plans to some kinds of fault, or to the faults of one program. A rare coincidence of those faults then becomes frequent.

use super::script::ScriptedFault;
use super::{Fault, KIB, Kind, Place, Program, Setup, draw_place};
use crate::machine::random::Random;
use clap::ValueEnum;
use redoubt_journal::compaction::Retention;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// One word of `--focus`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Focus {
    /// Every fault is of one of the kinds in focus.
    Kind(Kind),
    /// Every fault hits one of the programs in focus, unless its kind hits only nodes.
    Aim(Aim),
    Setting(Setting),
    /// The plan holds only the scripted faults.
    Scripted(ScriptedFault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Aim {
    Nodes,
    Proxies,
    Servers,
    Replays,
}

/// A part of the configuration that every seed gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Setting {
    Archiver,
    QuorumReads,
    DedicatedConnections,
    Shards,
    LoseCell,
    Users,
    StandbyReads,
    Register,
    Flood,
    Adoption,
    Snapshots,
    MinReplicas,
    OneFault,
    Regions,
    Administrator,
    ShortHistory,
    Front,
    ThreeCells,
    Repairs,
    Lasting,
    FiveNodes,
    Zones,
    Clocks,
}

pub(super) fn name_of(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .expect("no value is hidden")
        .get_name()
        .to_owned()
}

impl FromStr for Focus {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        (Kind::from_str(text, false).map(Focus::Kind))
            .or_else(|_| Aim::from_str(text, false).map(Focus::Aim))
            .or_else(|_| Setting::from_str(text, false).map(Focus::Setting))
            .or_else(|_| text.parse().map(Focus::Scripted))
    }
}

impl fmt::Display for Focus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Focus::Kind(kind) => name_of(kind),
            Focus::Aim(aim) => name_of(aim),
            Focus::Setting(setting) => name_of(setting),
            Focus::Scripted(fault) => fault.to_string(),
        })
    }
}

impl Focus {
    /// Changes the configuration so that the faults in focus are not left out, and have an effect.
    pub(super) fn adapt(self, setup: &mut Setup) {
        use Kind::*;
        if matches!(
            self,
            Focus::Kind(
                DiskError | Rot | WipeDisk | Partition | Strand | WrongBase | NoRoomForBases | PauseLeaders
            )
        ) {
            setup.nodes = setup.nodes.max(3);
        }
        if matches!(
            self,
            Focus::Kind(
                HandOver | Partition | FailedAof | OutOfMemory | UnfitServer | StrayWrite | PauseLeaders
            ) | Focus::Setting(Setting::LoseCell | Setting::Users)
                | Focus::Aim(Aim::Proxies | Aim::Servers | Aim::Replays)
        ) {
            setup.cells.iter_mut().for_each(|cells| *cells = 2.max(*cells));
        }
        if matches!(
            self,
            Focus::Kind(Lag | Strand | PauseDuringMove) | Focus::Setting(Setting::StandbyReads)
        ) {
            setup.cells.iter_mut().for_each(|cells| *cells = 2.max(*cells));
            setup.standbys.have_clients = true;
        }
        setup.pins_cluster |= matches!(self, Focus::Kind(CreateAgain | Recover | Stranger));
        match self {
            Focus::Kind(WrongJournal | CreateAgain) => setup.cells.resize(2, 2),
            Focus::Kind(Recover) => setup.cells.truncate(1),
            Focus::Setting(Setting::ThreeCells) => setup.cells.fill(3),
            Focus::Setting(Setting::FiveNodes) => setup.nodes = 5,
            Focus::Setting(Setting::Zones) => setup.has_zones = true,
            Focus::Scripted(fault) => Focus::Kind(fault.kind).adapt(setup),
            Focus::Setting(Setting::Archiver) | Focus::Kind(ObjectStore) => setup.has_archiver = true,
            Focus::Setting(Setting::QuorumReads) => setup.quorum_reads = true,
            Focus::Setting(Setting::DedicatedConnections) => setup.shared_upstream = false,
            Focus::Kind(Miscount) => setup.shared_upstream = true,
            Focus::Setting(Setting::Shards) | Focus::Kind(LateCopies | ResetLinks | PauseDuringMove) => {
                setup.is_sharded = true;
            }
            Focus::Setting(Setting::LoseCell) => setup.loses_cell = true,
            Focus::Setting(Setting::Users) => setup.has_users = true,
            Focus::Kind(BadMerge) => {
                (setup.editlog_bytes, setup.merge_bytes, setup.value_bytes_max) =
                    (32 * KIB, 128 * KIB, 32 * KIB);
                (setup.retention, setup.scrub_every) = (Retention::default(), Duration::from_secs(4));
            }
            // The nodes soon trim, and then always keep an earlier base.
            Focus::Setting(Setting::ShortHistory) => {
                (setup.duration, setup.value_bytes_max) = (Duration::from_secs(20), 4 * KIB);
                (setup.editlog_bytes, setup.merge_bytes) = (32 * KIB, 0);
                setup.retention = Retention {
                    age: Duration::from_secs(5),
                    bytes: 8 * KIB * KIB,
                };
            }
            Focus::Kind(Corrupt) => setup.value_bytes_max = setup.value_bytes_max.max(100 * KIB),
            // Most editlogs then begin inside a transaction, and each base allows a trim.
            Focus::Kind(Compact | NoRoomForBases) => {
                (setup.editlog_bytes, setup.merge_bytes, setup.value_bytes_max) = (256 * KIB, 0, 768 * KIB);
                setup.retention = Retention {
                    age: Duration::ZERO,
                    bytes: 0,
                };
            }
            _ => {}
        }
    }
}

/// Returns the kinds, the aims and the script in `focus`.
pub(super) fn split(focus: &[Focus]) -> (Vec<Kind>, Vec<Aim>, Vec<ScriptedFault>) {
    let (mut kinds, mut aims, mut script) = (Vec::new(), Vec::new(), Vec::new());
    for word in focus {
        match *word {
            Focus::Kind(kind) => kinds.push(kind),
            Focus::Aim(aim) => aims.push(aim),
            Focus::Scripted(fault) => script.push(fault),
            Focus::Setting(_) => {}
        }
    }
    (kinds, aims, script)
}

impl Aim {
    /// Makes this program the target of `fault`.
    pub(super) fn apply(self, random: &mut Random, fault: &mut Fault) {
        let cells = [
            Place::ServingCell,
            Place::ServingCell,
            Place::Standby(fault.number),
        ];
        (fault.place, fault.program) = match self {
            _ if fault.kind.hits_only_nodes() => return,
            Aim::Nodes => (draw_place(random, true), fault.program),
            Aim::Proxies => (random.pick(&cells), Program::Proxy),
            Aim::Servers => (random.pick(&cells), Program::Server),
            Aim::Replays => (random.pick(&cells), Program::Replay),
        };
    }
}
