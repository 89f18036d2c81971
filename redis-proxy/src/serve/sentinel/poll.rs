//! Asks the journal's leader for the cells' reports and the writer's lease.
//!
//! A poll is one call to one node. The number of polls does not grow with the number of requests that the Sentinel answers. The poll uses
//! its own client, which knows only that node. The reason is that [`Client::survey`] waits for every node that its client knows, and a
//! frozen follower must not delay the poll.

use super::SharedState;
use super::links::Links;
use super::topology::{DOWN_AFTER, LeaderReport, remote_master};
use crate::session::context::CellContext;
use redoubt_client::{Client, ClientConfig, NodeStatus};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two polls while a client is connected. The cells send their reports at the same interval.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause while no client is connected. The first reply to a new client is based on data of at most this age.
const IDLE_PAUSE: Duration = Duration::from_secs(2);
const NO_LEADER: &str = "no journal leader with a quorum can be reached";

/// Polls for ever.
pub(super) async fn run(common: Arc<SharedState>, context: Arc<CellContext>) {
    let env = &common.env;
    let mut poller = Poller {
        common: Arc::clone(&common),
        context,
        cluster: None,
        leader: None,
        endpoint_index: 0,
    };
    let (mut links, mut served_at) = (Links::default(), env.now());
    // While polls keep failing, this holds the start time of the first failed poll and the error of the latest one.
    let mut failure = None;
    loop {
        let started_at = env.now();
        let (since, why) = failure
            .take()
            .unwrap_or_else(|| (started_at, NO_LEADER.to_owned()));
        let outcome = watch_poll(&common, poller.poll(), (since, why)).await;
        let is_paired = outcome.as_ref().is_ok_and(|report| report.region().is_some());
        if !outcome.as_ref().is_ok_and(LeaderReport::is_switching) {
            served_at = started_at;
        }
        let is_switching = served_at < started_at && started_at.since(served_at) < DOWN_AFTER;
        match outcome {
            Ok(report) => common.update(|topology, now| topology.apply_report(&report, now)),
            Err(why) => {
                failure = Some((since, why.clone()));
                common.update(|topology, now| topology.record_failed_poll(why, started_at, now));
            }
        }
        links.update(&common);
        // No node pushes the other region's new master.
        env.sleep(if is_switching { PAUSE / 10 } else { PAUSE }).await;
        if common.topology.is_closed() && !is_paired {
            // The pause ends when a client connects or the timeout expires.
            let _ = env.timeout(IDLE_PAUSE - PAUSE, common.connected.notified()).await;
        }
    }
}

/// Waits for `poll`. Polls have failed for the reason `why` since the time `since`.
///
/// The master must count as down once polls have failed for [`DOWN_AFTER`]. But a poll waits for each silent node in turn, so it may end
/// much later. So this function records a failure in time, and lets the poll continue.
async fn watch_poll<T>(
    common: &SharedState,
    poll: impl Future<Output = T>,
    (since, why): (BootTime, String),
) -> T {
    let started_at = common.env.now();
    let timeout = DOWN_AFTER.saturating_sub(started_at.since(since)).max(PAUSE);
    let mut poll = pin!(poll);
    if let Ok(outcome) = common.env.timeout(timeout, &mut poll).await {
        return outcome;
    }
    common.update(|topology, now| topology.record_failed_poll(why, started_at, now));
    poll.await
}

struct Poller {
    common: Arc<SharedState>,
    /// The poller learns the cluster's ID through the cell's client, and accepts reports only from that cluster (H26).
    context: Arc<CellContext>,
    cluster: Option<ClusterId>,
    /// The last leader's address, and a client that knows only that node.
    leader: Option<(String, Client)>,
    /// The configured node that was last asked for the leader.
    endpoint_index: usize,
}

impl Poller {
    /// Asks the last leader, and then each other configured node. If a node is a follower, the leader that it names is asked too.
    async fn poll(&mut self) -> Result<LeaderReport, String> {
        let cluster = match self.cluster {
            Some(cluster) => cluster,
            None => {
                let journal = self.context.client.describe(RPC_DEADLINE).await;
                *self.cluster.insert(journal.map_err(|e| e.to_string())?.cluster)
            }
        };
        let last = self.leader.take();
        let tried = last.as_ref().map(|(endpoint, _)| endpoint.clone());
        if let Some(last) = last
            && let Some(report) = self.poll_node(last, cluster).await
        {
            return Ok(report);
        }
        for _ in 0..self.context.config.endpoints.len() {
            self.endpoint_index = (self.endpoint_index + 1) % self.context.config.endpoints.len();
            let endpoint = self.context.config.endpoints[self.endpoint_index].clone();
            // Skip the node that has just failed. If that node is a frozen leader, a second wait for it would make the poll exceed
            // `DOWN_AFTER`. The master would then count as down, even though a new leader responds.
            if tried.as_ref() == Some(&endpoint) {
                continue;
            }
            let node = self.single_node_client(endpoint);
            if let Some(report) = self.poll_node(node, cluster).await {
                return Ok(report);
            }
        }
        Err(NO_LEADER.to_owned())
    }

    /// Asks one node, and remembers the leader that has answered.
    async fn poll_node(
        &mut self,
        (endpoint, client): (String, Client),
        cluster: ClusterId,
    ) -> Option<LeaderReport> {
        let survey = client.survey(client.journal()).await;
        // A node without a quorum still reads the other region, which may have been promoted.
        let statuses = survey
            .responses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok());
        let mut own = statuses.filter(|status| {
            status
                .description
                .as_ref()
                .is_some_and(|it| it.cluster == cluster)
        });
        if let Some(master) = own.find_map(|status| remote_master(status.vitals.region.as_ref()?)) {
            self.common
                .update(|topology, now| topology.record_unconfirmed_master(master, now));
        }
        let mut responses = survey.responses.into_iter();
        let (responder, status) = responses.find_map(|(responder, status)| {
            Some((responder, status.ok().filter(|status| status.is_leader())?))
        })?;
        let leader = match responder == endpoint {
            true => (endpoint, client),
            false => self.single_node_client(responder),
        };
        let report = confirmed_report(&leader.1, status, cluster).await?;
        self.leader = Some(leader);
        Some(report)
    }

    fn single_node_client(&self, endpoint: String) -> (String, Client) {
        let config = ClientConfig {
            endpoints: vec![endpoint.clone()],
            journal: self.context.config.journal.clone(),
            cluster: self.cluster,
        };
        (endpoint, Client::new(self.context.env.clone(), config))
    }
}

/// Accepts a status only if it comes from our cluster's leader, and a quorum has confirmed that leader. The cluster is checked because a
/// node of another cluster would respond to `Status` too.
async fn confirmed_report(leader: &Client, status: NodeStatus, cluster: ClusterId) -> Option<LeaderReport> {
    let mut journal = status.description.filter(|journal| journal.cluster == cluster)?;
    let node = journal.node;
    if !journal.confirmed {
        // `Status` waits only briefly for the quorum. A slow journal needs longer, so ask again with a longer deadline.
        journal = leader.describe(RPC_DEADLINE).await.ok()?;
    }
    // The reports count only if the same node still leads.
    (journal.node == node).then_some(LeaderReport {
        leader: node,
        is_just_recovered: journal.lineage.recovered_in(cluster) == Some(journal.lineage.last().replid),
        writer: journal.writer,
        cells: status.cells,
        region: status.vitals.region,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::sentinel::view::PortKind;
    use redoubt_env::Env;

    #[tokio::test(start_paused = true)]
    async fn a_poll_that_hangs_counts_as_failed_in_time() {
        let env = Env::real().with_tokio_clock();
        let common = SharedState::new(&env, "m".to_owned(), "a:1".to_owned());
        let is_failing = || {
            common
                .topology
                .borrow()
                .view(PortKind::Plain)
                .no_quorum
                .as_deref()
                == Some(NO_LEADER)
        };
        let failure = (env.now(), NO_LEADER.to_owned());
        let mut watch = pin!(watch_poll(&common, std::future::pending::<()>(), failure));
        for (wait, has_failed) in [(DOWN_AFTER - PAUSE, false), (2 * PAUSE, true)] {
            env.timeout(wait, &mut watch).await.unwrap_err();
            assert_eq!(is_failing(), has_failed);
        }
    }
}
