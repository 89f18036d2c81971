//! Connects a command to the journal nodes, or to a server.

mod recovered;

use crate::args::{Journal, Source};
use crate::failure::Failure;
use redoubt_client::{Client, ClientConfig, ClientError, ListedJournal, NodeStatus};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::{Server, ServerError};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, JournalName};
use std::time::Duration;

pub(crate) use recovered::leave_out_old_nodes;

/// The time limit for one request to the nodes, including the search for the leader.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of a server's reply. INFO has a few KB.
const REPLY_BYTES_MAX: usize = 256 * 1024;

/// An endpoint and its response.
pub(crate) type NodeResponse = (String, Result<NodeStatus, ClientError>);

/// Returns a [`client`] that avoids the nodes from before a recovery (H26). This is a command's first contact with the nodes.
pub(crate) async fn current_client(env: &Env, journal: Journal) -> Client {
    client(env, leave_out_old_nodes(env, journal).await)
}

/// Returns an administrator's client of `journal`, with all its endpoints. Only a command that must see every node, such as `status`,
/// `verify` or `bootstrap`, starts with this client. All others start with [`current_client`].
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

/// Returns the journal `default` on the nodes of `journal`, for commands that act on the nodes as a whole.
///
/// A cell's configuration file may name the cell's journal and that journal's cluster id. This function checks that the nodes have a
/// journal with that id. So the id still prevents a command from reaching the wrong nodes, although the command uses `default`.
///
/// # Errors
/// When the nodes have no journal with that cluster id.
pub(crate) async fn default_journal_of(env: &Env, journal: Journal) -> Result<Journal, Failure> {
    if journal.journal.is_default() {
        return Ok(journal);
    }
    let mut default = Journal::default_at(journal.endpoints, None);
    if let Some(wanted) = journal.cluster {
        let list = client(env, default.clone()).journals(RPC_DEADLINE).await;
        let list =
            list.map_err(|e| Failure::from_client_error(format_args!("can't look up cluster {wanted}"), &e))?;
        if !list.journals.iter().any(|j| cluster_of(j) == Some(wanted)) {
            return Err(Failure::failed(format!(
                "no journal on these nodes has the cluster id {wanted}: check --endpoints and --cluster"
            )));
        }
        default.cluster = list.get(&default.journal).and_then(cluster_of);
    }
    Ok(default)
}

/// Returns a client of [`default_journal_of`] that avoids the nodes from before a recovery.
pub(crate) async fn default_client(env: &Env, journal: Journal) -> Result<Client, Failure> {
    let default = default_journal_of(env, leave_out_old_nodes(env, journal).await).await?;
    Ok(client(env, default))
}

/// Removes the nodes from before a recovery from `source`. A command calls this once, because it prints a warning.
pub(crate) async fn current_source(env: &Env, mut source: Source) -> Source {
    if source.archive.is_none() {
        source.endpoints = leave_out_old_nodes(env, source.journal()).await.endpoints.list;
    }
    source
}

/// Returns a client of the nodes of a [`current_source`], through which a command finds the shards of a dataset.
pub(crate) fn dataset_client(env: &Env, source: Source) -> Client {
    client(env, Journal::default_at(source.endpoints.into(), source.cluster))
}

pub(crate) fn cluster_of(journal: &ListedJournal) -> Option<ClusterId> {
    journal.described()?.cluster
}

/// Sends one command to the server at `address`, on a new connection.
pub(crate) async fn call_server(
    env: &Env,
    address: &str,
    command: &[&str],
    deadline: Duration,
) -> Result<Value, ServerError> {
    let server = Server::connect(env, address, deadline).await?;
    server.with_reply_limit(REPLY_BYTES_MAX).call(command).await
}
