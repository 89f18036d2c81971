//! Takes the steps of `redoubt mirror add`, `switch`, `promote` and `rejoin`.

use super::{FORCES, Fork, REJOINS, SAVES_DATASET, SAVES_WRITES, SWITCHES, may_trim, shards};
use crate::check::history::Token;
use crate::check::record::{Failure, read_writes};
use crate::cluster::admin::{DEADLINE, repeat};
use crate::cluster::{Cluster, Shared};
use crate::machine::{self, clock};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_client::{Client, RegionAction, RegionReading, WriterError};
use redoubt_types::{Offset, RegionRole};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a refused or unfinished switch is repeated.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);

async fn read(cluster: &Cluster, number: usize) -> (Client, RegionReading) {
    let client = cluster.journal(number).client(&cluster.env);
    let seen = repeat(&cluster.env, "read a region", || client.region(DEADLINE)).await;
    (client, seen)
}

/// Runs `redoubt settings on`. A journal without a partner needs that remedy if a fault interrupts its first session.
pub(super) async fn keep_settings(cluster: &Cluster) {
    let client = cluster.journal(0).client(&cluster.env);
    let turn_on = || client.change_settings(None, DEADLINE, |it| !std::mem::replace(&mut it.is_on, true));
    repeat(&cluster.env, "turn the settings on", turn_on).await;
}

pub(super) async fn pair(cluster: &Cluster) {
    for number in cluster.regions.of(0) {
        let [source, mirror] = [number, number + 1].map(|number| cluster.journal(number));
        for (journal, action) in [
            (mirror, RegionAction::BecomeMirrorOf(source.id)),
            (source, RegionAction::AddMirror(mirror.id)),
        ] {
            let client = journal.client(&cluster.env);
            repeat(&cluster.env, "pair", || client.change_region(0, action)).await;
        }
    }
    tracing::info!("the journals are paired");
}

/// Waits until each mirror has every write from before this call, as `mirror add` and `mirror rejoin` do. Ends at the next promotion.
pub(super) async fn wait_until_whole(cluster: &Cluster) {
    let (env, regions) = (&cluster.env, &cluster.regions);
    // A move that has begun before the pairing did not wait for the mirrors.
    env.sleep(DEADLINE / 3).await;
    let began = clock::now();
    for number in 0..cluster.setup.cells.len() {
        repeat(env, "see a mirror catch up", || async {
            let (asked_at, lag) = (clock::now(), read(cluster, number).await.1.status.own.lag);
            lag.filter(|lag| began + *lag <= asked_at).ok_or("it lags")
        })
        .await;
    }
    if regions.agree_since(began) {
        regions.whole_since.set(Some(clock::now()));
    }
}

/// Returns the region that has the first pair's source.
pub(crate) fn source(cluster: &Cluster) -> usize {
    let states = cluster.regions.states.get();
    let [one, other] = [&states[0], &states[1]].map(|it| (it.role == RegionRole::Source, it.rank));
    usize::from(other > one)
}

/// Asks the sources in `region` to yield. Faults may prevent that. Calls `on_accepted` after each accepted request.
pub(crate) async fn switch(cluster: &Cluster, region: usize, on_accepted: impl Fn()) {
    let is_source = |number: &usize| cluster.regions.states.lock()[*number].role == RegionRole::Source;
    join_all(
        cluster
            .regions
            .of(region)
            .filter(is_source)
            .map(|number| switch_journal(cluster, number, &on_accepted)),
    )
    .await;
}

async fn switch_journal(cluster: &Cluster, number: usize, on_accepted: impl Fn()) {
    let (client, seen) = read(cluster, number).await;
    let before = &seen.status.own;
    let request = || async {
        client
            .change_region(before.revision, RegionAction::Switch)
            .await?;
        on_accepted();
        match client.region(DEADLINE).await?.status.own {
            own if own.revision == before.revision => Err(Failure::from("the source has not yielded")),
            own => Ok(own.role),
        }
    };
    let role = cluster
        .env
        .timeout(SWITCH_TIMEOUT, repeat(&cluster.env, "switch", request))
        .await;
    if before.role == RegionRole::Source && matches!(role, Ok(RegionRole::Yielded | RegionRole::Mirror)) {
        machine::count(SWITCHES);
    }
}

/// Promotes `region` by force, and returns whether it has agreed. The caller must then call [`rejoin`] for the other region.
pub(crate) async fn promote(cluster: &Cluster, region: usize) -> bool {
    let (forks, began) = (&cluster.regions.forks, clock::now());
    forks.lock().push(Fork {
        loser: 1 - region,
        during: clock::now()..Duration::MAX,
        saved: BTreeSet::new(),
    });
    let is_forced = join_all(cluster.regions.of(region).map(|number| force(cluster, number)))
        .await
        .contains(&true);
    match is_forced {
        true => machine::count(FORCES),
        false => drop(forks.lock().pop()),
    }
    if is_forced && cluster.setup.is_sharded {
        // The command is repeated until every shard is promoted.
        for number in cluster.regions.of(region) {
            while read(cluster, number).await.1.status.own.role != RegionRole::Source {
                force(cluster, number).await;
            }
        }
        shards::finish_promotion(cluster, region, began).await;
        cluster.regions.whole_since.set(None);
    }
    is_forced
}

async fn force(cluster: &Cluster, number: usize) -> bool {
    let (client, seen) = read(cluster, number).await;
    let revision = seen.status.own.revision;
    while let Err(error) = client.change_region(revision, RegionAction::Promote).await {
        tracing::info!("can't promote: {error}");
        if matches!(error, WriterError::Refused { .. }) {
            break;
        }
    }
    let own = read(cluster, number).await.1.status.own;
    own.revision > revision && own.forced_at.is_some()
}

/// Makes `region` the mirror of the promoted region. A journal that has no writes of its own may become that by itself.
pub(crate) async fn rejoin(cluster: &'static Cluster, region: usize) {
    let saved = join_all(
        cluster
            .regions
            .of(region)
            .map(|number| rejoin_journal(cluster, number)),
    )
    .await;
    if let Some(fork) = cluster.regions.forks.lock().last_mut() {
        (fork.during.end, fork.saved) = (clock::now(), saved.into_iter().flatten().collect());
    }
    cluster.spawn(wait_until_whole(cluster));
}

/// Returns the saved writes.
async fn rejoin_journal(cluster: &Cluster, number: usize) -> BTreeSet<Token> {
    let (env, journal, file) = (&cluster.env, cluster.journal(number), Shared::default());
    let rank = read(cluster, number ^ 1).await.1.status.own.rank;
    let step = || async {
        let (client, seen) = read(cluster, number).await;
        let own = &seen.status.own;
        let has_new_record = journal.record.lock().rejoins == own.rejoins;
        match (own.role, seen.status.fork) {
            (RegionRole::Fenced, Some(fork)) => {
                let mut saved = env
                    .timeout(3 * DEADLINE, save(cluster, &client, &seen, fork))
                    .await??;
                // The command exports the dataset of a shard that has gained slots. Only a trim may make that file necessary.
                for moved in seen
                    .slots
                    .transfers
                    .iter()
                    .filter(|it| it.offset >= fork && may_trim(cluster))
                {
                    let dataset = journal.record.lock().dataset_at(own.tail.get())?;
                    saved.extend(Token::listed_in(&dataset, &moved.slots & &seen.slots.slots));
                }
                tracing::info!(
                    "journal {number} rejoins at {fork}, and {} writes are saved",
                    saved.len()
                );
                file.set(saved);
                journal.history.lock().forget_jobs();
                client
                    .change_region(own.revision, RegionAction::RejoinAt(fork))
                    .await?;
                machine::count(REJOINS);
            }
            (RegionRole::Fenced | RegionRole::Joining, _) => {}
            _ if own.rank >= rank && has_new_record => return Ok(()),
            _ => {}
        }
        Err(Failure::from(format!("the role is {}", own.role)))
    };
    repeat(env, "finish the rejoin", step).await;
    file.get()
}

/// Returns the writes after `fork`. If the journal has trimmed some of them, returns all its writes.
async fn save(
    cluster: &Cluster,
    client: &Client,
    seen: &RegionReading,
    fork: Offset,
) -> Result<BTreeSet<Token>, Failure> {
    let beginning = seen.journal.beginning;
    if fork < beginning {
        if seen.status.own.tail.get() <= cluster.setup.retention.bytes && !cluster.had_short_disk.get() {
            fail(&format!(
                "unmirrored writes are trimmed: the fork is at {fork}, and the log begins at {beginning}"
            ));
        }
        machine::count(SAVES_DATASET);
    }
    let saved = read_writes(client, &seen.journal, fork).await?;
    if !saved.is_empty() {
        machine::count(SAVES_WRITES);
    }
    Ok(saved)
}
