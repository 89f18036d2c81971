//! Asks every node for its status.

use crate::client::Client;
use crate::convert;
use crate::error::ClientError;
use crate::fault::NodeFault;
use crate::lineages::KnownLineage;
use crate::types::{CompactionStatus, NodeStatus};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_proto::{closed, v1};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{JournalName, NodeId, Unavailable, Vitals};
use std::collections::BTreeMap;

/// An endpoint and its answer.
type Response = (String, Result<NodeStatus, ClientError>);

/// The nodes' answers about one journal.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Each endpoint with its answer, in the order of [`Client::status`].
    pub responses: Vec<Response>,
    /// The code of each endpoint that gave no status.
    pub unavailable: BTreeMap<String, Unavailable>,
}

impl Survey {
    /// Returns the vitals of `node`, if it has answered.
    pub fn vitals_of(&self, node: NodeId) -> Option<&Vitals> {
        let mut statuses = self.responses.iter().flat_map(|(_, status)| status);
        Some(&statuses.find(|status| status.identity.node == node)?.vitals)
    }
}

impl Client {
    /// Returns each node's endpoint and status, in the configured order. A leader that is not configured is added at the end.
    pub async fn status(&self) -> Vec<Response> {
        self.survey(&self.inner.name).await.responses
    }

    /// Returns the leader's status of the journal's compaction. Unlike [`Client::status`], it waits for no other node.
    pub async fn compaction_status(&self) -> Option<CompactionStatus> {
        let nodes = &self.inner.nodes;
        let ask = |node| Box::pin(self.ask_node(node, &self.inner.name));
        let (mut asked, mut unlisted_leader) = (FuturesUnordered::from_iter((0..nodes.len()).map(ask)), None);
        while let Some(answer) = asked.next().await {
            let Ok(status) = answer else { continue };
            if status.compaction.is_some() {
                return status.compaction;
            }
            if unlisted_leader.is_none() {
                let leader = status.leader.and_then(|leader| nodes.find_or_learn(&leader));
                unlisted_leader = leader.filter(|node| *node >= nodes.len());
                asked.extend(unlisted_leader.map(ask));
            }
        }
        None
    }

    /// Like [`Client::status`], for any journal of the same nodes, and with the codes of the failures.
    pub async fn survey(&self, journal: &JournalName) -> Survey {
        let nodes = &self.inner.nodes;
        // The answers are large. Unboxed, they would make the future of every caller about 100 KB.
        let ask = |node| Box::pin(async move { (node, self.ask_node(node, journal).await) });
        let mut asked = join_all((0..nodes.len()).map(ask)).await;
        let answers = || asked.iter().flat_map(|(_, answer)| answer);
        // A deposed leader still names itself, so look for a leader that has not been asked.
        if !answers().any(|status| status.is_leader() && status.confirmed().is_some()) {
            let mut named = answers().filter_map(|status| nodes.find_or_learn(status.leader.as_deref()?));
            if let Some(leader) = named.find(|node| *node >= nodes.len()) {
                asked.push(ask(leader).await);
            }
        }
        let mut survey = Survey::default();
        for (node, answer) in asked {
            let endpoint = nodes.endpoint(node).to_owned();
            let status = match answer {
                Ok(status) => Ok(status),
                Err(fault) => {
                    let code = match fault.code {
                        Unavailable::Other if self.inner.env.net().lacks_address(&endpoint) => {
                            Unavailable::NoAddress
                        }
                        code => code,
                    };
                    survey.unavailable.insert(endpoint.clone(), code);
                    Err(ClientError::Unavailable(fault.text))
                }
            };
            survey.responses.push((endpoint, status));
        }
        survey
    }

    async fn ask_node(&self, node: usize, journal: &JournalName) -> Result<NodeStatus, NodeFault> {
        let nodes = &self.inner.nodes;
        let known = KnownLineage::of(journal.as_str(), nodes.endpoint(node));
        let request = v1::GetStatusRequest {
            journal: journal.to_string(),
            known: known.to_wire(),
        };
        let response = nodes
            .call(RPC_DEADLINE, nodes.reports(node)?.get_status(request))
            .await?;
        closed::from_response(&response).map_or(Ok(()), Err)?;
        Ok(convert::status(response, &known)?)
    }
}
