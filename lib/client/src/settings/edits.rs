//! Changes and follows a journal's settings at the cost of each change.

use crate::client::Client;
use crate::error::WriterError;
use redoubt_proto::settings::{edit_to_wire, update_from_wire};
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Epoch, SettingsEdit, SettingsUpdate};
use std::time::Duration;

/// The journal's settings without their entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SettingsState {
    /// How often the journal has stored its settings.
    pub revision: u64,
    /// Whether the journal keeps changes.
    pub is_on: bool,
    /// The size that counts towards [`redoubt_types::Settings::BYTES_FULL`].
    pub bytes: usize,
}

impl Client {
    /// Stores `edit`, unless the returned state says that the journal keeps no changes. `revision` is the last that the caller knows. An
    /// outdated one costs a second request.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses a request or does not respond to it within `deadline`.
    pub async fn edit_settings(
        &self,
        epoch: Epoch,
        mut revision: u64,
        edit: &SettingsEdit,
        deadline: Duration,
    ) -> Result<SettingsState, WriterError> {
        let nodes = &self.inner.nodes;
        loop {
            let send = move |node, cluster_id, timeout| async move {
                let mut service = nodes.settings_edits(node)?;
                let request = v1::EditSettingsRequest {
                    cluster_id,
                    journal: self.inner.journal.clone(),
                    edit: Some(edit_to_wire(epoch.get(), revision + 1, edit)),
                };
                let rpc = service.edit_settings(request);
                self.call_if_accepted(timeout, rpc, |it| &it.refused).await
            };
            let response = self.call_leader(deadline, send).await?;
            revision = response.revision;
            if response.is_stored || !response.is_on {
                let (is_on, bytes) = (response.is_on, response.bytes as usize);
                return Ok(SettingsState {
                    revision,
                    is_on,
                    bytes,
                });
            }
        }
    }

    /// Returns the changes after `revision`, as a quorum confirms them.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn settings_since(
        &self,
        revision: u64,
        deadline: Duration,
    ) -> Result<SettingsUpdate, WriterError> {
        self.watch(revision, Duration::ZERO, deadline).await
    }

    /// Returns the revision of the settings, as a quorum confirms it.
    ///
    /// # Errors
    /// The same as for [`Client::settings_since`].
    pub async fn settings_revision(&self, deadline: Duration) -> Result<u64, WriterError> {
        Ok(self.settings_since(u64::MAX, deadline).await?.revision)
    }

    /// Returns the changes after `revision` as soon as there is one, or after `wait`. The leader asks no quorum, so the result may be
    /// outdated.
    ///
    /// # Errors
    /// When the leader refuses, or no leader responds.
    pub async fn watch_settings(&self, revision: u64, wait: Duration) -> Result<SettingsUpdate, WriterError> {
        // A search for the leader must leave time for one whole wait.
        self.watch(revision, wait, 2 * wait + RPC_DEADLINE).await
    }

    async fn watch(
        &self,
        revision: u64,
        wait: Duration,
        deadline: Duration,
    ) -> Result<SettingsUpdate, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout: Duration| async move {
            let mut service = nodes.settings_edits(node)?;
            let wait_ms = wait.min(timeout.saturating_sub(RPC_DEADLINE)).as_millis();
            let request = v1::WatchSettingsRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                revision,
                wait_ms: wait_ms.try_into().unwrap_or(u32::MAX),
            };
            let rpc = service.watch_settings(request);
            self.call_if_accepted(timeout, rpc, |it| &it.refused).await
        };
        let response = self.call_leader_within(wait + RPC_DEADLINE, deadline, send);
        Ok(update_from_wire(response.await?))
    }
}
