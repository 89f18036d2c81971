//! Takes the steps of one `redoubt mirror` command, which may be a mistake. It checks each accepted command against the truth.

use super::{calm_since, writes};
use crate::check::record::{Failure, read_writes};
use crate::cluster::Cluster;
use crate::cluster::admin::DEADLINE;
use crate::machine::{self, clock};
use crate::simulation::fail;
use redoubt_client::{Client, RegionAction, RegionReading, WriterError};
use redoubt_types::RegionRole::{Fenced, Joining, Mirror, Source};
use redoubt_types::RegionState;
use std::time::Duration;

pub(super) const ADDS: &str = "a mirror is added again";
pub(super) const REMOVES: &str = "a mirror is removed";
pub(super) const GIVES_UP: &str = "a region gives up its writes";
pub(super) const IS_REFUSED: &str = "a mirror command is refused";

const COMMAND_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a switch is repeated, and how long a rejoin waits for its fence.
const PATIENCE: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// A guard must know every fact that is this old. A slow link delays a report by up to 3 s.
const FACT_AGE: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// `mirror add`, with the other region in `--to`.
    Add,
    Remove,
    Switch,
    /// `mirror promote --accept-loss --accept-old-data`.
    Promote,
    /// `mirror rejoin --save FILE`.
    Rejoin {
        gives_up: bool,
    },
}

impl Command {
    pub(crate) fn is_for_source(self) -> bool {
        matches!(self, Command::Add | Command::Remove | Command::Switch)
    }
}

/// One region's journal, as a command has read it.
struct Region {
    number: usize,
    client: Client,
    seen: RegionReading,
}

impl Region {
    async fn read(cluster: &Cluster, number: usize) -> Result<Region, WriterError> {
        let client = cluster.journal(number).client(&cluster.env);
        let seen = client.region(DEADLINE).await?;
        Ok(Region { number, client, seen })
    }

    fn state(&self) -> &RegionState {
        &self.seen.status.own
    }

    async fn check(&self, action: RegionAction) -> Result<(), WriterError> {
        self.client
            .check_region_change(self.state().revision, action)
            .await
    }

    /// Requests `action`, and reads the journal again.
    async fn change(&self, cluster: &Cluster, action: RegionAction) -> Result<Region, WriterError> {
        self.client.change_region(self.state().revision, action).await?;
        Region::read(cluster, self.number).await
    }

    /// Like [`Region::change`], for an action that accepts a loss. A refused action is no consent.
    async fn consent(&self, cluster: &Cluster, action: RegionAction) -> Result<Region, WriterError> {
        let has_consented = &cluster.administrator.has_consented;
        let before = std::mem::replace(&mut *has_consented.lock(), true);
        let changed = self.change(cluster, action).await;
        // The client may have repeated a request that had taken effect.
        if matches!(changed, Err(WriterError::Refused { .. }))
            && Region::read(cluster, self.number).await?.state().revision == self.state().revision
        {
            has_consented.set(before);
        }
        changed
    }
}

/// Returns the region that leads at the higher rank, or region 0 if neither answers.
pub(crate) async fn source(cluster: &Cluster) -> usize {
    let rank = |number| async move {
        let region = Region::read(cluster, number).await.ok();
        // A silent region is probably the source if the other one is not.
        region.map_or((1, 0), |it| {
            (2 * u8::from(it.state().role == Source), it.state().rank)
        })
    };
    let (one, other) = tokio::join!(biased; rank(0), rank(1));
    usize::from(other > one)
}

/// Whether the journal of `region` could serve by itself.
pub(crate) async fn has_dataset(cluster: &Cluster, region: usize) -> bool {
    let region = Region::read(cluster, region).await;
    region.is_ok_and(|it| it.state().role != Joining && it.state().tail.get() > 0)
}

pub(crate) async fn run(cluster: &Cluster, number: usize, command: Command) {
    let steps = async {
        let region = Region::read(cluster, number).await?;
        match command {
            Command::Add => add(cluster, region).await,
            Command::Remove => remove(cluster, region).await,
            Command::Switch => switch(cluster, region).await,
            Command::Promote => promote(cluster, region).await,
            Command::Rejoin { gives_up } => rejoin(cluster, region, gives_up).await,
        }
    };
    let result = cluster.env.timeout(COMMAND_TIMEOUT, steps).await;
    match result.unwrap_or_else(|_| Err("it does not finish".into())) {
        Ok(()) => tracing::info!("COMMAND {command:?} in region {number} succeeds"),
        Err(error) => {
            machine::count(IS_REFUSED);
            tracing::info!("COMMAND {command:?} in region {number} fails: {error}");
        }
    }
}

async fn add(cluster: &Cluster, source: Region) -> Result<(), Failure> {
    let mirror = Region::read(cluster, 1 - source.number).await?;
    if source.state().role != Source {
        return Err("the journal is no source".into());
    }
    let [source_id, mirror_id] = [&source, &mirror].map(|it| it.seen.journal.cluster);
    let mut steps = vec![
        (&mirror, source_id, RegionAction::BecomeMirrorOf(source_id)),
        (&source, mirror_id, RegionAction::AddMirror(mirror_id)),
    ];
    steps.retain(|(region, other, _)| {
        !region
            .state()
            .partner
            .is_some_and(|it| it.is_same_journal(*other))
    });
    for (region, _, action) in &steps {
        region.check(*action).await?;
    }
    for (region, _, action) in steps {
        region.change(cluster, action).await?;
        machine::count(ADDS);
    }
    Ok(())
}

async fn remove(cluster: &Cluster, region: Region) -> Result<(), Failure> {
    if region.state().partner.is_none() {
        return Ok(());
    }
    let administrator = &cluster.administrator;
    administrator.lacks_fence.set(true);
    let other = Region::read(cluster, 1 - region.number).await;
    let has_left = other.is_ok_and(|it| it.state().role == Source && it.state().partner.is_none());
    let after = region.change(cluster, RegionAction::RemoveMirror).await?;
    machine::count(REMOVES);
    // The manual describes this way to two independent journals.
    let has_seen_that = region
        .seen
        .status
        .remote
        .as_ref()
        .is_some_and(|it| it.partner.is_none());
    if has_left && has_seen_that && region.state().role == Source && after.state().former_partner.is_none() {
        administrator.are_independent.set(true);
    }
    Ok(())
}

async fn switch(cluster: &Cluster, region: Region) -> Result<(), Failure> {
    let (env, until) = (&cluster.env, clock::now() + PATIENCE);
    loop {
        let (unfit, asked_at) = (cluster.administrator.unfit_region.get(), clock::now());
        let revision = region.state().revision;
        region
            .client
            .change_region(revision, RegionAction::Switch)
            .await?;
        if region.client.region(DEADLINE).await?.status.own.revision != revision {
            break;
        }
        if let Some((number, since)) = unfit
            && number != region.number
            && since + FACT_AGE < asked_at
            && cluster.administrator.unfit_region.get() == unfit
        {
            fail(&format!(
                "a switch to an unfit region is accepted: region {number}"
            ));
        }
        if clock::now() > until {
            return Err("the source has not yielded".into());
        }
        env.sleep(POLL_EVERY).await;
    }
    machine::count(crate::regions::SWITCHES);
    Ok(())
}

async fn promote(cluster: &Cluster, region: Region) -> Result<(), Failure> {
    let other = Region::read(cluster, 1 - region.number).await;
    let (name, asked_at) = (region.client.journal(), clock::now());
    let follows = |source: &RegionState| {
        let own = region.state();
        (source.role, own.role) == (Source, Mirror) && source.partner.is_some() && source.rank == own.rank
    };
    let has_source = other.is_ok_and(|it| follows(it.state())) && !writes::writers(cluster, name).is_empty();
    let after = region.consent(cluster, RegionAction::Promote).await?;
    if region.state().role == Source || after.state().role != Source {
        return Err("the journal has changed meanwhile".into());
    }
    machine::count(crate::regions::FORCES);
    if has_source
        && after.state().forced_at.is_some()
        && calm_since(cluster) < asked_at.saturating_sub(FACT_AGE)
    {
        fail(&format!(
            "a promotion is accepted although the source answers: region {}",
            region.number
        ));
    }
    Ok(())
}

async fn rejoin(cluster: &Cluster, mut region: Region, gives_up: bool) -> Result<(), Failure> {
    if gives_up {
        region = region.consent(cluster, RegionAction::GiveUp).await?;
        machine::count(GIVES_UP);
    }
    let until = clock::now() + PATIENCE;
    let fork = loop {
        match (region.state().role, region.seen.status.fork) {
            (Fenced, Some(fork)) => break fork,
            (role, _) if clock::now() > until => return Err(format!("the role is {role}").into()),
            _ => cluster.env.sleep(POLL_EVERY).await,
        }
        region = Region::read(cluster, region.number).await?;
    };
    region.check(RegionAction::RejoinAt(fork)).await?;
    let saved = read_writes(&region.client, &region.seen.journal, fork).await?;
    tracing::info!(
        "region {} rejoins at {fork}, and {} writes are saved",
        region.number,
        saved.len()
    );
    cluster.administrator.saved.lock().extend(saved);
    region.change(cluster, RegionAction::RejoinAt(fork)).await?;
    machine::count(crate::regions::REJOINS);
    Ok(())
}
