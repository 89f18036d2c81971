//! Implements the gRPC service `redoubt.v1.Repairs`.

use super::{Router, RpcResult};
use crate::open_copy::OpenCopy;
use crate::server::request::check_leader;
use crate::server::responses::{invalid_field, refusal};
use redoubt_env::blocking::lock;
use redoubt_proto::v1::{self, Reason, RepairTask, repairs_server::Repairs};
use redoubt_types::warning::Topic;
use tonic::{Request, Response};

#[tonic::async_trait]
impl Repairs for Router {
    async fn order_repair(
        &self,
        request: Request<v1::OrderRepairRequest>,
    ) -> RpcResult<v1::OrderRepairResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let (order, now) = (r.order.unwrap_or_default(), open.copy.env().now());
        let is_new = !lock(&open.repair_orders).knows(&order, now);
        let action = match order.task() {
            _ if !is_new => None,
            RepairTask::BaseFromMaster => Some("request a base from the master"),
            RepairTask::SkipFailedCommands => Some("request a base that skips the failed commands"),
            _ => Some("request a comparison of the master"),
        };
        let action = match action {
            Some(action) => self.audit.begin(&request, &r.journal, action)?,
            None => self.audit.unrecorded(),
        };
        let state = check_leader(&open.copy, &r.cluster_id, &r.journal).and_then(|()| {
            if is_new {
                check_order(&open, &order)?;
            }
            let why = "another repair is unfinished: wait for its end, or for ten seconds if you have interrupted it";
            (lock(&open.repair_orders).place(order, now)).ok_or_else(|| refusal(Reason::Invalid, why))
        });
        action.end_with_response(state.as_ref().err());
        let mut response = v1::OrderRepairResponse::default();
        match state {
            Ok(state) => response.state = Some(state),
            Err(refused) => response.refused = Some(refused),
        }
        Ok(Response::new(response))
    }

    async fn report_repair(
        &self,
        request: Request<v1::ReportRepairRequest>,
    ) -> RpcResult<v1::ReportRepairResponse> {
        let (open, r) = (
            self.copy_for(&request, |r| &r.journal).await?,
            request.into_inner(),
        );
        let mut response = v1::ReportRepairResponse::default();
        match check_leader(&open.copy, &r.cluster_id, &r.journal) {
            Ok(()) => response = lock(&open.repair_orders).hear(r, open.copy.env().now()),
            Err(refused) => response.refused = Some(refused),
        }
        Ok(Response::new(response))
    }

    async fn get_findings(
        &self,
        request: Request<v1::GetFindingsRequest>,
    ) -> RpcResult<v1::GetFindingsResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let mut response = v1::GetFindingsResponse {
            refused: check_leader(&open.copy, &r.cluster_id, &r.journal).err(),
            ..Default::default()
        };
        if response.refused.is_none() {
            let is_reported = |topic| open.replica_reports.has_warning(open.copy.env(), topic);
            response.is_master_unique = Topic::OF_UNIQUE_MASTER.into_iter().any(is_reported);
            let journal = &open.copy.state().admission;
            let repair = journal.base().zip(journal.lineage()).and_then(|(base, lineage)| {
                (base.repair()).filter(|it| it.may_follow(&lineage.last().replid, lineage, base.at()))
            });
            response.repaired_at = repair.map(|repair| repair.at.get());
        }
        Ok(Response::new(response))
    }
}

fn check_order(open: &OpenCopy, order: &v1::RepairOrder) -> Result<(), v1::Refusal> {
    if order.id == 0 || order.task() == RepairTask::Unspecified {
        return Err(invalid_field(
            "order",
            "lacks its id, or a task that this node knows",
        ));
    }
    if let Some(why) = open.copy.state().admission.region().role.why_read_only() {
        let why = format!("{why}, so it gets its bases from the other region: run the command there");
        return Err(refusal(Reason::Invalid, why));
    }
    let servers = crate::reports::replicas::upstreams(open.cells.all(open.copy.env().now()));
    if order.task() == RepairTask::SkipFailedCommands && servers.iter().any(|server| server.is_master) {
        let why = "a master serves, and has the results of the failed commands: run `redoubt compact --from-master`, which loses nothing";
        return Err(refusal(Reason::Invalid, why));
    }
    Ok(())
}
