//! Derives a simulation's configuration and faults from its seed. This module is pure.

mod administrator;
pub(crate) mod clocks;
mod extras;
mod focus;
mod lasting;
mod one_fault;
mod operator;
mod regions;
mod repairs;
mod script;
mod shards;
mod standbys;
mod verdict;

pub(crate) use focus::Focus;
pub(crate) use lasting::Lasting;
pub(crate) use regions::RegionSetup;
pub(crate) use shards::UNFOCUSED_SEED_MIN;

use crate::machine::random::Random;
use crate::machine::steps::Step;
use clap::ValueEnum;
use extras::Extras;
use focus::Aim;
use redoubt_journal::compaction::Retention;
use standbys::Standbys;
use std::time::Duration;

const KIB: u64 = 1024;

/// The configuration of the cluster and its clients.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) nodes: usize,
    /// The number of cells of each journal. The first journal is `default`.
    pub(crate) cells: Vec<usize>,
    /// Whether the programs are given their journal's cluster id.
    pub(crate) pins_cluster: bool,
    pub(crate) bootstraps: usize,
    pub(crate) has_archiver: bool,
    pub(crate) quorum_reads: bool,
    pub(crate) clean_reads: bool,
    pub(crate) shared_upstream: bool,
    /// The threads of each proxy and of each node.
    pub(crate) threads: u32,
    pub(crate) uncommitted_bytes_max: u64,
    pub(crate) backlog_bytes: u64,
    /// The rate quota of the named journals.
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) editlog_bytes: u64,
    pub(crate) cache_bytes: u64,
    pub(crate) merge_bytes: u64,
    pub(crate) checkpoint_entries: u64,
    pub(crate) compact_at_bytes: u64,
    pub(crate) retention: Retention,
    pub(crate) scrub_every: Duration,
    pub(crate) latency: Duration,
    pub(crate) sync_time: Duration,
    /// The number of writing clients of each journal.
    pub(crate) clients: usize,
    /// The longest pause between two requests of a client.
    pub(crate) think_millis: u64,
    pub(crate) value_bytes_max: u64,
    pub(crate) has_scripts: bool,
    /// How long faults are injected.
    pub(crate) duration: Duration,
    /// The number of operators. If the number is not 0, the operators manage the cells of the named journal.
    pub(crate) operators: usize,
    /// Whether nodes and cells have zones, so that leaders move to the serving cell.
    pub(crate) has_zones: bool,
    /// Whether the named journals are the shards of one dataset. The journal `default` has no cells then.
    pub(crate) is_sharded: bool,
    /// Whether the faults freeze before they end, and each journal that is well then loses its serving cell.
    pub(crate) loses_cell: bool,
    /// Whether the last check of the verdict waits for its whole bound. Otherwise the first `well` satisfies it.
    pub(crate) stays_well: bool,
    /// Whether a client changes users and parameters, and the cells have a port for stale reads.
    pub(crate) has_users: bool,
    pub(crate) standbys: Standbys,
    pub(crate) extras: Extras,
    /// With regions, each of them has `nodes` nodes and one journal with cells.
    pub(crate) regions: Option<RegionSetup>,
    /// Whether an administrator handles disasters, also by mistake.
    pub(crate) has_administrator: bool,
    /// The field is set if the seed has writes that the stream does not reproduce.
    pub(crate) repairs: Option<repairs::RepairSetup>,
    /// The field is set if the seed's faults last, and the cluster must work meanwhile.
    pub(crate) lasting: Option<Lasting>,
    /// Whether clocks jump by up to ten years, and the history is checked against the true time.
    pub(crate) has_wrong_clocks: bool,
}

impl Setup {
    /// Returns the usual time of one commit.
    pub(crate) fn commit_time(&self) -> Duration {
        4 * self.latency + self.sync_time
    }

    fn draw(random: &mut Random) -> Setup {
        let editlog_bytes = random.pick(&[32, 64, 64, 128, 256]) * KIB;
        let journals = random.pick(&[1, 1, 2]);
        Setup {
            nodes: random.pick(&[1, 3, 3, 3, 3, 5]),
            cells: (0..journals).map(|_| random.pick(&[1, 2, 2, 2, 3])).collect(),
            pins_cluster: random.one_in(2),
            bootstraps: random.pick(&[1, 2]),
            has_archiver: random.one_in(3),
            quorum_reads: random.one_in(3),
            clean_reads: !random.one_in(4),
            shared_upstream: !random.one_in(5),
            threads: random.pick(&[1, 1, 2, 3]),
            uncommitted_bytes_max: random.pick(&[64 * KIB, 32 * KIB * KIB]),
            backlog_bytes: random.pick(&[16 * KIB, KIB * KIB]),
            bytes_per_second: random.one_in(3).then_some(256 * KIB),
            editlog_bytes,
            cache_bytes: random.pick(&[4 * KIB, 64 * KIB, 16 * KIB * KIB]),
            merge_bytes: random.pick(&[0, 4 * editlog_bytes]),
            checkpoint_entries: random.scaled(8..=4000),
            compact_at_bytes: random.scaled(4 * KIB..=KIB * KIB),
            retention: match random.pick(&[0, 0, 5, 3600]) {
                3600 => Retention::default(),
                seconds => Retention {
                    age: Duration::from_secs(seconds),
                    bytes: 512 * KIB,
                },
            },
            scrub_every: Duration::from_secs(random.pick(&[4, 86_400])),
            latency: random.micros(32..=4000),
            sync_time: random.micros(128..=16_000),
            clients: 2 + random.below(3),
            think_millis: random.scaled(128..=1023),
            value_bytes_max: random.pick(&[16, 4 * KIB, 100 * KIB, 3 * editlog_bytes]),
            has_scripts: random.one_in(4),
            duration: Duration::from_secs(random.within(6..=20)),
            operators: 0,
            has_zones: false,
            is_sharded: false,
            loses_cell: false,
            stays_well: false,
            has_users: false,
            standbys: Standbys::default(),
            extras: Extras::default(),
            regions: None,
            has_administrator: false,
            repairs: None,
            lasting: None,
            has_wrong_clocks: false,
        }
    }
}

/// Selects a host. The director looks the host up when the fault is due. A number beyond the last host wraps around.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Leader,
    Follower,
    Node(usize),
    ServingCell,
    /// A cell that does not serve. If the journal has only one cell, that cell is selected.
    Standby(usize),
    /// Number 0 is the operator that took the lease last.
    Operator(usize),
    /// A node or a cell outside the healthy core. Node 0 is the leader, if that is outside. A journal may have no such cell.
    OutsideNode(usize),
    OutsideCell(usize),
}

/// One of a cell's programs. A node's host runs only the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Proxy,
    Server,
    Replay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    In,
    Out,
    Both,
}

/// The kinds of fault. `faults.rs` says what each does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    Kill,
    Stop,
    Pause,
    PauseHost,
    PowerCut,
    PowerCutEverywhere,
    ClockDrift,
    ClockJump,
    Isolate,
    CutFromNodes,
    Partition,
    CutLink,
    Corrupt,
    Delay,
    Reset,
    NewAddress,
    Stranger,
    SlowDisk,
    FullDisk,
    DiskError,
    Rot,
    WipeDisk,
    KillLink,
    Demote,
    FailedSnapshot,
    FailedAof,
    OutOfMemory,
    WrongJournal,
    HandOver,
    Compact,
    AddMember,
    RemoveMember,
    CreateAgain,
    Recover,
    EditDeclaration,
    LateCopies,
    ResetLinks,
    Lag,
    Strand,
    PauseDuringMove,
    Points,
    ObjectStore,
    LoseQuorum,
    ForeignServer,
    UnfitServer,
    Eviction,
    StallStream,
    OverrunBacklog,
    StrayWrite,
    WrongBase,
    BadMerge,
    PauseLeaders,
    NoRoomForBases,
    Miscount,
    CopyDisk,
    CutRegions,
    RegionDown,
    Switch,
    Promote,
    CutNode,
    AddMirror,
    RemoveMirror,
    Rejoin,
    FollowRemedy,
    StopCells,
    LimitMemory,
    Snapshot,
    LoseRegion,
    UnreplicatedWrite,
    FailingWrite,
    CutSome,
    CutCells,
    SmallPackets,
    HungDisk,
    BlockedLog,
    SlowSyncs,
    RestartNodes,
}

impl Kind {
    fn hits_only_nodes(self) -> bool {
        use Kind::*;
        matches!(
            self,
            BadMerge
                | NoRoomForBases
                | CopyDisk
                | DiskError
                | FullDisk
                | NewAddress
                | RemoveMember
                | Rot
                | SlowDisk
                | WipeDisk
                | Recover
                | CutNode
        )
    }
}

/// The relative frequency of each kind. The modules in `plan/` add the missing kinds.
const WEIGHTS: [(Kind, usize); 31] = [
    (Kind::Kill, 8),
    (Kind::Stop, 2),
    (Kind::Pause, 5),
    (Kind::PauseHost, 3),
    (Kind::PowerCut, 5),
    (Kind::PowerCutEverywhere, 2),
    (Kind::ClockDrift, 1),
    (Kind::ClockJump, 1),
    (Kind::Isolate, 4),
    (Kind::CutFromNodes, 5),
    (Kind::Partition, 4),
    (Kind::CutLink, 3),
    (Kind::Corrupt, 1),
    (Kind::KillLink, 1),
    (Kind::Demote, 1),
    (Kind::Delay, 3),
    (Kind::Reset, 3),
    (Kind::NewAddress, 1),
    (Kind::Stranger, 2),
    (Kind::SlowDisk, 3),
    (Kind::FullDisk, 2),
    (Kind::DiskError, 1),
    (Kind::Rot, 2),
    (Kind::WipeDisk, 2),
    (Kind::WrongJournal, 1),
    (Kind::HandOver, 3),
    (Kind::Compact, 3),
    (Kind::AddMember, 1),
    (Kind::RemoveMember, 1),
    (Kind::CreateAgain, 1),
    (Kind::Recover, 1),
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) number: usize,
    pub(crate) kind: Kind,
    /// The time at which the fault is due, counted from the start of the clients.
    pub(crate) at: Duration,
    /// From the time `at` on, the fault waits until its program has taken this many steps.
    pub(crate) after_steps: u64,
    /// The kind of step that counts if the program is a node. For other programs, log lines count.
    pub(crate) node_step: Step,
    pub(crate) lasts: Duration,
    /// Whether the fault ends only once every journal serves again. The cluster must then serve without the host that the fault hits.
    pub(crate) outlasts_healing: bool,
    pub(crate) journal: usize,
    pub(crate) place: Place,
    /// The other end of a link.
    pub(crate) other: Place,
    pub(crate) program: Program,
    pub(crate) direction: Direction,
    /// The seed of the fault's remaining choices.
    pub(crate) seed: u64,
}

fn draw_place(random: &mut Random, only_nodes: bool) -> Place {
    let number = random.below(60);
    let places = [
        Place::Leader,
        Place::Node(number),
        Place::ServingCell,
        Place::Standby(number),
        Place::ServingCell,
    ];
    random.pick(&places[..if only_nodes { 2 } else { 5 }])
}

/// Draws the faults. Each seed uses only some of the kinds, so that a rare combination is frequent in some seeds.
fn draw_faults(random: &mut Random, setup: &Setup, focus: &[Kind]) -> Vec<Fault> {
    let share = random.pick(&[1, 2, 4, 8]);
    let mut kinds = vec![Kind::Kill];
    for (kind, weight) in WEIGHTS {
        kinds.extend(std::iter::repeat_n(
            kind,
            weight * usize::from(random.one_in(share)),
        ));
    }
    if !focus.is_empty() {
        kinds = focus.to_vec();
    }
    let mut at = Duration::ZERO;
    let count = random.within(2..=30) as usize;
    let draw_fault = |number| {
        let kind = random.pick(&kinds);
        // Half of the faults come while the cluster still handles the previous fault.
        at = match number > 0 && random.one_in(2) {
            true => setup.duration.min(at + random.millis(1..=3000)),
            false => Duration::from_millis(random.within(0..=setup.duration.as_millis() as u64)),
        };
        let place = match kind {
            Kind::KillLink
            | Kind::Demote
            | Kind::FailedSnapshot
            | Kind::FailedAof
            | Kind::ForeignServer
            | Kind::Miscount
            | Kind::UnfitServer => {
                random.pick(&[Place::ServingCell, Place::ServingCell, Place::Standby(number)])
            }
            Kind::Eviction | Kind::StallStream | Kind::OverrunBacklog => Place::ServingCell,
            Kind::Lag | Kind::Strand | Kind::PauseDuringMove | Kind::StrayWrite => Place::Standby(number),
            _ => draw_place(random, kind.hits_only_nodes()),
        };
        Fault {
            number,
            kind,
            at,
            node_step: random.pick(&[Step::LogLine, Step::FileName]),
            after_steps: if random.one_in(3) {
                random.scaled(1..=15)
            } else {
                0
            },
            lasts: match random.one_in(3) {
                true => random.millis(1..=30_000),
                false => random.millis(256..=4095),
            },
            outlasts_healing: false,
            journal: random.below(setup.cells.len()),
            place,
            other: draw_place(random, true),
            program: random.pick(&[Program::Proxy, Program::Proxy, Program::Server, Program::Replay]),
            direction: random.pick(&[Direction::In, Direction::Out, Direction::Both, Direction::Both]),
            seed: random.next(),
        }
    };
    (0..count).map(draw_fault).collect()
}

/// Whether the cluster must serve although `fault` goes on.
fn is_tolerable(fault: &Fault, all: &[Fault], setup: &Setup) -> bool {
    use Kind::*;
    let hits_one_host = matches!(
        fault.kind,
        Kill | Pause
            | PauseHost
            | PowerCut
            | Isolate
            | CutFromNodes
            | WrongJournal
            | FailedSnapshot
            | FailedAof
    );
    let needs_nodes = |other: &Fault| {
        matches!(
            other.kind,
            NewAddress | DiskError | Rot | WipeDisk | AddMember | RemoveMember | CreateAgain | Recover
        )
    };
    hits_one_host
        && match fault.place {
            Place::Leader | Place::Follower | Place::Node(_) => {
                setup.nodes >= 3 && !all.iter().any(needs_nodes)
            }
            Place::ServingCell | Place::Standby(_) => setup.cells[fault.journal] >= 2,
            Place::Operator(_) | Place::OutsideNode(_) | Place::OutsideCell(_) => false,
        }
}

/// Returns the configuration and the faults of `seed`.
pub(crate) fn of(seed: u64, focus: &[Focus]) -> (Setup, Vec<Fault>) {
    repairs::add_to(without_repairs, seed, focus)
}

fn without_repairs(seed: u64, focus: &[Focus]) -> (Setup, Vec<Fault>) {
    let (mut setup, mut faults) = administrator::plan(seed, focus)
        .or_else(|| regions::plan(seed, focus))
        .or_else(|| lasting::plan(seed, focus).or_else(|| clocks::plan(seed, focus)))
        .or_else(|| one_fault::plan(seed, focus))
        .unwrap_or_else(|| with_many_faults(seed, focus));
    extras::adapt(seed, focus, &mut setup, &mut faults);
    (setup, faults)
}

fn with_many_faults(seed: u64, focus: &[Focus]) -> (Setup, Vec<Fault>) {
    let (mut random, (kinds, mut aims, script)) = (Random(seed), focus::split(focus));
    let mut setup = Setup::draw(&mut random);
    (setup.has_zones, setup.has_users) = (seed % 3 == 1, focus.is_empty() && seed % 4 >= 2);
    focus.iter().for_each(|focus| focus.adapt(&mut setup));
    if !script.is_empty() {
        let mut faults = script::faults(&mut random, &mut setup, &script);
        shards::adapt(seed, focus, &mut setup, &mut faults);
        standbys::adapt(seed, focus, &mut setup, &mut faults);
        return (setup, faults);
    }
    let mut setup = operator::add_operators(seed, setup, &kinds);
    let mut faults = draw_faults(&mut random, &setup, &kinds);
    if focus.is_empty() && random.one_in(3) {
        aims.push(random.pick(Aim::value_variants()));
    }
    for fault in faults.iter_mut().filter(|_| !aims.is_empty()) {
        random.pick(&aims).apply(&mut random, fault);
    }
    operator::add_faults(seed, &setup, &kinds, &mut faults);
    shards::adapt(seed, focus, &mut setup, &mut faults);
    let tolerable =
        Vec::from_iter((0..faults.len()).filter(|at| is_tolerable(&faults[*at], &faults, &setup)));
    if !tolerable.is_empty() && random.one_in(2) {
        faults[random.pick(&tolerable)].outlasts_healing = true;
    }
    if focus.is_empty() {
        verdict::add_faults(seed, &mut setup, &mut faults);
    }
    standbys::adapt(seed, focus, &mut setup, &mut faults);
    (setup, faults)
}
