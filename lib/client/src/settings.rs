//! Reads and changes the users and parameters that a journal keeps for its servers.

mod edits;

pub use edits::SettingsState;

use crate::client::Client;
use crate::error::WriterError;
use redoubt_proto::settings::{from_wire, to_wire};
use redoubt_proto::v1;
use redoubt_types::{Epoch, Settings};
use std::time::Duration;

impl Client {
    /// Returns the settings, as a quorum confirms them.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn settings(&self, deadline: Duration) -> Result<Settings, WriterError> {
        Ok(self.get_settings(None, deadline).await?.unwrap_or_default())
    }

    /// Returns the leader's settings if they are newer than `revision`. The leader asks no quorum, so the result may be outdated.
    ///
    /// # Errors
    /// The same as for [`Client::settings`].
    pub async fn settings_newer_than(
        &self,
        revision: u64,
        deadline: Duration,
    ) -> Result<Option<Settings>, WriterError> {
        self.get_settings(Some(revision), deadline).await
    }

    /// Reads the settings, lets `change` edit them, and stores the result unless `change` returns `false`. Begins again if another change
    /// came first, so `change` must be safe to repeat. `epoch` is the writer's epoch, or `None` for an administrator.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses a request or does not respond to it within `deadline`.
    pub async fn change_settings(
        &self,
        epoch: Option<Epoch>,
        deadline: Duration,
        mut change: impl FnMut(&mut Settings) -> bool,
    ) -> Result<Settings, WriterError> {
        loop {
            let mut settings = self.settings(deadline).await?;
            if !change(&mut settings) {
                return Ok(settings);
            }
            settings.revision += 1;
            if self.put_settings(epoch, &settings, deadline).await? {
                return Ok(settings);
            }
        }
    }

    async fn get_settings(
        &self,
        newer_than: Option<u64>,
        deadline: Duration,
    ) -> Result<Option<Settings>, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let mut service = nodes.settings(node)?;
            let request = v1::GetSettingsRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                newer_than,
            };
            let rpc = service.get_settings(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            Ok(response.settings.map(from_wire))
        };
        self.call_leader(deadline, send).await
    }

    /// Returns whether the journal has stored this revision.
    async fn put_settings(
        &self,
        epoch: Option<Epoch>,
        settings: &Settings,
        deadline: Duration,
    ) -> Result<bool, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let mut service = nodes.settings(node)?;
            let request = v1::PutSettingsRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                change: Some(v1::SettingsChange {
                    epoch: epoch.map_or(0, Epoch::get),
                    settings: Some(to_wire(settings)),
                }),
            };
            let rpc = service.put_settings(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            Ok(response.is_stored)
        };
        self.call_leader(deadline, send).await
    }
}
