//! Implements the gRPC service `redoubt.v1.Reports`: a node's status with its vitals, and the reports of cells and replays.

use super::{Router, RpcResult};
use crate::open_copy::OpenCopy;
use crate::raft::consensus::RaftRole;
use crate::server::base;
use crate::server::request::meant;
use crate::server::responses::invalid;
use crate::warnings;
use redoubt_env::blocking::lock;
use redoubt_proto::v1::{self, NodeRole, reports_server::Reports};
use redoubt_proto::{closed, reports, required};
use redoubt_types::{Base, Vitals, Zone};
use std::time::Duration;
use tonic::{Request, Response};
use tracing::Instrument;

impl Router {
    /// Returns the status of the copy `open`. It adds the vitals if the request names that copy's journal.
    async fn status_with_vitals(
        &self,
        open: &OpenCopy,
        (request, known): (&v1::StatusRequest, Option<v1::KnownSteps>),
    ) -> (v1::StatusResponse, Option<Vitals>) {
        let was_new_leader = open.is_new_leader();
        let status = open.status(request, known).await;
        // A request for an unknown journal reaches `default`, which the caller may have no right to read.
        if meant(&request.journal) != open.copy.journal().as_str() {
            return (status, None);
        }
        let (host, env, commits) = (&self.host, open.copy.env(), &open.copy.appends.durations);
        let mut vitals = host.disk_needs.vitals();
        let expiring = host.config.ports.reloads.expiry_warnings(&host.env);
        let mut failing = warnings::of_copy(env);
        failing.extend(host.other_cluster.warning());
        failing.extend(lock(&host.broken_link).clone());
        vitals.warnings = [expiring, failing].concat();
        vitals.replay_warnings = open.replica_reports.warnings(env);
        vitals.archive = open.replica_reports.archive(env);
        vitals.commits = commits.count();
        vitals.commit_time = Duration::from_secs_f64(commits.sum());
        // The node may have become the leader while it answered.
        vitals.is_new_leader = open.is_new_leader() || was_new_leader;
        vitals.sync_time = open.copy.storage.current_sync_time();
        if !redoubt_env::simulation::is_active() {
            vitals.longest_sync = Some(open.copy.storage.longest_sync_time());
            vitals.longest_commit = Some(open.copy.appends.longest.get(env.now()));
        }
        vitals.stalled_members = open.copy.member_changes.stalled_members();
        vitals.wall = Some(open.copy.env().wall());
        vitals.zone.clone_from(&host.config.placement.zone);
        vitals.other_certificates = lock(&self.certificates).of(meant(&request.journal), host.env.now());
        vitals.region = crate::mirror::status::if_paired(open);
        vitals.unpaired_region = crate::mirror::status::if_split(open);
        vitals.compaction_obstacle = status.fold.as_ref().and_then(|_| open.compaction_obstacle());
        (status, Some(vitals))
    }
}

#[tonic::async_trait]
impl Reports for Router {
    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> RpcResult<v1::GetStatusResponse> {
        let open = match self.copy_for(&request, |r| &r.journal).await {
            Ok(open) => open,
            Err(error) => return closed::to_response(error).map(Response::new),
        };
        let v1::GetStatusRequest { journal, known, .. } = request.into_inner();
        let (status, vitals) = self
            .status_with_vitals(&open, (&v1::StatusRequest { journal }, known))
            .await;
        let mut response = v1::GetStatusResponse::default();
        response.set_role(match open.copy.consensus.role() {
            _ if vitals.is_none() => NodeRole::NotBootstrapped,
            RaftRole::NotBootstrapped => NodeRole::NotBootstrapped,
            RaftRole::Learner => NodeRole::Learner,
            RaftRole::Follower => NodeRole::Follower,
            RaftRole::Candidate => NodeRole::Candidate,
            RaftRole::Leader => NodeRole::Leader,
            RaftRole::Stopped => NodeRole::Stopped,
        });
        (response.status, response.vitals) = (
            Some(status),
            vitals.map(|it| reports::vitals_to(it, &open.cells.details())),
        );
        response.zone = self
            .host
            .config
            .placement
            .active_zone()
            .map_or("", Zone::as_str)
            .to_owned();
        Ok(Response::new(response))
    }

    async fn report(&self, request: Request<v1::ReportRequest>) -> RpcResult<v1::ReportResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let (request, mut response) = (request.into_inner(), v1::ReportResponse::default());
        if let Some(appeal) = &request.appeal {
            match open.check(&request.cluster_id, &request.journal) {
                Ok(()) => self.host.take_appeal(&open, appeal),
                Err(refused) => response.refused = Some(refused),
            }
            response.node_id = open.copy.identity().node.get();
            return Ok(Response::new(response));
        }
        if let Some(released) = &request.released_subscribers {
            match open.exchange_subscribers(&request, released) {
                Ok(count) => response.released_subscribers = count,
                Err(refused) => response.refused = Some(refused),
            }
            return Ok(Response::new(response));
        }
        match open.span.in_scope(|| open.record_cell_report(request)) {
            Ok(hand_over) => response = open.service(hand_over),
            Err(refused) => response.refused = Some(refused),
        }
        Ok(Response::new(response))
    }

    async fn report_replay(
        &self,
        request: Request<v1::ReportReplayRequest>,
    ) -> RpcResult<v1::ReportReplayResponse> {
        let (metadata, extensions, r) = request.into_parts();
        let mut response = v1::ReportReplayResponse::default();
        match required("report", r.report) {
            Ok(report) => {
                let request = Request::from_parts(metadata, extensions, report);
                let open = self.copy_for(&request, |r| &r.journal).await?;
                let (warnings, archive) = (
                    reports::warnings_from(r.warnings),
                    r.archive.map(reports::archive_from),
                );
                let recording = open.report_replicas(request.into_inner(), warnings, archive);
                response.response = Some(recording.instrument(open.span.clone()).await);
                let repair = open.copy.state().admission.base().and_then(Base::repair);
                response.repaired_at = repair.map(|repair| repair.at.get());
            }
            Err(missing) => response.response.get_or_insert_default().refused = Some(invalid(missing)),
        }
        Ok(Response::new(response))
    }

    async fn report_compaction(
        &self,
        request: Request<v1::ReportCompactionRequest>,
    ) -> RpcResult<v1::ReportCompactionResponse> {
        use v1::offer_fold_response::Outcome;
        let (metadata, extensions, r) = request.into_parts();
        // A missing offer is refused, because it names no holder.
        let offer = Request::from_parts(metadata, extensions, r.offer.unwrap_or_default());
        let open = self.copy_for(&offer, |r| &r.journal).await?;
        let obstacle = r.obstacle.map(reports::warning_from);
        let is_chosen = base::offer(&open, offer.into_inner(), r.is_resting, obstacle);
        let is_chosen = is_chosen.instrument(open.span.clone()).await;
        let mut response = v1::ReportCompactionResponse::default();
        let outcome = Some(is_chosen.map_or_else(Outcome::Refused, Outcome::Yours));
        response.response = Some(v1::OfferFoldResponse { outcome });
        response.needs_space = open.copy.compaction.needs_space();
        response.has_repair_order = lock(&open.repair_orders).has_order(open.copy.env().now());
        Ok(Response::new(response))
    }

    async fn exchange_notes(
        &self,
        request: Request<v1::ExchangeNotesRequest>,
    ) -> RpcResult<v1::ExchangeNotesResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let mut response = v1::ExchangeNotesResponse::default();
        match base::exchange_notes(&open.copy, request.into_inner()).await {
            Ok(others) => (response.notes, response.version) = others,
            Err(refusal) => response.refused = Some(refusal),
        }
        Ok(Response::new(response))
    }
}
