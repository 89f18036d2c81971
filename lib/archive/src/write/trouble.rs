//! Tries the store before a write is due, and turns the failures of the archive's loops into warnings for the replay's report.

use super::job::Job;
use crate::limits::{FIRST_TRIAL_DEADLINE, TRIAL_DIRECTORY_EVERY, TRIAL_RETRY_EVERY, TRIAL_STORE_EVERY};
use redoubt_env::Retry;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use std::fmt::Display;
use std::pin::pin;

/// The failures of one loop that writes the archive.
pub(super) struct Trouble {
    job: Job,
    retry: Retry,
}

impl Trouble {
    pub(super) fn new(job: &Job) -> Self {
        Trouble {
            job: job.clone(),
            retry: job.env.retry(),
        }
    }

    /// Records a failure of the store.
    pub(super) fn store_failed(&mut self, error: impl Display) {
        self.retry.failed(self.job.env.now(), self.store_warning(error));
    }

    /// Records that the journal could not be read. This counts only if the journal has a quorum, because an election is no fault of the
    /// archive.
    pub(super) async fn journal_failed(&mut self, error: String) {
        if self.job.client.describe(RPC_DEADLINE).await.is_err() {
            tracing::debug!("archiving waits until a majority of the journal nodes answers: {error}");
            return self.succeeded();
        }
        let remedy = "Start each journal node that `redoubt status` shows as down, and list all nodes in `endpoints` of redoubt-replay.";
        self.retry
            .failed(self.job.env.now(), Warning::new(Topic::Archive, error, remedy));
    }

    pub(super) fn succeeded(&mut self) {
        self.retry.succeeded();
    }

    fn store_warning(&self, error: impl Display) -> Warning {
        let mend = match self.job.url.split_once("://").map(|(scheme, _)| scheme) {
            _ if is_directory(&self.job.url) => {
                "Allow the system user that runs redoubt-replay to write that directory, and free space on its disk."
            }
            Some("gs") => {
                "Set `GOOGLE_SERVICE_ACCOUNT` of redoubt-replay to an account that may write there, and restart the replay."
            }
            Some("az" | "azure" | "abfs" | "abfss" | "adl") => {
                "Set `AZURE_STORAGE_ACCOUNT_NAME` and `AZURE_STORAGE_ACCOUNT_KEY` of redoubt-replay to an account that may write there, \
                 and restart the replay."
            }
            _ => {
                "Set `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY` of redoubt-replay to a key that may write there, set `AWS_REGION` \
                 and `AWS_ENDPOINT_URL` to the bucket's, and restart the replay."
            }
        };
        let remedy = format!("{mend} Or set the replay's `archive` to another place, and restart it.");
        Warning::new(Topic::Archive, format!("{}: {error}", self.job.url), remedy)
    }
}

fn is_directory(url: &str) -> bool {
    !url.contains("://") || url.starts_with("file:")
}

/// Tries for ever whether the store accepts a write.
pub(super) async fn try_store(job: Job) {
    let (env, archive, mut trouble) = (&job.env, &job.archive, Trouble::new(&job));
    // A store's client retries for minutes, so a wrong endpoint shows as silence. Later trials have no deadline, because they may share a
    // slow connection with an upload. A store that hangs then makes the archive late.
    let (started_at, mut first) = (env.now(), pin!(archive.try_write()));
    let mut tried = match env.timeout(FIRST_TRIAL_DEADLINE, &mut first).await {
        Ok(tried) => tried,
        Err(_) => {
            let silent = trouble.store_warning("the archive's store does not answer");
            trouble.retry.failed(started_at, silent.clone());
            trouble.retry.failed(env.now(), silent);
            first.await
        }
    };
    loop {
        let pause = match &tried {
            Ok(()) if is_directory(&job.url) => TRIAL_DIRECTORY_EVERY,
            Ok(()) => TRIAL_STORE_EVERY,
            Err(_) => TRIAL_RETRY_EVERY,
        };
        match tried {
            Ok(()) => trouble.succeeded(),
            Err(error) => trouble.store_failed(error),
        }
        env.sleep(pause).await;
        tried = archive.try_write().await;
    }
}
