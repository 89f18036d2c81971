//! Runs the seeds in which an administrator handles disasters, also by mistake.
//!
//! The administrator runs the commands of [`mirror`] or [`recovery`] at random moments, and follows the verdicts' [`remedies`]. Such a seed may
//! lose acknowledged writes, so [`writes`] replaces the usual clients and their checks. [`watch`] checks while the faults go on.

pub(crate) mod mirror;
pub(crate) mod recovery;
pub(crate) mod remedies;
mod watch;
pub(crate) mod writes;

use crate::check::history::Token;
use crate::check::verdict::NOTICE_BOUND;
use crate::check::{SETTLE_BOUND, eventually};
use crate::cluster::admin::client_of;
use crate::cluster::{Cluster, Journal, Node, Shared, Stage, addresses};
use crate::machine::{clock, random};
use crate::monitor::{self, Survey};
use crate::plan::{Fault, Kind};
use crate::simulation::fail;
use redoubt_dataset::Listing;
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::collections::BTreeSet;
use std::time::Duration;

/// The paths that a search with an administrator counts.
pub(crate) const PATHS: [&str; 11] = [
    mirror::ADDS,
    mirror::REMOVES,
    mirror::GIVES_UP,
    mirror::IS_REFUSED,
    recovery::MISTAKES,
    recovery::CREATES_AGAIN,
    recovery::KEEPS_OLD,
    recovery::KEEPS_RECOVERED,
    remedies::FOLLOWS,
    watch::TWO_WRITERS,
    writes::SAVED,
];

/// How soon after the last fault the remedies must have led to `well`.
const REMEDIES_BOUND: Duration = Duration::from_secs(150);
const SURVEY_EVERY: Duration = Duration::from_secs(1);

/// The director's knowledge of the administrator's work. It stays empty in other seeds.
#[derive(Default)]
pub(crate) struct Administrator {
    plan: Shared<Vec<Fault>>,
    /// The number of disturbances that the administrator causes now, and the end of the last one.
    disturbances: Shared<(u32, Duration)>,
    /// Whether a command has had a flag that accepts a loss.
    has_consented: Shared<bool>,
    /// Whether nothing fences a second writer. A region has left its pair, or the recovered node's log had no lineage to mark.
    lacks_fence: Shared<bool>,
    /// Whether the administrator has made two independent journals on purpose.
    pub(crate) are_independent: Shared<bool>,
    /// The writes in the files that the commands have saved.
    saved: Shared<BTreeSet<Token>>,
    /// The writes that only destroyed disks have held.
    destroyed: Shared<BTreeSet<Token>>,
    /// The region that is lost for good.
    pub(crate) lost_region: Shared<Option<usize>>,
    /// A region whose cells must not take over, and since when.
    pub(crate) unfit_region: Shared<Option<(usize, Duration)>>,
    recovery: Shared<Option<recovery::Recovered>>,
}

/// Starts the checks that run during the faults of `plan`.
pub(crate) fn start(cluster: &'static Cluster, plan: &[Fault]) {
    cluster.administrator.plan.set(plan.to_vec());
    cluster.is_disturbed.set(true);
    watch::start(cluster);
}

/// Returns the time since which every program runs, and reaches all others. One node of three may be cut off from the other region.
fn calm_since(cluster: &Cluster) -> Duration {
    use Kind::*;
    let (plan, times) = (cluster.administrator.plan.get(), cluster.fault_times.get());
    let begun = || plan.iter().filter_map(|it| Some((it, times.get(&it.number)?)));
    let disturbances = begun().filter(|(fault, during)| match fault.kind {
        AddMirror | RemoveMirror | Switch | Promote | Rejoin | Recover | FollowRemedy | Compact => false,
        CutNode if cluster.setup.nodes >= 3 => begun().any(|(other, then)| {
            other.kind == CutNode
                && other.number != fault.number
                && then.start < during.end
                && during.start < then.end
        }),
        _ => true,
    });
    let own = match cluster.administrator.disturbances.get() {
        (0, ended) => ended,
        _ => Duration::MAX,
    };
    disturbances.fold(own, |latest, (_, during)| latest.max(during.end))
}

/// Runs `work`, which stops programs, so that no check takes that time for calm.
pub(crate) async fn disturb<T>(cluster: &Cluster, work: impl Future<Output = T>) -> T {
    let disturbances = &cluster.administrator.disturbances;
    disturbances.lock().0 += 1;
    let result = work.await;
    disturbances.set((disturbances.get().0 - 1, clock::now()));
    result
}

/// Returns each journal with cells, unless its region is lost.
fn journals(cluster: &Cluster) -> Vec<(usize, &'static Journal)> {
    let (all, lost) = (cluster.journals.get(), cluster.administrator.lost_region.get());
    Vec::from_iter(all.into_iter().enumerate().filter(|(at, _)| Some(*at) != lost))
}

/// Runs `redoubt health` with all nodes of `members`.
async fn survey(env: &Env, cluster: &Cluster, members: &Shared<Vec<Node>>) -> Survey {
    let (began, mut nodes) = (
        clock::now(),
        client_of(env, addresses(members), &JournalName::default()),
    );
    let listing = Listing::read(env, &mut nodes, None).await;
    monitor::survey(cluster, &nodes, began, &listing).await
}

/// Follows the remedies until all is well, and then looks for each acknowledged write. Call it when the last fault has ended.
pub(crate) async fn check(cluster: &'static Cluster) {
    let (env, mut random) = (&cluster.env, random::sequence("remedies"));
    if random.one_in(2) {
        watch::wait_for_a_verdict_on_two_writers(cluster).await;
    }
    let until = clock::now() + REMEDIES_BOUND;
    let followed = env.timeout(REMEDIES_BOUND + SETTLE_BOUND, async {
        // A verdict may take some seconds to show two writers. The monitor checks that time.
        let unless_two = |()| {
            if watch::has_two_writers(cluster) {
                Err("two writers go on".to_owned())
            } else {
                Ok(())
            }
        };
        while let Err(why) = remedies::follow_after_faults(cluster, &mut random)
            .await
            .and_then(unless_two)
        {
            if clock::now() > until {
                fail(&format!("the remedies do not lead to well: {why}"));
            }
            env.sleep(SURVEY_EVERY).await;
        }
    });
    if followed.await.is_err() {
        fail("a remedy does not finish");
    }
    tracing::info!("every verdict is well");
    let well_at = clock::now();
    settle(cluster, || async { writes::check_service(cluster, well_at) }).await;
    cluster.stage.send_replace(Stage::Checks);
    // The clients stop at their next tick.
    env.sleep(Duration::from_millis(100)).await;
    settle(cluster, || writes::check(cluster)).await;
}

/// Waits until `check` passes. A verdict may be `well` just after a fault, so the administrator asks again if the wait lasts.
async fn settle<F: Future<Output = Result<(), String>>>(cluster: &'static Cluster, check: impl Fn() -> F) {
    let asks_from = clock::now() + NOTICE_BOUND;
    eventually(&cluster.env, SETTLE_BOUND, || async {
        if clock::now() > asks_from {
            remedies::follow_after_faults(cluster, &mut random::sequence("late remedies")).await?;
        }
        check().await
    })
    .await;
}
