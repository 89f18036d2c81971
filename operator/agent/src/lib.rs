#![allow(unused, missing_docs)] // SKELETON
use redoubt_env::{Env, net::BoxFuture};
use redoubt_executor::{Executor, Failure, Weight};
use redoubt_workload::{Action, Deployed, Site, Token};

/// Makes clients of agents.
#[derive(Clone)]
pub struct Agents {}
impl Agents {
    pub fn new(
        env: &Env,
        executor: &Executor,
        tls: &redoubt_security::ClusterTls,
        reloads: &redoubt_security::Reloads,
    ) -> std::io::Result<Self> {
        todo!()
    }
    /// The host `name`, whose agent listens at `address`. Does no I/O. An agent with another name refuses every request.
    pub fn site(&self, name: &str, address: &str) -> AgentSite {
        todo!()
    }
}
pub struct AgentSite {}
impl Site for AgentSite {
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>> {
        todo!()
    }
    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        todo!()
    }
}
