//! Implements the gRPC service `redoubt.v1.Settings`, which keeps the users and parameters of a journal's servers.

use super::{Router, RpcResult};
use crate::admission::{AdmissionOutcome, SettingsChange};
use crate::raft::{JournalCopy, describe_status};
use crate::server::authorize::Access;
use crate::server::request::{check, meant};
use crate::server::responses::{admission_refusal, proposal_refusal, refusal};
use futures_util::future::try_join_all;
use redoubt_proto::v1::settings_client::SettingsClient;
use redoubt_proto::v1::{self, Reason, Refusal, settings_server};
use redoubt_security::Role;
use redoubt_types::Settings;
use std::time::Duration;
use tonic::{Code, Request, Response, Status};

/// How long another node may take to show its version.
const SUPPORT_TIMEOUT: Duration = Duration::from_secs(1);

fn require(access: &Access, role: Role, journal: &str) -> Result<(), Refusal> {
    match access.has_role(role, meant(journal)) {
        true => Ok(()),
        false => Err(refusal(
            Reason::Forbidden,
            format!("the request needs the role {role}"),
        )),
    }
}

async fn get(
    copy: &JournalCopy,
    access: Access,
    r: &v1::GetSettingsRequest,
) -> Result<Option<v1::ServerSettings>, Refusal> {
    require(&access, Role::Writer, &r.journal)?;
    check(copy, &r.cluster_id, &r.journal)?;
    copy.leads().map_err(proposal_refusal)?;
    if r.newer_than.is_none() {
        copy.confirm().await.map_err(proposal_refusal)?;
    }
    let settings = copy.state().settings.clone();
    Ok((Some(settings.revision) > r.newer_than).then(|| redoubt_proto::settings::to_wire(&settings)))
}

impl Router {
    /// Whether the log of any journal has settings. All nodes can then read such entries. A closed copy counts as `if_closed`.
    pub(super) fn has_stored_settings(&self, if_closed: bool) -> bool {
        let mut handles = self.0.named().into_iter().chain([self.0.default.clone()]);
        handles.any(|handle| {
            handle
                .open_copy()
                .map_or(if_closed, |open| open.copy.state().settings.revision > 0)
        })
    }

    /// Checks that the node at `address` can read settings in the log. A node of an earlier release would exit.
    pub(super) async fn check_settings_support(&self, name: &str, address: &str) -> Result<(), Refusal> {
        let mut peer = SettingsClient::new(self.0.peers.channel(address));
        let call = peer.get_settings(v1::GetSettingsRequest {
            newer_than: Some(u64::MAX),
            ..Default::default()
        });
        let response = self.0.env.timeout(SUPPORT_TIMEOUT, call).await;
        match response.unwrap_or_else(|e| Err(Status::unavailable(e.to_string()))) {
            Ok(_) => Ok(()),
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
                let why =
                    format!("{name} runs a version that keeps no users and parameters: upgrade it first");
                Err(refusal(Reason::Invalid, why))
            }
            Err(status) => {
                let cause = describe_status(&status);
                let why = format!(
                    "{name} must answer, to show that its version keeps users and parameters: {cause}"
                );
                Err(refusal(Reason::NotReady, why))
            }
        }
    }

    /// Returns whether the change was stored.
    async fn put(
        &self,
        copy: &JournalCopy,
        access: Access,
        r: v1::PutSettingsRequest,
    ) -> Result<bool, Refusal> {
        let change = SettingsChange::from(r.change.unwrap_or_default());
        if change.epoch.is_none() {
            require(&access, Role::Admin, &r.journal)?;
        }
        check(copy, &r.cluster_id, &r.journal)?;
        copy.leads().map_err(proposal_refusal)?;
        if change.settings.bytes() > Settings::BYTES_MAX {
            let why = format!(
                "a journal keeps at most {} KiB of users and parameters",
                Settings::BYTES_MAX / 1024
            );
            return Err(refusal(Reason::Invalid, why));
        }
        if !self.has_stored_settings(false) {
            // A new node joins `default` before the named journals.
            let default = self.0.default.open_copy();
            let default = default.map_err(|status| refusal(Reason::NotReady, status.message()))?;
            let (own_id, members) = (default.copy.identity().node, default.copy.members());
            let others = members.iter().filter(|(id, _)| *id != own_id);
            let checks = others.map(|(_, peer)| self.check_settings_support(&peer.name, &peer.address));
            // The refusal is final, so that a journal's first cell does not wait for a node that is down.
            try_join_all(checks)
                .await
                .map_err(|refused| refusal(Reason::Invalid, refused.message))?;
        }
        match copy
            .proposer
            .propose_settings(&change)
            .await
            .map_err(proposal_refusal)?
        {
            AdmissionOutcome::Refused(refused) => Err(admission_refusal(&refused)),
            outcome => Ok(outcome == AdmissionOutcome::Done),
        }
    }
}

#[tonic::async_trait]
impl settings_server::Settings for Router {
    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> RpcResult<v1::GetSettingsResponse> {
        let open = self.copy_for(&request, |r| &r.journal)?;
        let (settings, refused) =
            match get(&open.copy, Access::from_request(&request)?, request.get_ref()).await {
                Ok(settings) => (settings, None),
                Err(refused) => (None, Some(refused)),
            };
        Ok(Response::new(v1::GetSettingsResponse { refused, settings }))
    }

    async fn put_settings(
        &self,
        request: Request<v1::PutSettingsRequest>,
    ) -> RpcResult<v1::PutSettingsResponse> {
        let open = self.copy_for(&request, |r| &r.journal)?;
        let (access, r) = (Access::from_request(&request)?, request.get_ref());
        let by_admin = r.change.as_ref().filter(|change| change.epoch == 0);
        let action = by_admin
            .and_then(|change| change.settings.as_ref())
            .map(|settings| {
                let action = match settings.is_on {
                    true => format!(
                        "keep users and parameters, with {} entries",
                        settings.entries.len()
                    ),
                    false => "stop keeping users and parameters".to_owned(),
                };
                self.0.audit.begin(&request, &r.journal, &action)
            });
        let action = action.transpose()?;
        let stored = self.put(&open.copy, access, request.into_inner()).await;
        match action {
            Some(action) if stored == Ok(false) => action.discard(),
            Some(action) => action.end_with_response(stored.as_ref().err()),
            None => {}
        }
        Ok(Response::new(v1::PutSettingsResponse {
            is_stored: stored == Ok(true),
            refused: stored.err(),
        }))
    }
}
