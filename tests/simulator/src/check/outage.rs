//! Checks the length of the outage that a single fault causes.

use super::facts;
use crate::cluster::clients::connect;
use crate::cluster::programs::MIN_REPLICAS_LAG_SECONDS;
use crate::cluster::{Cell, Cluster};
use crate::machine::{self, clock};
use crate::monitor::WRITE_EVERY;
use crate::plan::{Fault, Kind};
use crate::simulation::fail;
use redoubt_types::limits::RELEASE_DEADLINE;
use std::time::Duration;

/// The manual's times are for one machine. A takeover or an election has about this many commits, which take longer in a simulation.
const COMMITS: u32 = 16;
/// The manual adds this time for a split vote.
const SPLIT_VOTE_TIME: Duration = Duration::from_secs(1);
const SPLIT_VOTES_MAX: u64 = 2;
/// The monitor writes this often during the allowed outage.
const WRITES: u32 = 16;
const PACE_MIN: Duration = Duration::from_millis(40);
/// How long the check goes on after the allowed outage. An outage may begin a little after its fault.
pub(crate) const WATCHED_AFTER: Duration = Duration::from_secs(2);

/// Checks the outage of the seed's only fault. Call it when the faults' time begins.
pub(crate) async fn check(cluster: &Cluster, fault: Fault, allowed: Duration) {
    let (env, monitor) = (&cluster.env, &cluster.monitor);
    if fault.kind == Kind::LoseQuorum {
        return check_release_deadline(cluster, fault).await;
    }
    let pace = (allowed / WRITES).clamp(PACE_MIN, WRITE_EVERY);
    env.sleep(fault.at - WRITE_EVERY).await;
    monitor.write_every.set(pace);
    env.sleep(WRITE_EVERY).await;
    let (began, term) = (clock::now(), facts::highest_term());
    env.sleep(allowed + WATCHED_AFTER).await;
    monitor.write_every.set(WRITE_EVERY);

    let acknowledged = monitor
        .acknowledgements
        .get()
        .into_iter()
        .filter(|at| *at > began);
    let times = Vec::from_iter([began].into_iter().chain(acknowledged).chain([clock::now()]));
    let longest = times
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default();
    let split_votes = (facts::highest_term() - term)
        .saturating_sub(1)
        .min(SPLIT_VOTES_MAX);
    let bound =
        allowed + SPLIT_VOTE_TIME * split_votes as u32 + 2 * pace + COMMITS * cluster.setup.commit_time();
    tracing::info!("the outage has lasted {longest:.3?}, and the manual allows {allowed:.3?}");
    machine::count("an outage is timed");
    if longest > bound {
        fail(&format!(
            "an outage is too long: {longest:.3?} after {:?} of {:?}, and the bound is {bound:.3?}",
            fault.kind, fault.place
        ));
    }
}

/// Checks that the proxy closes a connection whose reply has waited for the release deadline, and not before.
async fn check_release_deadline(cluster: &Cluster, fault: Fault) {
    let (env, journal) = (&cluster.env, cluster.journal(0));
    env.sleep(fault.at).await;
    let serving = facts::newest_grant(journal.id).map(|(_, name)| name);
    let cell = journal
        .cells
        .get()
        .into_iter()
        .find(|cell| Some(&cell.name) == serving.as_ref());
    let cell = cell.unwrap_or_else(|| fail("no cell serves: there was no fault yet"));
    let connection = connect(env, cell).await;
    let mut connection = connection.unwrap_or_else(|| fail("no cell serves: the proxy takes no connection"));
    while cluster.lasting_faults.get() == 0 {
        env.sleep(Duration::from_millis(10)).await;
    }
    let began = clock::now();
    let outcome = env.timeout(
        RELEASE_DEADLINE + WATCHED_AFTER,
        connection.call(&["SET", "held", "1"]),
    );
    let (outcome, ()) = tokio::join!(biased; outcome, check_acks(cluster, cell));
    let waited = clock::now() - began;
    machine::count("a reply waits for the release deadline");
    if !matches!(outcome, Ok(Err(_))) || waited < RELEASE_DEADLINE - WATCHED_AFTER {
        fail(&format!(
            "the release deadline is not kept: a write gets {outcome:?} after {waited:.3?}"
        ));
    }
}

/// Checks the ACKs that a master gets while nothing is committed (H12). They must stop if it has `min-replicas-to-write`, and go on otherwise.
async fn check_acks(cluster: &Cluster, cell: &Cell) {
    cluster
        .env
        .sleep(Duration::from_secs(3 * MIN_REPLICAS_LAG_SECONDS as u64))
        .await;
    let seconds = cell.model.get().and_then(|server| server.seconds_since_ack());
    if seconds
        .is_none_or(|seconds| (seconds > MIN_REPLICAS_LAG_SECONDS) != cluster.setup.extras.has_min_replicas)
    {
        fail(&format!(
            "a master gets the wrong ACKs: the last one is {seconds:?} s old"
        ));
    }
}
