//! Checks a pair of regions after its faults have ended.

use super::{settings, watch};
use crate::check::history::Token;
use crate::check::{SERVICE_BOUND, SETTLE_BOUND, copies, eventually, facts};
use crate::cluster::admin::client_of;
use crate::cluster::{Cluster, Journal, Stage, addresses};
use crate::machine::clock;
use crate::monitor;
use crate::simulation::fail;
use redoubt_server_model::Dataset;
use redoubt_types::JournalName;
use redoubt_types::RegionRole::{Mirror, Source};
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) async fn all(cluster: &Cluster) {
    let (env, healed) = (&cluster.env, clock::now());
    eventually(env, SERVICE_BOUND, || async { check_service(cluster, healed) }).await;
    tracing::info!("one region serves again");
    cluster.stage.send_replace(Stage::Checks);
    // The clients stop at their next tick.
    env.sleep(Duration::from_millis(100)).await;
    let tails = [0, 1].map(|region| facts::committed_tail(cluster.journal(region).id));
    let last = eventually(env, SETTLE_BOUND, || async {
        common_dataset(cluster, tails[0].max(tails[1]))
    })
    .await;
    watch::compare_records(cluster);
    join_histories(cluster, &last).unwrap_or_else(|message| fail(&message));
    for journal in cluster.journals.get() {
        copies::check(cluster, journal).await;
    }
    eventually(env, SETTLE_BOUND, || settings::check(cluster)).await;
    for journal in cluster.journals.get() {
        eventually(env, SERVICE_BOUND, || check_verdict(cluster, journal)).await;
    }
}

fn check_service(cluster: &Cluster, healed: Duration) -> Result<(), String> {
    let source = match cluster.regions.states.get().map(|state| state.role) {
        [Source, Mirror] => 0,
        [Mirror, Source] => 1,
        roles => return Err(format!("the roles do not settle: {roles:?}")),
    };
    let write = cluster.journal(source).history.lock().acknowledged_since(healed);
    write
        .map(drop)
        .ok_or(format!("the service does not come back: region {source}"))
}

/// Returns a dataset that both journals have at `tail` or later.
fn common_dataset(cluster: &Cluster, tail: u64) -> Result<Dataset, String> {
    let starts = [0, 1].map(|region| *cluster.journal(region).record.lock().range().start());
    let at = starts.into_iter().fold(tail, u64::max);
    let [one, other] = [0, 1].map(|region| {
        let dataset = cluster.journal(region).record.lock().dataset_at(at);
        dataset.map_err(|why| format!("a region does not catch up: region {region} lacks {at}: {why}"))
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
fn join_histories(cluster: &Cluster, last: &Dataset) -> Result<(), String> {
    let kept = BTreeSet::from_iter(Token::listed_in(last));
    let mut histories = [0, 1].map(|region| cluster.journal(region).history.lock());
    for fork in cluster.regions.forks.lock().iter() {
        // The promoted region may lack its own writes too, if a rejoin has just taken it back to a base.
        let lost = &fork.saved - &kept;
        histories.iter_mut().for_each(|it| it.forget_writes(&lost));
        histories[fork.loser].forget_reads(&fork.during);
    }
    let [one, other] = &mut histories;
    let first = one.clone();
    one.join(other)?;
    other.join(&first)
}

async fn check_verdict(cluster: &Cluster, journal: &Journal) -> Result<(), String> {
    let nodes = client_of(&cluster.env, addresses(journal.members), &JournalName::default());
    let listed = nodes.journals(Duration::ZERO).await.map(|list| list.journals);
    let survey = monitor::survey(
        &cluster.env,
        cluster,
        &nodes,
        clock::now(),
        &listed.unwrap_or_default(),
    )
    .await;
    if survey.is_well(&journal.name) {
        return Ok(());
    }
    cluster.env.sleep(Duration::from_millis(500)).await;
    let problems = monitor::describe(&survey.problems[&journal.name]);
    Err(format!("a region's verdict does not become well: {problems}"))
}
