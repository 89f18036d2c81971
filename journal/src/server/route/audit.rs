//! Implements the gRPC service `redoubt.v1.Audit`, which lists the actions of admins.

use super::{Router, RpcResult};
use crate::server::authorize::Access;
use crate::server::request::check;
use redoubt_proto::v1;
use redoubt_proto::v1::audit_server::Audit;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Audit for Router {
    async fn list_actions(
        &self,
        request: Request<v1::ListActionsRequest>,
    ) -> RpcResult<v1::ListActionsResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let response = match check(&open.copy, &r.cluster_id, &r.journal) {
            Ok(()) => v1::ListActionsResponse {
                node: self.host.config.name.clone(),
                ..self.audit.list(r, &Access::from_request(&request)?)
            },
            Err(refused) => v1::ListActionsResponse {
                refused: Some(refused),
                ..Default::default()
            },
        };
        Ok(Response::new(response))
    }
}
