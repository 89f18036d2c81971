//! Acts as an administrator who reads the monitor's verdict, and follows the remedies for a write that the stream does not reproduce.

use super::{master_of, note_problem};
use crate::cluster::admin::DEADLINE;
use crate::cluster::{Cell, Cluster, Journal, PROXY_PORT};
use crate::machine::random::Random;
use crate::machine::{self, clock};
use redoubt_client::{RepairResult, RepairTask};
use redoubt_replay::restore::into_live::rewrite_keys;
use redoubt_verdict::Kind;
use std::time::Duration;

/// The administrator takes a master for gone once no cell has served for this long.
const GONE_AFTER: Duration = Duration::from_secs(8);
/// The administrator interrupts a command after this time.
const PATIENCE: Duration = Duration::from_secs(20);

/// Runs for ever. The administrator also acts while the faults go on. Unless it `follows_all` remedies, it leaves every repair to the
/// replays, and only skips the failed commands of a master that is gone.
pub(crate) async fn follow_remedies(cluster: &'static Cluster, number: usize, seed: u64, follows_all: bool) {
    let (mut random, mut served_at) = (Random(seed ^ number as u64), clock::now());
    loop {
        let survey = cluster.monitor.next_survey().await;
        let journal = cluster.journal(number);
        let problems = survey.problems.get(&journal.name).cloned().unwrap_or_default();
        let has = |kind| problems.iter().any(|problem| problem.kind == kind);
        if !has(Kind::NoWriter) && !has(Kind::NotServed) {
            served_at = clock::now();
        }
        let Some(problem) = problems
            .iter()
            .find(|it| matches!(it.kind, Kind::FailedCommand | Kind::MasterDiffers))
        else {
            problems
                .iter()
                .filter(|_| follows_all)
                .for_each(|problem| restart_if_named(cluster, journal, &problem.message));
            continue;
        };
        note_problem(cluster, journal, problem.kind, &problem.message);
        if random.one_in(2) {
            continue;
        }
        match problem.kind {
            Kind::FailedCommand if clock::now() > served_at + GONE_AFTER => {
                order(cluster, journal, RepairTask::SkipFailedCommands).await;
            }
            _ if !follows_all => {}
            Kind::FailedCommand => drop(order(cluster, journal, RepairTask::BaseFromMaster).await),
            _ => match random.below(4) {
                0 => drop(order(cluster, journal, RepairTask::BaseFromMaster).await),
                1 if journal.standbys() > 0 => {
                    tracing::info!("{} is handed over, as the remedy says", journal.name);
                    cluster.is_disturbed.set(true);
                    let _may_be_refused = journal.client(&cluster.env).hand_over(None, DEADLINE).await;
                }
                _ => drop(repair_keys(cluster, journal).await),
            },
        }
    }
}

/// Starts a standby's server empty, if `message` says that it has skipped a command that a repair has mended since.
fn restart_if_named(cluster: &Cluster, journal: &Journal, message: &str) {
    let is_named = |cell: &&Cell| {
        message.starts_with(&format!("Cell {} ", cell.name)) && message.contains("failed on the server")
    };
    let is_settled = |cell: &&Cell| clock::now() > cell.server.started_at.get() + GONE_AFTER;
    let has_repair = ["the master makes a base", "a base skips a failed command"]
        .iter()
        .any(|it| machine::counts().contains_key(it));
    for cell in journal
        .cells
        .get()
        .into_iter()
        .filter(is_named)
        .filter(is_settled)
        .filter(|_| has_repair)
    {
        tracing::info!("{} starts again, as the remedy says", cell.server.name);
        cell.server.kill();
        cell.server.disk.set(cluster.new_disk());
    }
}

/// Does one round of `redoubt repair-keys`, and its last comparison.
async fn repair_keys(cluster: &Cluster, journal: &Journal) -> Option<RepairResult> {
    let (env, keys) = (
        &cluster.env,
        order(cluster, journal, RepairTask::CompareMaster).await?.keys,
    );
    let proxy = format!("redis://{}:{PROXY_PORT}", master_of(journal)?.host.ip())
        .parse()
        .ok()?;
    let rewritten = rewrite_keys(env, (env.net().clone(), &proxy), &keys).await;
    rewritten
        .inspect_err(|error| tracing::info!("the keys are not rewritten: {error}"))
        .ok()?;
    order(cluster, journal, RepairTask::CompareMaster).await
}

async fn order(cluster: &Cluster, journal: &Journal, task: RepairTask) -> Option<RepairResult> {
    let (env, client) = (&cluster.env, journal.client(&cluster.env));
    let (id, began) = (env.random_nonzero(), clock::now());
    tracing::info!("{} gets the order {task:?}, as the remedy says", journal.name);
    loop {
        let state = client.order_repair((id, task), DEADLINE).await;
        let state = state
            .inspect_err(|error| tracing::info!("the order fails: {error}"))
            .ok()?;
        let patience = if state.replay.is_empty() {
            Duration::from_secs(2)
        } else {
            PATIENCE
        };
        if state.result.is_some() || clock::now() > began + patience {
            tracing::info!("the order ends with {state:?}");
            return state.result;
        }
        env.sleep(Duration::from_millis(100)).await;
    }
}
