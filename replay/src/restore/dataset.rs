//! Makes the RDB of one point of a journal, with a scratch server.

use super::into_live::error::GiveError;
use super::point::{MomentError, RestorePoint};
use crate::config::{REBUILD_CONFIRM_DEADLINE, ScratchConfig};
use crate::feed::{consent, skip_with_consent};
use crate::scratch::{
    Loader, MEND_KEY, OnFailure, RdbContent, Scratch, ScratchError, check_loads, clear_directory,
};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::{Offset, WallTime};
use std::io;
use std::path::{Path, PathBuf};

/// The most bases that one restore tries.
const BASE_ATTEMPTS_MAX: u32 = 3;

/// A description of the restored RDB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreReport {
    /// The offset of its dataset.
    pub at: Offset,
    /// The number of transactions before `at`.
    pub groups: u64,
    /// The latest capture time of any transaction before `at`. It is `None` if the restored moment is the journal's tail.
    pub captured: Option<WallTime>,
    /// The number of keys in all databases, including expired keys.
    pub keys: u64,
    /// The size of the RDB.
    pub bytes: u64,
    /// The server that wrote it, such as `redis 7.4.1`.
    pub server: String,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// There is no such moment.
    #[error(transparent)]
    Moment(#[from] MomentError),
    /// The scratch server could not make the RDB.
    #[error("the scratch server failed: {0}")]
    Scratch(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A server would not load the RDB. The text names the key and the remedy.
    #[error("the dataset's RDB is useless, because {0}")]
    Unloadable(String),
    /// The RDB can't be stored at the requested path.
    #[error("can't write the dataset to {path}: {source}")]
    Write {
        /// The requested path.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The target server did not receive the whole dataset.
    #[error(transparent)]
    Give(#[from] GiveError),
}

impl RestoreError {
    /// Whether a command of the journal has failed. Another scratch server would fail too.
    pub fn is_about_failed_command(&self) -> bool {
        matches!(self, RestoreError::Scratch(error) if matches!(error.downcast_ref(), Some(ScratchError::Unskipped(_))))
    }
}

impl From<ScratchError> for RestoreError {
    fn from(error: ScratchError) -> Self {
        RestoreError::Scratch(Box::new(error))
    }
}

/// A restored RDB in a scratch server's directory. Dropping it removes the directory.
pub(super) struct RestoredDataset {
    pub(super) server: Scratch,
    pub(super) content: RdbContent,
    pub(super) report: RestoreReport,
}

impl RestoredDataset {
    /// Fails if a server refuses a key of the RDB. With the user's consent, it takes such keys out of the file and of the report instead.
    pub(super) async fn make_loadable(
        &mut self,
        env: &Env,
        scratch: &ScratchConfig,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<(), RestoreError> {
        let rdb = self.server.rdb();
        let Err(refused) = check_loads(env, scratch, &rdb, progress).await else {
            return Ok(());
        };
        let Some(report) = consent() else {
            return Err(RestoreError::Unloadable(format!(
                "{refused}. {MEND_KEY} Then repeat the command. For an archive or a past moment, first restore into an empty server with \
                 --into HOST:PORT, and do that there. Or pass --skip-failed-commands to lose the key"
            )));
        };
        let cut = async { Loader::find(env, scratch).await?.cut_refused_keys(&rdb).await };
        let cut = match cut.await {
            Ok(cut) if !cut.keys.is_empty() => cut,
            Ok(_) => return Err(RestoreError::Unloadable(refused.to_string())),
            Err(why) => return Err(RestoreError::Unloadable(format!("{refused}, and {why}"))),
        };
        cut.lines().iter().for_each(|line| report(line));
        self.report.keys = self.report.keys.saturating_sub(cut.keys.len() as u64);
        self.report.bytes = cut.bytes;
        Ok(())
    }

    /// Fails unless the parser reads the RDB.
    pub(super) fn check_parsed(&self) -> Result<(), GiveError> {
        let remedy = "Upgrade Redoubt, or restore the whole dataset: into a file with --rdb, or into an empty server with --into HOST:PORT. \
                      `redoubt adopt` can then take that server";
        let refuse = |why| Err(io::Error::other(format!("{why}. {remedy}")).into());
        self.content.unparsed.as_ref().map_or(Ok(()), refuse)
    }
}

/// Makes the RDB. Starts again from another base if the nodes remove the point's base meanwhile.
pub(super) async fn make_dataset_at(
    env: &Env,
    client: &Client,
    mut point: RestorePoint,
    scratch: &ScratchConfig,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<RestoredDataset, RestoreError> {
    // The point may be minutes old, because the shards of a dataset are restored in turn.
    point.replace_removed_base(client).await;
    let mut attempts = 1;
    loop {
        let made = make_from_base(env, client, point.clone(), scratch, progress).await;
        if made.is_ok() || attempts == BASE_ATTEMPTS_MAX || !point.replace_removed_base(client).await {
            return made;
        }
        progress("the nodes have removed the base, so the restore starts again from another".to_owned());
        attempts += 1;
    }
}

async fn make_from_base(
    env: &Env,
    client: &Client,
    point: RestorePoint,
    scratch: &ScratchConfig,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<RestoredDataset, RestoreError> {
    let position = point.position;
    progress(format!("restoring offset {}", position.at));
    let journal = client.describe(REBUILD_CONFIRM_DEADLINE).await;
    let journal = journal.map_err(MomentError::from)?;
    // A restore that was killed may have left its files.
    clear_directory(env, scratch).await;
    let (mut server, _) = Scratch::start(env, scratch, client, &journal).await?;
    let saved = server
        .save_at(client, (point.base, position.at), OnFailure::Skip, progress)
        .await?;
    (saved.failed.as_ref().map_or(Ok(()), skip_with_consent)).map_err(ScratchError::Unskipped)?;
    let content = server.finish(&saved, progress).await?;
    let report = RestoreReport {
        at: position.at,
        groups: position.transactions,
        captured: point.captured,
        keys: content.summary.keys,
        bytes: content.summary.bytes,
        server: content.summary.server.clone().unwrap_or_default(),
    };
    Ok(RestoredDataset {
        server,
        content,
        report,
    })
}

/// Gives a synced file the name `path`. It uses a hard link, because a rename would replace a file that has appeared there meanwhile.
pub(super) fn publish(env: &Env, file: &Path, path: &Path) -> Result<(), RestoreError> {
    let linked = std::fs::hard_link(file, path).and_then(|()| {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        env.files().sync_dir(dir.unwrap_or(Path::new(".")))
    });
    linked.map_err(|source| RestoreError::Write {
        path: path.to_owned(),
        source,
    })
}
