//! Moves the leader of each journal to a node near the journal's serving cell. `election/nearness.rs` has the rules.
//! The leader and the cell can then be lost at once, so this module also starts the election sooner.

use super::Host;
use super::allowance::Allowance;
use super::heartbeats::{ELECTIONS_PER_TICK, hand_over_if_level};
use crate::election::nearness::{Location, Voter};
use crate::election::timer::EARLY_SILENCE_MAX;
use crate::open_copy::OpenCopy;
use crate::raft::disk_state::Condition;
use crate::storage::SeedMember;
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Task;
use redoubt_env::net::host_of;
use redoubt_proto::v1::{IdentifyRequest, cluster_client::ClusterClient};
use redoubt_types::Zone;
use redoubt_types::limits::{ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tracing::Instrument;

/// How often a node asks the other nodes for their zones. It is shorter than a voter's probation.
const ASK_ZONES_EVERY: Duration = Duration::from_secs(2);

/// The shortest pause between two checks for silent leaders. It bounds their cost with many journals.
const EARLY_CHECK_PAUSE_MIN: Duration = Duration::from_millis(20);

/// The zone of each node that has answered, by address.
type Zones = BTreeMap<String, Option<Zone>>;

/// Runs for ever if the node has a zone and the placement is on.
pub(crate) async fn run(host: &Arc<Host>) {
    if host.config.placement.active_zone().is_some() {
        let zones = watch::Sender::new(Zones::new());
        tokio::join!(
            learn_zones(host, &zones),
            move_leaders(host, &zones),
            elect_early(host)
        );
    }
}

/// Makes the early attempts at elections. Each vote costs syncs, so only some journals get such an attempt when a node falls silent. The
/// others wait for their regular timers.
async fn elect_early(host: &Host) {
    let (mut elections, mut refill_at) = (Allowance::new(0), host.env.now());
    loop {
        let now = host.env.now();
        if now >= refill_at {
            (elections, refill_at) = (Allowance::new(ELECTIONS_PER_TICK), now.plus(EARLY_SILENCE_MAX));
        }
        let allowed = match host.stall_prevents_elections() {
            true => Allowance::new(0),
            false => elections.clone(),
        };
        let jobs = host.jobs(&host.all(), move |open| {
            allowed.lend(|left| open.copy.heartbeats.stand_early(left))
        });
        let attempts = host.run_jobs_in_time(jobs).await;
        let next = attempts
            .into_iter()
            .flatten()
            .flatten()
            .fold(now.plus(EARLY_SILENCE_MAX), Ord::min);
        host.env
            .sleep_until(next.max(now.plus(EARLY_CHECK_PAUSE_MIN)))
            .await;
    }
}

async fn learn_zones(host: &Host, zones: &watch::Sender<Zones>) {
    loop {
        host.env.sleep(ASK_ZONES_EVERY).await;
        let default = host.default.open_copy();
        let Ok(members) = default.map(|open| open.copy.consensus.other_members()) else {
            continue;
        };
        let asked = members.map(|(_, peer)| async move {
            let mut client = ClusterClient::new(host.peers.channel(&peer.address));
            let call = client.identify(IdentifyRequest {});
            let zone = match host.env.timeout(RPC_DEADLINE, call).await {
                Ok(Ok(response)) => redoubt_proto::zone::read(response.metadata()),
                _ => zones.borrow().get(&peer.address)?.clone(),
            };
            Some((peer.address, zone))
        });
        let answers = join_all(asked).await;
        zones.send_replace(answers.into_iter().flatten().collect());
    }
}

async fn move_leaders(host: &Arc<Host>, zones: &watch::Sender<Zones>) {
    // The end of each journal's applied log at the previous tick. Under load, every follower is slightly behind the current end.
    let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
    loop {
        host.env.sleep(HEARTBEAT_INTERVAL).await;
        let earlier = std::mem::take(&mut ends);
        let known_zones = Arc::new(zones.borrow().clone());
        let (moves, mut jobs) = (Allowance::new(ELECTIONS_PER_TICK), Vec::new());
        for handle in host.all() {
            let number = handle.number;
            let end = earlier.get(&number).copied().unwrap_or(u64::MAX);
            let (own, zones, moves) = (host.clone(), known_zones.clone(), moves.clone());
            jobs.push(host.job(number, move |open| {
                let new_end = open.copy.progress().borrow().applied_end;
                let nearer = moves.take_if(|| nearer_voter(&own, &open, &zones, end));
                (number, new_end, nearer.map(|to| start_move(&own, open, to)))
            }));
        }
        let results = host.run_jobs_in_time(jobs).await;
        let mut transfers = Vec::new();
        for (number, end, transfer) in results.into_iter().flatten() {
            ends.insert(number, end);
            transfers.extend(transfer);
        }
        join_all(transfers).await;
    }
}

fn start_move(host: &Arc<Host>, open: Arc<OpenCopy>, to: u64) -> Task<()> {
    let (own, span) = (host.clone(), open.span.clone());
    let log = move || {
        tracing::info!(
            to,
            "moving the leadership to a node that is nearer to the serving cell"
        )
    };
    redoubt_env::simulation::reached("a leader moves to the serving cell");
    let moving = async move { hand_over_if_level(&own, &open, to, log).await };
    host.env.spawn(moving.instrument(span))
}

/// Returns the voter that should lead instead of this node. A voter is up to date if its log reaches `end`.
fn nearer_voter(host: &Host, open: &OpenCopy, zones: &Zones, end: u64) -> Option<u64> {
    let (copy, now) = (&open.copy, host.env.now());
    let Ok((raft, term)) = copy.consensus.leading() else {
        copy.heartbeats.heartbeat_state().nearness.forget_cell();
        return None;
    };
    if copy.heartbeats.heartbeat_state().handed_over_term == Some(term) {
        // A second successor would split the vote.
        return None;
    }
    let serving = {
        let state = copy.state();
        let writer = state
            .serving_writer(now)
            .filter(|(writer, remaining)| *remaining > writer.lease / 2);
        writer.and_then(|(writer, _)| open.cells.serving_location(writer, now))
    };
    let locate = |zone: &Option<Zone>, address: &str| Location {
        zone: zone.clone(),
        host: host_of(address).to_owned(),
    };
    let members = copy.consensus.settled_voters()?;
    let me = copy.identity().node;
    let own_address = &members.iter().find(|m| m.node == me)?.address;
    let own = locate(&host.config.placement.zone, own_address);
    let matched = raft.metrics().borrow_watched().replication.clone()?;
    let voter = |member: &SeedMember| {
        let (id, disks) = (member.node.get(), copy.consensus.conditions.disks());
        let responds = disks
            .last_report(id, now)
            .is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
        let condition = if disks.is_well(id, now) {
            Condition::Well
        } else {
            Condition::Slow
        };
        Some(Voter {
            id,
            location: locate(zones.get(&member.address)?, &member.address),
            is_up_to_date: matches!(matched.get(&id), Some(Some(at)) if at.index + 1 >= end),
            condition: responds.then_some(condition),
        })
    };
    let others = members.iter().filter(|m| m.node != me);
    let voters: Vec<_> = others.filter_map(voter).collect();
    copy.heartbeats
        .heartbeat_state()
        .nearness
        .choose(serving, &own, &voters, now)
}
