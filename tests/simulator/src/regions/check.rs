//! Checks a pair of regions after its faults have ended.

use super::{admin, settings, shards, watch};
use crate::check::history::{History, Token};
use crate::check::{SERVICE_BOUND, SETTLE_BOUND, copies, eventually, facts};
use crate::cluster::admin::client_of;
use crate::cluster::{Cluster, Journal, Shared, Stage, addresses};
use crate::machine::clock;
use crate::monitor;
use crate::simulation::fail;
use redoubt_server_model::Dataset;
use redoubt_shards::Slots;
use redoubt_types::JournalName;
use redoubt_types::RegionRole::{Mirror, Source};
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) async fn all(cluster: &Cluster) {
    let (env, healed) = (&cluster.env, clock::now());
    let source = eventually(env, SERVICE_BOUND, || check_service(cluster, healed)).await;
    tracing::info!("one region serves again");
    let mut map = None;
    if cluster.setup.is_sharded {
        map = Some(shards::settle(cluster, source).await);
    }
    cluster.stage.send_replace(Stage::Checks);
    // The clients stop at their next tick.
    env.sleep(Duration::from_millis(100)).await;
    let mut kept = Vec::new();
    for number in cluster.regions.of(0) {
        let pair = [number, number + 1].map(|number| cluster.journal(number));
        let tail = facts::committed_tail(pair[0].id).max(facts::committed_tail(pair[1].id));
        kept.push(eventually(env, SETTLE_BOUND, || async { common_dataset(pair, tail) }).await);
        watch::compare_records(cluster, number);
    }
    if let Some(map) = map {
        shards::check_keys(cluster, &map, &kept).await;
    } else {
        let histories = [0, 1].map(|region| &cluster.journal(region).history);
        join_histories(
            cluster,
            histories,
            &Token::listed_in(&kept[0], Slots::all()).collect(),
        );
        eventually(env, SETTLE_BOUND, || settings::check(cluster)).await;
    }
    for journal in cluster.journals.get() {
        copies::check(cluster, journal).await;
    }
    for journal in cluster.journals.get() {
        eventually(env, SERVICE_BOUND, || check_verdict(cluster, journal)).await;
    }
}

/// Repeats a switch that has left shards in both regions, and returns the region that serves.
async fn check_service(cluster: &Cluster, healed: Duration) -> Result<usize, String> {
    let (regions, source) = (&cluster.regions, admin::source(cluster));
    let roles = [regions.roles(source), regions.roles(1 - source)];
    if roles[0].iter().any(|role| *role != Source) || roles[1].iter().any(|role| *role != Mirror) {
        if roles[0].contains(&Source) && roles[0].contains(&Mirror) {
            admin::switch(cluster, 1 - source, || ()).await;
        }
        return Err(format!("the roles do not settle: {roles:?}"));
    }
    let is_served = |history: &Shared<History>| history.lock().acknowledged_since(healed).is_some();
    let serves = match regions.datasets.lock().get(source) {
        Some(dataset) => dataset
            .slots
            .iter()
            .all(|slot| is_served(&slot.history) || regions.closed.lock().contains(slot.number)),
        None => is_served(&cluster.journal(source).history),
    };
    serves
        .then_some(source)
        .ok_or(format!("the service does not come back: region {source}"))
}

/// Returns a dataset that both journals have at `tail` or later.
fn common_dataset(pair: [&Journal; 2], tail: u64) -> Result<Dataset, String> {
    let starts = pair.map(|journal| *journal.record.lock().range().start());
    let at = starts.into_iter().fold(tail, u64::max);
    let [one, other] = pair.map(|journal| {
        let dataset = journal.record.lock().dataset_at(at);
        dataset.map_err(|why| format!("a region does not catch up: {} lacks {at}: {why}", journal.name))
    });
    let one = one?;
    match one.difference(&other?) {
        Some(difference) => fail(&format!(
            "a mirror differs from its source: at {at}: {difference}"
        )),
        None => Ok(one),
    }
}

/// Gives each journal the requests of both regions, except those that a forced promotion excuses.
pub(super) fn join_histories(cluster: &Cluster, histories: [&Shared<History>; 2], kept: &BTreeSet<Token>) {
    let mut histories = histories.map(Shared::lock);
    for fork in cluster.regions.forks.lock().iter() {
        // The promoted region may lack its own writes too, if a rejoin has just taken it back to a base.
        let lost = &fork.saved - kept;
        histories.iter_mut().for_each(|it| it.forget_writes(&lost));
        histories[fork.loser].forget_reads(&fork.during);
    }
    let [one, other] = &mut histories;
    let first = one.clone();
    one.join(other)
        .and(other.join(&first))
        .unwrap_or_else(|message| fail(&message));
}

async fn check_verdict(cluster: &Cluster, journal: &Journal) -> Result<(), String> {
    let nodes = client_of(&cluster.env, addresses(journal.members), &JournalName::default());
    let list = nodes.journals(Duration::ZERO).await;
    let listing = redoubt_dataset::Listing::from_list(&cluster.env, &nodes, list.ok()).await;
    let survey = monitor::survey(cluster, &nodes, clock::now(), &listing).await;
    if survey.is_well(&journal.name) == cluster.regions.closed.lock().is_empty() {
        return Ok(());
    }
    cluster.env.sleep(Duration::from_millis(500)).await;
    let problems = monitor::describe(&survey.problems[&journal.name]);
    Err(format!("a region's verdict is wrong: {problems}"))
}
