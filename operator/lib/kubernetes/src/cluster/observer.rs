//! Lists the workloads, and sends few requests to the API server to do so.
//!
//! The custom resources are small, and are read once a second. These reads also show whether the API server is reachable. The Pods are
//! large, so they are read when a resource has changed. That is enough, because the controller updates the resource's status after every
//! relevant change of a Pod. The Pods are also read every few seconds, in case no controller runs.

use super::Cluster;
use crate::api::{Api, Error, ObjectKind};
use crate::group::WORKLOAD_LABEL;
use crate::report;
use crate::resource::WorkloadSpec;
use redoubt_executor::{Command, Failure, Weight};
use redoubt_types::BootTime;
use redoubt_workload::Deployed;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

const RESOURCES_AGE_MAX: Duration = Duration::from_secs(1);
const PODS_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Observer {
    last: Mutex<Option<Observation>>,
    /// Whether something has changed since the last observation began.
    is_invalid: AtomicBool,
}

#[derive(Clone)]
struct Observation {
    resources_read_at: BootTime,
    pods_read_at: BootTime,
    versions: Vec<Value>,
    workloads: Vec<Deployed>,
}

impl Observer {
    /// Makes the next observation read everything, even if an observation is in progress now.
    pub(crate) fn invalidate(&self) {
        self.is_invalid.store(true, Ordering::SeqCst);
    }

    pub(crate) async fn observe(&self, site: &Cluster) -> Result<Vec<Deployed>, Failure> {
        let mut slot = self.last.lock().await;
        let is_invalid = self.is_invalid.swap(false, Ordering::SeqCst);
        // The slot stays empty if this call fails or is dropped.
        let observation = match slot.take().filter(|_| !is_invalid) {
            Some(last) if site.env.now().since(last.resources_read_at) < RESOURCES_AGE_MAX => last,
            last => {
                let command = Command::new(Weight::Low, &site.name, "list the workloads").once();
                site.run(command, |api| read(site, api, last.as_ref())).await?
            }
        };
        Ok(slot.insert(observation).workloads.clone())
    }
}

async fn read(site: &Cluster, api: Api, last: Option<&Observation>) -> Result<Observation, Error> {
    let now = site.env.now();
    let resources = api.list(ObjectKind::Workload, "").await?;
    let version = |resource: &Value| resource["metadata"]["resourceVersion"].clone();
    let versions: Vec<_> = resources.iter().map(version).collect();
    if let Some(last) =
        last.filter(|last| last.versions == versions && now.since(last.pods_read_at) < PODS_AGE_MAX)
    {
        return Ok(Observation {
            resources_read_at: now,
            ..last.clone()
        });
    }
    let pods = api.list(ObjectKind::Pod, WORKLOAD_LABEL).await?;
    let mut workloads = Vec::new();
    for resource in &resources {
        if let Some(spec) = WorkloadSpec::from_resource(resource, &site.name)? {
            workloads.push(report::deployed(&site.config, resource, &spec, &pods));
        }
    }
    Ok(Observation {
        resources_read_at: now,
        pods_read_at: now,
        versions,
        workloads,
    })
}
