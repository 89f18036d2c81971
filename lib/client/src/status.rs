//! Asks every node for its status.

use crate::client::Client;
use crate::convert;
use crate::error::ClientError;
use crate::printable::printable;
use crate::types::NodeStatus;
use futures_util::future::join_all;
use redoubt_proto::{v1, vitals};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{JournalName, NodeId, Vitals};
use std::collections::BTreeMap;

/// The vitals of each node that reported them. A node of an earlier release reports none.
pub type VitalsByNode = BTreeMap<NodeId, Vitals>;

/// An endpoint and its answer.
type Response = (String, Result<NodeStatus, ClientError>);

impl Client {
    /// Returns each node's endpoint and status, in the configured order. A leader that is not configured is added at the end.
    pub async fn status(&self) -> Vec<Response> {
        self.status_of(&self.inner.name).await
    }

    /// Like [`Client::status`], but for any journal of the same nodes. The requests use this client's connections.
    pub async fn status_of(&self, journal: &JournalName) -> Vec<Response> {
        self.ask_all_nodes(journal, false).await.0
    }

    /// Like [`Client::status_of`], and also returns the nodes' vitals.
    pub async fn status_with_vitals(&self, journal: &JournalName) -> (Vec<Response>, VitalsByNode) {
        self.ask_all_nodes(journal, true).await
    }

    pub(crate) async fn status_at(&self, node: usize, journal: &JournalName) -> Response {
        self.ask_node(node, journal, false).await.0
    }

    async fn ask_all_nodes(
        &self,
        journal: &JournalName,
        wants_vitals: bool,
    ) -> (Vec<Response>, VitalsByNode) {
        let nodes = &self.inner.nodes;
        let mut asked =
            join_all((0..nodes.len()).map(|node| self.ask_node(node, journal, wants_vitals))).await;
        let statuses = || asked.iter().filter_map(|((_, status), _)| status.as_ref().ok());
        if !statuses().any(|status| status.role == "leader") {
            let named = statuses().find_map(|status| nodes.find_or_learn(status.leader.as_deref()?));
            if let Some(leader) = named.filter(|node| *node >= nodes.len()) {
                asked.push(self.ask_node(leader, journal, wants_vitals).await);
            }
        }
        let (responses, vitals): (_, Vec<_>) = asked.into_iter().unzip();
        (responses, vitals.into_iter().flatten().collect())
    }

    async fn ask_node(
        &self,
        node: usize,
        journal: &JournalName,
        wants_vitals: bool,
    ) -> (Response, Option<(NodeId, Vitals)>) {
        let nodes = &self.inner.nodes;
        let mut request = tonic::Request::new(v1::StatusRequest {
            journal: journal.as_str().to_owned(),
        });
        if wants_vitals {
            vitals::request(request.metadata_mut());
        }
        let mut reported = None;
        let status = async {
            let mut cluster = nodes.cluster(node)?;
            let call = async {
                let response = cluster.status(request).await;
                response.inspect(|response| reported = vitals::read(response.metadata()))
            };
            Ok(convert::status(&nodes.call(RPC_DEADLINE, call).await?)?)
        };
        let status: Result<NodeStatus, ClientError> = status.await;
        for warning in reported
            .iter_mut()
            .flat_map(|vitals| vitals.certificate_warnings.iter_mut().chain(&mut vitals.warnings))
        {
            *warning = printable(warning);
        }
        let id = status.as_ref().ok().map(|status| status.identity.node);
        ((nodes.endpoint(node).to_owned(), status), id.zip(reported))
    }
}
