//! Implements the gRPC service `redoubt.v1.Catalog`, which creates, deletes and lists journals, and sets their quotas.

use super::{Router, RpcResult};
use crate::admission::{AdmissionOutcome, Command};
use crate::catalog::{CatalogChange, DEFAULT_NUMBER};
use crate::copy::JournalCopy;
use crate::host::listing;
use crate::server::authorize::Access;
use crate::server::request::{check, check_leader, meant};
use crate::server::responses::{invalid_field, proposal_refusal, refusal};
use redoubt_proto::quota_from;
use redoubt_proto::v1::catalog_server::Catalog;
use redoubt_proto::v1::{self, Reason, Refusal};
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_types::{JournalName, Quota};
use std::time::Duration;
use tonic::{Request, Response};

/// A disk quota must be large enough for at least this number of editlogs.
const QUOTA_EDITLOGS_MIN: u64 = 8;
/// How long a listing waits for a quorum's confirmation.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks a request that only the leader may serve, and returns the journal that it names.
fn check_leader_request(copy: &JournalCopy, cluster: &str, journal: &str) -> Result<JournalName, Refusal> {
    check_leader(copy, cluster, JournalName::DEFAULT)?;
    JournalName::parse(meant(journal)).map_err(|e| invalid_field("journal", e.to_string()))
}

fn unknown_journal(name: &JournalName) -> Refusal {
    refusal(Reason::UnknownJournal, format!("there is no journal \"{name}\""))
}

/// Formats a quota for the audit log.
fn format_quota(quota: Option<v1::Quota>) -> String {
    let quota = quota_from(quota);
    let [disk, rate] = [quota.disk_bytes, quota.bytes_per_second]
        .map(|limit| limit.map_or("unlimited".to_owned(), |bytes| format!("{bytes} bytes")));
    format!("disk {disk}, rate {rate}")
}

impl Router {
    fn validate_quota(&self, journal: &JournalName, quota: Option<v1::Quota>) -> Result<Quota, Refusal> {
        let quota = quota_from(quota);
        let storage = if journal.is_default() {
            &self.host.config.storage
        } else {
            &self.host.config.named_storage()
        };
        let disk_min = Quota::DISK_BYTES_MIN.max(QUOTA_EDITLOGS_MIN * u64::from(storage.editlog_bytes));
        let rate_min = Quota::BYTES_PER_SECOND_MIN;
        let why = if quota.disk_bytes.is_some_and(|bytes| bytes < disk_min) {
            format!(
                "the disk quota must be at least {}MiB",
                disk_min.div_ceil(1024 * 1024)
            )
        } else if quota.bytes_per_second.is_some_and(|rate| rate < rate_min) {
            format!("the rate quota must be at least {}KiB a second", rate_min / 1024)
        } else {
            return Ok(quota);
        };
        Err(refusal(Reason::Invalid, why))
    }

    /// Commits a change, and returns whether it took effect.
    async fn commit(&self, copy: &JournalCopy, change: CatalogChange) -> Result<bool, Refusal> {
        let command = Command::Catalog(change);
        let outcome = copy.propose_if(|_| Ok::<_, Refusal>(command)).await;
        Ok(outcome.map_err(proposal_refusal)?? == AdmissionOutcome::Done)
    }

    /// Creates a journal, and returns whether it already existed.
    async fn create(&self, copy: &JournalCopy, r: v1::CreateJournalRequest) -> Result<bool, Refusal> {
        let name = check_leader_request(copy, &r.cluster_id, &r.journal)?;
        if name.is_default() {
            return Ok(true);
        }
        let quota = self.validate_quota(&name, r.quota)?;
        let change = CatalogChange::Create(name.clone(), quota);
        if self.commit(copy, change).await? {
            tracing::info!(%name, "created a journal");
            return Ok(false);
        }
        if copy.state().catalog.number_of(&name).is_some() {
            return Ok(true);
        }
        let why = format!("one set of nodes holds {JOURNALS_MAX} named journals at most");
        Err(refusal(Reason::Invalid, why))
    }

    async fn delete(&self, copy: &JournalCopy, r: v1::DeleteJournalRequest) -> Result<(), Refusal> {
        let name = check_leader_request(copy, &r.cluster_id, &r.journal)?;
        let catalog = copy.state().catalog.clone();
        match catalog.number_of(&name) {
            Some(DEFAULT_NUMBER) => Err(refusal(
                Reason::Invalid,
                "the journal \"default\" can't be deleted",
            )),
            _ if catalog.is_deleted(r.number) => Ok(()),
            Some(number) if number == r.number => {
                self.commit(copy, CatalogChange::Delete(number)).await.map(drop)
            }
            Some(number) => Err(refusal(
                Reason::Invalid,
                format!(
                    "the journal \"{name}\" was not deleted: the request is for another journal of that name (internal id {number} now, {} in the request)",
                    r.number
                ),
            )),
            None => Err(unknown_journal(&name)),
        }
    }

    async fn change_quota(&self, copy: &JournalCopy, r: v1::SetQuotaRequest) -> Result<(), Refusal> {
        let name = check_leader_request(copy, &r.cluster_id, &r.journal)?;
        let number = copy.state().catalog.number_of(&name);
        let number = number.ok_or_else(|| unknown_journal(&name))?;
        let change = CatalogChange::SetQuota(number, self.validate_quota(&name, r.quota)?);
        let took_effect = self.commit(copy, change).await?;
        took_effect.then_some(()).ok_or_else(|| unknown_journal(&name))
    }
}

#[tonic::async_trait]
impl Catalog for Router {
    async fn create_journal(
        &self,
        request: Request<v1::CreateJournalRequest>,
    ) -> RpcResult<v1::CreateJournalResponse> {
        let default = self.default_copy(&request).await?;
        let r = request.get_ref();
        let (journal, quota) = (meant(&r.journal), format_quota(r.quota));
        let action = format!("create the journal {journal}: {quota}");
        let action = self.audit.begin_in_catalog(&request, &r.journal, &action)?;
        let created = self.create(&default.copy, request.into_inner()).await;
        match &created {
            // The Kubernetes operator asks to create its journals each time that it starts. So don't record a request that changed nothing.
            Ok(true) => action.discard(),
            created => action.end_with_response(created.as_ref().err()),
        }
        Ok(Response::new(v1::CreateJournalResponse {
            existed: created == Ok(true),
            refused: created.err(),
        }))
    }

    async fn delete_journal(
        &self,
        request: Request<v1::DeleteJournalRequest>,
    ) -> RpcResult<v1::DeleteJournalResponse> {
        let default = self.default_copy(&request).await?;
        let journal = meant(&request.get_ref().journal);
        let action = format!("delete the journal {journal}");
        let action = self.audit.begin_in_catalog(&request, journal, &action)?;
        let refused = self.delete(&default.copy, request.into_inner()).await.err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::DeleteJournalResponse { refused }))
    }

    async fn set_quota(&self, request: Request<v1::SetQuotaRequest>) -> RpcResult<v1::SetQuotaResponse> {
        let default = self.default_copy(&request).await?;
        let r = request.get_ref();
        let (journal, quota) = (meant(&r.journal), format_quota(r.quota));
        let action = format!("set the quota of {journal}: {quota}");
        let action = self.audit.begin_in_catalog(&request, &r.journal, &action)?;
        let refused = self.change_quota(&default.copy, request.into_inner()).await.err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::SetQuotaResponse { refused }))
    }

    async fn list_journals(
        &self,
        request: Request<v1::ListJournalsRequest>,
    ) -> RpcResult<v1::ListJournalsResponse> {
        let (host, access, r) = (&self.host, Access::from_request(&request)?, request.get_ref());
        let default = host.default.enter().await?;
        let copy = &default.copy;
        if let Err(refused) = check(copy, &r.cluster_id, JournalName::DEFAULT) {
            return Ok(Response::new(v1::ListJournalsResponse {
                refused: Some(refused),
                ..Default::default()
            }));
        }
        let confirmed = r.confirm && host.env.timeout(CONFIRM_TIMEOUT, copy.confirm()).await == Ok(Ok(()));
        let (mut list, codes, roles) =
            listing::list_journals(host, copy, request.metadata().contains_key(listing::FOR_NODE)).await;
        list.confirmed = confirmed;
        list.journals.retain(|journal| access.covers(&journal.name));
        if copy.leads().is_ok() {
            let (survey, is_settled) = (host.latest_survey(), copy.consensus.settled_voters().is_some());
            for journal in &mut list.journals {
                let note = match &survey {
                    _ if !is_settled => Some("the members of the journal `default` are changing".to_owned()),
                    _ if journal.number == DEFAULT_NUMBER => None,
                    Some(survey) => match host.members_note(survey, journal.number) {
                        // The survey (the leader's poll of all voters) found nothing left to change, but some voter did not respond. That
                        // voter may have lost its copy, so leave `members_done` unknown.
                        None if !survey.is_complete() => continue,
                        note => note,
                    },
                    None => continue,
                };
                journal.members_done = Some(note.is_none());
                journal.members_note = note.unwrap_or_default();
            }
        }
        let listed = list.journals.iter();
        let codes = Vec::from_iter(listed.filter_map(|it| codes.get(&it.number).copied()));
        let roles = Vec::from_iter(list.journals.iter().map(|it| roles.get(&it.number).copied()));
        let mut response = Response::new(list);
        redoubt_proto::region::write_roles(response.metadata_mut(), &roles);
        redoubt_proto::closed::write(response.metadata_mut(), codes);
        Ok(response)
    }
}
