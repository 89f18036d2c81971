//! Injects the faults of a plan. Each fault is a task, which begins the fault, waits, and ends it.
//!
//! No fault breaks a condition of the guarantees. A fault that would do so, or that the configuration does not allow, is left out.

mod administrator;
mod bases;
mod damage;
mod declaration;
mod disks;
mod hosts;
mod lasting;
mod links;
mod miscounts;
mod people;
mod programs;
mod regions;
mod servers;
mod standbys;

pub(crate) use hosts::{power_off, run_ntp};
pub(crate) use lasting::Outside;

use crate::administrator::mirror::Command;
use crate::check::facts;
use crate::cluster::service::Service;
use crate::cluster::{Cell, Cluster, Journal, Node, ServerSetup, Stage};
use crate::machine::host::Host;
use crate::machine::random::Random;
use crate::machine::scheduler::delay;
use crate::machine::{self, clock, process, steps};
use crate::monitor::Writer;
use crate::plan::{Fault, Kind, Place, Program};
use redoubt_server_model::Fault as ServerFault;
use std::time::Duration;

/// How long a fault waits for its program's steps.
const STEPS_TIMEOUT: Duration = Duration::from_secs(4);
/// The counter of the faults that were not left out.
pub(crate) const INJECTED: &str = "a fault is injected";

pub(crate) const CLOCK_JUMPS: &str = "a clock jumps";

/// The host that a fault hits.
#[derive(Clone, Copy)]
enum Target {
    Node(Node),
    Cell(&'static Cell),
    Operator(&'static Service),
}

impl Target {
    fn find(journal: &Journal, place: Place) -> Target {
        let (members, mut cells) = (journal.members.get(), journal.cells.get());
        let (leader, writer) = journal.roles.get();
        let serving = cells.iter().position(|cell| cell.name == writer).unwrap_or(0);
        match place {
            Place::Leader => {
                let found = members.iter().find(|node| Some(node.address()) == leader);
                Target::Node(*found.unwrap_or(&members[0]))
            }
            Place::Node(number) => Target::Node(members[number % members.len()]),
            Place::Follower => {
                let found = members.iter().find(|node| Some(node.address()) != leader);
                Target::Node(*found.unwrap_or(&members[0]))
            }
            Place::Operator(number) => Target::Operator(journal.operator(number)),
            Place::OutsideNode(_) | Place::OutsideCell(_) => Outside::of(journal).find(journal, place),
            Place::Standby(number) if cells.len() > 1 => {
                cells.remove(serving);
                Target::Cell(cells[number % cells.len()])
            }
            Place::ServingCell | Place::Standby(_) => Target::Cell(cells[serving]),
        }
    }

    fn service(self, program: Program) -> &'static Service {
        match (self, program) {
            (Target::Node(node), _) => node.0,
            (Target::Operator(operator), _) => operator,
            (Target::Cell(cell), Program::Proxy) => cell.proxy,
            (Target::Cell(cell), Program::Server) => cell.server,
            (Target::Cell(cell), Program::Replay) => cell.replay,
        }
    }
}

/// A fault that has found its target.
struct Injection {
    cluster: &'static Cluster,
    fault: Fault,
    random: Random,
    journal: &'static Journal,
    target: Target,
    service: &'static Service,
    host: Host,
}

/// Waits for the time of `fault`, injects it, and returns when it has ended.
pub(crate) async fn inject(cluster: &'static Cluster, fault: Fault) {
    cluster.env.sleep(fault.at).await;
    let journal = cluster.journal(fault.journal);
    let target = Target::find(journal, fault.place);
    let (service, mut random) = (target.service(fault.program), Random(fault.seed));
    if let Some(pid) = service.pid().filter(|_| fault.after_steps > 0) {
        let step = if matches!(target, Target::Node(_)) {
            fault.node_step
        } else {
            steps::Step::LogLine
        };
        let stepped = steps::wait_for(pid, step, fault.after_steps);
        let _is_idle = cluster.env.timeout(STEPS_TIMEOUT, stepped).await;
    }
    // All clients send requests now, so that the fault hits writes that are in progress.
    let commit_time = cluster.setup.commit_time().as_micros() as u64;
    let lead = Duration::from_micros(random.within(0..=3 * commit_time));
    cluster.burst_end.send_replace(clock::now() + 2 * lead);
    process::run_all_soon();
    match cluster.sharded.get() {
        _ if fault.after_steps > 0 => delay(random.micros(1..=commit_time)).await,
        Some(dataset) => dataset.reach_a_move(journal, &mut random).await,
        None => delay(lead).await,
    }
    if *cluster.stage.borrow() == Stage::Faults {
        let (host, began) = (service.host, clock::now());
        cluster
            .fault_times
            .lock()
            .insert(fault.number, began..Duration::MAX);
        Injection {
            cluster,
            fault,
            random,
            journal,
            target,
            service,
            host,
        }
        .run()
        .await;
        cluster
            .fault_times
            .lock()
            .insert(fault.number, began..clock::now());
    }
}

impl Injection {
    async fn run(mut self) {
        let may_err = self.cluster.setup.has_administrator;
        match self.fault.kind {
            Kind::Recover if may_err => self.recover_in_place().await,
            Kind::Switch if may_err => self.run_mirror_command(Command::Switch).await,
            Kind::Promote if may_err => self.run_mirror_command(Command::Promote).await,
            Kind::AddMirror => self.run_mirror_command(Command::Add).await,
            Kind::RemoveMirror => self.run_mirror_command(Command::Remove).await,
            Kind::Rejoin => {
                let gives_up = self.random.one_in(2);
                self.run_mirror_command(Command::Rejoin { gives_up }).await;
            }
            Kind::FollowRemedy => self.follow_remedy().await,
            Kind::StopCells => self.make_region_unfit(false).await,
            Kind::LimitMemory => self.make_region_unfit(true).await,
            Kind::Snapshot => self.restore_snapshot().await,
            Kind::LoseRegion => self.lose_region().await,
            Kind::Kill => self.kill().await,
            Kind::Stop => self.stop().await,
            Kind::Pause => self.pause().await,
            Kind::PauseHost => self.pause_host().await,
            Kind::PowerCut => self.cut_power().await,
            Kind::PowerCutEverywhere => self.cut_power_everywhere().await,
            Kind::ClockDrift => self.drift_clock(),
            Kind::ClockJump => self.jump_clock().await,
            Kind::Isolate => self.isolate().await,
            Kind::CutFromNodes => self.cut_from_nodes().await,
            Kind::Partition => self.partition().await,
            Kind::Corrupt => self.corrupt_values().await,
            Kind::KillLink => self.kill_capture_link().await,
            Kind::Demote => self.demote_server().await,
            Kind::CutLink => self.cut_link().await,
            Kind::Delay => self.delay_links().await,
            Kind::Reset => self.reset_connections(),
            Kind::NewAddress => self.change_address().await,
            Kind::Stranger => self.start_stranger().await,
            Kind::SlowDisk => self.slow_disk().await,
            Kind::FullDisk => self.fill_disk().await,
            Kind::DiskError => self.fail_disk_call().await,
            Kind::Rot => self.flip_bit().await,
            Kind::WipeDisk => self.wipe_disk().await,
            Kind::FailedSnapshot => self.fail_persistence(ServerFault::FailedSnapshot).await,
            Kind::FailedAof => self.fail_persistence(ServerFault::FailedAof).await,
            Kind::OutOfMemory => self.exhaust_memory().await,
            Kind::WrongJournal => self.replay_wrong_journal().await,
            Kind::HandOver => self.hand_over().await,
            Kind::Compact => self.compact().await,
            Kind::AddMember => self.add_member().await,
            Kind::RemoveMember => self.remove_member().await,
            Kind::CreateAgain => self.delete_and_create_again().await,
            Kind::Recover => self.recover().await,
            Kind::EditDeclaration => self.edit_declaration().await,
            Kind::LateCopies => self.delay_copies().await,
            Kind::ResetLinks => self.reset_links(),
            Kind::Points => self.arm_points().await,
            Kind::ObjectStore => self.trouble_object_store().await,
            Kind::LoseQuorum => self.lose_quorum().await,
            Kind::ForeignServer => self.misconfigure_server(ServerSetup::Foreign).await,
            Kind::UnfitServer => self.start_unfit_server().await,
            Kind::Eviction => self.evict_keys().await,
            Kind::StallStream => self.stall_stream().await,
            Kind::OverrunBacklog => self.overrun_backlog().await,
            Kind::StrayWrite => self.damage_standbys().await,
            Kind::UnreplicatedWrite | Kind::FailingWrite => self.write_unreplicated().await,
            Kind::WrongBase => {
                let _may_be_left_out = self.offer_wrong_base().await;
            }
            Kind::BadMerge => self.garble_merges().await,
            Kind::NoRoomForBases => self.refuse_bases().await,
            Kind::CopyDisk => self.copy_disk().await,
            Kind::Miscount => self.miscount_replies().await,
            Kind::PauseLeaders => self.pause_leaders().await,
            Kind::CutRegions => self.cut_regions().await,
            Kind::CutNode => self.cut_node_from_other_region().await,
            Kind::RegionDown => self.cut_power_of_region().await,
            Kind::Switch => self.switch_regions().await,
            Kind::Promote => self.promote_region().await,
            Kind::Lag => self.lag().await,
            Kind::CutSome => self.cut_some_links().await,
            Kind::CutCells => self.cut_from_cells().await,
            Kind::SmallPackets => self.drop_large_packets().await,
            Kind::BlockedLog => self.block_log().await,
            Kind::HungDisk => self.hang_disk().await,
            Kind::SlowSyncs => self.slow_all_syncs().await,
            Kind::RestartNodes => self.restart_nodes(),
            Kind::Strand => self.strand().await,
            Kind::PauseDuringMove => {
                let _may_be_left_out = self.pause_during_move().await;
            }
        }
    }

    /// Whether the writer's session must survive this fault.
    fn is_harmless(&self) -> bool {
        use Kind::*;
        let serving = facts::newest_grant(self.journal.id).map(|(_, cell)| cell);
        let hits_standby =
            matches!((self.target, serving), (Target::Cell(cell), Some(serving)) if cell.name != serving);
        match self.fault.kind {
            Compact | ClockDrift | KillLink | LateCopies | ResetLinks | FailedSnapshot | OutOfMemory
            | ObjectStore | Eviction | StrayWrite | WrongBase | BadMerge | UnreplicatedWrite
            | FailingWrite => true,
            Kill | Stop | Pause | PauseHost | PowerCut | Isolate | CutFromNodes | CutLink | Reset
            | FailedAof | Lag | PauseDuringMove => hits_standby,
            _ => false,
        }
    }

    /// Whether this fault may be a new reason why the writes of `writer` fail.
    fn may_stop(&self, writer: &Writer) -> bool {
        use Kind::*;
        let is_on_path = |cell: &Cell| {
            let serves = |journal: &&Journal| {
                facts::newest_grant(journal.id).is_none_or(|(_, name)| name == cell.name)
            };
            cell.host == writer.cell.get().host || writer.journals.iter().any(serves)
        };
        match (self.fault.kind, self.target) {
            (Compact | ClockDrift | FailedSnapshot | ObjectStore | Eviction | WrongBase | BadMerge, _) => {
                false
            }
            (
                Partition | PowerCutEverywhere | HandOver | OutOfMemory | AddMember | CreateAgain | Strand
                | Points | LoseQuorum | PauseLeaders,
                _,
            ) => true,
            (_, Target::Cell(cell)) => is_on_path(cell),
            (_, Target::Node(_)) => true,
            (_, Target::Operator(_)) => false,
        }
    }

    /// Gives the verdict new time to notice the writes that this fault may stop. That time begins after `wait`.
    fn restart_outages(&self, wait: Duration) {
        let writers = self.cluster.monitor.writers.get().into_iter();
        writers
            .filter(|writer| self.may_stop(writer))
            .for_each(|writer| writer.restart_clock_after(wait));
    }

    /// Logs and counts the fault.
    fn begin(&self, description: &str) {
        self.restart_outages(Duration::ZERO);
        *self.cluster.is_disturbed.lock() |= !self.is_harmless();
        *self.cluster.may_need_full_syncs.lock() |= matches!(
            self.fault.kind,
            Kind::Demote
                | Kind::WrongJournal
                | Kind::OverrunBacklog
                | Kind::StrayWrite
                | Kind::UnreplicatedWrite
                | Kind::FailingWrite
        );
        machine::count(INJECTED);
        tracing::info!("FAULT {}: {description}", self.fault.number);
    }

    /// Waits until the fault is over.
    async fn last(&self) {
        let cluster = self.cluster;
        *cluster.lasting_faults.lock() += 1;
        match self.fault.outlasts_healing {
            true => cluster.wait_for(Stage::Checks).await,
            false => drop(
                cluster
                    .env
                    .timeout(self.fault.lasts, cluster.wait_for(Stage::Healing))
                    .await,
            ),
        }
        if *cluster.stage.borrow() == Stage::Frozen {
            cluster.wait_for(Stage::Healing).await;
        }
        *cluster.lasting_faults.lock() -= 1;
        tracing::info!("fault {} ends", self.fault.number);
    }

    /// Waits until the administrator is free, and returns the target if it is still a member then.
    async fn as_admin(&self) -> Option<(tokio::sync::MutexGuard<'static, ()>, Node)> {
        let (guard, Target::Node(node)) = (self.cluster.admin.lock().await, self.target) else {
            return None;
        };
        let is_due = *self.cluster.stage.borrow() == Stage::Faults;
        (is_due && self.cluster.members().lock().contains(&node)).then_some((guard, node))
    }
}
