//! Implements `redoubt.v1.Reports` for a fake node.

use super::service::Service;
use redoubt_proto::v1::cluster_server::Cluster;
use redoubt_proto::v1::journal_server::Journal;
use redoubt_proto::v1::reports_server::Reports;
use redoubt_proto::{reports, v1};
use redoubt_test_server::unimplemented_calls;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{NodeId, Vitals};
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The vitals of every fake node.
pub(crate) fn vitals() -> Vitals {
    let warning = Warning::new(Topic::Retry, "the disk is slow", "Wait.");
    let mut vitals = Vitals::default();
    (vitals.commits, vitals.warnings) = (7, vec![warning.to_string()]);
    vitals.node_warnings = vec![warning];
    vitals.sync_time = Duration::from_millis(600);
    vitals.stalled_members.extend(NodeId::new(99));
    vitals
}

impl Service {
    fn begin(&self, method: &'static str) -> Result<(), Status> {
        self.record_call(method);
        let code = self.faults.lock().unwrap().lacks_reports;
        code.map_or(Ok(()), |code| Err(Status::new(code, "unknown method")))
    }
}

#[tonic::async_trait]
impl Reports for Service {
    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        self.begin("get_status")?;
        let mut response = v1::GetStatusResponse::default();
        response.status = Some(self.status(Request::new(Default::default())).await?.into_inner());
        response.vitals = Some(reports::vitals_to(vitals()));
        Ok(Response::new(response))
    }

    async fn report_replay(
        &self,
        request: Request<v1::ReportReplayRequest>,
    ) -> Result<Response<v1::ReportReplayResponse>, Status> {
        self.begin("report_replay")?;
        let mut response = v1::ReportReplayResponse::default();
        let older = self.report_replicas(request.map(|it| it.report.unwrap()));
        response.response = Some(older.await?.into_inner());
        Ok(Response::new(response))
    }

    unimplemented_calls! { "the fake journal has no cells":
        report(v1::ReportRequest) -> v1::ReportResponse;
        report_compaction(v1::ReportCompactionRequest) -> v1::ReportCompactionResponse;
        exchange_notes(v1::ExchangeNotesRequest) -> v1::ExchangeNotesResponse;
    }
}
