//! Runs one heartbeat timer for all named journals. Each journal is a Raft group, but this node sends only one request to each other node,
//! with the heartbeats of all those Raft groups. `raft/election/heartbeat.rs` has the rules.

use super::Host;
use super::place_leaders::hand_over_if_running;
use futures_util::stream::{self, StreamExt};
use redoubt_env::Task;
use redoubt_proto::v1::groups_client::GroupsClient;
use redoubt_proto::v1::{BeatRequest, BeatResponse, GroupBeat};
use redoubt_types::limits::{HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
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
                let moving = async move { hand_over_if_running(&own, &open, to).await };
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
    let handles = std::iter::once(host.default.clone()).chain(host.named());
    let handovers = stream::iter(handles).for_each_concurrent(ELECTIONS_PER_TICK, |handle| async move {
        if let Ok(open) = handle.open_copy() {
            open.copy
                .transfer
                .hand_over()
                .instrument(handle.span.clone())
                .await;
        }
    });
    let _in_time = host.env.timeout(RPC_DEADLINE, handovers).await;
}

async fn send_heartbeats(host: Arc<Host>, address: String, raft_groups: Vec<GroupBeat>) {
    let mut peer = GroupsClient::new(host.peers.channel(&address));
    let call = peer.beat(BeatRequest {
        groups: raft_groups.clone(),
    });
    let Ok(Ok(response)) = host.env.timeout(RPC_DEADLINE, call).await else {
        return host.peers.reconnect(&address);
    };
    for (heartbeat, heartbeat_response) in raft_groups.iter().zip(response.into_inner().groups) {
        if let Some(Ok(open)) = host
            .copy_by_number(heartbeat.number)
            .map(|handle| handle.open_copy())
        {
            open.copy
                .heartbeats
                .handle_heartbeat_response(heartbeat.to_node, heartbeat_response);
        }
    }
}

/// Responds to another node's heartbeat for its Raft groups.
pub(crate) fn respond(host: &Host, request: &BeatRequest) -> BeatResponse {
    let heartbeat_response = |heartbeat: &GroupBeat| {
        let open = host.copy_by_number(heartbeat.number)?.open_copy().ok()?;
        Some(open.copy.heartbeats.response(heartbeat))
    };
    let responses = request.groups.iter().map(heartbeat_response);
    BeatResponse {
        groups: responses.map(Option::unwrap_or_default).collect(),
    }
}
