//! Runs one heartbeat timer for all named journals. Each journal is a Raft group, but this node sends only one request to each other node,
//! with the heartbeats of all those Raft groups. `election/heartbeat.rs` has the rules.
//!
//! Each tick also lets the leader of every journal check its own progress, and yield if the cells don't get through to it.
//!
//! Each journal does its part on its own thread. A stalled thread sends its journals' heartbeats in a later round, and the other
//! journals' go on.

use super::Host;
use super::allowance::Allowance;
use super::jobs::RunningJobs;
use crate::election::catalog_version::CatalogVersion;
use crate::open_copy::OpenCopy;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use redoubt_env::Task;
use redoubt_env::blocking::lock;
use redoubt_proto::v1::group_echo::Kind;
use redoubt_proto::v1::groups_client::GroupsClient;
use redoubt_proto::v1::{BeatRequest, BeatResponse, GroupBeat, GroupEcho};
use redoubt_types::BootTime;
use redoubt_types::limits::{ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tonic::Response;
use tracing::Instrument;

/// The maximum number of elections that a node starts at once. Each vote must be written to disk, and all these writes must finish before
/// the elections time out.
pub(super) const ELECTIONS_PER_TICK: usize = 20;

/// One journal's part of a tick.
struct Tick {
    /// When the round that asked for this tick began.
    began: BootTime,
    /// The heartbeats to send, each with its follower's address.
    heartbeats: Vec<(String, GroupBeat)>,
    /// A handover, or a call to a reverted follower.
    task: Option<Task<()>>,
}

/// Sends the heartbeats of all Raft groups, and moves leaders to their preferred nodes one at a time.
pub(crate) async fn run(host: &Arc<Host>) -> Infallible {
    // Each address has at most two requests. The second is for late ticks, which could otherwise always find a request in flight.
    let mut in_flight: BTreeMap<(String, bool), Task<()>> = BTreeMap::new();
    let mut running: RunningJobs<Tick> = Vec::new();
    let mut handovers: Vec<Task<()>> = Vec::new();
    let (mut first, mut was_paused) = (0, false);
    loop {
        let began = host.env.now();
        handovers.retain(|task| !task.is_finished());
        // If this process or one of its threads was paused, heartbeats may have arrived that it has not read yet. So start no election in
        // this tick.
        let may_elect = !was_paused && !host.stall_prevents_elections();
        let elections = Allowance::new(if may_elect { ELECTIONS_PER_TICK } else { 0 });
        let moves = Allowance::new(usize::from(handovers.is_empty()));
        let mut handles = host.all();
        // Start with a different journal in each tick. Otherwise journals that can't elect a leader could use up the limit of elections in
        // every tick, and the journals after them would never get a turn.
        first = (first + ELECTIONS_PER_TICK) % handles.len().max(1);
        handles.rotate_left(first);
        let own = host.clone();
        let jobs = host.jobs(&handles, move |open| tick(&own, open, began, &elections, &moves));
        let ticks = host.run_round(&mut running, jobs).await;
        let mut heartbeats: BTreeMap<(String, bool), Vec<GroupBeat>> = BTreeMap::new();
        for tick in ticks {
            let is_late = tick.began != began;
            handovers.extend(tick.task);
            for (address, heartbeat) in tick.heartbeats {
                heartbeats.entry((address, is_late)).or_default().push(heartbeat);
            }
        }
        in_flight.retain(|_, task| !task.is_finished());
        for ((address, is_late), raft_groups) in heartbeats {
            let to = in_flight.entry((address.clone(), is_late));
            to.or_insert_with(|| {
                host.env
                    .spawn(send_heartbeats(host.clone(), address, raft_groups))
            });
        }
        host.env.sleep_until(began.plus(HEARTBEAT_INTERVAL)).await;
        // Never skip the elections in two ticks in a row. Otherwise a node whose timer is always late would never start an election.
        was_paused = !was_paused && host.env.now().since(began) > 2 * HEARTBEAT_INTERVAL;
    }
}

fn tick(
    host: &Arc<Host>,
    open: Arc<OpenCopy>,
    began: BootTime,
    elections: &Allowance,
    moves: &Allowance,
) -> Tick {
    let mut heartbeats = Vec::new();
    let queue = |address: String, heartbeat: GroupBeat| heartbeats.push((address, heartbeat));
    if host.env.now().since(began) < ELECTION_TIMEOUT_MAX {
        elections.lend(|left| open.copy.heartbeats.heartbeat(left, queue));
    } else {
        // The leader only seems silent if its heartbeats wait behind this tick. So start no election.
        open.copy.heartbeats.heartbeat(&mut 0, queue);
    }
    let (own, span) = (host.clone(), open.span.clone());
    let successor = elections.take_if(|| open.copy.heartbeats.heartbeat_state().appeals.successor.take());
    let reverted = lock(&open.copy.consensus.followers).take_reverted();
    let task = if let Some(to) = successor {
        let yielding = async move { yield_for_cells(&own, &open, to).await };
        Some(host.env.spawn(yielding.instrument(span)))
    } else if !reverted.is_empty() {
        Some(host.env.spawn(mark_reverted(open, reverted).instrument(span)))
    } else if let Some(to) = moves.take_if(|| open.copy.heartbeats.better_leader()) {
        let moving = async move { hand_over_if_level(&own, &open, to, || ()).await };
        Some(host.env.spawn(moving.instrument(span)))
    } else {
        None
    };
    Tick {
        began,
        heartbeats,
        task,
    }
}

/// Hands the leadership of each journal that this node leads to another node. The Redis masters that write to these journals then need not
/// wait for an election when this node stops.
pub(crate) async fn hand_over_all(host: &Host) {
    host.is_stopping.store(true, Ordering::Relaxed);
    let handovers = stream::iter(host.all()).for_each_concurrent(ELECTIONS_PER_TICK, |handle| async move {
        let handover = handle.call(|open| async move { open.copy.transfer.hand_over().await });
        // A closed copy does not lead.
        drop(handover.await);
    });
    let _in_time = host.env.timeout(RPC_DEADLINE, handovers).await;
}

async fn mark_reverted(open: Arc<OpenCopy>, followers: BTreeSet<u64>) {
    join_all(followers.iter().map(|id| open.copy.consensus.mark_reverted(*id))).await;
}

/// Hands the leadership to the follower `to`, which hears a cell that does not get through to this node.
async fn yield_for_cells(host: &Host, open: &OpenCopy, to: u64) {
    let copy = &open.copy;
    let answer = copy.consensus.ask_can_lead(to, false).await;
    if answer.is_some_and(|answer| answer.refused.is_none()) && is_level(host, open, to).await {
        redoubt_env::simulation::reached("a leader yields to a node that hears a cell");
        tracing::warn!(
            to,
            "the cells reach another node but don't get through to this one, so that node takes over as leader. Check the firewall and \
             the MTU between the cells and this node, and this node's clock and certificate"
        );
        copy.heartbeats.heartbeat_state().appeals.awaits_writer =
            !redoubt_env::planted::on("yielded_node_leads_again");
        copy.transfer.hand_over_to(to).await;
    }
}

/// Moves a leader that works, if the successor `to` can work too. It calls `on_move` before the transfer.
pub(super) async fn hand_over_if_level(host: &Host, open: &OpenCopy, to: u64, on_move: impl FnOnce()) {
    if open.copy.transfer.sync_time_if_fit(to).await.is_some() && is_level(host, open, to).await {
        on_move();
        open.copy.transfer.hand_over_to(to).await;
    }
}

/// Whether the voter `to` confirms now that its copy is open and up to date. A transfer to a node that stops or starts would leave the
/// journal without a leader for so long that the lease lapses.
async fn is_level(host: &Host, open: &OpenCopy, to: u64) -> bool {
    let copy = &open.copy;
    if crate::mirror::peers::would_be_cut_off(copy, to).await {
        return false;
    }
    let follower = copy.transfer.most_advanced_follower(|id| id == to);
    let Some((address, heartbeat)) = follower.and_then(|to| copy.heartbeats.heartbeat_for(to)) else {
        return false;
    };
    let (responses, _) = exchange(host, &address, vec![heartbeat]).await;
    matches!(&responses[..], [echo] if echo.kind() == Kind::Level)
}

/// Returns one response for each heartbeat, and the version of the node's catalog. If the node does not answer, each response says that the
/// copy is absent.
async fn exchange(
    host: &Host,
    address: &str,
    groups: Vec<GroupBeat>,
) -> (Vec<GroupEcho>, Option<CatalogVersion>) {
    let (mut peer, count) = (GroupsClient::new(host.peers.channel(address)), groups.len());
    let call = peer.beat(BeatRequest { groups });
    match host.env.timeout(RPC_DEADLINE, call).await {
        Ok(Ok(response)) => {
            let version = CatalogVersion::read(response.metadata());
            (response.into_inner().groups, version)
        }
        _ => {
            host.peers.reconnect(address);
            (vec![GroupEcho::default(); count], None)
        }
    }
}

async fn send_heartbeats(host: Arc<Host>, address: String, raft_groups: Vec<GroupBeat>) {
    let (responses, version) = exchange(&host, &address, raft_groups.clone()).await;
    let mut jobs = Vec::new();
    for (heartbeat, response) in raft_groups.iter().zip(responses) {
        let follower = heartbeat.to_node;
        jobs.push(host.job(heartbeat.number, move |open| {
            open.copy.heartbeats.record_catalog_version(follower, version);
            open.copy.heartbeats.handle_heartbeat_response(follower, response);
        }));
    }
    host.run_jobs_even_late(jobs).await;
}

/// Responds to another node's heartbeat for its Raft groups. The response for a copy on a stalled thread is that of a closed copy, but the
/// copy still records the leader's contact later.
pub(crate) async fn respond(host: &Host, request: BeatRequest) -> Response<BeatResponse> {
    let mut jobs = Vec::new();
    for heartbeat in request.groups {
        let number = heartbeat.number;
        jobs.push(host.job(number, move |open| open.copy.heartbeats.response(&heartbeat)));
    }
    let echoes = host.run_jobs_even_late(jobs).await;
    let mut groups: Vec<GroupEcho> = echoes.into_iter().map(Option::unwrap_or_default).collect();
    // No leadership must move to a node that stops.
    if host.is_stopping.load(Ordering::Relaxed) {
        for echo in groups.iter_mut().filter(|echo| echo.kind() == Kind::Level) {
            echo.set_kind(Kind::Behind);
        }
    }
    let mut response = Response::new(BeatResponse { groups });
    let version = CatalogVersion::of(&host.catalog.borrow());
    version.write(response.metadata_mut());
    response
}
