//! Implements the gRPC service `redoubt.v1.Shards`, which keeps the slot records.

use super::settings::require;
use super::shard_copies::ShardCopies;
use super::{Router, RpcResult, default_is_closed};
use crate::admission::{AdmissionOutcome, ShardChange};
use crate::copy::JournalCopy;
use crate::server::authorize::Access;
use crate::server::request::{check, check_leader};
use crate::server::responses::{admission_refusal, proposal_refusal, refusal};
use crate::value_and_refusal;
use futures_util::future::select_all;
use redoubt_proto::v1::{self, Reason, Refusal, shards_server};
use redoubt_security::Role;
use redoubt_shards::{Change, SlotRecord, split_shard_name, wire};
use redoubt_types::JournalName;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

/// How long a listing waits for a change or a quorum. The caller waits twice as long.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// The largest change that holds text. The record is part of every checkpoint.
const TEXT_BYTES_MAX: usize = 4096;

/// Refuses a writer that would ignore the journal's slot record (S4).
pub(super) fn refuse_writer(copy: &JournalCopy, metadata: &MetadataMap) -> Option<Refusal> {
    let is_shard = copy.state().shard.revision > 0;
    (is_shard && !metadata.contains_key(wire::SHARD_WRITER_KEY) && copy.leads().is_ok()).then(|| {
        let why = format!(
            "journal {} is a shard: its proxies need --shard-bus, and its servers must run in cluster mode",
            copy.journal()
        );
        refusal(Reason::Invalid, why)
    })
}

fn dataset_of(journal: &JournalName) -> Option<&str> {
    split_shard_name(journal).map(|(dataset, _)| dataset)
}

/// Returns `None` if the journal is no shard.
fn read(
    copy: &JournalCopy,
    convert: fn(&SlotRecord) -> v1::SlotRecord,
    shows_secret: bool,
) -> Option<v1::Shard> {
    let (record, tail) = {
        let state = copy.state();
        (state.shard.clone(), state.admission.position().tail)
    };
    let mut record = (record.revision > 0).then(|| convert(&record))?;
    if let Some(master) = record.master.as_mut().filter(|_| !shows_secret) {
        master.secret.clear();
    }
    Some(v1::Shard {
        journal: copy.journal().to_string(),
        cluster_id: copy.consensus.public_cluster()?.to_string(),
        record: Some(record),
        tail: tail.get(),
    })
}

async fn get(copy: &JournalCopy, r: &v1::GetShardRequest) -> Result<Option<v1::Shard>, Refusal> {
    check_leader(copy, &r.cluster_id, &r.journal)?;
    copy.confirm().await.map_err(proposal_refusal)?;
    Ok(read(copy, wire::record_to, false))
}

fn validate(copy: &JournalCopy, change: &ShardChange) -> Result<(), &'static str> {
    let dataset =
        dataset_of(copy.journal()).ok_or("the name of a shard must have the form DATASET-NUMBER")?;
    match &change.change {
        Change::Open { target, .. } if target == copy.journal() || dataset_of(target) != Some(dataset) => {
            Err("the target must be another shard of the same dataset")
        }
        Change::Begin(_) | Change::Standbys(_) | Change::Drop(..)
            if change.encode().len() > TEXT_BYTES_MAX =>
        {
            Err("the request to change the shard's record of its hash slots is too large")
        }
        _ => {
            let state = copy.state();
            change.next_record(&state.admission, &state.shard).map(drop)
        }
    }
}

/// Describes an administrator's change for the audit record.
fn describe(change: &Change) -> String {
    match change {
        Change::Create(slots) | Change::CreateLoading(slots) => {
            format!("create a shard with {} slots", slots.len())
        }
        Change::Open { target, slots, .. } => format!("move the slots {slots:.100} to {target}"),
        Change::Assign(slots, _) => format!("assign the slots {slots:.100}"),
        Change::Loaded => "finish the restore of the shard".to_owned(),
        Change::Retire => "retire the shard".to_owned(),
        _ => "drop the unfinished move of slots".to_owned(),
    }
}

impl Router {
    /// Lists this node's records, if `check_role` accepts its copy of the request's journal.
    pub(super) async fn list(
        &self,
        request: &Request<v1::ListShardsRequest>,
        check_role: fn(&JournalCopy) -> Result<(), Refusal>,
    ) -> Result<v1::ListShardsResponse, Status> {
        let (access, r) = (Access::from_request(request)?, request.get_ref());
        let open = self.host.copy_by_name(&r.journal).enter().await?;
        if !open.copy.journal().is_default() {
            access.require_journal(&r.journal)?;
        }
        let list = async {
            check(&open.copy, &r.cluster_id, &r.journal)?;
            check_role(&open.copy)?;
            self.list_records(&open.copy, access, r).await
        };
        Ok(list.await.unwrap_or_else(|refused| v1::ListShardsResponse {
            refused: Some(refused),
            ..Default::default()
        }))
    }

    /// A role in one shard lets the caller read the records of that shard's whole dataset.
    async fn list_records(
        &self,
        copy: &JournalCopy,
        access: Access,
        r: &v1::ListShardsRequest,
    ) -> Result<v1::ListShardsResponse, Refusal> {
        let (env, default) = (&self.host.env, &self.host.default);
        if r.confirm_all {
            // The catalog says which journals exist.
            let confirmed = default.call(|open| async move { open.copy.confirm().await });
            confirmed
                .await
                .map_err(default_is_closed)?
                .map_err(proposal_refusal)?;
        }
        let is_shard = copy.state().shard.revision > 0;
        let is_listed = |journal: &JournalName| match dataset_of(journal) {
            None => false,
            _ if copy.journal().is_default() => access.covers(journal.as_str()),
            dataset => dataset == dataset_of(copy.journal()) && (is_shard || access.covers(journal.as_str())),
        };
        let mut handles = self.host.named();
        handles.retain(|handle| is_listed(&handle.name));
        let copies = ShardCopies::confirm(&self.host, &handles, r, WAIT_MAX).await;
        if let Some(known) = r.known_revisions {
            // The wait for a stalled thread counts too, so that the response still reaches the caller.
            let until = env.now().plus(WAIT_MAX);
            let watched = copies.read(|copy| (copy.writer_changes(), copy.state().shard.revision));
            let (mut changes, revisions): (Vec<_>, Vec<u64>) = watched.await.into_iter().flatten().unzip();
            if known == revisions.iter().sum::<u64>() && !changes.is_empty() {
                let changed = select_all(changes.iter_mut().map(|changes| Box::pin(changes.changed())));
                drop(env.timeout(until.since(env.now()), changed).await);
            }
        }
        let shows_secrets = is_shard && access.has_role(Role::Writer, copy.journal().as_str());
        let catalog = default.call(|open| async move { open.copy.state().catalog.clone() });
        let shards = copies.read(move |copy| read(copy, wire::record_without_transfers_to, shows_secrets));
        let (shards, catalog) = (shards.await, catalog.await);
        let unavailable = handles.iter().zip(&shards).filter(|(_, shard)| shard.is_none());
        let mut unavailable = Vec::from_iter(unavailable.map(|(handle, _)| handle.name.to_string()));
        if let Ok(catalog) = catalog {
            // The node may not have started its copy of a new journal yet.
            let names = catalog.journals().values().map(|journal| &journal.name);
            let is_started = |name: &JournalName| handles.iter().any(|handle| handle.name == *name);
            let unstarted = names.filter(|name| is_listed(name) && !is_started(name));
            unavailable.extend(unstarted.map(ToString::to_string));
        }
        Ok(v1::ListShardsResponse {
            refused: None,
            shards: shards.into_iter().flatten().flatten().collect(),
            unavailable,
        })
    }

    async fn change_record(
        &self,
        copy: &JournalCopy,
        access: Access,
        r: &v1::ChangeShardRequest,
        change: Option<ShardChange>,
    ) -> Result<(), Refusal> {
        let change = change.ok_or_else(|| {
            refusal(
                Reason::Invalid,
                "the request to change the shard's record of its hash slots is malformed, or not allowed for this caller",
            )
        })?;
        if change.epoch.is_none() {
            require(&access, Role::Admin, &r.journal)?;
        }
        check_leader(copy, &r.cluster_id, &r.journal)?;
        validate(copy, &change)
            .map_err(|why| refusal(Reason::Invalid, format!("{}: {why}", copy.journal())))?;
        let outcome = copy.proposer.propose_control(change.encode()).await;
        match outcome.map_err(proposal_refusal)? {
            AdmissionOutcome::Refused(refused) => Err(admission_refusal(&refused)),
            _ => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl shards_server::Shards for Router {
    async fn list_shards(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> RpcResult<v1::ListShardsResponse> {
        let leads = |copy: &JournalCopy| copy.leads().map_err(proposal_refusal);
        self.list(&request, leads).await.map(Response::new)
    }

    async fn get_shard(&self, request: Request<v1::GetShardRequest>) -> RpcResult<v1::GetShardResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let (shard, refused) = value_and_refusal(get(&open.copy, request.get_ref()).await);
        let shard = shard.flatten();
        Ok(Response::new(v1::GetShardResponse { refused, shard }))
    }

    async fn change_shard(
        &self,
        request: Request<v1::ChangeShardRequest>,
    ) -> RpcResult<v1::ChangeShardResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let (access, r) = (Access::from_request(&request)?, request.get_ref());
        let change = r.change.clone().and_then(ShardChange::from_wire);
        let audit = &self.audit;
        let action = match change.as_ref().filter(|change| change.epoch.is_none()) {
            Some(by_admin) => audit.begin(&request, &r.journal, &describe(&by_admin.change))?,
            None => audit.unrecorded(),
        };
        let refused = self.change_record(&open.copy, access, r, change).await.err();
        action.end_with_response(refused.as_ref());
        let shard = read(&open.copy, wire::record_without_transfers_to, true).filter(|_| refused.is_none());
        Ok(Response::new(v1::ChangeShardResponse { refused, shard }))
    }
}
