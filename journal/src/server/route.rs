//! Implements the gRPC services of a process. The services pass each request to this node's copy of the requested journal, if the caller
//! may use that journal.
//!
//! Even a routing mistake can't apply a request to the wrong journal, because the copy checks the request's journal and cluster id again.

mod audit;
mod catalog;
mod cluster;
mod journal;
mod members;
mod raft;
mod raft_groups;
mod reads;
mod settings;
mod shard_masters;
mod shards;
mod support;

use super::authorize::Access;
use super::responses::refusal;
use crate::host::{Host, OpenCopy};
use crate::{ResponseStream, RpcResult};
use redoubt_proto::v1::{Reason, Refusal};
use std::sync::Arc;
use tonic::{Request, Status};

/// Implements every service of `redoubt.v1`.
#[derive(Clone)]
pub(crate) struct Router(pub(crate) Arc<Host>);

impl Router {
    /// The copy for a request that concerns one journal.
    fn copy_for<T>(&self, request: &Request<T>, journal: fn(&T) -> &String) -> Result<Arc<OpenCopy>, Status> {
        let journal = journal(request.get_ref());
        Access::from_request(request)?.require_journal(journal)?;
        self.0.copy_by_name(journal).open_copy()
    }

    /// The copy of `default`, for a request that concerns all journals.
    fn default_copy<T>(&self, request: &Request<T>) -> Result<Arc<OpenCopy>, Status> {
        Access::from_request(request)?.require_all_journals()?;
        self.0.default.open_copy()
    }

    /// The copy of `default`, for a request to another journal that depends on it.
    fn default_or_refusal(&self) -> Result<Arc<OpenCopy>, Refusal> {
        let default = self.0.default.open_copy();
        default.map_err(|status| refusal(Reason::NotReady, status.message()))
    }
}
