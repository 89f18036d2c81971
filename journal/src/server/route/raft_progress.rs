//! Implements the gRPC service `redoubt.v1.RaftProgress`, and takes the cells' appeals. `election/appeals.rs` has the rules.

use super::{Router, RpcResult};
use crate::election::appeals::Appellant;
use crate::open_copy::OpenCopy;
use redoubt_proto::v1::raft_progress_server::RaftProgress;
use redoubt_proto::v1::{self, appeal::Kind};
use std::sync::Arc;
use tonic::{Request, Response, Status};

impl OpenCopy {
    /// Records a cell's appeal, and relays it if another node leads.
    pub(super) async fn take_appeal(&self, appeal: &v1::Appeal) {
        let (consensus, heartbeats) = (&self.copy.consensus, &self.copy.heartbeats);
        let writer = consensus
            .state()
            .admission
            .writer()
            .filter(|it| !it.released)
            .map(|it| it.holder.get());
        let from = match appeal.kind() {
            Kind::Standby => Appellant::Standby,
            Kind::Writer if writer == Some(appeal.holder) => Appellant::Writer,
            Kind::Probe => {
                // Without a writer, as in a mirror, any cell's probe counts.
                heartbeats.heartbeat_state().appeals.awaits_writer &=
                    writer.is_some_and(|it| it != appeal.holder);
                return;
            }
            // A former writer has not heard of its successor yet.
            _ => return,
        };
        heartbeats.heartbeat_state().appeals.record_arrival(from);
        if let Some((leader, _)) = consensus.leader_and_address() {
            consensus.relay_appeal(leader, from == Appellant::Writer).await;
        }
    }
}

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

    async fn relay_appeal(
        &self,
        request: Request<v1::RaftRelayAppealRequest>,
    ) -> RpcResult<v1::RaftRelayAppealResponse> {
        let request = request.into_inner();
        let copy = self.addressed_copy(request.envelope.as_ref()).await?.copy.clone();
        if let (Ok(term), Some(envelope)) = (copy.consensus.leading_with_quorum(), request.envelope)
            && !redoubt_env::planted::on("leader_ignores_appeals")
        {
            let admission = &copy.state().admission;
            let situation = (
                term,
                admission.writer().map(|it| it.epoch),
                admission.position().pending_end,
            );
            let from = match request.is_from_writer {
                true => Appellant::Writer,
                false => Appellant::Standby,
            };
            let appeals = &mut copy.heartbeats.heartbeat_state().appeals;
            appeals.record_relay(envelope.from_node, from, situation, copy.env().now());
        }
        Ok(Response::new(v1::RaftRelayAppealResponse::default()))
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
