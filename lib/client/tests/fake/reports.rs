//! Implements `redoubt.v1.Reports` for a fake node.

use super::service::Service;
use redoubt_proto::v1;
use redoubt_proto::v1::cluster_server::Cluster;
use redoubt_proto::v1::reports_server::Reports;
use redoubt_test_server::unimplemented_calls;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Reports for Service {
    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        let response = v1::GetStatusResponse {
            status: Some(self.status(Request::new(Default::default())).await?.into_inner()),
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn report_replay(
        &self,
        request: Request<v1::ReportReplayRequest>,
    ) -> Result<Response<v1::ReportReplayResponse>, Status> {
        self.shared()
            .reports
            .push((self.index, request.into_inner().report.unwrap().replay));
        Ok(Response::new(Default::default()))
    }

    unimplemented_calls! { "the fake journal has no cells":
        report(v1::ReportRequest) -> v1::ReportResponse;
        report_compaction(v1::ReportCompactionRequest) -> v1::ReportCompactionResponse;
        exchange_notes(v1::ExchangeNotesRequest) -> v1::ExchangeNotesResponse;
    }
}
