//! Tries the store before a write is due, and turns the failures of the archive's loops into warnings for the replay's report.

use super::job::{Job, WriteError};
use crate::fault::StoreFault;
use crate::limits::{FIRST_TRIAL_DEADLINE, TRIAL_DIRECTORY_EVERY, TRIAL_RETRY_EVERY, TRIAL_STORE_EVERY};
use crate::store::{Archive, ArchiveError};
use redoubt_env::Retry;
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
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

    /// Records the result of one round, and returns its value.
    pub(super) async fn record<T>(&mut self, result: Result<T, WriteError>) -> Option<T> {
        match &result {
            Ok(_) => self.succeeded(),
            Err(WriteError::Archive(error)) => self.store_failed("", error),
            Err(error) => self.journal_failed(error.to_string()).await,
        }
        result.ok()
    }

    /// Records a failure of the store. The warning has the words of `effect` before the error.
    pub(super) fn store_failed(&mut self, effect: &str, error: &ArchiveError) {
        let warning = self.store_warning(error.fault(), &format!("{effect}{error}"));
        self.retry.failed(self.job.env.now(), warning);
    }

    /// Records that the stream can't be written. The report shows that at once, so its cause must not wait for a second failure.
    pub(super) fn upload_failed(&mut self, error: &ArchiveError) {
        self.retry.waits(BootTime::default());
        self.store_failed("", error);
    }

    /// Records that expired objects can't be removed.
    pub(super) fn removal_failed(&mut self, error: &ArchiveError) {
        let remedy = "Allow redoubt-replay to delete objects there. Or remove `archive-keep` from its settings, and restart it. For \
                      hosts of `redoubt setup`, run that command with `--archive-keep all`, and install the folders again.";
        let cause = format!(
            "{}: new writes are archived, but expired objects stay: {error}",
            self.job.url
        );
        self.retry
            .failed(self.job.env.now(), Warning::new(Topic::Archive, cause, remedy));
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

    /// `fault` is `None` if an object is damaged.
    fn store_warning(&self, fault: Option<StoreFault>, cause: &str) -> Warning {
        let url = &self.job.url;
        let remedy = format!(
            "{} Or set the replay's `archive` to another place, and restart it.",
            remedy(url, fault)
        );
        Warning::new(Topic::Archive, format!("{url}: {cause}"), remedy)
    }
}

fn remedy(url: &str, fault: Option<StoreFault>) -> String {
    let (address, key) = match Archive::variable_prefix(url) {
        Some("GOOGLE_") => ("`archive`", "`GOOGLE_SERVICE_ACCOUNT`"),
        Some("AZURE_") => ("`AZURE_STORAGE_ACCOUNT_NAME`", "`AZURE_STORAGE_ACCOUNT_KEY`"),
        _ => (
            "`AWS_REGION` and `AWS_ENDPOINT_URL`",
            "`AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`",
        ),
    };
    match (fault, is_directory(url)) {
        (None, _) => "Put an intact copy of that object back, or remove it.".to_owned(),
        (Some(StoreFault::Full), _) => {
            "Free space there, or raise its quota. The replay's `archive-keep` removes old objects."
                .to_owned()
        }
        (Some(StoreFault::Slow), _) => {
            "Lower the store's other load, and check the network between this host and the store.".to_owned()
        }
        (Some(StoreFault::Unsupported), _) => {
            "Enable the feature that the store's message names, or upgrade the store.".to_owned()
        }
        (Some(StoreFault::Denied), true) => {
            "Allow the system user that runs redoubt-replay to write that directory.".to_owned()
        }
        (Some(StoreFault::Unreachable), true) => {
            "Mount that directory's file system again, and check its disk.".to_owned()
        }
        (Some(StoreFault::Denied), false) => format!(
            "Set {key} of redoubt-replay to a key that may list, read and write there, check {address}, and restart the replay."
        ),
        (Some(StoreFault::Unreachable), false) => format!(
            "Start the store, and check that the bucket exists and that this host reaches it. If {address} of redoubt-replay is wrong, or \
             {key} is missing, correct that and restart the replay."
        ),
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
            let silent = trouble.store_warning(
                Some(StoreFault::Unreachable),
                "the store is unreachable: it does not answer",
            );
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
            Err(error) => trouble.store_failed("", &error),
        }
        env.sleep(pause).await;
        tried = archive.try_write().await;
    }
}
