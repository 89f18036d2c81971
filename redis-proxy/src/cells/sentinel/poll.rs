//! Asks the journal's leader for the cells' reports and the writer's lease.
//!
//! A poll is one call to one node, however many requests the Sentinel answers. The poll has its own connection, because
//! [`Client::status`] waits for every node that its client knows, and a frozen follower must not delay it.

use super::Common;
use super::links::Links;
use super::topology::Census;
use redoubt_client::{Client, ClientConfig, NodeStatus};
use redoubt_env::Env;
use redoubt_types::ClusterId;
use redoubt_types::limits::RPC_DEADLINE;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two polls while a client is connected. The cells report as often.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause while no client is connected. A client that asks once gets an answer of this age at most.
const IDLE_PAUSE: Duration = Duration::from_secs(2);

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
    loop {
        let asked = env.now();
        match poller.poll().await {
            Ok(census) => common.update(|topology, now| topology.hear_census(&census, now)),
            Err(why) => common.update(|topology, now| topology.miss_census(why, asked, now)),
        }
        links.update(&common);
        env.sleep(PAUSE).await;
        if common.topology.is_closed() {
            // Both outcomes end the pause.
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
    /// Asks the last leader, and then each configured node. A follower's client also asks the leader that the follower names.
    async fn poll(&mut self) -> Result<Census, String> {
        let cluster = match self.cluster {
            Some(cluster) => cluster,
            None => {
                let journal = self.client.describe(RPC_DEADLINE).await;
                *self.cluster.insert(journal.map_err(|e| e.to_string())?.cluster)
            }
        };
        let mut last = self.leader.take();
        for _ in 0..usize::from(last.is_some()) + self.config.endpoints.len() {
            let (endpoint, client) = last.take().unwrap_or_else(|| {
                self.turn = (self.turn + 1) % self.config.endpoints.len();
                self.client_of(self.config.endpoints[self.turn].clone())
            });
            for (answered, status) in client.status().await {
                if let Some(census) = status.ok().and_then(|status| census_of(status, cluster)) {
                    self.leader = Some(match answered == endpoint {
                        true => (endpoint, client),
                        false => self.client_of(answered),
                    });
                    return Ok(census);
                }
            }
        }
        Err("no journal node answers as the leader of a quorum".to_owned())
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

/// Accepts only the confirmed answer of our cluster's leader. Any node answers this call, whichever cluster it belongs to.
fn census_of(status: NodeStatus, cluster: ClusterId) -> Option<Census> {
    let journal = status.description?;
    (status.role == "leader" && journal.confirmed && journal.cluster == cluster).then_some(Census {
        leader: journal.node,
        writer: journal.writer,
        cells: status.cells,
    })
}
