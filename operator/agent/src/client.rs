//! Implements the operator's side of the agent's API.

use crate::proto::agent_client::AgentClient;
use crate::proto::{CheckRequest, ObserveRequest, PerformRequest};
use crate::trial::TRIAL_MAX;
use hyper_util::rt::TokioIo;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::net::{BoxFuture, Net};
use redoubt_executor::{Command, Executor, Failure, Pool, Weight, root_cause};
use redoubt_security::{Caller, ClusterTls, Reloads, Role};
use redoubt_workload::{Action, Deployed, SettingsCheck, Site, Token, Workload};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Status};

/// The time limit for connecting. A channel reconnects in a separate task, which the executor's timeout does not cancel.
const CONNECT_DEADLINE: Duration = Duration::from_secs(30);

type Connection = AgentClient<Channel>;

/// A factory for clients of agents.
#[derive(Clone)]
pub struct Agents {
    executor: Executor,
    net: Arc<dyn Net>,
    /// The expiring certificates that each host's agent has named since the last [`Agents::take_expiring_certificates`].
    expiring: Arc<Mutex<BTreeMap<String, Vec<String>>>>,
}

impl Agents {
    /// Creates the factory. With `tls`, each agent must show a certificate that names its host and has the role `writer`.
    ///
    /// # Errors
    /// When the certificates can't be read.
    pub fn new(env: &Env, executor: &Executor, tls: &ClusterTls, reloads: &Reloads) -> io::Result<Self> {
        let net: Arc<dyn Net> = match tls.net(env)? {
            None => Arc::clone(env.net()),
            Some(net) => {
                let reloaded = net.clone();
                reloads.add("the certificates for agents", move || reloaded.read_again());
                Arc::new(net.demanding(Arc::new(check_certificate)).awaiting_greeting())
            }
        };
        Ok(Agents {
            executor: executor.clone(),
            net,
            expiring: Arc::default(),
        })
    }

    /// Returns the host and a clause for each expiring certificate that an agent has named since the last call.
    pub fn take_expiring_certificates(&self) -> Vec<(String, String)> {
        let hosts = std::mem::take(&mut *lock(&self.expiring)).into_iter();
        Vec::from_iter(hosts.flat_map(|(host, causes)| causes.into_iter().map(move |it| (host.clone(), it))))
    }

    /// Returns a client for the host `name`, whose agent listens at `address`. Does no I/O. If that agent has another name, it refuses
    /// every request.
    pub fn site(&self, name: &str, address: &str) -> AgentSite {
        AgentSite {
            agents: self.clone(),
            name: name.to_owned(),
            address: address.to_owned(),
            pool: Pool::default(),
        }
    }
}

fn check_certificate(certificate: &[u8]) -> io::Result<()> {
    match Caller::of(certificate)? {
        agent if agent.may(Role::Writer) => Ok(()),
        other => Err(io::Error::other(format!(
            "{other}; an agent needs the role writer"
        ))),
    }
}

/// A host, reached through its agent.
pub struct AgentSite {
    agents: Agents,
    name: String,
    address: String,
    pool: Pool<Connection>,
}

impl Site for AgentSite {
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>> {
        let command = Command::new(Weight::Low, &self.name, "list the workloads").once();
        let attempt = move |idle| async move {
            let mut connection = self.connection(idle).await?;
            let request = ObserveRequest {
                agent: self.name.clone(),
            };
            let response = connection.observe(request).await.map_err(failure)?.into_inner();
            lock(&self.agents.expiring).insert(self.name.clone(), response.expiring_certificates);
            Ok((decode(&response.deployed_json)?, connection))
        };
        Box::pin(self.agents.executor.run_pooled(command, &self.pool, attempt))
    }

    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        let (verb, workload) = action.verb_and_workload();
        let command = Command::new(weight, &self.name, format!("{verb} {workload}"));
        let attempt = move |idle| async move {
            let request = PerformRequest {
                agent: self.name.clone(),
                epoch: token.epoch,
                task: token.task,
                action_json: serde_json::to_string(action).map_err(Failure::refused)?,
            };
            let mut connection = self.connection(idle).await?;
            connection.perform(request).await.map_err(failure)?;
            Ok(((), connection))
        };
        Box::pin(self.agents.executor.run_pooled(command, &self.pool, attempt))
    }

    fn check<'a>(&'a self, workload: &'a Workload) -> BoxFuture<'a, Result<SettingsCheck, Failure>> {
        let what = format!("check the settings of {}", workload.name);
        let command = Command::new(Weight::Normal, &self.name, what).lasting(TRIAL_MAX);
        let attempt = move |idle| async move {
            let request = CheckRequest {
                agent: self.name.clone(),
                workload_json: serde_json::to_string(workload).map_err(Failure::refused)?,
            };
            let mut connection = self.connection(idle).await?;
            let response = connection.check(request).await.map_err(failure)?;
            Ok((decode(&response.get_ref().result_json)?, connection))
        };
        Box::pin(self.agents.executor.run_pooled(command, &self.pool, attempt))
    }
}

fn decode<T: DeserializeOwned>(json: &str) -> Result<T, Failure> {
    let message =
        |error: serde_json::Error| format!("can't decode the agent's answer (version mismatch?): {error}");
    serde_json::from_str(json).map_err(|error| Failure::Transient(message(error)))
}

impl AgentSite {
    async fn connection(&self, idle: Option<Connection>) -> Result<Connection, Failure> {
        if let Some(connection) = idle {
            return Ok(connection);
        }
        let (net, address) = (Arc::clone(&self.agents.net), self.address.clone());
        let connector = tower::service_fn(move |_: Uri| {
            let (net, address) = (Arc::clone(&net), address.clone());
            async move { net.connect(&address).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://agent").connect_timeout(CONNECT_DEADLINE);
        let connecting: BoxFuture<'_, _> = Box::pin(endpoint.connect_with_connector(connector));
        connecting.await.map(AgentClient::new).map_err(|error| {
            Failure::Transient(format!(
                "can't connect to {}: {}",
                self.address,
                root_cause(&error)
            ))
        })
    }
}

fn failure(status: Status) -> Failure {
    let why = status
        .source()
        .map_or_else(|| status.message().to_owned(), root_cause);
    match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::PermissionDenied | Code::OutOfRange => {
            Failure::Refused(why)
        }
        Code::Unimplemented => Failure::refused("the service at this address is not redoubt-agent"),
        _ => Failure::Transient(why),
    }
}
