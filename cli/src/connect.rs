//! Connects a command to the journal nodes.

mod recovered;

use crate::args::Journal;
use redoubt_client::{Client, ClientConfig, ClientError, NodeStatus};
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::time::Duration;

pub(crate) use recovered::{leave_out_old_nodes, list_without_old_nodes};

/// The time limit for one request to the nodes, including the search for the leader.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// An endpoint and its response.
pub(crate) type NodeResponse = (String, Result<NodeStatus, ClientError>);

/// Returns an administrator's client of `journal`.
pub(crate) fn client(env: &Env, journal: Journal) -> Client {
    let config = ClientConfig {
        endpoints: journal.endpoints.list,
        journal: journal.journal,
        cluster: journal.cluster,
    };
    Client::for_admin(env.clone(), config)
}

/// Returns a client of the journal `default` at `endpoints`, whatever their cluster. Unlike [`client`], it is not marked as an
/// administrator's.
pub(crate) fn plain_client(env: &Env, endpoints: &[String]) -> Client {
    let config = ClientConfig {
        endpoints: endpoints.to_vec(),
        journal: JournalName::default(),
        cluster: None,
    };
    Client::new(env.clone(), config)
}
