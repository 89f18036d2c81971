//! Defines the custom resource, and how each action changes it. packaging/kubernetes/crd.yaml has its schema.

use crate::api::{Error, name_of};
use redoubt_workload::{Action, Kind, Server, Token, Workload};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::mem::discriminant;

/// Keeps a deleted resource until the controller has removed its objects.
pub(crate) const FINALIZER: &str = "redoubt.io/cleanup";

/// The `spec` of a RedoubtWorkload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkloadSpec {
    pub(crate) site: String,
    /// The token of the last action. Tokens order the actions on a workload, so that an outdated action can be refused.
    pub(crate) token: Token,
    pub(crate) workload: Workload,
    /// The name of the master's container, if the instance has plain servers.
    #[serde(default)]
    pub(crate) route: String,
}

impl WorkloadSpec {
    /// Reads a resource's spec. Returns `None` for a placeholder, which is a resource without a spec.
    pub(crate) fn from_resource(resource: &Value, site: &str) -> Result<Option<WorkloadSpec>, Error> {
        let name = name_of(resource);
        match Option::<WorkloadSpec>::deserialize(&resource["spec"]) {
            Ok(Some(spec)) if spec.site != site => Err(Error::Refused(format!(
                "{name} belongs to the cluster {}, not {site}: each cluster needs its own namespace",
                spec.site
            ))),
            Ok(spec) => Ok(spec),
            Err(error) => Err(Error::Refused(format!("read the resource {name}: {error}"))),
        }
    }

    /// The spec after an action.
    pub(crate) fn after_action(
        before: Option<WorkloadSpec>,
        site: &str,
        token: Token,
        action: &Action,
    ) -> Result<WorkloadSpec, Error> {
        let mut spec = match (before, action) {
            (Some(spec), _) => spec,
            (None, Action::Apply(workload)) => WorkloadSpec {
                site: site.to_owned(),
                token,
                workload: workload.clone(),
                route: String::new(),
            },
            (None, _) => return Err(Error::Refused("there is no such workload".to_owned())),
        };
        check_token(token, spec.token)?;
        spec.token = token;
        match action {
            Action::Apply(workload) if discriminant(&workload.kind) != discriminant(&spec.workload.kind) => {
                return Err(Error::Refused("a workload's kind can't change".to_owned()));
            }
            Action::Apply(workload) => spec.workload = workload.clone(),
            Action::Route { master, .. } => spec.route.clone_from(master),
            Action::Revive { .. } | Action::Restart { .. } | Action::Remove { .. } => {}
        }
        Ok(spec)
    }

    pub(crate) fn server(&self) -> Result<&Server, Error> {
        match &self.workload.kind {
            Kind::Cell(cell) => Ok(&cell.server),
            Kind::Plain(server) => Ok(server),
            Kind::Node(_) | Kind::Etcd(_) => Err(Error::Refused(
                "the operator runs no quorum members in Kubernetes: install journal nodes with the Helm chart".to_owned(),
            )),
        }
    }

    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.workload.kind, Kind::Plain(_))
    }

    /// The name of each container, and the name of its Pod.
    pub(crate) fn containers(&self) -> impl Iterator<Item = (String, String)> {
        let WorkloadSpec { site, workload, .. } = self;
        (0..workload.containers).map(move |n| (format!("{site}-{n}"), format!("{}-{n}", workload.name)))
    }

    /// The name of a container's Pod, if the container is on this site.
    pub(crate) fn pod_of(&self, container: &str) -> Option<String> {
        self.containers()
            .find(|(name, _)| name == container)
            .map(|(_, pod)| pod)
    }
}

/// Records, for each removed workload, the token of the action that removed it. Only the removals of the latest epoch are kept, because
/// every token of an earlier epoch is refused anyway.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removals {
    epoch: u64,
    tasks: BTreeMap<String, u64>,
}

impl Removals {
    pub(crate) fn check(&self, workload: &str, token: Token) -> Result<(), Error> {
        let task = self.tasks.get(workload).copied().unwrap_or_default();
        let epoch = self.epoch;
        check_token(token, Token { epoch, task })
    }

    pub(crate) fn record(&mut self, workload: &str, token: Token) -> Result<(), Error> {
        self.check(workload, token)?;
        if token.epoch > self.epoch {
            self.epoch = token.epoch;
            self.tasks.clear();
        }
        self.tasks.insert(workload.to_owned(), token.task);
        Ok(())
    }
}

pub(crate) fn check_token(token: Token, highest: Token) -> Result<(), Error> {
    if token == Token::NONE {
        return Err(Error::Refused("the operator does not hold the lease".to_owned()));
    }
    if token < highest {
        return Err(Error::Refused(format!(
            "task {} of epoch {} is outdated: the cluster has seen task {} of epoch {}",
            token.task, token.epoch, highest.task, highest.epoch
        )));
    }
    Ok(())
}
