//! Provides the standard gRPC health service.

use crate::host::Host;
use redoubt_env::Task;
use std::sync::Arc;
use std::time::Duration;
use tonic_health::ServingStatus::{NotServing, Serving};
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::health_reporter;

/// The service name that a health check uses to ask whether this node can read and write the journal.
const JOURNAL_SERVICE: &str = "redoubt.v1.Journal";
/// The interval between health checks, and also the deadline for a quorum's confirmation.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `grpc.health.v1.Health` and the task that updates it. The caller must keep the task. The node is healthy while any journal is
/// open. The journal service is healthy while a quorum confirms the leader of the journal named `default`.
pub(crate) fn health(host: &Arc<Host>) -> (HealthServer<impl Health>, Task<()>) {
    let (reporter, health) = health_reporter();
    let (env, host) = (&host.env, host.clone());
    let update_task = env.spawn(async move {
        loop {
            let confirmed = async { host.default.open_copy().ok()?.copy.confirm().await.ok() };
            let is_confirmed = matches!(host.env.timeout(CHECK_INTERVAL, confirmed).await, Ok(Some(())));
            let is_open = host.all().iter().any(|handle| handle.is_open());
            for (service, is_serving) in [("", is_open), (JOURNAL_SERVICE, is_confirmed)] {
                let status = if is_serving { Serving } else { NotServing };
                reporter.set_service_status(service, status).await;
            }
            host.env.sleep(CHECK_INTERVAL).await;
        }
    });
    (health, update_task)
}
