//! Runs one timer for all named journals, and sends each other node one heartbeat for all their Raft groups. `raft/pulse.rs` has the rules.

use super::Host;
use futures_util::stream::{self, StreamExt};
use redoubt_env::Task;
use redoubt_proto::v1::groups_client::GroupsClient;
use redoubt_proto::v1::{BeatRequest, BeatResponse, GroupBeat};
use redoubt_types::limits::{HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tracing::Instrument;

/// The maximum number of elections that a node starts at once. Their votes must all reach the disks before they time out.
const ELECTIONS_PER_BEAT: usize = 20;

/// Sends the heartbeats of all Raft groups, and moves leaders to their preferred nodes one at a time.
pub(in crate::server) async fn run(host: &Arc<Host>) -> Infallible {
    let mut in_flight: BTreeMap<String, Task<()>> = BTreeMap::new();
    let mut handover: Option<Task<()>> = None;
    let (mut first, mut was_paused) = (0, false);
    loop {
        in_flight.retain(|_, task| !task.is_finished());
        handover.take_if(|task| task.is_finished());
        let mut beats: BTreeMap<String, Vec<GroupBeat>> = BTreeMap::new();
        // After a pause of this process, read the heartbeats that arrived meanwhile before starting any election.
        let mut elections_left = if was_paused { 0 } else { ELECTIONS_PER_BEAT };
        let mut slots = host.named();
        // Rotate the order. Otherwise journals that can't elect a leader would always use up the limit of elections before the later
        // journals.
        first = (first + ELECTIONS_PER_BEAT) % slots.len().max(1);
        slots.rotate_left(first);
        for slot in slots {
            let Ok(copy) = slot.open() else { continue };
            copy.node.heartbeats.beat(&mut elections_left, |address, beat| {
                beats.entry(address).or_default().push(beat)
            });
            if handover.is_none()
                && let Some(to) = copy.node.heartbeats.better_leader()
            {
                let moving = async move { copy.node.transfer.hand_over_to(to).await };
                handover = Some(host.env.spawn(moving.instrument(slot.span.clone())));
            }
        }
        for (address, groups) in beats {
            let to = in_flight.entry(address.clone());
            to.or_insert_with(|| host.env.spawn(send(host.clone(), address, groups)));
        }
        let before = host.env.now();
        host.env.sleep(HEARTBEAT_INTERVAL).await;
        // Never skip the elections twice in a row, because a node that is always late must still start them.
        was_paused = !was_paused && host.env.now().since(before) > 2 * HEARTBEAT_INTERVAL;
    }
}

/// Passes the leadership of this node's journals to other nodes, so that their masters need not wait for an election when this node stops.
pub(in crate::server) async fn hand_over_all(host: &Host) {
    let slots = std::iter::once(host.default.clone()).chain(host.named());
    let handovers = stream::iter(slots).for_each_concurrent(ELECTIONS_PER_BEAT, |slot| async move {
        if let Ok(copy) = slot.open() {
            copy.node.transfer.hand_over().instrument(slot.span.clone()).await;
        }
    });
    let _in_time = host.env.timeout(RPC_DEADLINE, handovers).await;
}

async fn send(host: Arc<Host>, address: String, groups: Vec<GroupBeat>) {
    let mut peer = GroupsClient::new(host.peers.channel(&address));
    let call = peer.beat(BeatRequest {
        groups: groups.clone(),
    });
    let Ok(Ok(answer)) = host.env.timeout(RPC_DEADLINE, call).await else {
        return host.peers.reconnect(&address);
    };
    for (beat, echo) in groups.iter().zip(answer.into_inner().groups) {
        if let Some(Ok(copy)) = host.numbered(beat.number).map(|slot| slot.open()) {
            copy.node.heartbeats.echoed(beat.to_node, echo);
        }
    }
}

/// Responds to another node's heartbeat for its Raft groups.
pub(in crate::server) fn answer(host: &Host, request: &BeatRequest) -> BeatResponse {
    let echo = |beat: &GroupBeat| {
        let copy = host.numbered(beat.number)?.open().ok()?;
        Some(copy.node.heartbeats.echo(beat))
    };
    BeatResponse {
        groups: request
            .groups
            .iter()
            .map(|beat| echo(beat).unwrap_or_default())
            .collect(),
    }
}
