//! Holds the values that a leader's jobs share at one revision of the region record.

use super::remote::Remote;
use crate::admission::{AdmissionOutcome, RegionChange, RegionEntry, RegionRecord};
use crate::copy::JournalCopy;
use crate::region_link::Reading;
use crate::warnings::failing_loop;
use redoubt_client::Client;
use redoubt_env::Retry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two checks of a condition that wakes no task.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(super) type Readings = watch::Receiver<Option<Arc<Reading>>>;

pub(super) struct Copier<'a> {
    pub(super) copy: &'a JournalCopy,
    pub(super) remote: &'a Remote,
    /// The record when the jobs began.
    pub(super) record: RegionRecord,
    pub(super) readings: Readings,
}

impl Copier<'_> {
    pub(super) fn entry(&self, change: RegionChange) -> RegionEntry {
        RegionEntry {
            revision: self.record.revision,
            change,
        }
    }

    /// Commits `change`, and checks that it has had its effect.
    pub(super) async fn commit(&self, change: RegionChange) -> Result<(), String> {
        if matches!(change, RegionChange::Fence(_)) {
            tracing::warn!(
                "the other region was promoted, so this journal takes no more writes: run `redoubt mirror rejoin`"
            );
        }
        let outcome = self
            .copy
            .proposer
            .propose_control(self.entry(change).encode())
            .await;
        check_outcome(&outcome.map_err(|error| error.to_string())?)
    }

    /// Waits for a reading that `accepts`, in which the other journal leads at the rank that this journal follows.
    ///
    /// Nothing is copied from a source that lacks a part of this stream, because its base would replace the only copy of those writes (R12).
    pub(super) async fn source(&self, accepts: impl Fn(&Reading) -> bool) -> Arc<Reading> {
        let mut readings = self.readings.clone();
        loop {
            let reading = readings.borrow_and_update().clone();
            if let Some(reading) = reading
                .filter(|it| it.leading_rank() == Some(self.record.rank) && !it.has_diverged && accepts(it))
            {
                return reading;
            }
            // The sender lives as long as the jobs.
            drop(readings.changed().await);
        }
    }

    /// Waits for a reading that `accepts` and that has this journal's steps. Commits its writer, unless that would remove the session (R18).
    pub(super) async fn copy_writer(&self, accepts: impl Fn(&Reading) -> bool) -> Result<(), String> {
        let source = self
            .source(|it| accepts(it) && it.has_steps_of(&self.copy.state().admission))
            .await;
        let writer = source.writer_for(&self.copy.state().admission).cloned();
        match writer {
            Some(writer) => self.commit(RegionChange::Writer(writer)).await,
            None => Ok(()),
        }
    }

    /// Returns a client that the other journal refuses after a rejoin of its own.
    pub(super) fn client_of(&self, source: &Reading) -> Client {
        self.remote.client(self.copy, source.cluster)
    }

    /// Records a job's failure, and waits before its next attempt.
    pub(super) async fn failed(&self, retry: &mut Retry, cause: &str) {
        let remedy = "Start the journal nodes that are down in both regions. If this journal is full, give it the quotas and \
                      the disk space of the other.";
        let env = self.copy.env();
        retry.failed(env.now(), failing_loop(self.copy.journal(), cause, remedy));
        env.sleep(RETRY_PAUSE).await;
    }
}

pub(super) fn check_outcome(outcome: &AdmissionOutcome) -> Result<(), String> {
    match outcome {
        AdmissionOutcome::Blank => Err("the journal has changed since the entry was proposed".to_owned()),
        AdmissionOutcome::Refused(refused) => Err(refused.to_string()),
        _ => Ok(()),
    }
}
