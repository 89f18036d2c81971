//! Checks that the cluster works while its faults last. The manual states the bounds (docs/setup/high-availability.md).

use super::facts;
use crate::cluster::{Cluster, Journal};
use crate::machine::{self, clock};
use crate::plan::Lasting;
use crate::simulation::fail;
use futures_util::future::join_all;
use std::time::Duration;

/// The longest time without an acknowledged write, after the last fault has begun.
const RESUME_BOUND: Duration = Duration::from_secs(20);
/// The same while every sync is slow.
const SLOW_RESUME_BOUND: Duration = Duration::from_secs(40);
/// No leader and no writer changes later than this after the last fault has begun.
const SETTLE_BOUND: Duration = Duration::from_secs(90);
/// A journal has settled after this long without a change. The placement of leaders waits 30 s before it asks a node again.
const SETTLED_AFTER: Duration = Duration::from_secs(35);
/// The longest time without an acknowledged write while nothing changes. With slow syncs, a new editlog and a trim may come together.
const CALM_BOUND: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Returns the highest term of `journal`, and its newest grant.
fn roles(journal: &Journal) -> impl PartialEq + use<> {
    (
        facts::terms(journal.id).into_iter().max(),
        facts::newest_grant(journal.id),
    )
}

/// Returns when a write of the monitor was last acknowledged, at any cell. A journal without cells needs none.
fn last_write(cluster: &Cluster, journal: &Journal) -> Duration {
    let writers = cluster
        .monitor
        .writers
        .get()
        .into_iter()
        .filter(|it| it.stays_in(journal));
    writers
        .map(|it| it.acknowledged_at.get())
        .max()
        .unwrap_or(clock::now())
}

/// Checks that slow syncs on all nodes stop no writes, and change no leader or writer. Call it when the faults' time begins.
pub(crate) async fn check_calm(cluster: &Cluster, from: Duration, until: Duration) {
    let end = clock::now() + until;
    cluster.env.sleep(from).await;
    let journals = cluster.journals.get();
    let before = Vec::from_iter(journals.iter().map(|journal| roles(journal)));
    while clock::now() < end {
        for (journal, before) in journals.iter().zip(&before) {
            if roles(journal) != *before {
                fail(&format!(
                    "slow syncs change a leader or a writer: {}",
                    journal.name
                ));
            }
            if clock::now() > last_write(cluster, journal) + CALM_BOUND {
                fail(&format!("slow syncs stop the writes: {}", journal.name));
            }
        }
        cluster.env.sleep(LOOK_EVERY).await;
    }
    machine::count("writes go on with slow syncs");
}

/// Waits until every journal has settled. Call it when the last fault has begun.
pub(crate) async fn check(cluster: &Cluster, lasting: Lasting) {
    let bound = lasting.calm_until.map_or(RESUME_BOUND, |_| SLOW_RESUME_BOUND);
    let journals = cluster.journals.get();
    join_all(journals.iter().map(|journal| settle(cluster, journal, bound))).await;
    machine::count("a cluster works while its faults last");
}

async fn settle(cluster: &Cluster, journal: &Journal, resume_bound: Duration) {
    let (name, times) = (&journal.name, cluster.fault_times.get());
    let began = times.values().map(|it| it.start).max().unwrap_or_default();
    let (mut known, mut changed_at, mut longest) = (roles(journal), clock::now(), Duration::ZERO);
    loop {
        let (now, written_at) = (clock::now(), last_write(cluster, journal).max(began));
        longest = longest.max(now - written_at);
        if longest > resume_bound {
            fail(&format!(
                "writes do not resume while the faults last: {name}, since {written_at:.3?}"
            ));
        }
        if std::mem::replace(&mut known, roles(journal)) != known {
            changed_at = now;
        }
        if changed_at > began + SETTLE_BOUND {
            fail(&format!(
                "the leader or the writer keeps changing while the faults last: {name}"
            ));
        }
        if now > changed_at.max(began + resume_bound).max(written_at) + CALM_BOUND {
            fail(&format!(
                "writes stop again while the faults last: {name}, since {written_at:.3?}"
            ));
        }
        if now >= changed_at + SETTLED_AFTER {
            let settled = changed_at - began;
            return tracing::info!(
                "{name} has settled after {settled:.3?}, and its longest outage was {longest:.3?}"
            );
        }
        cluster.env.sleep(LOOK_EVERY).await;
    }
}
