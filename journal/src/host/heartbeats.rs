//! Runs one heartbeat timer for all named journals. Each journal is a Raft group, but this node sends only one request to each other node,
//! with the heartbeats of all those Raft groups. `raft/election/heartbeat.rs` has the rules.

use super::catalog::DEFAULT_NUMBER;
use super::{Host, OpenCopy};
use futures_util::stream::{self, StreamExt};
use redoubt_env::Task;
use redoubt_proto::v1::group_echo::Kind;
use redoubt_proto::v1::groups_client::GroupsClient;
use redoubt_proto::v1::{BeatRequest, BeatResponse, GroupBeat, GroupEcho};
use redoubt_types::limits::{HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tracing::Instrument;

/// The maximum number of elections that a node starts at once. Each vote must be written to disk, and all these writes must finish before
/// the elections time out.
pub(super) const ELECTIONS_PER_TICK: usize = 20;

/// Sends the heartbeats of all Raft groups, and moves leaders to their preferred nodes one at a time.
pub(crate) async fn run(host: &Arc<Host>) -> Infallible {
    let mut in_flight: BTreeMap<String, Task<()>> = BTreeMap::new();
    let mut handover: Option<Task<()>> = None;
    let (mut first, mut was_paused) = (0, false);
    loop {
        in_flight.retain(|_, task| !task.is_finished());
        handover.take_if(|task| task.is_finished());
        let mut heartbeats: BTreeMap<String, Vec<GroupBeat>> = BTreeMap::new();
        // If this process was paused, heartbeats may have arrived that it has not read yet. So start no election in this tick.
        let mut elections_left = if was_paused { 0 } else { ELECTIONS_PER_TICK };
        let mut handles = host.named();
        // Start with a different journal in each tick. Otherwise journals that can't elect a leader could use up the limit of elections in
        // every tick, and the journals after them would never get a turn.
        first = (first + ELECTIONS_PER_TICK) % handles.len().max(1);
        handles.rotate_left(first);
        for handle in handles {
            let Ok(open) = handle.open_copy() else { continue };
            let queue = |address, heartbeat| heartbeats.entry(address).or_default().push(heartbeat);
            open.copy.heartbeats.heartbeat(&mut elections_left, queue);
            if handover.is_none()
                && let Some(to) = open.copy.heartbeats.better_leader()
            {
                let own = host.clone();
                let moving = async move { hand_over_if_level(&own, &open, to).await };
                handover = Some(host.env.spawn(moving.instrument(handle.span.clone())));
            }
        }
        for (address, raft_groups) in heartbeats {
            let to = in_flight.entry(address.clone());
            to.or_insert_with(|| {
                host.env
                    .spawn(send_heartbeats(host.clone(), address, raft_groups))
            });
        }
        let before = host.env.now();
        host.env.sleep(HEARTBEAT_INTERVAL).await;
        // Never skip the elections in two ticks in a row. Otherwise a node whose timer is always late would never start an election.
        was_paused = !was_paused && host.env.now().since(before) > 2 * HEARTBEAT_INTERVAL;
    }
}

/// Hands the leadership of each journal that this node leads to another node. The Redis masters that write to these journals then need not
/// wait for an election when this node stops.
pub(crate) async fn hand_over_all(host: &Host) {
    host.is_stopping.store(true, Ordering::Relaxed);
    let handovers = stream::iter(host.all()).for_each_concurrent(ELECTIONS_PER_TICK, |handle| async move {
        if let Ok(open) = handle.open_copy() {
            let hand_over = open.copy.transfer.hand_over();
            hand_over.instrument(handle.span.clone()).await;
        }
    });
    let _in_time = host.env.timeout(RPC_DEADLINE, handovers).await;
}

/// Moves a leader that works, if the successor `to` confirms now that its copy is open and up to date. A transfer to a node that stops or
/// starts would leave the journal without a leader for so long that the lease lapses.
pub(super) async fn hand_over_if_level(host: &Host, open: &OpenCopy, to: u64) {
    let Some((address, heartbeat)) = open.copy.heartbeats.heartbeat_for(to) else {
        return;
    };
    if matches!(&exchange(host, &address, vec![heartbeat]).await[..], [echo] if echo.kind() == Kind::Level) {
        open.copy.transfer.hand_over_to(to).await;
    }
}

/// Returns one response for each heartbeat. If the node does not answer, each response says that the copy is absent.
async fn exchange(host: &Host, address: &str, groups: Vec<GroupBeat>) -> Vec<GroupEcho> {
    let (mut peer, count) = (GroupsClient::new(host.peers.channel(address)), groups.len());
    let call = peer.beat(BeatRequest { groups });
    match host.env.timeout(RPC_DEADLINE, call).await {
        Ok(Ok(response)) => response.into_inner().groups,
        _ => {
            host.peers.reconnect(address);
            vec![GroupEcho::default(); count]
        }
    }
}

async fn send_heartbeats(host: Arc<Host>, address: String, raft_groups: Vec<GroupBeat>) {
    let responses = exchange(&host, &address, raft_groups.clone()).await;
    for (heartbeat, response) in raft_groups.iter().zip(responses) {
        let handle = host.copy_by_number(heartbeat.number);
        if let Some(Ok(open)) = handle.map(|handle| handle.open_copy()) {
            let heartbeats = &open.copy.heartbeats;
            heartbeats.handle_heartbeat_response(heartbeat.to_node, response);
        }
    }
}

/// Responds to another node's heartbeat for its Raft groups.
pub(crate) fn respond(host: &Host, request: &BeatRequest) -> BeatResponse {
    let heartbeat_response = |heartbeat: &GroupBeat| {
        let handle = match heartbeat.number {
            DEFAULT_NUMBER => host.default.clone(),
            number => host.copy_by_number(number)?,
        };
        let mut response = handle.open_copy().ok()?.copy.heartbeats.response(heartbeat);
        // No leadership must move to a node that stops.
        if response.kind() == Kind::Level && host.is_stopping.load(Ordering::Relaxed) {
            response.set_kind(Kind::Behind);
        }
        Some(response)
    };
    let responses = request.groups.iter().map(heartbeat_response);
    BeatResponse {
        groups: responses.map(Option::unwrap_or_default).collect(),
    }
}
