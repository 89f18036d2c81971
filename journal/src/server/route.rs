//! Implements the gRPC services of a process. The services pass each request to this node's copy of the requested journal, if the caller
//! may use that journal. A request continues on that journal's thread.
//!
//! Even a routing mistake can't apply a request to the wrong journal, because the copy checks the request's journal and cluster id again.

mod audit;
mod catalog;
mod cluster;
mod hosts;
mod journal;
mod lineages;
mod members;
mod raft;
mod raft_groups;
mod raft_progress;
mod reads;
mod regions;
mod repairs;
mod reports;
mod settings;
mod shard_copies;
mod shard_masters;
mod shards;

use super::audit::AuditLog;
use super::authorize::Access;
use super::responses::refusal;
use crate::host::Host;
use crate::open_copy::OpenCopy;
use crate::{ResponseStream, RpcResult};
use redoubt_proto::v1::{Reason, Refusal};
use std::sync::{Arc, Mutex};
use tonic::{Request, Status};

/// Implements every service of `redoubt.v1`.
#[derive(Clone)]
pub(crate) struct Router {
    pub(super) host: Arc<Host>,
    audit: Arc<AuditLog>,
    certificates: Arc<Mutex<hosts::ReportedCertificates>>,
}

impl Router {
    pub(super) fn new(host: Arc<Host>) -> Self {
        let audit = Arc::new(AuditLog::new(&host.env));
        Router {
            host,
            audit,
            certificates: Arc::default(),
        }
    }

    /// Moves a request that concerns one journal to that journal's thread, and returns the copy.
    async fn copy_for<T>(
        &self,
        request: &Request<T>,
        journal: fn(&T) -> &String,
    ) -> Result<Arc<OpenCopy>, Status> {
        let journal = journal(request.get_ref());
        Access::from_request(request)?.require_journal(journal)?;
        self.host.copy_by_name(journal).enter().await
    }

    /// Moves a request that concerns all journals to the thread of `default`, and returns that journal's copy.
    async fn default_copy<T>(&self, request: &Request<T>) -> Result<Arc<OpenCopy>, Status> {
        Access::from_request(request)?.require_all_journals()?;
        self.host.default.enter().await
    }
}

/// The refusal of a request to another journal that depends on `default`, while that copy is closed.
fn default_is_closed(closed: Status) -> Refusal {
    refusal(Reason::NotReady, closed.message())
}
