//! Asks every node for its status.

use crate::client::Client;
use crate::convert;
use crate::error::ClientError;
use crate::fault::NodeFault;
use crate::lineages::KnownLineage;
use crate::types::{CompactionStatus, NodeStatus};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_proto::{closed, reports, required, v1, vitals};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::Warning;
use redoubt_types::{JournalName, NodeId, Unavailable, Vitals};
use std::collections::BTreeMap;

/// The vitals of each node that reported them. A node of version 0.1.0 reports none.
pub type VitalsByNode = BTreeMap<NodeId, Vitals>;

/// An endpoint and its answer.
type Response = (String, Result<NodeStatus, ClientError>);

/// The nodes' answers about one journal.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Each endpoint with its answer, in the order of [`Client::status`].
    pub responses: Vec<Response>,
    /// The nodes' vitals.
    pub vitals: VitalsByNode,
    /// The code of each endpoint that gave no status.
    pub unavailable: BTreeMap<String, Unavailable>,
}

/// A node's status and its vitals.
type Answer = Result<(NodeStatus, Option<Vitals>), NodeFault>;

impl NodeStatus {
    /// Returns the recent warnings of replays, each with its replay's name. `vitals` are those of this node.
    pub fn warnings_of_replays(&self, vitals: Option<&Vitals>) -> Vec<(String, Warning)> {
        if let Some(vitals) = vitals.filter(|vitals| !vitals.replay_warnings.is_empty()) {
            return vitals.replay_warnings.clone();
        }
        let texts = self
            .replay_warnings
            .iter()
            .filter_map(|text| text.split_once(": "));
        Vec::from_iter(texts.map(|(replay, text)| (replay.to_owned(), Warning::of_older_peer(text))))
    }
}

impl Client {
    /// Returns each node's endpoint and status, in the configured order. A leader that is not configured is added at the end.
    pub async fn status(&self) -> Vec<Response> {
        self.status_of(&self.inner.name).await
    }

    /// Like [`Client::status`], but for any journal of the same nodes. The requests use this client's connections.
    pub async fn status_of(&self, journal: &JournalName) -> Vec<Response> {
        self.ask_all_nodes(journal, false).await.responses
    }

    /// Like [`Client::status_of`], and also returns the nodes' vitals and the codes of their failures.
    pub async fn survey(&self, journal: &JournalName) -> Survey {
        self.ask_all_nodes(journal, true).await
    }

    /// Returns the leader's status of the journal's compaction. Unlike [`Client::status`], it waits for no other node.
    pub async fn compaction_status(&self) -> Option<CompactionStatus> {
        let nodes = &self.inner.nodes;
        let ask = |node| Box::pin(self.ask_node(node, &self.inner.name, false));
        let (mut asked, mut unlisted_leader) = (FuturesUnordered::from_iter((0..nodes.len()).map(ask)), None);
        while let Some(answer) = asked.next().await {
            let Ok((status, _)) = answer else { continue };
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

    async fn ask_all_nodes(&self, journal: &JournalName, wants_vitals: bool) -> Survey {
        let nodes = &self.inner.nodes;
        // The answers are large. Unboxed, they would make the future of every caller about 100 KB.
        let ask = |node| Box::pin(async move { (node, self.ask_node(node, journal, wants_vitals).await) });
        let mut asked = join_all((0..nodes.len()).map(ask)).await;
        let answers = || asked.iter().flat_map(|(_, answer)| answer);
        // A deposed leader still names itself, so look for a leader that has not been asked.
        if !answers().any(|(status, _)| status.is_leader() && status.confirmed().is_some()) {
            let mut named =
                answers().filter_map(|(status, _)| nodes.find_or_learn(status.leader.as_deref()?));
            if let Some(leader) = named.find(|node| *node >= nodes.len()) {
                asked.push(ask(leader).await);
            }
        }
        let mut survey = Survey::default();
        for (node, answer) in asked {
            let endpoint = nodes.endpoint(node).to_owned();
            let status = match answer {
                Ok((status, vitals)) => {
                    survey.vitals.extend(vitals.map(|it| (status.identity.node, it)));
                    Ok(status)
                }
                Err(fault) => {
                    let code = match fault.code {
                        Unavailable::Other if self.inner.env.net().lacks_address(&endpoint) => {
                            Unavailable::NoAddress
                        }
                        code => code,
                    };
                    survey.unavailable.insert(endpoint.clone(), code);
                    Err(fault.into())
                }
            };
            survey.responses.push((endpoint, status));
        }
        survey
    }

    pub(crate) async fn ask_node(&self, node: usize, journal: &JournalName, wants_vitals: bool) -> Answer {
        let nodes = &self.inner.nodes;
        let (mut service, mut cluster) = (nodes.reports(node)?, nodes.cluster(node)?);
        let journal = journal.as_str().to_owned();
        let known = KnownLineage::of(&journal, nodes.endpoint(node));
        let mut request = v1::GetStatusRequest::default();
        (request.journal, request.known) = (journal.clone(), known.to_wire());
        let mut older_request = tonic::Request::new(v1::StatusRequest { journal });
        if !wants_vitals && request.known.is_none() {
            let status = nodes.call(RPC_DEADLINE, cluster.status(older_request)).await?;
            return Ok((convert::status(&status, &known)?, None));
        }
        let rpc = async {
            let response = service.get_status(request).await?;
            closed::from_response(response.get_ref()).map_or(Ok(()), Err)?;
            Ok(response.map(|it| (it.status, it.vitals.and_then(|it| reports::vitals_from(it).ok()))))
        };
        let older_rpc = async {
            vitals::request(older_request.metadata_mut());
            let response = cluster.status(older_request).await?;
            let reported = vitals::read(response.metadata());
            Ok(response.map(|status| (Some(status), reported)))
        };
        let (status, reported) = nodes.call_or_older(node, RPC_DEADLINE, rpc, older_rpc).await?;
        let status = convert::status(&required("status", status)?, &known)?;
        let reported = reported.filter(|_| wants_vitals);
        Ok((status, reported.map(convert::printable_vitals)))
    }
}
