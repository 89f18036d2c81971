//! Checks the cluster after its faults have ended. [`history`] checks the four guarantees, [`copies`] checks every copy of the data, and
//! [`bounds`] checks disk use, memory and full syncs. [`clocks`], [`durable`], [`expiry`], [`facts`], [`masters`], [`outage`],
//! [`progress`], [`retention`] and [`verdict`] check while the faults go on. [`planned`] checks planned events, and [`kept`] the clients that outlast a master.

mod bounds;
pub(crate) mod clocks;
pub(crate) mod copies;
pub(crate) mod durable;
pub(crate) mod expiry;
pub(crate) mod facts;
pub(crate) mod history;
mod instance;
pub(crate) mod kept;
pub(crate) mod ledger;
pub(crate) mod masters;
pub(crate) mod outage;
pub(crate) mod planned;
pub(crate) mod progress;
pub(crate) mod record;
pub(crate) mod retention;
pub(crate) mod shards;
pub(crate) mod verdict;

use crate::cluster::{Cluster, Journal, Stage};
use crate::machine::{self, clock};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_env::Env;
use std::time::Duration;

/// How soon after the last fault every journal must acknowledge a write. The longest wait is TCP keepalive's 25 s.
pub(crate) const SERVICE_BOUND: Duration = Duration::from_secs(40);
/// How long each of the other checks waits for its property to hold.
pub(crate) const SETTLE_BOUND: Duration = Duration::from_secs(90);

/// The proxy counts this path.
pub(crate) const LOCAL_READ: &str = "a standby answers a read from its own server";

/// Waits for `done`, and fails with `message` if that takes longer than [`SETTLE_BOUND`].
pub(crate) async fn in_time<T>(env: &Env, message: &str, done: impl Future<Output = T>) -> T {
    env.timeout(SETTLE_BOUND, done)
        .await
        .unwrap_or_else(|_| fail(message))
}

/// Calls `check` until it passes, and fails with its error if that takes longer than `bound`.
pub(crate) async fn eventually<T, F>(env: &Env, bound: Duration, mut check: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let until = clock::now() + bound;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(message) if clock::now() > until => fail(&message),
            Err(_) => env.sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Waits until a standby answers a read itself. A standby that passes all reads on to the master would pass every other check.
async fn wait_for_local_read(cluster: &Cluster) {
    let has_standby = |journal: &&Journal| journal.instance.get().is_none() && journal.cells.lock().len() > 1;
    let standbys = cluster.setup.standbys;
    let is_expected =
        standbys.have_clients && !standbys.forward && cluster.journals.get().iter().any(has_standby);
    let count = || machine::counts().get(LOCAL_READ).copied();
    let before = count();
    // A lasting fault may have taken the standby.
    eventually(&cluster.env, SETTLE_BOUND, || async {
        match is_expected && cluster.lasting_faults.get() == 0 && count() == before {
            true => Err("no standby answers a read from its own server".to_owned()),
            false => Ok(()),
        }
    })
    .await;
}

/// Runs all checks. A failed check ends the simulation.
pub(crate) async fn all(cluster: &Cluster) {
    if let Some(dataset) = cluster.sharded.get() {
        return shards::check(dataset).await;
    }
    let (env, journals) = (&cluster.env, cluster.journals.get());
    let healed = clock::now();
    let serves = |journal: &'static Journal| {
        eventually(env, SERVICE_BOUND, move || async move {
            match journal.history.lock().acknowledged_since(healed) {
                Some(_) => Ok(()),
                None => Err(format!("the service does not come back: {}", journal.name)),
            }
        })
    };
    join_all(journals.iter().copied().map(serves)).await;
    tracing::info!("every journal serves again");
    wait_for_local_read(cluster).await;
    cluster.stage.send_replace(Stage::Checks);
    // The clients stop at their next tick.
    env.sleep(Duration::from_millis(100)).await;
    join_all(journals.iter().map(|journal| instance::check(env, journal))).await;
    join_all(journals.iter().map(|journal| copies::check(cluster, journal))).await;
    bounds::check(cluster).await;
    for former in cluster.former_journals.get() {
        former
            .history
            .lock()
            .check_end()
            .unwrap_or_else(|message| fail(&message));
    }
}
