//! Implements the site for Kubernetes.

use crate::cluster::Cluster;
use crate::pod_settings::{PodSettings, SiteConfig};
use crate::{KubernetesConfig, actions, controller};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_executor::{Command, Executor, Failure, Weight};
use redoubt_workload::{Action, Deployed, Site, Token};
use serde_json::Value;

/// One namespace of a Kubernetes cluster. It runs cells and plain servers.
pub struct KubernetesSite(Cluster);

impl KubernetesSite {
    /// Creates the site for the cluster that is called `name` in the declaration. Does no I/O.
    /// All Pods get the settings `pods`.
    pub fn new(
        env: &Env,
        executor: &Executor,
        name: &str,
        config: &KubernetesConfig,
        pods: &PodSettings,
    ) -> Self {
        let (cluster, pods) = (config.clone(), pods.clone());
        KubernetesSite(Cluster::new(env, executor, name, SiteConfig { cluster, pods }))
    }

    /// Shows `keys` as `status.declared` of a workload's resource. They are the instance's keys on which only the operator acts.
    /// Does no I/O.
    pub fn show_declared(&self, workload: &str, keys: &Value) {
        let before = lock(&self.0.declared).insert(workload.to_owned(), keys.clone());
        if before.as_ref() != Some(keys) {
            self.0.backlog.add(workload);
        }
    }
}

impl Site for KubernetesSite {
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>> {
        Box::pin(self.0.observer.observe(&self.0))
    }

    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let cluster = &self.0;
            let (verb, workload) = action.verb_and_workload();
            let command = Command::new(weight, &cluster.name, format!("{verb} {workload}"));
            let perform = |api| actions::perform(cluster, api, token, action);
            let outcome = cluster.run(command, perform).await;
            // Invalidate the observer's cache after a failure too, because a failed action may still have taken effect.
            cluster.observer.invalidate();
            outcome.inspect(|()| cluster.backlog.add(workload))
        })
    }

    fn control(&self) -> BoxFuture<'_, ()> {
        Box::pin(controller::run(&self.0))
    }
}
