//! Lets a leader that is cut off from the other region use its peers, which may still reach that region (R13).
//!
//! Only the leader copies, switches and fences. So it fences the journal as soon as any peer knows of a promotion, and it hands the
//! leadership to a peer that reaches the other region. A leader that reaches the other region does not run these requests.

use super::copier::Copier;
use crate::admission::RegionChange;
use crate::copy::JournalCopy;
use crate::region_link::REACHES_WITHIN;
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_proto::region;
use redoubt_proto::v1::{GetStatusRequest, reports_client::ReportsClient};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, NodeId, RegionState, RegionStatus};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a peer must reach the other region before it gets the leadership. A link that breaks or returns for all nodes moves no leader.
const PROBATION: Duration = REACHES_WITHIN.saturating_add(ASK_EVERY);

/// One peer's knowledge of the pair.
pub(super) struct PeerView {
    pub(super) id: u64,
    /// Whether it has applied every acknowledged entry.
    pub(super) is_up_to_date: bool,
    pub(super) status: RegionStatus,
}

impl PeerView {
    /// Returns the other journal's state, if that journal has just answered the peer.
    fn recent_answer(&self) -> Option<&RegionState> {
        let is_recent = self.status.silence <= REACHES_WITHIN && self.status.error.is_none();
        self.status.remote.as_ref().filter(|_| is_recent)
    }
}

/// Returns the rank at which a peer has seen the other journal replace this source. Only a peer at the same `revision` counts, because
/// another one may speak of a former partner or role.
pub(super) fn promoted_rank(revision: u64, peers: &[PeerView]) -> Option<u64> {
    let statuses = peers.iter().map(|peer| &peer.status);
    let replaced = statuses.filter(|it| it.is_replaced && it.own.revision == revision);
    replaced.filter_map(|it| Some(it.remote.as_ref()?.rank)).max()
}

/// Since when each peer has reached the other region, while the leader has not.
#[derive(Default)]
pub(super) struct Successors(BTreeMap<u64, BootTime>);

impl Successors {
    /// Records one round of answers, and returns the peers that may lead.
    pub(super) fn update(&mut self, peers: &[PeerView], now: BootTime) -> Vec<u64> {
        let reaching = peers
            .iter()
            .filter(|it| it.is_up_to_date && it.recent_answer().is_some());
        self.0 = reaching
            .map(|it| (it.id, self.0.get(&it.id).copied().unwrap_or(now)))
            .collect();
        let proven = self.0.iter().filter(|(_, since)| now.since(**since) >= PROBATION);
        proven.map(|(id, _)| *id).collect()
    }
}

pub(super) async fn run(copier: &Copier<'_>) -> Infallible {
    let (copy, env, mut successors) = (copier.copy, copier.copy.env(), Successors::default());
    let is_cut_off = || lock(&copy.consensus.link).is_cut_off(env.now());
    loop {
        if !is_cut_off() {
            successors = Successors::default();
            env.sleep(ASK_EVERY).await;
            continue;
        }
        let peers = ask(copy, |_| true).await;
        // The next round repeats a fence that fails. The verdict names this node as long as it is cut off.
        if let Some(rank) = promoted_rank(copier.record.revision, &peers)
            && let Err(why) = copier.commit(RegionChange::Fence(rank)).await
        {
            tracing::warn!("can't fence this journal yet: {why}");
        }
        let proven = successors.update(&peers, env.now());
        let is_well = |id| copy.consensus.conditions.disks().is_well(id, env.now());
        let successor = copy
            .transfer
            .most_advanced_follower(|id| proven.contains(&id) && is_well(id));
        if let Some(to) = successor.filter(|_| is_cut_off()) {
            tracing::warn!(
                to,
                "this node can't reach the other region, so a node that can takes over as leader"
            );
            copy.transfer.hand_over_to(to).await;
            successors = Successors::default();
        }
        env.sleep(ASK_EVERY).await;
    }
}

/// Returns the other journal's state, if it has just answered a peer.
pub(super) async fn recent_answer(copy: &JournalCopy) -> Option<RegionState> {
    let peers = ask(copy, |_| true).await;
    let answers = peers.iter().filter_map(PeerView::recent_answer);
    answers.max_by_key(|state| state.revision).cloned()
}

/// Whether this node reaches the other region, and the peer `to` does not. The placement of leaders must then leave this leader alone.
pub(crate) async fn would_be_cut_off(copy: &JournalCopy, to: u64) -> bool {
    let reaches = lock(&copy.consensus.link).reaches(copy.env().now());
    reaches
        && ask(copy, |id| id == to)
            .await
            .iter()
            .any(|peer| peer.recent_answer().is_none())
}

/// Returns the views of the chosen peers that answer.
async fn ask(copy: &JournalCopy, is_chosen: impl Fn(u64) -> bool) -> Vec<PeerView> {
    if planted::on("r13_only_the_leaders_talk") {
        return Vec::new();
    }
    let chosen = Vec::from_iter(
        copy.consensus
            .other_members()
            .filter(|(id, _)| is_chosen(id.get())),
    );
    let views = join_all(chosen.iter().map(|(id, peer)| ask_peer(copy, *id, &peer.address))).await;
    views.into_iter().flatten().collect()
}

async fn ask_peer(copy: &JournalCopy, id: NodeId, address: &str) -> Option<PeerView> {
    let mut client = ReportsClient::new(copy.consensus.peers.channel(address));
    let request = GetStatusRequest {
        journal: copy.journal().to_string(),
        ..Default::default()
    };
    let response = copy.env().timeout(RPC_DEADLINE, client.get_status(request)).await;
    let response = response.ok()?.ok()?.into_inner();
    let journal = response.status?.description?;
    let cluster: ClusterId = journal.cluster_id.parse().ok()?;
    // Another node may listen at the member's address by now (H26).
    let is_member = journal.node_id == id.get() && copy.consensus.public_cluster() == Some(cluster);
    let view = PeerView {
        id: id.get(),
        is_up_to_date: journal.confirmed,
        status: region::from_wire(response.vitals?.region?).ok()?,
    };
    is_member.then_some(view)
}
