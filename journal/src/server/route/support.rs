//! Checks that other nodes can read a new kind of log entry. A node of an earlier release would exit at such an entry.

use super::{Router, default_is_closed};
use crate::copy::JournalCopy;
use crate::raft::describe_status;
use crate::server::responses::refusal;
use futures_util::future::try_join_all;
use redoubt_proto::v1::regions_client::RegionsClient;
use redoubt_proto::v1::settings_client::SettingsClient;
use redoubt_proto::v1::settings_edits_client::SettingsEditsClient;
use redoubt_proto::v1::shards_client::ShardsClient;
use redoubt_proto::v1::{self, Reason, Refusal};
use std::time::Duration;
use tonic::{Code, Status};

/// How long another node may take to show its version.
const SUPPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A feature with its own kind of log entry.
#[derive(Clone, Copy)]
pub(super) enum Feature {
    Settings,
    SettingsEdits,
    Shards,
    Regions,
    GiveUp,
}

impl Feature {
    fn is_used_in(self, copy: &JournalCopy) -> bool {
        let state = copy.state();
        match self {
            Feature::Settings => state.settings.revision() > 0,
            Feature::SettingsEdits => state.settings.has_edits(),
            Feature::Shards => state.shard.revision > 0,
            Feature::Regions => state.admission.region().is_used(),
            Feature::GiveUp => state.admission.region().has_given_up,
        }
    }
}

/// Returns the refusal for the node `name`, which has answered a feature's method with `status`.
pub(super) fn failed_check(name: &str, status: &Status, lack: &str, ability: &str) -> Refusal {
    if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) {
        let why = format!("{name} runs a version {lack}: upgrade it first");
        return refusal(Reason::Invalid, why);
    }
    let cause = describe_status(status);
    let why = format!("{name} does not answer, so the leader can't check that it {ability}: {cause}");
    refusal(Reason::NotReady, why)
}

impl Router {
    /// Whether the log of any journal has entries of the feature. All nodes can then read them. A closed copy counts as `if_closed`,
    /// and so does a copy on a stalled thread. So `if_closed` must be the answer that makes the caller check the other nodes.
    pub(super) async fn uses(&self, feature: Feature, if_closed: bool) -> bool {
        let host = &self.host;
        let jobs = host.jobs(&host.all(), move |open| feature.is_used_in(&open.copy));
        let answers = host.run_jobs(jobs).await;
        answers.into_iter().any(|is_used| is_used.unwrap_or(if_closed))
    }

    /// Checks the node at `address`.
    pub(super) async fn check_support(
        &self,
        feature: Feature,
        name: &str,
        address: &str,
    ) -> Result<(), Refusal> {
        let channel = self.host.peers.channel(address);
        let call = async {
            match feature {
                Feature::Settings => {
                    let request = v1::GetSettingsRequest {
                        newer_than: Some(u64::MAX),
                        ..Default::default()
                    };
                    SettingsClient::new(channel).get_settings(request).await?;
                }
                Feature::SettingsEdits => {
                    let mut request = v1::WatchSettingsRequest::default();
                    (request.revision, request.wait_ms) = (u64::MAX, 1);
                    SettingsEditsClient::new(channel).watch_settings(request).await?;
                }
                Feature::Regions | Feature::GiveUp => {
                    let request = v1::GetRegionRequest::default();
                    let response = RegionsClient::new(channel).get_region(request).await?;
                    if matches!(feature, Feature::GiveUp) && !response.get_ref().knows_give_up {
                        return Err(Status::unimplemented("GiveUp"));
                    }
                }
                Feature::Shards => {
                    let request = v1::ListShardsRequest::default();
                    ShardsClient::new(channel).list_shards(request).await?;
                }
            }
            Ok::<(), Status>(())
        };
        let content = match feature {
            Feature::Settings => "users and parameters",
            Feature::SettingsEdits => "changes to individual users and parameters",
            Feature::Shards => "slot records",
            Feature::Regions => "the entries of a mirror",
            Feature::GiveUp => "the entry of --give-up",
        };
        let response = self.host.env.timeout(SUPPORT_TIMEOUT, call).await;
        let response = response.unwrap_or_else(|e| Err(Status::unavailable(e.to_string())));
        let (lack, ability) = (
            format!("that can't store {content}"),
            format!("is able to store {content}"),
        );
        response.map_err(|status| failed_check(name, &status, &lack, &ability))
    }

    /// Checks all other members, unless the feature is in use. `copy` belongs to the journal that wants to use it.
    pub(super) async fn check_first_use(&self, copy: &JournalCopy, feature: Feature) -> Result<(), Refusal> {
        self.check_members(copy, feature, |_| false).await
    }

    /// Like `check_first_use`, but passes over a member that does not answer. Use it only for a request that shows a cell of a release with
    /// the feature. An upgrade begins with the nodes, so they have the feature too.
    pub(super) async fn check_running_members(
        &self,
        copy: &JournalCopy,
        feature: Feature,
    ) -> Result<(), Refusal> {
        self.check_members(copy, feature, |refused| refused.reason() == Reason::NotReady)
            .await
    }

    async fn check_members(
        &self,
        copy: &JournalCopy,
        feature: Feature,
        excuses: fn(&Refusal) -> bool,
    ) -> Result<(), Refusal> {
        // The own copy usually has the answer, and no other thread need be asked.
        if feature.is_used_in(copy) || self.uses(feature, false).await {
            return Ok(());
        }
        // A new node joins `default` before the named journals.
        let default = &self.host.default;
        let others = default.call(|open| async move { Vec::from_iter(open.copy.consensus.other_members()) });
        let others = others.await.map_err(default_is_closed)?;
        let checks = others.into_iter().map(|(_, peer)| async move {
            match self.check_support(feature, &peer.name, &peer.address).await {
                Err(refused) if excuses(&refused) => Ok(()),
                checked => checked,
            }
        });
        // The refusal is final, so that the caller does not wait for a node that is down.
        try_join_all(checks)
            .await
            .map(drop)
            .map_err(|refused| refusal(Reason::Invalid, refused.message))
    }
}
