//! Implements the gRPC service `redoubt.v1.RaftProgress`, with which the nodes replace a leader that runs but can't work.

use super::{Router, RpcResult};
use crate::open_copy::OpenCopy;
use redoubt_proto::v1;
use redoubt_proto::v1::raft_progress_server::RaftProgress;
use std::sync::Arc;
use tonic::{Request, Response, Status};

impl Router {
    /// Moves the request to the thread of the copy that `envelope` names, and returns that copy.
    async fn addressed_copy(&self, envelope: Option<&v1::RaftEnvelope>) -> Result<Arc<OpenCopy>, Status> {
        let open = self.target_copy(envelope).enter().await?;
        let addressed = open.copy.consensus.raft_if_addressed(envelope);
        addressed.map(|_| open).map_err(Status::failed_precondition)
    }
}

#[tonic::async_trait]
impl RaftProgress for Router {
    async fn echo(&self, _: Request<v1::RaftEchoRequest>) -> RpcResult<v1::RaftEchoResponse> {
        Ok(Response::new(v1::RaftEchoResponse::default()))
    }

    async fn can_lead(&self, request: Request<v1::RaftCanLeadRequest>) -> RpcResult<v1::RaftCanLeadResponse> {
        let request = request.into_inner();
        let open = self.addressed_copy(request.envelope.as_ref()).await?;
        Ok(Response::new(
            open.copy.transfer.describe_fitness(request.tests_all_links).await,
        ))
    }

    async fn list_appeals(
        &self,
        _: Request<v1::RaftListAppealsRequest>,
    ) -> RpcResult<v1::RaftListAppealsResponse> {
        let response = v1::RaftListAppealsResponse {
            appeals: self.host.recent_appeals(),
        };
        Ok(Response::new(response))
    }

    async fn mark_reverted(
        &self,
        request: Request<v1::RaftMarkRevertedRequest>,
    ) -> RpcResult<v1::RaftMarkRevertedResponse> {
        self.addressed_copy(request.get_ref().envelope.as_ref()).await?;
        if let Err(error) = self.host.mark_reverted().await {
            tracing::error!(%error, "can't store that this node's disk was reverted: replace the node, and don't restart it on this directory");
        }
        Ok(Response::new(v1::RaftMarkRevertedResponse::default()))
    }
}
