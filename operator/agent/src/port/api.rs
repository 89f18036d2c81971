//! Authorizes and decodes requests.

use super::{NEEDS_TLS, Peer};
use crate::proto::agent_server::Agent;
use crate::proto::{
    CheckRequest, CheckResponse, ObserveRequest, ObserveResponse, PerformRequest, PerformResponse,
};
use crate::workloads::Workloads;
use redoubt_executor::Failure;
use redoubt_security::{PacedLog, Role};
use redoubt_workload::{Action, Token, Workload};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tonic::{Request, Response, Status};

pub(super) struct Api {
    pub(super) env: redoubt_env::Env,
    pub(super) reloads: redoubt_security::Reloads,
    pub(super) name: String,
    /// Whether a caller without a certificate is an admin. Otherwise it is a reader.
    pub(super) allows_plaintext: bool,
    pub(super) workloads: Arc<Workloads>,
    pub(super) addresses: redoubt_vip::Metrics,
    pub(super) log: PacedLog,
}

#[tonic::async_trait]
impl Agent for Api {
    async fn observe(&self, request: Request<ObserveRequest>) -> Result<Response<ObserveResponse>, Status> {
        self.authorize(&request, &request.get_ref().agent, Role::Reader)
            .inspect_err(|status| self.log_failure(status))?;
        let mut all = self.workloads.observe();
        for deployed in &mut all {
            for container in &mut deployed.containers {
                container.address_problem = self.addresses.problem(&deployed.workload.name);
            }
        }
        let deployed_json =
            serde_json::to_string(&all).map_err(|error| Status::internal(error.to_string()))?;
        let expiring = self.reloads.expiry_warnings(&self.env).into_iter();
        let expiring_certificates = expiring.map(|warning| warning.cause).collect();
        Ok(Response::new(ObserveResponse {
            deployed_json,
            expiring_certificates,
        }))
    }

    async fn perform(&self, request: Request<PerformRequest>) -> Result<Response<PerformResponse>, Status> {
        let counters = self.workloads.counters();
        self.accept(request).await.inspect_err(|status| {
            counters.failed_actions.fetch_add(1, Ordering::Relaxed);
            self.log_failure(status);
        })?;
        counters.actions.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(PerformResponse {}))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        let peer = self.authorize(&request, &request.get_ref().agent, Role::Admin);
        let Peer { caller, address } = peer.inspect_err(|status| self.log_failure(status))?.clone();
        let workload: Workload = serde_json::from_str(&request.get_ref().workload_json).map_err(|error| {
            Status::invalid_argument(format!(
                "the agent can't decode the settings (version mismatch?): {error}"
            ))
        })?;
        // A check can load a module, so the log names its caller.
        let caller = caller.map(|caller| caller.name);
        tracing::info!(workload = workload.name, caller, address, "checking settings");
        let result = self.workloads.check_settings(&workload).await;
        let result = result.map_err(|error| Status::unavailable(error.to_string()))?;
        let result_json =
            serde_json::to_string(&result).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(CheckResponse { result_json }))
    }
}

impl Api {
    async fn accept(&self, request: Request<PerformRequest>) -> Result<(), Status> {
        let peer = self.authorize(&request, &request.get_ref().agent, Role::Admin)?;
        let (peer, request) = (peer.clone(), request.into_inner());
        let (epoch, task) = (request.epoch, request.task);
        let action: Action = serde_json::from_str(&request.action_json).map_err(|error| {
            Status::invalid_argument(format!(
                "the agent can't decode the request (version mismatch?): {error}"
            ))
        })?;
        let performed = self.workloads.perform(Token { epoch, task }, &action).await;
        performed.map_err(|failure| match failure {
            Failure::Refused(why) => Status::failed_precondition(why),
            Failure::Transient(why) => Status::unavailable(why),
        })?;
        let (verb, workload) = action.verb_and_workload();
        let (caller, address) = (peer.caller.map(|caller| caller.name), peer.address);
        // The log quotes each text field, and escapes its control characters.
        tracing::info!(epoch, task, caller, address, "accepted: {verb} {workload}");
        Ok(())
    }

    fn authorize<'a, T>(
        &self,
        request: &'a Request<T>,
        agent: &str,
        needed: Role,
    ) -> Result<&'a Peer, Status> {
        match request.extensions().get::<Peer>() {
            None => Err(Status::permission_denied(
                "internal error: the agent can't identify the caller",
            )),
            Some(Peer {
                caller: Some(caller), ..
            }) if !caller.may(needed) => Err(Status::permission_denied(format!(
                "{caller}; the request needs the role {needed} for all journals"
            ))),
            Some(Peer { caller: None, .. }) if needed != Role::Reader && !self.allows_plaintext => {
                Err(Status::permission_denied(NEEDS_TLS))
            }
            Some(_) if agent != self.name => Err(Status::failed_precondition(format!(
                "this agent is {:?}, but the request is for agent {agent:?}: check the declared address",
                self.name
            ))),
            Some(peer) => Ok(peer),
        }
    }

    fn log_failure(&self, status: &Status) {
        self.log
            .warn(format!("a request failed: {:.500}", status.message()));
    }
}
