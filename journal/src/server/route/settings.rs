//! Implements the gRPC service `redoubt.v1.Settings`, which keeps the users and parameters of a journal's servers.

use super::support::Feature;
use super::{Router, RpcResult};
use crate::admission::{AdmissionOutcome, SettingsChange};
use crate::raft::JournalCopy;
use crate::server::authorize::Access;
use crate::server::request::{check, meant};
use crate::server::responses::{admission_refusal, proposal_refusal, refusal};
use redoubt_proto::v1::{self, Reason, Refusal, settings_server};
use redoubt_security::Role;
use redoubt_types::Settings;
use tonic::{Request, Response};

pub(super) fn require(access: &Access, role: Role, journal: &str) -> Result<(), Refusal> {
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
        self.check_first_use(Feature::Settings).await?;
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
