//! Implements the gRPC service `redoubt.v1.Reads`. A standby calls it thousands of times a second, so it logs and records nothing.

use super::{Router, RpcResult};
use crate::server::responses::proposal_refusal;
use redoubt_proto::v1::{self, reads_server};
use tonic::{Request, Response};

#[tonic::async_trait]
impl reads_server::Reads for Router {
    async fn confirm_tail(
        &self,
        request: Request<v1::ConfirmTailRequest>,
    ) -> RpcResult<v1::ConfirmTailResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let mut response = v1::ConfirmTailResponse::default();
        if let Err(refused) = open.check(&r.cluster_id, &r.journal) {
            response.refused = Some(refused);
            return Ok(Response::new(response));
        }
        match open.copy.reads.confirm_tail(r.confirm).await {
            Ok(answer) => response = answer,
            Err(error) => response.refused = Some(proposal_refusal(error)),
        }
        if r.confirm {
            response.leader = open.copy.leader();
        }
        Ok(Response::new(response))
    }
}
