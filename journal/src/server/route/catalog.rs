//! Implements the gRPC service `redoubt.v1.Catalog`, which creates, deletes and lists journals, and sets their quotas.

use super::{Answer, Router};
use crate::append::{Command, Verdict};
use crate::catalog::{CatalogChange, DEFAULT_NUMBER};
use crate::raft::{Node, said};
use crate::server::answer::{invalid, not_proposed, refusal};
use crate::server::gate::Access;
use crate::server::listing;
use crate::server::request::{check, meant};
use futures_util::future::try_join_all;
use redoubt_proto::v1::catalog_server::Catalog;
use redoubt_proto::v1::{self, Reason, Refusal};
use redoubt_proto::{InvalidField, quota_from};
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_types::{JournalName, Quota};
use std::time::Duration;
use tonic::{Code, Request, Response};

/// The minimum number of editlogs that a disk quota must hold.
const QUOTA_EDITLOGS_MIN: u64 = 8;
/// How long a listing waits for a quorum's confirmation.
const CONFIRM_WITHIN: Duration = Duration::from_secs(1);

/// Checks a request that only the leader may serve, and returns the journal that it names.
fn addressed(node: &Node, cluster: &str, journal: &str) -> Result<JournalName, Refusal> {
    check(node, cluster, JournalName::DEFAULT)?;
    node.leads().map_err(not_proposed)?;
    JournalName::parse(meant(journal)).map_err(|e| invalid(InvalidField::new("journal", e.to_string())))
}

fn unknown(name: &JournalName) -> Refusal {
    refusal(Reason::UnknownJournal, format!("there is no journal \"{name}\""))
}

/// Formats a quota for the audit log.
fn quota_shown(quota: Option<v1::Quota>) -> String {
    let quota = quota_from(quota);
    let shown = |limit: Option<u64>| limit.map_or("unlimited".to_owned(), |bytes| format!("{bytes} bytes"));
    format!(
        "disk {}, rate {}",
        shown(quota.disk_bytes),
        shown(quota.bytes_per_second)
    )
}

impl Router {
    /// Refuses unless the node at `address` can read a log that has a catalog.
    pub(super) async fn knows_catalogs(&self, name: &str, address: &str) -> Result<(), Refusal> {
        match self.0.list_at(address).await {
            Ok(_) => Ok(()),
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
                Err(refusal(
                    Reason::Invalid,
                    format!("{name} runs a version without named journals and quotas: upgrade it first"),
                ))
            }
            Err(status) => Err(refusal(
                Reason::NotReady,
                format!(
                    "{name} must answer, to show that its version has named journals: {}",
                    said(&status)
                ),
            )),
        }
    }

    fn quota(&self, journal: &JournalName, quota: Option<v1::Quota>) -> Result<Quota, Refusal> {
        let quota = quota_from(quota);
        let storage = if journal.is_default() {
            &self.0.config.storage
        } else {
            &self.0.named_storage
        };
        let disk_min = Quota::DISK_BYTES_MIN.max(QUOTA_EDITLOGS_MIN * u64::from(storage.segment_bytes));
        let why = if quota.disk_bytes.is_some_and(|bytes| bytes < disk_min) {
            format!(
                "the disk quota must be at least {}MiB",
                disk_min.div_ceil(1024 * 1024)
            )
        } else if quota
            .bytes_per_second
            .is_some_and(|rate| rate < Quota::BYTES_PER_SECOND_MIN)
        {
            format!(
                "the rate quota must be at least {}KiB a second",
                Quota::BYTES_PER_SECOND_MIN / 1024
            )
        } else {
            return Ok(quota);
        };
        Err(refusal(Reason::Invalid, why))
    }

    /// Commits a change, and returns whether it took effect.
    async fn commit(&self, node: &Node, change: CatalogChange) -> Result<bool, Refusal> {
        if node.state().catalog.is_unused() {
            // This is the first catalog entry. A node of an earlier version would exit when it reads the entry, so check all nodes first.
            let (me, members) = (node.identity().node, node.members());
            let others = members.iter().filter(|(id, _)| *id != me);
            try_join_all(others.map(|(_, peer)| self.knows_catalogs(&peer.name, &peer.address))).await?;
        }
        let verdict = node
            .propose_if(|_| Ok::<_, Refusal>(Command::Catalog(change)))
            .await;
        Ok(verdict.map_err(not_proposed)?? == Verdict::Done)
    }

    /// Creates a journal, and returns whether it already existed.
    async fn create(&self, node: &Node, r: v1::CreateJournalRequest) -> Result<bool, Refusal> {
        let name = addressed(node, &r.cluster_id, &r.journal)?;
        if name.is_default() {
            return Ok(true);
        }
        let quota = self.quota(&name, r.quota)?;
        if self
            .commit(node, CatalogChange::Create(name.clone(), quota))
            .await?
        {
            tracing::info!(%name, "created a journal");
            return Ok(false);
        }
        let full = || {
            refusal(
                Reason::Invalid,
                format!("one set of nodes holds {JOURNALS_MAX} named journals at most"),
            )
        };
        node.state()
            .catalog
            .number_of(&name)
            .map(|_| true)
            .ok_or_else(full)
    }

    async fn delete(&self, node: &Node, r: v1::DeleteJournalRequest) -> Result<(), Refusal> {
        let name = addressed(node, &r.cluster_id, &r.journal)?;
        let catalog = node.state().catalog.clone();
        match catalog.number_of(&name) {
            Some(DEFAULT_NUMBER) => Err(refusal(
                Reason::Invalid,
                "the journal \"default\" can't be deleted",
            )),
            _ if catalog.is_deleted(r.number) => Ok(()),
            Some(number) if number == r.number => {
                self.commit(node, CatalogChange::Delete(number)).await.map(drop)
            }
            Some(number) => Err(refusal(
                Reason::Invalid,
                format!("the journal \"{name}\" has the number {number}, not {}", r.number),
            )),
            None => Err(unknown(&name)),
        }
    }

    async fn change_quota(&self, node: &Node, r: v1::SetQuotaRequest) -> Result<(), Refusal> {
        let name = addressed(node, &r.cluster_id, &r.journal)?;
        let number = node
            .state()
            .catalog
            .number_of(&name)
            .ok_or_else(|| unknown(&name))?;
        let change = CatalogChange::SetQuota(number, self.quota(&name, r.quota)?);
        self.commit(node, change)
            .await?
            .then_some(())
            .ok_or_else(|| unknown(&name))
    }
}

#[tonic::async_trait]
impl Catalog for Router {
    async fn create_journal(
        &self,
        request: Request<v1::CreateJournalRequest>,
    ) -> Answer<v1::CreateJournalResponse> {
        let default = self.default_copy(&request)?;
        let r = request.get_ref();
        let action = format!(
            "create the journal {}: {}",
            meant(&r.journal),
            quota_shown(r.quota)
        );
        let action = self.0.audit.begin_in_catalog(&request, &r.journal, &action)?;
        let created = self.create(&default.node, request.into_inner()).await;
        match &created {
            // The operator requests its journals at each start, so don't record a request that changed nothing.
            Ok(true) => action.discard(),
            created => action.answered(created.as_ref().err()),
        }
        Ok(Response::new(v1::CreateJournalResponse {
            existed: created == Ok(true),
            refused: created.err(),
        }))
    }

    async fn delete_journal(
        &self,
        request: Request<v1::DeleteJournalRequest>,
    ) -> Answer<v1::DeleteJournalResponse> {
        let default = self.default_copy(&request)?;
        let journal = meant(&request.get_ref().journal);
        let action = format!("delete the journal {journal}");
        let action = self.0.audit.begin_in_catalog(&request, journal, &action)?;
        let refused = self.delete(&default.node, request.into_inner()).await.err();
        action.answered(refused.as_ref());
        Ok(Response::new(v1::DeleteJournalResponse { refused }))
    }

    async fn set_quota(&self, request: Request<v1::SetQuotaRequest>) -> Answer<v1::SetQuotaResponse> {
        let default = self.default_copy(&request)?;
        let r = request.get_ref();
        let action = format!("set the quota of {}: {}", meant(&r.journal), quota_shown(r.quota));
        let action = self.0.audit.begin_in_catalog(&request, &r.journal, &action)?;
        let refused = self.change_quota(&default.node, request.into_inner()).await.err();
        action.answered(refused.as_ref());
        Ok(Response::new(v1::SetQuotaResponse { refused }))
    }

    async fn list_journals(
        &self,
        request: Request<v1::ListJournalsRequest>,
    ) -> Answer<v1::ListJournalsResponse> {
        let (host, access, r) = (&self.0, Access::of(&request)?, request.get_ref());
        let node = &host.default.open()?.node;
        if let Err(refused) = check(node, &r.cluster_id, JournalName::DEFAULT) {
            return Ok(Response::new(v1::ListJournalsResponse {
                refused: Some(refused),
                ..Default::default()
            }));
        }
        let confirmed = r.confirm && host.env.timeout(CONFIRM_WITHIN, node.confirm()).await == Ok(Ok(()));
        let mut list = v1::ListJournalsResponse {
            confirmed,
            ..listing::of_this_node(host, node)
        };
        list.journals.retain(|journal| access.covers(&journal.name));
        if node.leads().is_ok() {
            let (survey, is_settled) = (host.latest_survey(), node.consensus.settled_voters().is_some());
            for journal in &mut list.journals {
                let note = match &survey {
                    _ if !is_settled => Some("the voters of default are changing".to_owned()),
                    _ if journal.number == DEFAULT_NUMBER => None,
                    Some(survey) => match host.members_note(survey, journal.number) {
                        // Leave the result unknown: a node that did not respond may have lost its copy.
                        None if !survey.is_complete() => continue,
                        note => note,
                    },
                    None => continue,
                };
                journal.members_done = Some(note.is_none());
                journal.members_note = note.unwrap_or_default();
            }
        }
        Ok(Response::new(list))
    }
}
