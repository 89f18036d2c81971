//! Checks the verdict against the truth, by four rules:
//!
//! 1. If a client's writes have failed for 5 s, the verdict is not `well`.
//! 2. If the verdict has been `well` for 5 s, the journal survives the loss of its serving cell. After lasting faults, it also survives
//!    the loss of any one node.
//! 3. Thirty seconds after the last fault, the verdict is `well` again.
//! 4. If a replay has been dead for 6 s, the verdict is not `well`.

use super::copies::archiver_waits_before_a_gap;
use super::{eventually, facts};
use crate::cluster::{Cell, Cluster, Journal, Node, Stage};
use crate::faults::{CLOCK_JUMPS, INJECTED};
use crate::machine::random::Random;
use crate::machine::{self, clock};
use crate::monitor::{Survey, WRITE_EVERY, Writer, describe};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_types::limits::LINK_CHECK_EVERY;
use redoubt_verdict::Kind;
use std::time::Duration;

/// How long the verdict may take to show a problem.
pub(crate) const NOTICE_BOUND: Duration = Duration::from_secs(5);
/// A proxy checks its replay once a second, and reports the failures of 3 s with its next check.
const DEAD_REPLAY_BOUND: Duration = Duration::from_secs(6);
/// How long a writer may take to notice that the service has come back.
const WRITER_LAG: Duration = Duration::from_secs(1);
/// How long a journal gets to become well once the faults are frozen. A longer wait would only make a seed slower.
const WELL_WAIT: Duration = Duration::from_secs(2);
/// How soon another cell must acknowledge a write after the loss of the serving cell.
const TAKEOVER_BOUND: Duration = Duration::from_secs(20);
/// How soon after the last fault every journal must be well.
const RETURN_BOUND: Duration = Duration::from_secs(30);
/// How long a takeover may wait for its clock. The manual gives this bound.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(30);

/// Checks the first rule for the writes that have failed since the writer's last acknowledgement.
///
/// Each new cause gets its own 5 s. Say that an election stops the writes for 4 s, and the writer's proxy is killed just before they would
/// succeed. The verdict is then `well` until it notices the proxy's silence. No bound on the time to notice a fault could prevent that.
pub(crate) fn check_outage(cluster: &Cluster, writer: &Writer) {
    // A write that has failed had begun by this time.
    let (failing_since, now) = (writer.clock_start.get() + WRITE_EVERY, clock::now());
    let surveys = cluster.monitor.surveys.borrow();
    let late = surveys
        .iter()
        .rev()
        .take_while(|survey| survey.began >= failing_since + NOTICE_BOUND);
    // A write that began before the survey may still be on its way over a slow link.
    let lag = WRITER_LAG + cluster.monitor.first_write_delay() + quota_delay(cluster, writer);
    for survey in late.filter(|survey| survey.ended + lag <= now) {
        machine::count("a writer fails for 5 s");
        let is_well = |it: &&Journal| survey.is_well(&it.name) && !seems_unused(cluster, it, survey);
        if writer.journals.iter().all(is_well) {
            fail(&format!(
                "the verdict hides an outage: it is well at {:.3?}, and no write of {} through {} was acknowledged since {failing_since:.3?}",
                survey.began,
                writer.key,
                writer.cell.get().name
            ));
        }
    }
}

/// Returns how long a named journal's rate quota delays the largest write. After an outage, the first write may wait behind that one.
fn quota_delay(cluster: &Cluster, writer: &Writer) -> Duration {
    let is_named = writer.journals.iter().any(|it| !it.name.is_default());
    let rate = cluster.setup.bytes_per_second.filter(|_| is_named);
    Duration::from_millis(rate.map_or(0, |rate| 1000 * cluster.setup.value_bytes_max / rate))
}

/// Nodes with named journals always carry `default`. Until a cell gets its first epoch, they may not know that `default` has cells.
fn seems_unused(cluster: &Cluster, journal: &Journal, survey: &Survey) -> bool {
    let has_named = cluster.journals.get().iter().any(|it| !it.name.is_default());
    journal.name.is_default() && has_named && !facts::had_epoch_at(journal.id, survey.began)
}

/// Freezes the faults, and checks the second rule for each journal that should have a standby.
pub(crate) async fn lose_serving_cells(cluster: &Cluster) {
    // An administrator's command may still replace a journal or remove a node.
    let Ok(_admin) = cluster.admin.try_lock() else {
        return;
    };
    tracing::info!("no fault begins or ends");
    cluster.stage.send_replace(Stage::Frozen);
    let journals = cluster
        .journals
        .get()
        .into_iter()
        .filter(|journal| journal.standbys() > 0);
    let lose_if_well = |journal| async move {
        if stays_well(cluster, journal).await {
            lose_serving_cell(cluster, journal).await;
        }
    };
    join_all(journals.map(lose_if_well)).await;
}

/// Checks the second rule after lasting faults. `choice` selects a journal. While that journal is well, it loses each node in turn, and then
/// its serving cell.
pub(crate) async fn lose_nodes_and_cell(cluster: &Cluster, mut choice: Random) {
    let mut journals = cluster.journals.get();
    journals.retain(|journal| !journal.cells.lock().is_empty());
    let (journal, mut nodes) = (choice.pick(&journals), cluster.members().get());
    let is_leader = |node: &Node| Some(node.address()) == journal.roles.get().0;
    nodes.sort_by_cached_key(|node| (!is_leader(node), choice.next()));
    for lost in nodes {
        if !stays_well(cluster, journal).await {
            return;
        }
        tracing::info!("{} is well, and loses {}", journal.name, lost.name);
        machine::count("a journal that is well loses a node");
        cluster
            .monitor
            .writers
            .get()
            .iter()
            .for_each(|writer| writer.restart_clock());
        lost.retire();
        let failure = format!(
            "the verdict hides a missing majority: {} was well, and does not survive {}",
            journal.name, lost.name
        );
        wait_for_write(cluster, journal, &failure).await;
        lost.release();
        // The verdict may name a link of the returned node only after the next test of the links.
        cluster.env.sleep(LINK_CHECK_EVERY + NOTICE_BOUND).await;
    }
    if journal.standbys() > 0 && stays_well(cluster, journal).await {
        lose_serving_cell(cluster, journal).await;
    }
}

/// Fails with `failure` unless a write that begins after this call is acknowledged in time.
async fn wait_for_write(cluster: &Cluster, journal: &Journal, failure: &str) {
    let lost_at = clock::now();
    let is_served = |writer: &&Writer| writer.stays_in(journal) && writer.acknowledged_write.get() > lost_at;
    eventually(&cluster.env, TAKEOVER_BOUND, || async {
        let is_served = cluster.monitor.writers.lock().iter().any(is_served);
        is_served.then_some(()).ok_or_else(|| failure.to_owned())
    })
    .await;
}

/// Returns true as soon as `journal` has been well for [`NOTICE_BOUND`], or false if it does not become and stay well.
async fn stays_well(cluster: &Cluster, journal: &Journal) -> bool {
    let (until, mut well_since) = (clock::now() + WELL_WAIT, None);
    loop {
        let survey = cluster.monitor.next_survey().await;
        let since = survey.began.max(cluster.monitor.slow_links_count_from.get());
        match survey.is_well(&journal.name) {
            true if survey.began >= *well_since.get_or_insert(since) + NOTICE_BOUND => return true,
            true => {}
            false if clock::now() >= until => return false,
            false => well_since = None,
        }
    }
}

async fn lose_serving_cell(cluster: &Cluster, journal: &Journal) {
    let (_, name) = facts::newest_grant(journal.id).expect("a journal that is well has a writer");
    let lost = journal.cells.get().into_iter().find(|cell| cell.name == name);
    let lost = lost.unwrap_or_else(|| fail(&format!("a foreign cell serves: {name} has {}", journal.name)));
    tracing::info!("{} is well, and loses {name}", journal.name);
    machine::count("a journal that is well loses its serving cell");
    if cluster.lasting_faults.get() > 0 {
        machine::count("a cell is lost while another fault lasts");
    }
    cluster.is_disturbed.set(true);
    let services = [lost.proxy, lost.server, lost.replay];
    services.iter().for_each(|service| service.retire());
    for writer in cluster.monitor.writers.get() {
        if writer.journals.iter().any(|own| own.id == journal.id) {
            writer.restart_clock();
        }
    }
    let failure = format!(
        "the verdict hides an unfit standby: {} was well, and no cell takes over from {name}",
        journal.name
    );
    wait_for_write(cluster, journal, &failure).await;
    tracing::info!("{} has survived, and {name} starts again", journal.name);
    services.iter().for_each(|service| service.release());
}

/// Checks the third rule. Call it when the last fault has ended.
pub(crate) async fn check_return(cluster: &Cluster) {
    let mut until = clock::now() + RETURN_BOUND;
    if machine::counts().contains_key(CLOCK_JUMPS) {
        until += CLOCK_WAIT_MAX;
    }
    if cluster.setup.stays_well {
        cluster.env.sleep(RETURN_BOUND).await;
    }
    loop {
        let Survey {
            began,
            mut problems,
            undecided,
            ..
        } = cluster.monitor.next_survey().await;
        // The faults may have postponed a roll-out, and each of its steps shows in the verdict. Another check bounds the operators' work.
        for instance in cluster.journals.get().iter().filter_map(|it| it.instance.get()) {
            until = until.max(instance.tasks.lock().changed_at + 2 * NOTICE_BOUND);
        }
        // An archiver waits ten minutes before it leaves a gap, and the verdict rightly reports that wait.
        for journal in cluster.journals.get().into_iter().filter(|_| began >= until) {
            if archiver_waits_before_a_gap(&journal.client(&cluster.env)).await
                && let Some(problems) = problems.get_mut(&journal.name)
            {
                problems.retain(|problem| !matches!(problem.kind, Kind::ArchiveFails | Kind::ArchiveDamaged));
            }
        }
        match problems.iter().find(|(_, problems)| !problems.is_empty()) {
            None if undecided.is_empty() => break,
            Some((name, problems)) if began >= until => fail(&format!(
                "the verdict does not return to well: {name}: {}",
                describe(problems)
            )),
            None if began >= until + NOTICE_BOUND => fail(&format!(
                "the verdict does not return to well: {undecided:?} keep electing"
            )),
            _ => {}
        }
    }
    // The first rule needs surveys for as long as the writers go on.
    cluster.wait_for(Stage::Checks).await;
    cluster.monitor.is_done.set(true);
}

/// Checks the fourth rule. Call it when the replay of `cell` dies, and drop it when that replay may start again.
pub(crate) async fn check_dead_replay(cluster: &Cluster, journal: &Journal, cell: &Cell) {
    // Another fault may keep the proxy from noticing it.
    let is_only_fault = || machine::counts()[INJECTED] == 1 && *cluster.stage.borrow() != Stage::Frozen;
    let is_watched = journal.instance.get().is_none() && journal.record.lock().has_data();
    cluster.env.sleep(DEAD_REPLAY_BOUND).await;
    if cluster.monitor.next_survey().await.is_well(&journal.name) && is_watched && is_only_fault() {
        fail(&format!("the verdict hides a dead replay: {}", cell.replay.name));
    }
}
