//! Tells all nodes that a cell does not get through to the leader, which yields if only other nodes hear that. Also tests the cell's links.

use crate::client::Client;
use crate::types::Member;
use futures_util::future::join_all;
use redoubt_proto::v1::reports_client::ReportsClient;
use redoubt_proto::v1::{self, appeal::Kind};
use redoubt_types::HolderId;
use redoubt_types::limits::{LINK_PROBE_BYTES, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::transport::Channel;

const APPEAL_EVERY: Duration = Duration::from_millis(500);
/// The writer appeals once an append has had no answer for this long. That is before its lease ends, so it can keep its session.
pub(crate) const APPEAL_AFTER: Duration = Duration::from_secs(1);

/// A cell whose reports get no answer, and which could serve with another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutOff {
    /// The cell is the writer.
    Writer,
    /// The cell is a standby.
    Standby,
}

impl Client {
    /// Sends the appeals of the cell `holder`, whenever `cut_off` returns a value or this client's appends get no answer. Never returns.
    pub async fn appeal_while_cut_off(
        &self,
        holder: HolderId,
        cut_off: impl Fn() -> Option<CutOff>,
    ) -> Infallible {
        let (env, nodes, mut in_flight) = (&self.inner.env, &self.inner.nodes, BTreeMap::new());
        loop {
            env.sleep(APPEAL_EVERY).await;
            let kind = match cut_off() {
                _ if self.inner.are_appends_stalled.load(Ordering::Relaxed) => Kind::Writer,
                Some(CutOff::Writer) => Kind::Writer,
                Some(CutOff::Standby) => Kind::Standby,
                None => continue,
            };
            in_flight.retain(|_, task: &mut redoubt_env::Task<_>| !task.is_finished());
            // An appeal uses the connection of the reports and of a stream's first appends. A packet that blocks those blocks the appeal.
            for (node, reports) in
                (0..nodes.known_count()).filter_map(|node| Some((node, nodes.reports(node).ok()?)))
            {
                let send = || env.spawn(self.clone().send_appeal(reports, holder, kind));
                in_flight.entry(node).or_insert_with(send);
            }
        }
    }

    /// Sends large packets to all nodes, and returns the `voters` that they don't reach. The test has its own connections, so a dropped
    /// packet delays no other request.
    pub async fn unreached_voters(&self, holder: HolderId, voters: &[Member]) -> Vec<Member> {
        let nodes = &self.inner.nodes;
        let probe = |node| async move {
            self.clone()
                .send_appeal(nodes.reports_for_probe(node).ok()?, holder, Kind::Probe)
                .await
        };
        let answers = join_all((0..nodes.known_count()).map(probe)).await;
        // This cell may know a node under another address.
        let is_reached = |voter: &&Member| answers.contains(&Some(voter.node.get()));
        let unreached = Vec::from_iter(voters.iter().filter(|voter| !is_reached(voter)).cloned());
        for voter in &unreached {
            // The next test includes a voter that is missing from the endpoints.
            nodes.find_or_learn(&voter.address);
        }
        unreached
    }

    /// Returns the id that the node has sent, if it has answered.
    async fn send_appeal(
        self,
        mut reports: ReportsClient<Channel>,
        holder: HolderId,
        kind: Kind,
    ) -> Option<u64> {
        let mut request = v1::ReportRequest {
            cluster_id: self.inner.cluster_id(),
            journal: self.inner.journal.clone(),
            ..Default::default()
        };
        let appeal = request.appeal.insert(v1::Appeal::default());
        (appeal.kind, appeal.holder) = (kind.into(), holder.get());
        if kind != Kind::Standby {
            appeal.padding = vec![0; LINK_PROBE_BYTES].into();
        }
        let response = self.inner.nodes.call(RPC_DEADLINE, reports.report(request)).await;
        Some(response.ok()?.node_id)
    }
}
