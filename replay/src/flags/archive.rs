//! The archive flags. A replay can write an archive beside its other work, or read an archive instead of the journal's nodes.

use clap::Args;
use redoubt_archive::{
    Archive, ArchiveConfig, ArchiveError, ENDPOINT, SPAN_AGE_MAX, SPAN_BYTES, serve, write,
};
use redoubt_client::{Client, ClientConfig};
use redoubt_config::duration;
use redoubt_env::{Env, Task};
use redoubt_replay::restore::drill::drill_periodically;
use redoubt_replay::{Config, ScratchConfig};
use std::convert::Infallible;
use std::time::Duration;

/// Archives.
#[derive(Debug, Args)]
#[command(next_help_heading = "Archives (docs/guides/archive.md)")]
pub(crate) struct ArchiveFlags {
    /// Archive the journal and its bases in a directory, or at s3://bucket/path, gs://bucket/path or az://container/path.
    /// Credentials come from the store's usual environment variables. Several replays may share an archive.
    #[arg(long, value_name = "URL", env = "REDOUBT_ARCHIVE")]
    archive: Option<String>,
    /// Maximum time until a write is archived. This much can be lost if all journal nodes are lost at once.
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = format!("{}s", SPAN_AGE_MAX.as_secs()))]
    archive_every: Duration,
    /// How far back a restore from the archive can go, such as 30d. Everything is kept by default.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "archive")]
    archive_keep: Option<Duration>,
    /// Time between checks of the whole archive. 0s turns them off.
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1d")]
    archive_verify_every: Duration,
    /// Time between drills, such as 7d. A drill restores the archive's newest moment in a scratch server, which needs memory for a copy
    /// of the dataset. There are none by default.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "archive")]
    archive_drill_every: Option<Duration>,
    /// Read the journal from this archive instead of from the nodes.
    #[arg(long, value_name = "URL", conflicts_with = "archive")]
    from_archive: Option<String>,
}

impl ArchiveFlags {
    /// Whether the replay reads an archive instead of the nodes.
    pub(crate) fn is_source(&self) -> bool {
        self.from_archive.is_some()
    }

    /// Returns the environment for reading the journal. With `--from-archive`, it also changes the endpoints in `config` to refer to the
    /// archive. The archive then acts as a single journal node, which is reachable only through the returned environment.
    pub(crate) async fn source(&self, config: &mut Config, env: Env) -> Result<Env, ArchiveError> {
        let Some(url) = &self.from_archive else {
            return Ok(env);
        };
        let journal_archive = Archive::at(url)?.find(config.cluster, &config.journal).await?;
        config.endpoints = vec![ENDPOINT.to_owned()];
        // An archive can't accept a new base.
        config.compaction = None;
        serve(&env, journal_archive).await
    }

    /// Starts archiving the journal and drilling the archive, if configured. Dropping the returned tasks stops both.
    pub(crate) fn start(
        &self,
        config: &Config,
        scratch: ScratchConfig,
        env: &Env,
    ) -> Result<Vec<Task<Infallible>>, ArchiveError> {
        let Some(url) = &self.archive else {
            return Ok(Vec::new());
        };
        let archive = Archive::at(url)?;
        let client = ClientConfig {
            endpoints: config.endpoints.clone(),
            journal: config.journal.clone(),
            cluster: config.cluster,
        };
        let archiving = ArchiveConfig {
            endpoints: config.endpoints.clone(),
            journal: config.journal.clone(),
            name: format!("{}-archive", config.name),
            bytes_max: SPAN_BYTES,
            age_max: self.archive_every,
            keep: self.archive_keep,
            verify_every: Some(self.archive_verify_every).filter(|every| !every.is_zero()),
        };
        let client = Client::new(env.clone(), client);
        let drill = |every| drill_periodically(env.clone(), client.clone(), archive.clone(), scratch, every);
        let drilling = self
            .archive_drill_every
            .filter(|every| !every.is_zero())
            .map(drill);
        let tasks = [write(env.clone(), client, archive, archiving)]
            .into_iter()
            .chain(drilling);
        Ok(tasks.map(|task| env.spawn(task)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_with_their_unit() {
        assert_eq!(duration("30d"), Ok(Duration::from_secs(30 * 86_400)));
        assert_eq!(duration("60s"), Ok(SPAN_AGE_MAX));
        for bad in ["", "30", "d", "99999999999999999999d", "9999999999999999999d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }
}
