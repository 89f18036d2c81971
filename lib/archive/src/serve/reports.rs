//! Implements `redoubt.v1.Reports` for an archive, which keeps no report.

use super::service::{ArchiveService, NO_CELLS, RpcResult};
use redoubt_proto::v1::{self, reports_server::Reports};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Reports for ArchiveService {
    /// Accepts the report. After an error, the replay would back off from its only node.
    async fn report_replay(
        &self,
        _: Request<v1::ReportReplayRequest>,
    ) -> RpcResult<v1::ReportReplayResponse> {
        Ok(Response::new(v1::ReportReplayResponse::default()))
    }

    async fn get_status(&self, _: Request<v1::GetStatusRequest>) -> RpcResult<v1::GetStatusResponse> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn report(&self, _: Request<v1::ReportRequest>) -> RpcResult<v1::ReportResponse> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn report_compaction(
        &self,
        _: Request<v1::ReportCompactionRequest>,
    ) -> RpcResult<v1::ReportCompactionResponse> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn exchange_notes(
        &self,
        _: Request<v1::ExchangeNotesRequest>,
    ) -> RpcResult<v1::ExchangeNotesResponse> {
        Err(Status::unimplemented(NO_CELLS))
    }
}
