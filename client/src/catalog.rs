//! Creates, deletes and lists the journals of one set of nodes, and sets their quotas.
//!
//! The log of `default` records the catalog. A client of a named journal therefore sends these requests through a new client of `default`.

mod list;

pub use list::{JournalCopy, JournalList, ListedJournal};

use crate::client::{Answered, Client, ClientConfig};
use crate::error::{ClientError, WriterError};
use crate::nodes::Fault;
use crate::reason::Reason;
use crate::refusal::{Refused, Verdicts};
use futures_util::future::join_all;
use list::NodeList;
use redoubt_proto::v1;
use redoubt_types::limits::{ROUND_PAUSE_MAX, RPC_DEADLINE};
use redoubt_types::{JournalName, Quota};
use std::future::Future;
use std::time::Duration;
use tonic::{Code, Response, Status};

/// How long one node may take to respond. A node first waits for a quorum, and then lists its journals even if it found no quorum.
const ANSWER_DEADLINE: Duration = RPC_DEADLINE.saturating_mul(2);

impl Client {
    /// Returns the name of the journal that this client reads and writes.
    pub fn journal(&self) -> &JournalName {
        &self.inner.name
    }

    /// Returns a new client of `journal` on the same nodes, with its own connections. It accepts the first cluster id that a quorum
    /// confirms.
    #[must_use]
    pub fn of_journal(&self, journal: &JournalName) -> Client {
        let nodes = &self.inner.nodes;
        let config = ClientConfig {
            endpoints: (0..nodes.len()).map(|n| nodes.endpoint(n).to_owned()).collect(),
            journal: journal.clone(),
            cluster: None,
        };
        Client::with_user_agent(self.inner.env.clone(), config, nodes.user_agent)
    }

    /// Explains a final refusal which means that this client's named journal does not exist. Returns `None` for all other refusals.
    pub fn why_gone(&self, reason: Reason) -> Option<String> {
        let name = Some(self.journal()).filter(|name| !name.is_default())?;
        match (reason, self.inner.cluster.get()) {
            (Reason::UnknownJournal, None) => Some(format!(
                "there is no journal {name}: check --journal, or run `redoubt journal create {name}`"
            )),
            (Reason::UnknownJournal, Some(cluster)) => {
                Some(format!("journal {name} (cluster {cluster}) was deleted"))
            }
            (Reason::WrongCluster, Some(cluster)) => Some(format!(
                "journal {name} is not cluster {cluster}: it was deleted and created again, or recovered, or --cluster is wrong"
            )),
            _ => None,
        }
    }

    /// Creates a journal, and returns whether it existed already. An existing journal keeps its quota. A new journal needs a moment to
    /// start: it serves once [`Client::describe`] succeeds for it.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`. The call is safe to repeat.
    pub async fn create_journal(
        &self,
        journal: &JournalName,
        quota: Quota,
        deadline: Duration,
    ) -> Result<bool, WriterError> {
        let client = &self.of_default();
        let ask = |node, cluster_id, within| async move {
            let request = v1::CreateJournalRequest {
                cluster_id,
                journal: journal.to_string(),
                quota: Some(redoubt_proto::quota(quota)),
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let answer = client
                .if_supported(within, catalog.create_journal(request))
                .await?;
            Ok(changed(answer.map(|a| (a.refused, a.existed))))
        };
        client.at_leader_within(ANSWER_DEADLINE, deadline, ask).await
    }

    /// Deletes the journal with this name and [`ListedJournal::number`], and all its data.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`. The call is safe to repeat: it never deletes a later journal of the
    /// same name.
    pub async fn delete_journal(
        &self,
        journal: &JournalName,
        number: u64,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let client = &self.of_default();
        let ask = |node, cluster_id, within| async move {
            let request = v1::DeleteJournalRequest {
                cluster_id,
                journal: journal.to_string(),
                number,
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let answer = client
                .if_supported(within, catalog.delete_journal(request))
                .await?;
            Ok(changed(answer.map(|a| (a.refused, ()))))
        };
        client.at_leader_within(ANSWER_DEADLINE, deadline, ask).await
    }

    /// Replaces both limits of a journal.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`. The call is safe to repeat.
    pub async fn set_quota(
        &self,
        journal: &JournalName,
        quota: Quota,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let client = &self.of_default();
        let ask = |node, cluster_id, within| async move {
            let request = v1::SetQuotaRequest {
                cluster_id,
                journal: journal.to_string(),
                quota: Some(redoubt_proto::quota(quota)),
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let answer = client.if_supported(within, catalog.set_quota(request)).await?;
            Ok(changed(answer.map(|a| (a.refused, ()))))
        };
        client.at_leader_within(ANSWER_DEADLINE, deadline, ask).await
    }

    /// Lists the journals that the caller may read, merged from the responses of all members. It asks again until a quorum confirms the
    /// list, and returns an unconfirmed list after `deadline`. With a zero `deadline` it asks once.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when no node responds. [`ClientError::Refused`] when the nodes refuse permanently.
    pub async fn journals(&self, deadline: Duration) -> Result<JournalList, ClientError> {
        let client = self.of_default();
        let until = self.inner.env.now().plus(deadline);
        loop {
            let listed = client
                .list_once(deadline.clamp(RPC_DEADLINE, ANSWER_DEADLINE))
                .await;
            let is_final = match &listed {
                Ok(list) => list.confirmed,
                Err(error) => !matches!(error, ClientError::Unavailable(_)),
            };
            match self.left(until).filter(|_| !is_final) {
                Some(left) => self.inner.env.sleep(ROUND_PAUSE_MAX.min(left)).await,
                None => return listed,
            }
        }
    }

    async fn list_once(&self, within: Duration) -> Result<JournalList, ClientError> {
        let nodes = &self.inner.nodes;
        let mut verdicts = Verdicts::new(nodes.len());
        let configured = (0..nodes.len()).collect();
        let mut lists = self.list_at_each(configured, within, &mut verdicts).await;
        // A member that is not among the endpoints may lead some journals.
        let unheard = list::unheard_members(&lists).filter_map(|member| nodes.named(&member.address));
        let further = unheard.filter(|node| *node >= nodes.len()).collect();
        lists.extend(self.list_at_each(further, within, &mut verdicts).await);
        list::merge(&lists).ok_or_else(|| match verdicts.final_for_all() {
            Some(refused) => refused.into(),
            None => ClientError::Unavailable(verdicts.text(nodes)),
        })
    }

    async fn list_at_each(
        &self,
        asked: Vec<usize>,
        within: Duration,
        verdicts: &mut Verdicts,
    ) -> Vec<NodeList> {
        let nodes = &self.inner.nodes;
        let answers = join_all(asked.iter().map(|node| self.list_at(*node, within))).await;
        let mut lists = Vec::new();
        for (node, answer) in asked.into_iter().zip(answers) {
            match answer {
                Ok(Answered::Done(list)) => lists.push(list),
                Ok(Answered::Refused(refused)) => verdicts.refused(nodes, node, refused),
                Err(fault) => verdicts.failed(nodes, node, fault),
            }
        }
        lists
    }

    async fn list_at(&self, node: usize, within: Duration) -> Result<Answered<NodeList>, Fault> {
        let request = v1::ListJournalsRequest {
            cluster_id: self.inner.cluster_id(),
            confirm: true,
        };
        let mut catalog = self.inner.nodes.catalog(node)?;
        let list = match self.if_supported(within, catalog.list_journals(request)).await? {
            Some(v1::ListJournalsResponse {
                refused: Some(refused),
                ..
            }) => {
                return Ok(Answered::Refused(Refused::from_wire(&refused)));
            }
            Some(answer) => NodeList::from_wire(&answer)?,
            None => {
                let (_, status) = self.status_at(node).await;
                NodeList::of_older_node(status.map_err(|e| Fault(e.to_string()))?)
            }
        };
        // Remember the cluster id, so that a later deletion goes to the cluster that was listed.
        let learned = list
            .cluster()
            .map(|cluster| self.inner.learn_cluster(node, cluster, list.confirmed));
        Ok(match learned {
            Some(Ok(confirmed)) => Answered::Done(list.confirmed_if(confirmed)),
            Some(Err(refused)) => Answered::Refused(refused),
            None => Answered::Done(list),
        })
    }

    fn of_default(&self) -> Client {
        match self.journal().is_default() {
            true => self.clone(),
            false => self.of_journal(&JournalName::default()),
        }
    }

    /// Awaits one response of the Catalog service. `None` means that the node's version lacks the service.
    async fn if_supported<T>(
        &self,
        within: Duration,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Option<T>, Fault> {
        let answer = async {
            match rpc.await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                answer => answer.map(|response| response.map(Some)),
            }
        };
        self.inner.nodes.within(within, answer).await
    }
}

/// Interprets the response to a change of the catalog.
fn changed<T>(answer: Option<(Option<v1::Refusal>, T)>) -> Answered<T> {
    match answer {
        Some((None, done)) => Answered::Done(done),
        Some((Some(refused), _)) => Answered::Refused(Refused {
            is_from_catalog: true,
            ..Refused::from_wire(&refused)
        }),
        None => Answered::Refused(Refused {
            reason: Reason::Invalid,
            message:
                "a journal node runs a version without named journals and quotas: upgrade all nodes first"
                    .to_owned(),
            ..Refused::default()
        }),
    }
}
