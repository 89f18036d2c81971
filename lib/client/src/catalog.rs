//! Creates, deletes and lists the journals of one set of nodes, and sets their quotas.
//!
//! The log of `default` records the catalog. A client of a named journal therefore sends these requests through a new client of `default`.

mod list;

pub use list::{ClosedCopy, JournalCopy, JournalList, ListedJournal};

use crate::client::Client;
use crate::error::{ClientError, WriterError};
use crate::reason::Reason;
use crate::refusal::{NodeError, NodeFailures, Refusal};
use futures_util::future::join_all;
use list::NodeList;
use redoubt_proto::v1;
use redoubt_types::limits::{ROUND_PAUSE_MAX, RPC_DEADLINE};
use redoubt_types::{JournalName, Quota};
use std::time::Duration;

/// How long one node may take to respond. A node first waits for a quorum, and then lists its journals even if it found no quorum.
const RESPONSE_DEADLINE: Duration = RPC_DEADLINE.saturating_mul(2);

impl Client {
    /// Returns the name of the journal that this client reads and writes.
    pub fn journal(&self) -> &JournalName {
        &self.inner.name
    }

    /// Returns a new client of `journal` on the same nodes, with its own connections. It accepts the first cluster id that a quorum
    /// confirms.
    #[must_use]
    pub fn of_journal(&self, journal: &JournalName) -> Client {
        self.only_at(journal, |_| true)
    }

    /// If `reason` is a final refusal because this client's named journal does not exist, returns an explanation for the user. Returns
    /// `None` for all other refusals.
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
                "journal {name} does not have the cluster id {cluster}: it was deleted and created again, or recovered, \
                 or --cluster is wrong"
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
        let client = &self.default_client();
        let send = |node, cluster_id, timeout| async move {
            let request = v1::CreateJournalRequest {
                cluster_id,
                journal: journal.to_string(),
                quota: Some(redoubt_proto::quota(quota)),
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let rpc = catalog.create_journal(request);
            let response = client.inner.nodes.call(timeout, rpc).await?;
            change_outcome(response.refused).map(|()| response.existed)
        };
        client.call_leader_within(RESPONSE_DEADLINE, deadline, send).await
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
        let client = &self.default_client();
        let send = |node, cluster_id, timeout| async move {
            let request = v1::DeleteJournalRequest {
                cluster_id,
                journal: journal.to_string(),
                number,
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let rpc = catalog.delete_journal(request);
            let response = client.inner.nodes.call(timeout, rpc).await?;
            change_outcome(response.refused)
        };
        client.call_leader_within(RESPONSE_DEADLINE, deadline, send).await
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
        let client = &self.default_client();
        let send = |node, cluster_id, timeout| async move {
            let request = v1::SetQuotaRequest {
                cluster_id,
                journal: journal.to_string(),
                quota: Some(redoubt_proto::quota(quota)),
            };
            let mut catalog = client.inner.nodes.catalog(node)?;
            let rpc = catalog.set_quota(request);
            let response = client.inner.nodes.call(timeout, rpc).await?;
            change_outcome(response.refused)
        };
        client.call_leader_within(RESPONSE_DEADLINE, deadline, send).await
    }

    /// Lists the journals that the caller may read, merged from the responses of all members. It asks again until a quorum confirms the
    /// list, and returns an unconfirmed list after `deadline`. With a zero `deadline` it asks once.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when no node responds. [`ClientError::Refused`] when the nodes refuse permanently.
    pub async fn journals(&self, deadline: Duration) -> Result<JournalList, ClientError> {
        let client = self.default_client();
        let until = self.inner.env.now().plus(deadline);
        let timeout = deadline.clamp(RPC_DEADLINE, RESPONSE_DEADLINE);
        loop {
            let listed = client.list_once(timeout).await;
            let is_final = match &listed {
                Ok(list) => list.confirmed,
                Err(error) => !matches!(error, ClientError::Unavailable(_)),
            };
            match self.time_left(until).filter(|_| !is_final) {
                Some(left) => self.inner.env.sleep(ROUND_PAUSE_MAX.min(left)).await,
                None => return listed,
            }
        }
    }

    async fn list_once(&self, timeout: Duration) -> Result<JournalList, ClientError> {
        let nodes = &self.inner.nodes;
        let mut failures = NodeFailures::new(nodes.len());
        let configured = (0..nodes.len()).collect();
        let mut lists = self.list_at_each(configured, timeout, &mut failures).await;
        // A member that is not among the endpoints may lead some journals.
        let missing = list::missing_members(&lists).filter_map(|member| nodes.find_or_learn(&member.address));
        let extra_nodes = missing.filter(|node| *node >= nodes.len()).collect();
        lists.extend(self.list_at_each(extra_nodes, timeout, &mut failures).await);
        list::merge(&lists).ok_or_else(|| match failures.permanent_refusal() {
            Some(refused) => refused.into(),
            None => ClientError::Unavailable(failures.summary(nodes)),
        })
    }

    async fn list_at_each(
        &self,
        node_indexes: Vec<usize>,
        timeout: Duration,
        failures: &mut NodeFailures,
    ) -> Vec<NodeList> {
        let nodes = &self.inner.nodes;
        let responses = join_all(node_indexes.iter().map(|node| self.list_at(*node, timeout))).await;
        let mut lists = Vec::new();
        for (node, response) in node_indexes.into_iter().zip(responses) {
            match response {
                Ok(list) => lists.push(list),
                Err(error) => failures.record(nodes, node, error),
            }
        }
        lists
    }

    async fn list_at(&self, node: usize, timeout: Duration) -> Result<NodeList, NodeError> {
        let request = v1::ListJournalsRequest {
            cluster_id: self.inner.cluster_id(),
            confirm: true,
        };
        let mut catalog = self.inner.nodes.catalog(node)?;
        let (mut codes, mut roles) = (Vec::new(), Vec::new());
        let rpc = async {
            let response = catalog.list_journals(request).await;
            response.inspect(|response| {
                codes = redoubt_proto::closed::read(response.metadata());
                roles = redoubt_proto::region::read_roles(response.metadata());
            })
        };
        let response = self.inner.nodes.call(timeout, rpc).await?;
        Refusal::check(&response.refused)?;
        let mut list = NodeList::from_wire(&response, &codes)?.with_roles(roles);
        // Remember the cluster id, so that a later deletion goes to the cluster that was listed.
        if let Some(cluster) = list.cluster() {
            list.confirmed = self.inner.learn_cluster(node, cluster, list.confirmed)?;
        }
        Ok(list)
    }

    fn default_client(&self) -> Client {
        match self.journal().is_default() {
            true => self.clone(),
            false => self.of_journal(&JournalName::default()),
        }
    }
}

/// Interprets the response to a change of the catalog.
fn change_outcome(refused: Option<v1::Refusal>) -> Result<(), NodeError> {
    refused.map_or(Ok(()), |refused| {
        Err(NodeError::Refused(Refusal {
            is_from_catalog: true,
            ..Refusal::from_wire(&refused)
        }))
    })
}
