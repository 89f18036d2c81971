//! Runs the operator. The operator waits until it gets the lease. It then manages the instances and sites until it loses the lease.

use crate::context::Context;
use crate::declaration::{self, Declaration};
use crate::record::Record;
use crate::stored::{ActiveStore, OperatorStore, RECORDS};
use crate::{metrics, monitor, quorum, reconcile, shards};
use futures_util::future::select_all;
use redoubt_env::{ServiceState, Task};
use redoubt_metrics::MetricsPort;
use redoubt_security::Reloads;
use redoubt_security::limits::{CONNECTION_RATE_MAX, PortOptions};
use redoubt_store::Lease;
use redoubt_workload::Site;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const TICK: Duration = Duration::from_millis(250);
const TWO_CLUSTERS: &str =
    "after a recovery, two clusters have a quorum. `redoubt health` says how to choose one";

/// Runs until `stop` is ready. The next operator continues any unfinished tasks.
pub(crate) async fn run(
    context: Arc<Context>,
    reloads: Reloads,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let env = &context.env;
    let active_store = ActiveStore::default();
    let _metrics = serve_metrics(&context, &active_store, reloads.clone()).await?;
    let changes = declaration::watch(env, context.flags.declaration.clone())?;
    let mut loops = vec![
        env.spawn(monitor::report_certificates(Arc::clone(&context), reloads)),
        env.spawn(follow_declaration(Arc::clone(&context), changes)),
        env.spawn(compete_for_lease(Arc::clone(&context), active_store.clone())),
        env.spawn(monitor::run(Arc::clone(&context), active_store.clone())),
    ];
    for (service, members) in context.quorums() {
        let managing = quorum::run(Arc::clone(&context), active_store.clone(), service, members);
        loops.push(env.spawn(managing));
    }
    tracing::info!(
        "{} is waiting for the lease that makes it the active operator",
        context.flags.name
    );
    env.notify_service_manager(ServiceState::Ready);
    let result = tokio::select! {
        biased;
        () = stop => Ok(()),
        _ = select_all(loops) => Err(io::Error::other("internal error: a part of the operator has panicked")),
    };
    tracing::info!("stopping");
    env.notify_service_manager(ServiceState::Stopping);
    if let Some(store) = active_store.send_replace(None) {
        store.lease.release().await;
    }
    result
}

async fn serve_metrics(
    context: &Arc<Context>,
    active_store: &ActiveStore,
    reloads: Reloads,
) -> io::Result<Option<Task<()>>> {
    let Some(address) = context.flags.metrics.clone() else {
        return Ok(None);
    };
    let place = MetricsPort {
        address,
        token_file: context.flags.metrics_token_file.clone(),
        ports: PortOptions {
            connection_rate_max: CONNECTION_RATE_MAX,
            reloads,
        },
    };
    let (shared, active_store) = (Arc::clone(context), active_store.clone());
    let page = move || {
        let is_acting = active_store.borrow().is_some();
        std::future::ready(metrics::page(&shared.metrics, &shared.executor, is_acting))
    };
    redoubt_metrics::serve(&context.env, place, page).await.map(Some)
}

async fn follow_declaration(context: Arc<Context>, mut changes: mpsc::Receiver<Result<Declaration, String>>) {
    while let Some(change) = changes.recv().await {
        context.metrics.set_refused(change.is_err());
        match change {
            Ok(declaration) => {
                tracing::info!(
                    sites = declaration.sites.len(),
                    instances = declaration.instances.len(),
                    "the declaration is in effect"
                );
                for instance in declaration.instances.values().filter(|instance| !instance.delete) {
                    if let Some(why) = instance.exposure() {
                        tracing::error!("{}: its declaration is refused: {why}", instance.name);
                    }
                }
                context.set_declaration(declaration);
            }
            Err(why) => tracing::error!(
                "the declaration's file is refused, so the earlier declaration stays in effect: {why}"
            ),
        }
    }
}

async fn compete_for_lease(context: Arc<Context>, active_store: ActiveStore) {
    loop {
        let store = Arc::new(OperatorStore::new(&context, acquire(&context).await));
        tracing::info!(epoch = store.lease.epoch(), "{} is acting", context.flags.name);
        active_store.send_replace(Some(Arc::clone(&store)));
        let why = tokio::select! {
            biased;
            error = store.lease.lost() => error.to_string(),
            () = two_clusters(&context, true) => TWO_CLUSTERS.to_owned(),
            Err(why) = run_loops(&context, &store) => why,
        };
        active_store.send_replace(None);
        tracing::warn!("{} is no longer the active operator: {why}", context.flags.name);
        store.lease.release().await;
        context.env.sleep(TICK).await;
    }
}

/// Waits until the verdicts show two clusters, or until they no longer do.
async fn two_clusters(context: &Context, wanted: bool) {
    let mut shown = context.has_two_clusters.subscribe();
    drop(shown.wait_for(|is_shown| *is_shown == Some(wanted)).await);
}

async fn acquire(context: &Context) -> Lease {
    let mut log = metrics::WaitLog::default();
    loop {
        let mut endpoints = context.watch_endpoints();
        let attempt = async {
            let nodes = context
                .client(redoubt_store::JOURNAL)
                .map_err(|error| error.to_string())?;
            two_clusters(context, false).await;
            let lease = Lease::acquire(&context.env, &nodes, &context.flags.name, context.flags.lease).await;
            lease.map_err(|error| error.to_string())
        };
        tokio::select! {
            biased;
            () = two_clusters(context, true) => {
                tracing::warn!("can't take the operator's lease: {TWO_CLUSTERS}");
                two_clusters(context, false).await;
            }
            result = attempt => match result {
                Ok(lease) => return lease,
                Err(why) => log.log_if_due(context.env.now(), "can't take the operator's lease", &[why]),
            },
            _ = endpoints.changed() => {}
        }
        context.env.sleep(TICK).await;
    }
}

/// Keeps one loop running for each instance, dataset and site. Dropping the future ends the loops and their tasks.
async fn run_loops(context: &Arc<Context>, store: &Arc<OperatorStore>) -> Result<Infallible, String> {
    let mut instances: BTreeMap<String, Task<Result<(), String>>> = BTreeMap::new();
    let mut sites: BTreeMap<String, (Arc<dyn Site>, Task<()>)> = BTreeMap::new();
    shards::cancel_open_tasks(store).await?;
    loop {
        let declaration = context.declaration();
        let with_site = |name| Some((name, context.fleet.site(String::as_str(name))?));
        let current: BTreeMap<_, _> = declaration.sites.keys().filter_map(with_site).collect();
        sites.retain(|name, (site, task)| {
            !task.is_finished() && current.get(name).is_some_and(|other| Arc::ptr_eq(site, other))
        });
        for (name, site) in current {
            sites.entry(name.clone()).or_insert_with(|| {
                (
                    Arc::clone(&site),
                    context.env.spawn(async move { site.control().await }),
                )
            });
        }

        let ended: BTreeMap<_, _>;
        (ended, instances) = instances.into_iter().partition(|(_, task)| task.is_finished());
        for (name, task) in ended {
            task.await
                .ok_or(format!("the operator's control loop for {name} has panicked"))??;
        }
        let records = store.lease.entries(RECORDS);
        let recorded = records.keys().filter_map(|key| key.strip_prefix(RECORDS));
        for name in recorded.chain(declaration.instances.keys().map(String::as_str)) {
            // Skip an instance that is declared as deleted and has no record. The operator has nothing to delete. If a journal of that name
            // exists, it belongs to somebody else.
            let declared = declaration.instances.get(name);
            let new = declared.filter(|new| !new.delete && new.shards.is_none() && new.exposure().is_none());
            if let Entry::Vacant(entry) = instances.entry(name.to_owned())
                && let Some(record) = store.record(name)?.or_else(|| new.cloned().map(Record::new))
                && (record.holds_data || !shards::has_shards(&store.records(&format!("{name}-"))?, name))
            {
                let reconciling = reconcile::run(Arc::clone(context), Arc::clone(store), record);
                entry.insert(context.env.spawn(reconciling));
            }
            if declaration.dataset(name).is_some()
                && let Entry::Vacant(entry) = instances.entry(shards::subject(name))
            {
                let reconciling = shards::run(Arc::clone(context), Arc::clone(store), name.to_owned());
                entry.insert(context.env.spawn(reconciling));
            }
        }
        context.env.sleep(TICK).await;
    }
}
