//! Takes the steps of `redoubt mirror add`, `switch`, `promote` and `rejoin`.

use super::{FORCES, Fork, REJOINS, SAVES_DATASET, SAVES_WRITES, SWITCHES};
use crate::check::history::Token;
use crate::check::record::read_base;
use crate::cluster::Cluster;
use crate::cluster::admin::{DEADLINE, repeat};
use crate::machine::{self, clock};
use crate::simulation::fail;
use redoubt_client::{Client, RegionAction, RegionReading, TailEvent, WriterError};
use redoubt_types::{Offset, RegionRole};
use std::collections::BTreeSet;
use std::time::Duration;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// How long a refused or unfinished switch is repeated.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);

async fn read(cluster: &Cluster, region: usize) -> (Client, RegionReading) {
    let client = cluster.journal(region).client(&cluster.env);
    let seen = repeat(&cluster.env, "read a region", || client.region(DEADLINE)).await;
    (client, seen)
}

/// Runs `redoubt settings on`. A new journal needs that remedy if a fault interrupts its first session.
pub(super) async fn keep_settings(cluster: &Cluster) {
    let client = cluster.journal(0).client(&cluster.env);
    let turn_on = || client.change_settings(None, DEADLINE, |it| !std::mem::replace(&mut it.is_on, true));
    repeat(&cluster.env, "turn the settings on", turn_on).await;
}

pub(super) async fn pair(cluster: &Cluster) {
    let [source, mirror] = [0, 1].map(|region| cluster.journal(region).id);
    for (region, action) in [
        (1, RegionAction::BecomeMirrorOf(source)),
        (0, RegionAction::AddMirror(mirror)),
    ] {
        let client = cluster.journal(region).client(&cluster.env);
        repeat(&cluster.env, "pair", || client.change_region(0, action)).await;
    }
    tracing::info!("the journals are paired");
}

/// Asks the source to yield. Faults may prevent that. Calls `on_accepted` with the mirror's region after each accepted request.
pub(crate) async fn switch(cluster: &Cluster, on_accepted: impl Fn(usize)) {
    let [one, other] = cluster
        .regions
        .states
        .get()
        .map(|it| (it.role == RegionRole::Source, it.rank));
    let source = usize::from(other > one);
    let (client, seen) = read(cluster, source).await;
    let before = &seen.status.own;
    let request = || async {
        client
            .change_region(before.revision, RegionAction::Switch)
            .await?;
        on_accepted(1 - source);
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
    let (client, seen) = read(cluster, region).await;
    let (forks, revision) = (&cluster.regions.forks, seen.status.own.revision);
    forks.lock().push(Fork {
        loser: 1 - region,
        during: clock::now()..Duration::MAX,
        saved: BTreeSet::new(),
    });
    while let Err(error) = client.change_region(revision, RegionAction::Promote).await {
        tracing::info!("can't promote: {error}");
        if matches!(error, WriterError::Refused { .. }) {
            break;
        }
    }
    let own = read(cluster, region).await.1.status.own;
    let is_forced = own.revision > revision && own.forced_at.is_some();
    match is_forced {
        true => machine::count(FORCES),
        false => drop(forks.lock().pop()),
    }
    is_forced
}

/// Makes `region` the mirror of the promoted region. A journal that has no writes of its own may become that by itself.
pub(crate) async fn rejoin(cluster: &Cluster, region: usize) {
    let (env, forks) = (&cluster.env, &cluster.regions.forks);
    let rank = read(cluster, 1 - region).await.1.status.own.rank;
    let number = forks.lock().len() - 1;
    let step = || async {
        let (client, seen) = read(cluster, region).await;
        let own = &seen.status.own;
        let has_new_record = cluster.journal(region).record.lock().rejoins == own.rejoins;
        match (own.role, seen.status.fork) {
            (RegionRole::Fenced, Some(fork)) => {
                let saved = env
                    .timeout(3 * DEADLINE, save(cluster, &client, &seen, fork))
                    .await??;
                tracing::info!(
                    "region {region} rejoins at {fork}, and {} writes are saved",
                    saved.len()
                );
                forks.lock()[number].saved = saved;
                cluster.journal(region).history.lock().forget_jobs();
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
    forks.lock()[number].during.end = clock::now();
}

/// Returns the writes after `fork`. If the journal has trimmed some of them, returns all its writes.
async fn save(
    cluster: &Cluster,
    client: &Client,
    seen: &RegionReading,
    fork: Offset,
) -> Result<BTreeSet<Token>, Failure> {
    let (beginning, mut saved) = (seen.journal.beginning, BTreeSet::new());
    if let Some(base) = seen.journal.base.as_ref().filter(|_| fork < beginning) {
        if seen.status.own.tail.get() <= cluster.setup.retention.bytes {
            fail(&format!(
                "unmirrored writes are trimmed: the fork is at {fork}, and the log begins at {beginning}"
            ));
        }
        let (dataset, _) = read_base(client, base).await?;
        saved.extend(Token::listed_in(&dataset));
        machine::count(SAVES_DATASET);
    }
    let (mut tail, mut stream) = (client.tail_at_leader(fork.max(beginning)), Vec::new());
    loop {
        match tail.next().await? {
            TailEvent::Entry(entry) => stream.extend_from_slice(&entry.bytes),
            TailEvent::End => break,
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
        }
    }
    saved.extend(Token::all_in(&stream));
    if !saved.is_empty() {
        machine::count(SAVES_WRITES);
    }
    Ok(saved)
}
