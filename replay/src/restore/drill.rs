//! Drills an archive: restores its newest moment in a scratch server, to prove that a restore works.

use super::dataset::RestoreError;
use super::make_dataset;
use crate::config::ScratchConfig;
use crate::scratch::{ScratchError, memory};
use crate::source::Moment;
use redoubt_archive::{
    Archive, ArchiveError, CheckKind, Contents, ENDPOINT, Focus, JournalArchive, serve_for,
};
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{ArchiveCheck, Settings, WallTime};
use std::convert::Infallible;
use std::time::Duration;

/// A replay looks this many times in each period whether a drill is due, and at least once in `LOOK_PAUSE_MAX`.
const LOOKS: u32 = 24;
const LOOK_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// A failed drill is repeated after this part of the period.
const REPETITION_DIVISOR: u32 = 7;
/// A drill needs free disk space for this many RDB files. It writes one.
const RDBS_OF_SPACE: u64 = 3;

/// The result of a drill.
#[derive(Clone, Debug, Default)]
pub struct Drill {
    /// The result as the archive stores it. It names the failure, if there is one.
    pub check: ArchiveCheck,
    /// The time of the restored moment.
    pub moment: Option<WallTime>,
    /// The archived users and parameters.
    pub settings: Settings,
}

/// Why a drill has no result.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The archive is empty, or its store fails.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// This host can't run the scratch server.
    #[error("{0}")]
    Scratch(String),
    /// The scratch server would take memory that other programs may need.
    #[error("this host has too little free memory for a copy of the dataset, so the drill has stopped")]
    Memory,
}

/// Restores the newest archived moment, and discards the dataset. It does not store the result. The future is boxed so that only this crate
/// compiles it.
///
/// # Errors
/// When the drill can't show whether the archive restores.
pub fn drill<'a>(
    env: &'a Env,
    archive: &'a JournalArchive,
    scratch: &'a ScratchConfig,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<Drill, DrillError>> {
    Box::pin(async move {
        let (began, mut drill) = (env.now(), Drill::default());
        drill.check.failure = match restore(env, archive, scratch, progress, &mut drill).await {
            Err(DrillError::Archive(error)) if error.is_damage() => Some(error.to_string()),
            failure => failure?,
        };
        (drill.check.ended, drill.check.duration) = (env.wall(), env.now().since(began));
        Ok(drill)
    })
}

/// Fills in the facts of `drill`. Returns the reason if the archive does not restore.
async fn restore(
    env: &Env,
    archive: &JournalArchive,
    scratch: &ScratchConfig,
    progress: &(dyn Fn(String) + Send + Sync),
    drill: &mut Drill,
) -> Result<Option<String>, DrillError> {
    let contents = Contents::list_for(archive, Focus::Newest).await?;
    (drill.check.end, drill.moment) = (contents.last.end.at, Some(contents.last.captured));
    if let Some(obstacle) = contents.obstacle(archive).await? {
        return Ok(Some(obstacle));
    }
    drill.settings = contents.settings(archive).await?;
    // A dataset needs at least the size of its RDB.
    let bytes = contents.bases.last().map_or(0, |base| base.bytes);
    if !memory::has_room_for(env, bytes) {
        return Err(DrillError::Memory);
    }
    // A node on the same disk would drop its history if the RDB took the space for its next base.
    let volume = env
        .on_optional_file(&scratch.dir, |env, dir| env.files().volume(dir))
        .await;
    if volume.is_ok_and(|volume| volume.total > 0 && volume.free / RDBS_OF_SPACE < bytes) {
        let dir = scratch.dir.display();
        return Err(DrillError::Scratch(format!(
            "the disk of {dir} has less free space than {RDBS_OF_SPACE} RDB files of {bytes} bytes"
        )));
    }
    let config = ClientConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        journal: contents.last.journal,
        cluster: None,
    };
    let client = Client::new(serve_for(env, archive.clone(), Focus::Newest).await?, config);
    let made = tokio::select! {
        biased;
        // Dropping the other future kills the scratch server.
        () = memory::wait_for_shortage(env) => return Err(DrillError::Memory),
        made = make_dataset(env, &client, Moment::Tail, scratch, progress) => made,
    };
    match made {
        Ok(dataset) => {
            (drill.check.end, drill.check.keys) = (dataset.report.at, dataset.report.keys);
            Ok(None)
        }
        Err(RestoreError::Scratch(cause))
            if cause.downcast_ref().is_some_and(ScratchError::is_about_this_host) =>
        {
            Err(DrillError::Scratch(cause.to_string()))
        }
        // An outage of the store also stops a scratch server, and says nothing about the archive.
        Err(error) => Ok(Contents::list_for(archive, Focus::Newest)
            .await
            .map(|_| Some(error.to_string()))?),
    }
}

/// Drills the archive of the journal of `client` whenever the last drill, from any host, has reached the age `every`.
pub fn drill_periodically(
    env: Env,
    client: Client,
    archive: Archive,
    scratch: ScratchConfig,
    every: Duration,
) -> BoxFuture<'static, Infallible> {
    Box::pin(async move {
        let (pause, mut retry) = ((every / LOOKS).min(LOOK_PAUSE_MAX), env.retry());
        let mut lacked_memory_at = None;
        loop {
            // Replays that have started together look at different times, so usually only one of them drills.
            env.sleep_about(pause).await;
            // The verdict names a journal without a quorum.
            let Ok(journal) = client.describe(RPC_DEADLINE).await else {
                continue;
            };
            let archived = archive.journal_archive(journal.cluster, client.journal());
            let drilled = match is_due(&env, &archived, every).await {
                // Each attempt fills the host's memory, beside a cell that may have to fork.
                Ok(true) if lacked_memory_at.is_some_and(|at| env.now().since(at) < every) => {
                    Err(DrillError::Memory)
                }
                Ok(true) => drill_and_store(&env, &archived, &scratch)
                    .await
                    .inspect_err(|error| {
                        lacked_memory_at = matches!(error, DrillError::Memory).then(|| env.now());
                    }),
                other => other.map(drop).map_err(DrillError::from),
            };
            match drilled {
                // The replay's other checks name an empty archive, and a store that fails.
                Ok(()) | Err(DrillError::Archive(_)) => retry.succeeded(),
                Err(error) => {
                    let remedy = format!(
                        "Give this replay a `redis-server` that fits the master, and free memory and disk for a copy of the dataset. Or run \
                         `redoubt archive drill {} --journal {} --cluster {}` on another machine, before each drill is due.",
                        archive.url(),
                        client.journal(),
                        journal.cluster
                    );
                    retry.failed(
                        env.now(),
                        Warning::new(Topic::Drill, format!("it can't run here: {error}"), remedy),
                    );
                }
            }
        }
    })
}

async fn is_due(env: &Env, archive: &JournalArchive, every: Duration) -> Result<bool, ArchiveError> {
    if let Some(last) = archive.last_check(CheckKind::Drill).await? {
        let period = last.failure.map_or(every, |_| every / REPETITION_DIVISOR);
        if Duration::from_millis(last.ended.ms().abs_diff(env.wall().ms())) < period {
            return Ok(false);
        }
    }
    // The replay reports and mends missing objects by itself. A failed drill would stay in the verdict for much longer.
    let contents = Contents::list_for(archive, Focus::Newest).await?;
    Ok(contents.obstacle(archive).await?.is_none() && contents.settings(archive).await.is_ok())
}

async fn drill_and_store(
    env: &Env,
    archive: &JournalArchive,
    scratch: &ScratchConfig,
) -> Result<(), DrillError> {
    let check = drill(env, archive, scratch, &drop::<String>).await?.check;
    match &check.failure {
        None => {
            tracing::info!(keys = check.keys, duration = ?check.duration, "a drill has restored the archive's newest moment")
        }
        Some(failure) => {
            tracing::error!("the archive's drill has failed (see `redoubt health` for the remedy): {failure}")
        }
    }
    Ok(archive.put_check(CheckKind::Drill, &check).await?)
}
