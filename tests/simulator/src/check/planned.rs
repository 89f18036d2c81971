//! Checks that a planned event answers every command that ran, while the journal works.
//!
//! A [`JobQueue`] runs through each checked event. Every seed ends with such an event. A planned fault is checked too, unless another fault
//! interferes.

use super::{SETTLE_BOUND, eventually, facts, in_time, instance};
use crate::cluster::admin::DEADLINE;
use crate::cluster::workers::JobQueue;
use crate::cluster::{Cell, Cluster, Journal, Stage};
use crate::machine::random::{self, Random};
use crate::machine::scheduler::delay;
use crate::machine::{self, clock, process};
use crate::plan::{Fault, Kind, Place, Program};
use crate::regions;
use crate::simulation::fail;
use std::time::Duration;

pub(crate) const HANDOVERS: &str = "a handover answers every command";
pub(crate) const MASTER_STOPS: &str = "a serving proxy's stop answers every command";
pub(crate) const STANDBY_STOPS: &str = "a standby's stop answers every command";
pub(crate) const ROLL_OUTS: &str = "a roll-out answers every command";
pub(crate) const SWITCHES: &str = "a switch answers every command";
pub(crate) const FAULTS: &str = "a planned fault answers every command";

/// How long a proxy waits for the replies of its clients. The manual gives this bound.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The clients start this long before a planned fault, and go on for this long after it.
const BEFORE_FAULT: Duration = Duration::from_millis(500);
const AFTER_FAULT: Duration = Duration::from_secs(2);
/// How long the cluster may still suffer from a fault that has ended.
const AFTERMATH: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
enum Event {
    Handover,
    MasterStop,
    StandbyStop,
    RollOut,
    Switch,
}

/// Returns the journal with this number. With regions, returns the source of its pair.
fn source(cluster: &Cluster, number: usize) -> &'static Journal {
    match cluster.setup.regions {
        Some(_) => cluster.journal((number & !1) + regions::admin::source(cluster)),
        None => cluster.journal(number),
    }
}

pub(crate) fn serving_cell(journal: &Journal) -> Option<&'static Cell> {
    let (_, name) = facts::newest_grant(journal.id)?;
    journal.cells.get().into_iter().find(|cell| cell.name == name)
}

/// Returns a queue with clients at the cells of `journal` and of its mirror. Its keys are in the slot of `tag`.
fn new_queue(cluster: &'static Cluster, journal: &Journal, tag: &str, name: &str) -> JobQueue {
    let pair = cluster
        .journals
        .get()
        .into_iter()
        .filter(|it| it.name == journal.name);
    let cells = pair.flat_map(|it| it.cells.get()).collect();
    JobQueue::new(cluster, cells, &format!("{{{tag}}}{name}"))
}

/// Returns a hash tag whose slot stays in `journal`.
fn fixed_tag(cluster: &Cluster, journal: &Journal) -> String {
    let dataset = cluster
        .sharded
        .get()
        .or_else(|| cluster.regions.dataset_of(journal));
    dataset.map_or("planned".to_owned(), |dataset| dataset.fixed_key(journal))
}

/// Causes one planned event, and checks it. Call it after all other checks, when the cluster is well.
pub(crate) async fn check_last_event(cluster: &'static Cluster) {
    if cluster.regions.has_closed_shard() {
        return;
    }
    let (env, mut random) = (&cluster.env, random::sequence("planned event"));
    let journals = cluster.journals.get();
    let numbers = (0..journals.len()).filter(|number| !journals[*number].cells.lock().is_empty());
    let managed = journals.iter().position(|it| it.instance.get().is_some());
    let journal = source(cluster, managed.unwrap_or(random.pick(&Vec::from_iter(numbers))));
    let event = random.pick(&possible_events(cluster, journal));
    let queue = new_queue(cluster, journal, &fixed_tag(cluster, journal), "last");
    let (script_random, queue_random) = (Random(random.next()), Random(random.next()));
    cluster.is_disturbed.set(true);

    let cause = async {
        wait_until(cluster, || queue.ledger.lock().has_deliveries()).await;
        let serving = serving_cell(journal).expect("a cell has delivered a job");
        let has_script = !random.one_in(3);
        let script = async {
            if has_script {
                queue.run_slow_scripts(serving, script_random).await;
            }
        };
        let strike = async {
            // The event begins while all clients send requests.
            let commit_time = cluster.setup.commit_time();
            env.sleep(4 * commit_time).await;
            cluster.burst_end.send_replace(clock::now() + 8 * commit_time);
            delay(commit_time * random.within(1..=4) as u32).await;
            tracing::info!(
                "PLANNED: {event:?} of {}, which {} serves",
                journal.name,
                serving.name
            );
            queue.closed_at.set(None);
            cause_event(cluster, journal, serving, event, &mut random).await;
            // A client that got `-BUSY` has left by itself, so the event may find none to close.
            let (until, may_keep_all) = (clock::now() + DRAIN_MAX, matches!(event, Event::Handover));
            wait_until(cluster, || {
                may_keep_all || queue.closed_at.get().is_some() || (has_script && clock::now() > until)
            })
            .await;
        };
        tokio::join!(biased; script, strike);
    };
    let message = format!("a planned event does not end: {event:?}");
    let stored = in_time(env, &message, queue.run_during(cause, queue_random)).await;
    if let Err(message) = queue.ledger.lock().check(&stored) {
        fail(&format!("{message}, at {event:?}"));
    }
    machine::count(match event {
        Event::Handover => HANDOVERS,
        Event::MasterStop => MASTER_STOPS,
        Event::StandbyStop => STANDBY_STOPS,
        Event::RollOut => ROLL_OUTS,
        Event::Switch => SWITCHES,
    });
}

/// Returns the events that drain a client of `journal`. An event is listed more often if fewer seeds allow it.
fn possible_events(cluster: &Cluster, journal: &Journal) -> Vec<Event> {
    let (setup, has_standby) = (&cluster.setup, journal.standbys() > 0);
    let forwards = has_standby && (!setup.is_sharded || setup.standbys.forward);
    let weights = [
        (Event::MasterStop, 1),
        (Event::Handover, 2 * usize::from(has_standby)),
        (Event::StandbyStop, 2 * usize::from(forwards)),
        (Event::RollOut, 4 * usize::from(journal.instance.get().is_some())),
        (Event::Switch, 4 * usize::from(setup.regions.is_some())),
    ];
    Vec::from_iter(
        weights
            .into_iter()
            .flat_map(|(event, weight)| std::iter::repeat_n(event, weight)),
    )
}

/// Returns when the event has happened.
async fn cause_event(
    cluster: &Cluster,
    journal: &Journal,
    serving: &Cell,
    event: Event,
    random: &mut Random,
) {
    let env = &cluster.env;
    match event {
        Event::Handover => hand_over(cluster, journal).await,
        Event::MasterStop => stop(cluster, serving).await,
        Event::StandbyStop => {
            let mut standbys = journal.cells.get();
            standbys.retain(|cell| cell.name != serving.name);
            stop(cluster, random.pick(&standbys)).await;
        }
        Event::RollOut => {
            let managed = journal.instance.get().expect("operators manage the journal");
            managed.edit(|declaration| declaration.version += 1);
            instance::check(env, journal).await;
        }
        Event::Switch => {
            let region = regions::admin::source(cluster);
            while regions::admin::source(cluster) == region {
                regions::admin::switch(cluster, region, || ()).await;
                env.sleep(POLL_PAUSE).await;
            }
        }
    }
}

/// A leader keeps the request only in its memory, so `redoubt failover` repeats it at a new leader. This function does the same.
pub(super) async fn hand_over(cluster: &Cluster, journal: &Journal) {
    let (client, grant) = (journal.client(&cluster.env), facts::newest_grant(journal.id));
    let (is_done, mut next) = (|| facts::newest_grant(journal.id) != grant, None);
    while !is_done() {
        // The highest term is not enough: the request may reach a former leader that has not learned of it yet.
        let terms = facts::terms(journal.id);
        let ask = || async {
            match client.hand_over(next.as_deref(), DEADLINE).await {
                Ok(cell) => Ok(Some(cell.name)),
                Err(_) if is_done() => Ok(None),
                Err(error) => Err(format!("a handover is refused: {error}")),
            }
        };
        next = eventually(&cluster.env, SETTLE_BOUND / 2, ask).await;
        wait_until(cluster, || is_done() || facts::terms(journal.id) != terms).await;
        if !is_done() {
            // A new term begins before the old leader learns of it. That leader would accept the next request, and forget it too.
            drop(client.describe(DEADLINE).await);
        }
    }
}

pub(super) async fn stop(cluster: &Cluster, cell: &Cell) {
    let pid = cell
        .proxy
        .pid()
        .expect("the proxies of a cluster that is well run");
    cell.proxy.stop();
    wait_until(cluster, || !process::is_running(pid)).await;
}

pub(super) async fn wait_until(cluster: &Cluster, is_done: impl Fn() -> bool) {
    while !is_done() {
        cluster.env.sleep(POLL_PAUSE).await;
    }
}

/// Whether `fault` is a planned event that [`check_fault`] can judge.
pub(crate) fn is_checked(cluster: &Cluster, fault: &Fault) -> bool {
    let hits_proxy =
        matches!(fault.place, Place::ServingCell | Place::Standby(_)) && fault.program == Program::Proxy;
    let is_planned = match fault.kind {
        Kind::HandOver | Kind::Switch | Kind::EditDeclaration => true,
        Kind::Stop => hits_proxy,
        _ => false,
    };
    // The queue's clients would lengthen a timed outage. An operator may take a server for hung while it runs several scripts.
    let setup = &cluster.setup;
    is_planned
        && setup.extras.outage_max.is_none()
        && !setup.has_administrator
        && !(setup.operators > 0 && setup.has_scripts)
}

/// Checks a planned fault, or gives up when another fault interferes. Call it when the faults' time begins.
pub(crate) async fn check_fault(cluster: &'static Cluster, fault: Fault) {
    let (env, mut random) = (&cluster.env, random::sequence(("planned fault", fault.number)));
    env.sleep(fault.at.saturating_sub(BEFORE_FAULT)).await;
    let calm_since = clock::now().saturating_sub(AFTERMATH);
    let is_disturbed = || {
        let is_other = |(number, during): (&usize, &std::ops::Range<Duration>)| {
            *number != fault.number && during.end >= calm_since
        };
        cluster.fault_times.lock().iter().any(is_other) || *cluster.stage.borrow() != Stage::Faults
    };
    let journal = source(cluster, fault.journal);
    if is_disturbed() || journal.cells.lock().is_empty() {
        return;
    }
    let queue = new_queue(
        cluster,
        journal,
        &fixed_tag(cluster, journal),
        &fault.number.to_string(),
    );
    let began = || {
        cluster
            .fault_times
            .lock()
            .get(&fault.number)
            .map(|during| during.start)
    };
    let event = async {
        wait_until(cluster, || began().is_some()).await;
        env.sleep(AFTER_FAULT).await;
        // A roll-out has several steps.
        if let Some(managed) = journal.instance.get() {
            wait_until(cluster, || {
                managed.tasks.lock().changed_at + 2 * AFTER_FAULT < clock::now()
            })
            .await;
        }
    };
    let stored = tokio::select! {
        biased;
        () = wait_until(cluster, is_disturbed) => return,
        stored = queue.run_during(event, Random(random.next())) => stored,
    };
    // The other clients' scripts and large values may need more time than a drain has.
    let is_overdue = began()
        .zip(queue.closed_at.get())
        .is_some_and(|(began, closed)| closed >= began + DRAIN_MAX);
    if is_disturbed() || is_overdue {
        return;
    }
    if let Err(message) = queue.ledger.lock().check(&stored) {
        fail(&format!("{message}, at fault {}", fault.number));
    }
    machine::count(FAULTS);
}
