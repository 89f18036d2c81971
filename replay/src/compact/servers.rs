//! Lists the live servers that a replay knows, and connects to them.

use super::candidates::{Candidate, KnownServers};
use super::error::CompactionError;
use super::live_replica::{self, Forked, LiveError};
use crate::config::CompactionConfig;
use crate::master::Shared;
use redoubt_env::Env;
use redoubt_resp::psync::Auth;
use redoubt_resp_client::without_arguments;

/// Returns the servers that the replay knows now.
pub(super) fn servers(shared: &Shared) -> KnownServers<'_> {
    KnownServers {
        network: &shared.network,
        own_replicas: shared.registry().followers(),
        upstreams: shared.upstreams(),
    }
}

/// Returns the online replicas that other replays feed. Returns none if this replay has an online replica itself.
pub(super) async fn other_replicas(shared: &Shared, servers: &KnownServers<'_>) -> Vec<String> {
    if servers.own_replicas.iter().any(|replica| replica.is_online) {
        return Vec::new();
    }
    let nodes = shared.client.status().await;
    let reports = nodes.into_iter().filter_map(|(_, status)| status.ok());
    let mut others: Vec<String> = reports
        .flat_map(|status| status.replicas)
        .filter(|(_, report, _)| report.state == "online")
        .map(|(_, report, _)| report.address)
        .filter(|address| servers.own_replicas.iter().all(|own| own.address != *address))
        .collect();
    others.sort();
    others.dedup();
    others
}

pub(super) fn auth_for(shared: &Shared, server: &Candidate) -> Option<Auth> {
    shared.login().filter(|_| server.is_trusted)
}

/// Returns an `Env` that can connect to `server`, with TLS if needed.
pub(super) fn env_towards(
    shared: &Shared,
    config: &CompactionConfig,
    server: &Candidate,
) -> Result<Env, CompactionError> {
    let files = config.tls.as_ref().filter(|_| server.is_tls != Some(false));
    if files.is_none() && server.is_tls == Some(true) {
        return Err(CompactionError::NeedsTls(server.to_string()));
    }
    let env = shared.tls_to_servers.get(&shared.env, files);
    env.map_err(CompactionError::Tls)
}

/// Adds the server's name to its failure.
pub(super) fn live_error(shared: &Shared, server: &Candidate, error: LiveError) -> CompactionError {
    let is_withheld = !server.is_trusted && shared.login().is_some();
    let source = match error {
        LiveError::Refused(why) if is_withheld && why.starts_with("NOAUTH") => {
            return CompactionError::Untrusted(server.to_string());
        }
        LiveError::Refused(why) => LiveError::Refused(without_arguments(&why).to_owned()),
        other => other,
    };
    let server = server.to_string();
    CompactionError::Live { server, source }
}

/// Makes `server` fork. `version` is the version that the request announces.
pub(super) async fn fork(
    shared: &Shared,
    config: &CompactionConfig,
    server: &Candidate,
    version: Option<String>,
) -> Result<Forked, CompactionError> {
    let env = env_towards(shared, config, server)?;
    let forked = live_replica::fork(env, &server.address, auth_for(shared, server), version).await;
    forked.map_err(|error| live_error(shared, server, error))
}
