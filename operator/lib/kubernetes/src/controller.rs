//! Decides when to reconcile: after an action, after a change that a watch reports, after a failure, and in a sweep every few minutes.
//!
//! The controller takes only the workload's name from a watch event, and ignores the rest of the event's object. So a late or broken watch
//! can delay a repair, but can't cause a wrong repair. Watches never finish, so they are the only requests that do not go through the
//! executor.

use crate::api::{Api, Error, ObjectKind, SILENCE_MAX, name_of, without_kube_log};
use crate::cluster::Cluster;
use crate::group::{WORKLOAD_LABEL, labelled_workload};
use crate::reconcile::reconcile;
use futures_util::StreamExt;
use futures_util::future::{join_all, join3};
use futures_util::stream::FuturesUnordered;
use kube::ResourceExt;
use kube::runtime::watcher::{self, Event};
use redoubt_executor::{Command, Failure, Weight};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;
use tracing::{info, warn};

const WATCHED: [ObjectKind; 6] = [
    ObjectKind::Workload,
    ObjectKind::StatefulSet,
    ObjectKind::Service,
    ObjectKind::DisruptionBudget,
    ObjectKind::Pod,
    ObjectKind::VolumeClaim,
];
/// The pause between two reconciliations of a workload. The next reconciliation handles all changes from this pause together.
const CHANGE_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a failure. When a workload keeps failing, its pause doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);
const SWEEP_PAUSE: Duration = Duration::from_secs(300);
/// A reconciliation makes about a dozen requests, so it gets this much time in addition to the executor's timeout.
const RECONCILE_TIME: Duration = Duration::from_secs(5);
/// After this many failures in a row, a watch restarts with freshly read credentials.
const WATCH_FAILURES_MAX: u32 = 120;

/// Runs the watches, the sweeps and the reconciliations. Never returns.
pub(crate) async fn run(site: &Cluster) {
    // Discard the cached observation, because another operator may have changed the site since it was cached.
    site.observer.invalidate();
    let relisted = Notify::new();
    let watches = join_all(WATCHED.map(|kind| keep_watching(site, kind, &relisted)));
    join3(watches, keep_sweeping(site, &relisted), work_on_backlog(site)).await;
}

/// Works on each workload of the backlog independently. The executor limits how many reconciliations call the API server at once.
async fn work_on_backlog(site: &Cluster) {
    let mut backlog = site.backlog.subscribe();
    let mut in_progress = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        for name in backlog.borrow_and_update().keys() {
            if in_progress.insert(name.clone()) {
                running.push(reconcile_until_done(site, name.clone()));
            }
        }
        tokio::select! {
            biased;
            Some(name) = running.next() => {
                in_progress.remove(&name);
                site.backlog.finish(&name);
            }
            _ = backlog.changed() => {}
        }
    }
}

/// Reconciles a workload until that succeeds. Returns its name.
async fn reconcile_until_done(site: &Cluster, name: String) -> String {
    let mut pause = RETRY_PAUSE;
    loop {
        site.backlog.set(&name, false);
        let command = Command::new(Weight::Normal, &site.name, format!("reconcile {name}"));
        let command = command.lasting(RECONCILE_TIME).once();
        let outcome = site.run(command, |api| reconcile(site, api, &name)).await;
        site.env.sleep(CHANGE_PAUSE).await;
        match outcome {
            Ok(()) => return name,
            Err(Failure::Refused(why)) if pause == RETRY_PAUSE => {
                warn!("{}: could not reconcile {name}: {why}", site.name)
            }
            // The executor logs the other failures.
            Err(_) => {}
        }
        let _ = site.env.timeout(pause, site.backlog.wait_for_change(&name)).await;
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    }
}

async fn keep_sweeping(site: &Cluster, relisted: &Notify) {
    loop {
        let command = Command::new(Weight::Low, &site.name, "queue all workloads for reconciling").once();
        let outcome = site.run(command, |api| sweep(site, api)).await;
        site.env.sleep(RETRY_PAUSE).await;
        if outcome.is_ok() {
            let _ = site.env.timeout(SWEEP_PAUSE, relisted.notified()).await;
        }
    }
}

/// Puts all workloads in the backlog, and deletes placeholders (resources without a spec). If an `Apply` action still needs a deleted
/// placeholder, that action creates the placeholder again.
async fn sweep(site: &Cluster, api: Api) -> Result<(), Error> {
    for resource in api.list(ObjectKind::Workload, "").await? {
        if resource["spec"].is_null() {
            api.delete(ObjectKind::Workload, &resource).await?;
        } else {
            site.backlog.add(name_of(&resource));
        }
    }
    Ok(())
}

async fn keep_watching(site: &Cluster, kind: ObjectKind, relisted: &Notify) {
    loop {
        // Ignore the error: if the credentials can't be loaded, every observation reports that.
        if let Ok(api) = Api::open(&site.config).await {
            follow_watch(site, &api, kind, relisted).await;
        }
        site.env.sleep(RETRY_PAUSE).await;
    }
}

async fn follow_watch(site: &Cluster, api: &Api, kind: ObjectKind, relisted: &Notify) {
    let is_resource = kind == ObjectKind::Workload;
    let config = watcher::Config::default()
        .labels(if is_resource { "" } else { WORKLOAD_LABEL })
        .timeout(SILENCE_MAX.as_secs() as u32 / 2);
    let subject = format!("{}: the watch of {}", site.name, kind.resource().plural);
    let mut events = pin!(watcher::watcher(api.watchable(kind), config));
    let mut failures = 0;
    while failures < WATCH_FAILURES_MAX
        && let Some(event) = without_kube_log(events.next()).await
    {
        match event {
            Ok(Event::Init | Event::InitApply(_)) => {}
            // The watch has listed all objects again. The list does not show which objects were deleted while the watch was down, so any
            // workload may need a repair.
            Ok(Event::InitDone) => {
                failures = 0;
                relisted.notify_one();
            }
            Ok(Event::Apply(object) | Event::Delete(object)) => {
                failures = 0;
                if is_resource {
                    site.backlog.add(&object.name_any());
                } else if let Some(label) = object.labels().get(WORKLOAD_LABEL) {
                    site.backlog.add(labelled_workload(label));
                }
            }
            Err(error) => {
                match error {
                    watcher::Error::WatchError(status) if status.code == 410 => {
                        info!("{subject} has expired (410), so the operator lists all objects again");
                    }
                    _ if failures == 0 => warn!("{subject} failed, and will be started again: {error}"),
                    _ => {}
                }
                failures += 1;
                site.env.sleep(RETRY_PAUSE).await;
            }
        }
    }
}
