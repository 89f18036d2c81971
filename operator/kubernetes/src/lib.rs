#![allow(unused, missing_docs)] // SKELETON
use redoubt_env::{Env, net::BoxFuture};
use redoubt_executor::{Executor, Failure, Weight};
use redoubt_workload::{Action, Deployed, Site, Token};

/// The table `[clusters.NAME.kubernetes]` of the declaration.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct KubernetesConfig {
    pub kubeconfig: Option<std::path::PathBuf>,
    pub namespace: String,
    pub image: String,
}

pub struct KubernetesSite {}
impl KubernetesSite {
    /// Does no I/O.
    pub fn new(env: &Env, executor: &Executor, name: &str, config: &KubernetesConfig) -> Self {
        todo!()
    }
}
impl Site for KubernetesSite {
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
