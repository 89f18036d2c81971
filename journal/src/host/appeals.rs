//! Carries the cells' appeals from the followers to the leader. `election/appeals.rs` has the rules.
//!
//! The leader asks for them, because a leader that takes no connection of a cell may take none of a follower either. Its own connections
//! work, or it would not lead. One request covers all journals.

use super::Host;
use crate::election::appeals::Appellant;
use crate::open_copy::OpenCopy;
use redoubt_env::blocking::lock;
use redoubt_env::{Task, planted};
use redoubt_proto::v1::raft_progress_client::RaftProgressClient;
use redoubt_proto::v1::{self, appeal::Kind};
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(500);
/// A node lists an appeal until the cell's next one is overdue.
const LISTED_FOR: Duration = Duration::from_millis(750);

/// The last appeal of each kind, by the journal's number.
pub(super) type ReceivedAppeals = BTreeMap<(u64, Appellant), (BootTime, v1::RaftAppeal)>;

impl Host {
    /// Records a cell's appeal. The caller must run on the journal's thread.
    pub(crate) fn take_appeal(&self, open: &OpenCopy, appeal: &v1::Appeal) {
        let consensus = &open.copy.consensus;
        let writer = consensus
            .state()
            .admission
            .writer()
            .filter(|it| !it.released)
            .map(|it| it.holder.get());
        let appeals = &mut open.copy.heartbeats.heartbeat_state().appeals;
        let from = match appeal.kind() {
            Kind::Standby => Appellant::Standby,
            Kind::Writer if writer == Some(appeal.holder) => Appellant::Writer,
            // Without a writer, as in a mirror, any cell's probe counts.
            Kind::Probe => return appeals.awaits_writer &= writer.is_some_and(|it| it != appeal.holder),
            // A former writer has not heard of its successor yet.
            _ => return,
        };
        appeals.record_arrival(from);
        let relayed = v1::RaftAppeal {
            envelope: consensus
                .leader_and_address()
                .and_then(|(leader, _)| consensus.envelope_to(leader)),
            is_from_writer: from == Appellant::Writer,
        };
        lock(&self.appeals).insert((consensus.number, from), (self.env.now(), relayed));
    }

    pub(crate) fn recent_appeals(&self) -> Vec<v1::RaftAppeal> {
        let (mut appeals, now) = (lock(&self.appeals), self.env.now());
        appeals.retain(|_, (at, _)| now.since(*at) < LISTED_FOR);
        appeals.values().map(|(_, appeal)| appeal.clone()).collect()
    }
}

/// Asks the other nodes for their appeals, while this node may lead a journal.
pub(crate) async fn run(host: &Arc<Host>) -> Infallible {
    let mut in_flight: BTreeMap<String, Task<()>> = BTreeMap::new();
    loop {
        host.env.sleep(ASK_EVERY).await;
        in_flight.retain(|_, task| !task.is_finished());
        let Ok(consensus) = host.default.open_copy().map(|open| open.copy.consensus.clone()) else {
            continue;
        };
        if (consensus.is_leader() || !host.named().is_empty()) && !planted::on("leader_ignores_appeals") {
            for (_, peer) in consensus.other_members() {
                let ask = || host.env.spawn(ask(host.clone(), peer.address.clone()));
                in_flight.entry(peer.address.clone()).or_insert_with(ask);
            }
        }
    }
}

async fn ask(host: Arc<Host>, address: String) {
    let mut peer = RaftProgressClient::new(host.peers.channel(&address));
    let call = peer.list_appeals(v1::RaftListAppealsRequest::default());
    let appeals = match host.env.timeout(RPC_DEADLINE, call).await {
        Ok(Ok(response)) => response.into_inner().appeals,
        _ => return,
    };
    let job = |appeal: v1::RaftAppeal| {
        let envelope = appeal.envelope?;
        let number = host.copy_by_cluster(&envelope.cluster_id).number;
        Some(host.job(number, move |open| {
            record_relay(&open, &envelope, appeal.is_from_writer)
        }))
    };
    let jobs = Vec::from_iter(appeals.into_iter().filter_map(job));
    if !jobs.is_empty() {
        host.run_jobs(jobs).await;
    }
}

fn record_relay(open: &OpenCopy, envelope: &v1::RaftEnvelope, is_from_writer: bool) {
    let copy = &open.copy;
    let (Ok(_), Ok(term)) = (
        copy.consensus.raft_if_addressed(Some(envelope)),
        copy.consensus.leading_with_quorum(),
    ) else {
        return;
    };
    let admission = &copy.state().admission;
    let situation = (
        term,
        admission.writer().map(|it| it.epoch),
        admission.position().pending_end,
    );
    let from = match is_from_writer {
        true => Appellant::Writer,
        false => Appellant::Standby,
    };
    let appeals = &mut copy.heartbeats.heartbeat_state().appeals;
    appeals.record_relay(envelope.from_node, from, situation, copy.env().now());
}
