//! Implements the gRPC services `Settings` and `SettingsEdits`, which keep the users and parameters of a journal's servers.

use super::{Router, RpcResult};
use crate::admission::{AdmissionOutcome, SettingsChange};
use crate::copy::JournalCopy;
use crate::open_copy::OpenCopy;
use crate::server::authorize::Access;
use crate::server::request::{check, check_leader, meant};
use crate::server::responses::{admission_refusal, proposal_refusal, refusal};
use crate::value_and_refusal;
use redoubt_proto::settings::{to_wire, update_to_wire};
use redoubt_proto::v1::{self, Reason, Refusal, settings_edits_server, settings_server};
use redoubt_security::Role;
use redoubt_types::Settings;
use std::time::Duration;
use tonic::{Request, Response};

/// The longest wait for a newer revision.
const WATCH_WAIT_MAX: Duration = Duration::from_secs(60);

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
    check_reader(copy, &access, &r.cluster_id, &r.journal)?;
    if r.newer_than.is_none() {
        copy.confirm().await.map_err(proposal_refusal)?;
    }
    let settings = copy.state().settings.clone();
    Ok((Some(settings.revision()) > r.newer_than).then(|| to_wire(&settings.to_settings())))
}

/// Checks that the caller may read the settings, and that this node leads.
fn check_reader(copy: &JournalCopy, access: &Access, cluster: &str, journal: &str) -> Result<(), Refusal> {
    require(access, Role::Writer, journal)?;
    check_leader(copy, cluster, journal)
}

/// Returns whether the change was stored.
async fn store(copy: &JournalCopy, change: &SettingsChange) -> Result<bool, Refusal> {
    if change.bytes_after(&copy.state().settings) > Settings::BYTES_MAX {
        let why = format!(
            "a journal keeps at most {} MiB of ACL users and CONFIG parameters",
            Settings::BYTES_MAX >> 20
        );
        return Err(refusal(Reason::Invalid, why));
    }
    let outcome = copy.proposer.propose_settings(change).await;
    match outcome.map_err(proposal_refusal)? {
        AdmissionOutcome::Refused(refused) => Err(admission_refusal(&refused)),
        outcome => Ok(outcome == AdmissionOutcome::Done),
    }
}

/// Describes an administrator's change for the audit record.
fn describe(settings: &v1::ServerSettings) -> String {
    let entries = settings.entries.len();
    match settings.is_on {
        true => format!("keep users and parameters, with {entries} entries"),
        false => "stop keeping users and parameters".to_owned(),
    }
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
        check_leader(copy, &r.cluster_id, &r.journal)?;
        store(copy, &change).await
    }

    /// Returns whether the edit was stored.
    async fn edit(&self, open: &OpenCopy, r: v1::EditSettingsRequest) -> Result<bool, Refusal> {
        let copy = &open.copy;
        let change = SettingsChange::from(r.edit.unwrap_or_default());
        let revision = change.revision();
        check(copy, &r.cluster_id, &r.journal)?;
        if change.epoch.is_none() {
            return Err(refusal(
                Reason::Invalid,
                "the request to change an ACL user or CONFIG parameter lacks the writer's epoch",
            ));
        }
        copy.leads().map_err(proposal_refusal)?;
        let (is_next, is_needless) = {
            let current = &copy.state().settings;
            (
                current.is_on() && revision == current.revision() + 1,
                change.repeats_last_of(current, |name| open.cells.differ_in(name)),
            )
        };
        if is_next && !is_needless {
            return store(copy, &change).await;
        }
        // The caller may acknowledge its change without a record. So a former leader must not answer.
        copy.confirm().await.map_err(proposal_refusal)?;
        Ok(is_next && copy.state().settings.revision() + 1 == revision)
    }
}

#[tonic::async_trait]
impl settings_edits_server::SettingsEdits for Router {
    async fn edit_settings(
        &self,
        request: Request<v1::EditSettingsRequest>,
    ) -> RpcResult<v1::EditSettingsResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let stored = self.edit(&open, request.into_inner()).await;
        let state = open.copy.state();
        let response = v1::EditSettingsResponse {
            is_stored: stored == Ok(true),
            refused: stored.err(),
            revision: state.settings.revision(),
            is_on: state.settings.is_on(),
            bytes: state.settings.live_bytes() as u64,
        };
        Ok(Response::new(response))
    }

    async fn watch_settings(
        &self,
        request: Request<v1::WatchSettingsRequest>,
    ) -> RpcResult<v1::WatchSettingsResponse> {
        let (access, r) = (Access::from_request(&request)?, request.get_ref());
        let mut open = self.copy_for(&request, |r| &r.journal).await?;
        let mut checked = check_reader(&open.copy, &access, &r.cluster_id, &r.journal);
        if checked.is_ok() && r.wait_ms == 0 {
            checked = open.copy.confirm().await.map_err(proposal_refusal);
        } else if checked.is_ok() {
            let mut revisions = open.copy.consensus.machine.settings_revision.subscribe();
            // The wait must not keep the copy from closing.
            drop(open);
            let wait = Duration::from_millis(r.wait_ms.into()).min(WATCH_WAIT_MAX);
            let newer = async { drop(revisions.wait_for(|revision| *revision > r.revision).await) };
            let _in_time = self.host.env.timeout(wait, newer).await;
            open = self.copy_for(&request, |r| &r.journal).await?;
            checked = check_reader(&open.copy, &access, &r.cluster_id, &r.journal);
        }
        let update = checked.map(|()| open.copy.state().settings.since(r.revision));
        let mut response = v1::WatchSettingsResponse::default();
        match update {
            Ok(update) => response = update_to_wire(&update),
            Err(refused) => response.refused = Some(refused),
        }
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl settings_server::Settings for Router {
    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> RpcResult<v1::GetSettingsResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let access = Access::from_request(&request)?;
        let (settings, refused) = value_and_refusal(get(&open.copy, access, request.get_ref()).await);
        let settings = settings.flatten();
        Ok(Response::new(v1::GetSettingsResponse { refused, settings }))
    }

    async fn put_settings(
        &self,
        request: Request<v1::PutSettingsRequest>,
    ) -> RpcResult<v1::PutSettingsResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let (access, r) = (Access::from_request(&request)?, request.get_ref());
        let by_admin = r.change.as_ref().filter(|change| change.epoch == 0);
        let action = match by_admin.and_then(|change| change.settings.as_ref()) {
            Some(settings) => self.audit.begin(&request, &r.journal, &describe(settings))?,
            None => self.audit.unrecorded(),
        };
        let stored = self.put(&open.copy, access, request.into_inner()).await;
        match &stored {
            Ok(false) => action.discard(),
            stored => action.end_with_response(stored.as_ref().err()),
        }
        Ok(Response::new(v1::PutSettingsResponse {
            is_stored: stored == Ok(true),
            refused: stored.err(),
        }))
    }
}
