//! Asks the journal's leader for the cells' reports and the writer's lease.
//!
//! A poll is one call to one node, however many requests the Sentinel answers. The poll has its own connection, because
//! [`Client::status`] waits for every node that its client knows, and a frozen follower must not delay it.

use super::Common;
use super::links::Links;
use super::topology::{Census, DOWN_AFTER};
use redoubt_client::{Client, ClientConfig, NodeStatus};
use redoubt_env::Env;
use redoubt_types::ClusterId;
use redoubt_types::limits::RPC_DEADLINE;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two polls while a client is connected. The cells report as often.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause while no client is connected. The first reply to a new client is based on data of at most this age.
const IDLE_PAUSE: Duration = Duration::from_secs(2);
const NO_LEADER: &str = "no journal node answers as the leader of a quorum";

/// Polls for ever.
pub(super) async fn run(common: Arc<Common>, client: Client, config: ClientConfig) {
    let env = &common.env;
    let mut poller = Poller {
        env: env.clone(),
        client,
        config,
        cluster: None,
        leader: None,
        turn: 0,
    };
    let mut links = Links::default();
    // When the first of the failed polls began, and why the last one failed.
    let mut failure = None;
    loop {
        let asked = env.now();
        let (since, why) = failure.take().unwrap_or_else(|| (asked, NO_LEADER.to_owned()));
        // A poll waits for each silent node in turn, so its end may come long after `DOWN_AFTER`.
        let patience = DOWN_AFTER.saturating_sub(asked.since(since)).max(PAUSE);
        let mut poll = pin!(poller.poll());
        let in_time = env.timeout(patience, &mut poll).await;
        let outcome = match in_time {
            Ok(outcome) => outcome,
            Err(_) => {
                common.update(|topology, now| topology.miss_census(why, asked, now));
                poll.await
            }
        };
        match outcome {
            Ok(census) => common.update(|topology, now| topology.hear_census(&census, now)),
            Err(why) => {
                failure = Some((since, why.clone()));
                common.update(|topology, now| topology.miss_census(why, asked, now));
            }
        }
        links.update(&common);
        env.sleep(PAUSE).await;
        if common.topology.is_closed() {
            // The pause ends when a client connects or the timeout expires.
            let _ = env.timeout(IDLE_PAUSE - PAUSE, common.connected.notified()).await;
        }
    }
}

struct Poller {
    env: Env,
    /// The cell's client. It decides which cluster is ours (H26).
    client: Client,
    config: ClientConfig,
    cluster: Option<ClusterId>,
    /// The last leader's address, and a client that knows only that node.
    leader: Option<(String, Client)>,
    /// The configured node that was last asked for the leader.
    turn: usize,
}

impl Poller {
    /// Asks the last leader, and then each other configured node. If a node is a follower, the leader that it names is asked too.
    async fn poll(&mut self) -> Result<Census, String> {
        let cluster = match self.cluster {
            Some(cluster) => cluster,
            None => {
                let journal = self.client.describe(RPC_DEADLINE).await;
                *self.cluster.insert(journal.map_err(|e| e.to_string())?.cluster)
            }
        };
        let last = self.leader.take();
        let tried = last.as_ref().map(|(endpoint, _)| endpoint.clone());
        if let Some(last) = last
            && let Some(census) = self.ask(last, cluster).await
        {
            return Ok(census);
        }
        for _ in 0..self.config.endpoints.len() {
            self.turn = (self.turn + 1) % self.config.endpoints.len();
            let endpoint = self.config.endpoints[self.turn].clone();
            // Skip the node that has just failed. Waiting twice for a frozen leader would exceed `DOWN_AFTER`, even though a new leader
            // responds.
            if tried.as_ref() == Some(&endpoint) {
                continue;
            }
            let node = self.client_of(endpoint);
            if let Some(census) = self.ask(node, cluster).await {
                return Ok(census);
            }
        }
        Err(NO_LEADER.to_owned())
    }

    /// Asks one node, and remembers the leader that has answered.
    async fn ask(&mut self, (endpoint, client): (String, Client), cluster: ClusterId) -> Option<Census> {
        let mut answers = client.status().await.into_iter();
        let (answered, status) = answers.find_map(|(answered, status)| {
            Some((answered, status.ok().filter(|status| status.role == "leader")?))
        })?;
        let leader = match answered == endpoint {
            true => (endpoint, client),
            false => self.client_of(answered),
        };
        let census = census_of(&leader.1, status, cluster).await?;
        self.leader = Some(leader);
        Some(census)
    }

    fn client_of(&self, endpoint: String) -> (String, Client) {
        let config = ClientConfig {
            endpoints: vec![endpoint.clone()],
            journal: self.config.journal.clone(),
            cluster: self.cluster,
        };
        (endpoint, Client::new(self.env.clone(), config))
    }
}

/// Accepts a status only from our cluster's leader, confirmed by a quorum. A node of another cluster would respond to `Status` too.
async fn census_of(leader: &Client, status: NodeStatus, cluster: ClusterId) -> Option<Census> {
    let mut journal = status.description.filter(|journal| journal.cluster == cluster)?;
    let node = journal.node;
    if !journal.confirmed {
        // `Status` waits only briefly for the quorum, and a slow journal needs longer.
        journal = leader.describe(RPC_DEADLINE).await.ok()?;
    }
    // The reports count only if the same node still leads.
    (journal.node == node).then_some(Census {
        leader: node,
        writer: journal.writer,
        cells: status.cells,
    })
}
