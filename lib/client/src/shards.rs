//! Reads and changes the slot records of sharded datasets.

mod copies;
mod live;
mod masters;

pub use live::{LiveCell, LiveShard};
pub use masters::JournalSpace;

use crate::client::Client;
use crate::error::WriterError;
use crate::fault::NodeFault;
use crate::reason::Reason;
use crate::refusal::{NodeError, Refusal};
use redoubt_proto::v1;
use redoubt_shards::{Change, Shard, SlotMap, split_shard_name, wire};
use redoubt_types::{Epoch, JournalName};
use std::time::Duration;
use tonic::metadata::MetadataValue;

/// How current the records of a [`SlotMap`] must be. Every record is committed.
#[derive(Clone, Copy, Debug)]
pub enum Freshness<'a> {
    /// Any record may be outdated.
    Any,
    /// Like `Any`, but the node waits for up to a second while [`SlotMap::revisions`] has this value.
    ChangedFrom(u64),
    /// A quorum confirms this shard's record. Otherwise the map lists the shard as unavailable.
    Confirmed(&'a JournalName),
    /// The same for all shards.
    AllConfirmed,
}

fn shard_from(message: v1::Shard) -> Result<Shard, NodeFault> {
    wire::shard_from(message)
        .ok_or_else(|| NodeFault::new("the node sent an invalid record of the shard's hash slots"))
}

fn map_from(response: v1::ListShardsResponse) -> Result<SlotMap, NodeFault> {
    let mut map = SlotMap::default();
    for shard in response.shards {
        map.insert(shard_from(shard)?);
    }
    let names = response.unavailable.iter();
    map.unavailable
        .extend(names.flat_map(|name| JournalName::parse(name)));
    Ok(map)
}

impl Client {
    /// Returns a client that may become the writer of a shard. The caller MUST write only keys of the slots in the shard's record.
    #[must_use]
    pub fn as_shard_writer(&self) -> Client {
        Client {
            is_shard_writer: true,
            ..self.clone()
        }
    }

    pub(crate) fn writer_request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if self.is_shard_writer {
            request
                .metadata_mut()
                .insert(wire::SHARD_WRITER_KEY, MetadataValue::from_static("1"));
        }
        request
    }

    /// Returns the shards of this journal's dataset, without their transfers. A client of `default` gets the shards of all datasets: see
    /// [`SlotMap::into_datasets`].
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn slot_map(
        &self,
        freshness: Freshness<'_>,
        deadline: Duration,
    ) -> Result<SlotMap, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let request = self.list_request(cluster_id, freshness);
            let mut service = nodes.shards(node)?;
            let response = nodes.call(timeout, service.list_shards(request)).await?;
            Refusal::check(&response.refused)?;
            Ok(map_from(response)?)
        };
        let mut map = tokio::select! {
            biased;
            map = self.call_leader(deadline, send) => map?,
            Some(map) = self.confirmed_by_any_node(freshness) => map,
        };
        self.confirm_elsewhere(&mut map, freshness).await;
        Ok(map)
    }

    fn list_request(&self, cluster_id: String, freshness: Freshness<'_>) -> v1::ListShardsRequest {
        let mut request = v1::ListShardsRequest {
            cluster_id,
            journal: self.inner.journal.clone(),
            ..Default::default()
        };
        match freshness {
            Freshness::Any => {}
            Freshness::ChangedFrom(revisions) => request.known_revisions = Some(revisions),
            Freshness::Confirmed(journal) => request.confirm.push(journal.to_string()),
            Freshness::AllConfirmed => request.confirm_all = true,
        }
        request
    }

    /// Returns this journal's record with its transfers, as a quorum confirms it. Returns `None` if the journal is no shard.
    ///
    /// # Errors
    /// The same as for [`Client::slot_map`].
    pub async fn shard(&self, deadline: Duration) -> Result<Option<Shard>, WriterError> {
        if split_shard_name(self.journal()).is_none() {
            return Ok(None);
        }
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let request = v1::GetShardRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
            };
            let mut service = nodes.shards(node)?;
            let response = nodes.call(timeout, service.get_shard(request)).await?;
            Refusal::check(&response.refused)?;
            Ok(response.shard.map(shard_from).transpose()?)
        };
        self.call_leader(deadline, send).await
    }

    /// Changes the record if it still has `revision`, and returns the shard without its transfers. The caller must read the outcome from the
    /// record, because another change may have come first. `epoch` is the writer's epoch, or `None` for an administrator.
    ///
    /// # Errors
    /// When the epoch is fenced, the record does not allow the change, or the leader does not respond within `deadline`. The call is safe
    /// to repeat.
    pub async fn change_shard(
        &self,
        epoch: Option<Epoch>,
        revision: u64,
        change: &Change,
        deadline: Duration,
    ) -> Result<Shard, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let request = v1::ChangeShardRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                change: Some(wire::change_to(epoch, revision, change.clone())),
            };
            let mut service = nodes.shards(node)?;
            let rpc = service.change_shard(request);
            if let Some(shard) = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?.shard {
                return Ok(shard_from(shard)?);
            }
            let why = format!("journal {} is not a shard", self.journal());
            Err(NodeError::Refused(Refusal::new(Reason::Invalid, why)))
        };
        self.call_leader(deadline, send).await
    }
}
