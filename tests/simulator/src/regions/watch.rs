//! Checks the roles, the lag and the streams of both regions while the faults go on.

use super::{LAG_CHECKS, RESETS};
use crate::check::facts;
use crate::cluster::admin::DEADLINE;
use crate::cluster::{Cluster, Journal, Shared, Stage, leak};
use crate::machine::random::{self, Random};
use crate::machine::{self, clock};
use crate::simulation::fail;
use redoubt_client::TailEvent;
use redoubt_env::Env;
use redoubt_types::RegionRole::{Fenced, Joining, Mirror, Source, Yielded};
use redoubt_types::{Offset, RegionState};
use std::time::Duration;

const SAMPLE_EVERY: Duration = Duration::from_millis(20);
const ASK_EVERY: Duration = Duration::from_millis(200);
const READ_EVERY: Duration = Duration::from_millis(500);

/// The committed tails of all journals at many times, oldest first.
type Tails = Shared<Vec<(Duration, Vec<u64>)>>;

pub(super) fn start(cluster: &'static Cluster) {
    let (env, tails) = (&cluster.env, leak(Tails::default()));
    cluster.spawn(async move {
        loop {
            let all = Vec::from_iter(
                cluster
                    .journals
                    .get()
                    .iter()
                    .map(|it| facts::committed_tail(it.id)),
            );
            tails.lock().push((clock::now(), all));
            env.sleep(SAMPLE_EVERY).await;
        }
    });
    for number in 0..cluster.setup.cells.len() {
        cluster.spawn(follow_state(cluster, number, tails));
        cluster.spawn(async move {
            let mut random = random::sequence("node reads");
            while *cluster.stage.borrow() < Stage::Checks {
                let _may_fail = env
                    .timeout(DEADLINE, read_node(env, cluster.journal(number), &mut random))
                    .await;
                compare_records(cluster, number);
                env.sleep(READ_EVERY).await;
            }
        });
    }
}

async fn follow_state(cluster: &Cluster, number: usize, tails: &Tails) {
    let journal = cluster.journal(number);
    let client = journal.client(&cluster.env);
    loop {
        cluster.env.sleep(ASK_EVERY).await;
        let asked_at = clock::now();
        let Ok(own) = client.region(DEADLINE).await.map(|seen| seen.status.own) else {
            continue;
        };
        let before = std::mem::replace(&mut cluster.regions.states.lock()[number], own.clone());
        let RegionState { role, rank, tail, .. } = own;
        if own.revision != before.revision {
            tracing::info!("JOURNAL {number}: {role} at rank {rank} and offset {tail}");
            if (before.role, role, before.rank) == (Mirror, Mirror, rank) {
                machine::count(RESETS);
            }
        } else if matches!(role, Fenced | Yielded | Joining) && tail != before.tail {
            fail(&format!(
                "a journal that is {role} commits a write: {} became {tail}",
                before.tail
            ));
        }
        if role == Fenced && cluster.regions.agree_since(asked_at) {
            fail(&format!(
                "a journal is fenced without a forced promotion: journal {number} at {tail}"
            ));
        }
        check_lag(cluster, number, &own, asked_at, tails);
        journal.rejoins.set(own.rejoins);
        // The administrator gives the new id to the programs that have `--cluster`.
        if own.rejoins != before.rejoins && cluster.setup.pins_cluster {
            for cell in journal.cells.get() {
                cell.proxy.kill();
                cell.replay.kill();
            }
        }
    }
}

/// Checks that a journal has every byte that the other one had committed one lag before the request (R8).
fn check_lag(cluster: &Cluster, number: usize, own: &RegionState, asked_at: Duration, tails: &Tails) {
    let Some(lag) = own.lag.filter(|_| own.role != Source) else {
        return;
    };
    let sample = tails.lock().iter().rfind(|(at, _)| *at + lag < asked_at).cloned();
    if let Some((at, all)) = sample.filter(|(at, _)| cluster.regions.agree_since(*at)) {
        machine::count(LAG_CHECKS);
        let (tail, committed) = (own.tail.get(), all[number ^ 1]);
        if tail < committed {
            fail(&format!(
                "the lag is too low: {lag:?} at offset {tail}, but the source had {committed} at {at:.6?}"
            ));
        }
    }
}

/// Checks that one journal's stream is a prefix of the other's.
pub(super) fn compare_records(cluster: &Cluster, number: usize) {
    let [one, other] = [number, number ^ 1].map(|number| cluster.journal(number).record.lock());
    if cluster.regions.agree_since(clock::now()) && !one.agrees_with_record(&other) {
        fail(&format!(
            "a mirror differs from its source: in {:?} and {:?}",
            one.range(),
            other.range()
        ));
    }
}

/// Reads one entry at any offset of any node. That also fills the node's caches, which a reset must empty (R6).
async fn read_node(env: &Env, journal: &Journal, random: &mut Random) -> Option<()> {
    let node = random.pick(&journal.members.get());
    let client = journal.client_at(env, node);
    let held = client.describe_node(&node.address(), false).await.ok()?;
    let (beginning, last) = (held.beginning.get(), held.position.tail.get().checked_sub(1)?);
    let from = random.within(beginning..=last.max(beginning));
    if let TailEvent::Entry(entry) = client.tail(Offset::new(from), true).next().await.ok()? {
        let record = journal.record.lock();
        let is_same_stream = held.cluster == journal.id.after_rejoins(record.rejoins);
        if is_same_stream && !record.agrees_with(entry.start.get(), &entry.bytes) {
            fail(&format!(
                "a copy differs from the journal: {} at {from}",
                node.name
            ));
        }
    }
    Some(())
}
