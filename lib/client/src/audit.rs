//! Collects the administrators' actions from all nodes. Each node knows only the requests that it served.

use crate::client::Client;
use crate::error::ClientError;
use crate::printable::printable;
use crate::refusal::{NodeError, Refusal};
use futures_util::future::join_all;
use redoubt_proto::v1;
use redoubt_types::WallTime;
use redoubt_types::limits::RPC_DEADLINE;
use std::collections::BTreeMap;

/// A request of an administrator. Control characters in the text fields are escaped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminAction {
    /// The node's wall clock when the request arrived.
    pub at: WallTime,
    /// The node that served the request.
    pub node: String,
    /// The common name of the caller's certificate. `None` without TLS.
    pub caller: Option<String>,
    /// The caller's `host:port`.
    pub address: String,
    /// The journal that the request concerned.
    pub journal: String,
    /// A readable description of the request.
    pub action: String,
    /// `done`, `started`, `refused: REASON` or `unknown: REASON`.
    pub outcome: String,
}

/// The result of [`AuditReader::read`].
#[derive(Clone, Debug, Default)]
pub struct AuditBatch {
    /// The new actions, oldest first.
    pub actions: Vec<AdminAction>,
    /// The endpoints whose actions are missing, each with the reason.
    pub missing: Vec<(String, ClientError)>,
    /// Whether a node refused because this client's certificate is not an admin's.
    pub is_forbidden: bool,
}

/// Reads the administrators' actions, and returns each action only once.
pub struct AuditReader {
    client: Client,
    /// For each run (process lifetime) of a node, the sequence number of the last action that was read.
    seen: BTreeMap<u64, u64>,
}

impl Client {
    /// Returns a reader of the administrators' actions on this journal.
    pub fn audit(&self) -> AuditReader {
        AuditReader {
            client: self.clone(),
            seen: BTreeMap::new(),
        }
    }
}

impl AuditReader {
    /// Asks the configured nodes and all other members for the actions since the last call.
    pub async fn read(&mut self) -> AuditBatch {
        let configured = self.client.nodes();
        let (mut responses, members) = tokio::join!(
            join_all((0..configured).map(|node| self.list_at(node))),
            self.client.members()
        );
        let others = members.into_iter().filter(|node| *node >= configured);
        responses.extend(join_all(others.map(|node| self.list_at(node))).await);
        let mut batch = AuditBatch::default();
        for (node, response) in responses {
            match response {
                Ok(Some(list)) => self.add_new_actions(list, &mut batch.actions),
                Ok(None) => batch.is_forbidden = true,
                Err(error) => {
                    let endpoint = self.client.inner.nodes.endpoint(node);
                    batch.missing.push((endpoint.to_owned(), error));
                }
            }
        }
        batch.actions.sort_by_key(|action| action.at);
        batch
    }

    /// Asks one node for its new actions. `None` means that the certificate's role does not permit the request.
    async fn list_at(&self, node: usize) -> (usize, Result<Option<v1::ListActionsResponse>, ClientError>) {
        let inner = &self.client.inner;
        let request = v1::ListActionsRequest {
            cluster_id: inner.cluster_id(),
            journal: inner.journal.clone(),
            seen: self.seen.clone().into_iter().collect(),
        };
        let listing = async {
            let mut audit = inner.nodes.audit(node)?;
            let rpc = audit.list_actions(request);
            let list = inner.nodes.call(RPC_DEADLINE, rpc).await?;
            Refusal::check(&list.refused).map(|()| list)
        };
        let response = match listing.await {
            Err(NodeError::Refused(refused)) if refused.reason == crate::Reason::Forbidden => Ok(None),
            listed => listed.map(Some).map_err(ClientError::from),
        };
        (node, response)
    }

    fn add_new_actions(&mut self, list: v1::ListActionsResponse, actions: &mut Vec<AdminAction>) {
        let last = self.seen.entry(list.run).or_default();
        for action in list.actions {
            // Two endpoints may lead to the same node.
            if action.number <= *last {
                continue;
            }
            *last = action.number;
            actions.push(AdminAction {
                at: WallTime::from_ms(action.at_wall_ms),
                node: printable(&list.node),
                caller: action.caller.as_deref().map(printable),
                address: printable(&action.address),
                journal: printable(&action.journal),
                action: printable(&action.action),
                outcome: printable(&action.outcome),
            });
        }
    }
}
