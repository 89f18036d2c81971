//! Builds a replay's metrics about its replicas and compactions; docs/reference/metrics.md lists them. In client mode, the replay writes to
//! one server as an ordinary client, and the metrics show that server as the only replica.

use crate::config::METRICS_DESCRIBE_DEADLINE;
use crate::error::Error;
use crate::master::Shared;
use redoubt_client::Client;
use redoubt_env::{Env, Task};
use redoubt_metrics::{MetricsPort, Page, Value};
use redoubt_types::Offset;
use std::sync::Arc;

/// The states of a replica's link.
const STATES: [&str; 3] = ["waiting", "sync", "online"];

/// One replica's values for the metrics.
pub(crate) struct Replica<'a> {
    /// Its `host:port`.
    pub(crate) address: &'a str,
    /// One of [`STATES`].
    pub(crate) state: &'a str,
    /// The offset that it has acknowledged.
    pub(crate) acked: Offset,
}

/// Serves the metrics at `place` with [`redoubt_metrics::serve`].
pub(crate) async fn serve<F, P>(env: &Env, place: &MetricsPort, page: F) -> Result<Task<()>, Error>
where
    F: Fn() -> P + Send + Sync + 'static,
    P: Future<Output = Page> + Send + 'static,
{
    let serving = redoubt_metrics::serve(env, place.clone(), page).await;
    serving.map_err(|source| Error::Listen {
        address: place.address.clone(),
        source,
    })
}

/// Builds the metrics page from the replay's current state.
pub(crate) async fn page(shared: Arc<Shared>) -> Page {
    let mut page = Page::of("redoubt_replay");
    let tail = tail(&mut page, &shared.client).await;
    let (reports, differing, full_syncs) = {
        let registry = shared.registry();
        (
            registry.reports(),
            registry.differing(),
            registry.all_full_syncs(),
        )
    };
    let replica_metrics: Vec<_> = reports
        .iter()
        .map(|report| Replica {
            address: &report.address,
            state: &report.state,
            acked: report.acked,
        })
        .collect();
    replicas(&mut page, &replica_metrics, tail);
    page.gauges(
        "replica_differs",
        "1 while a replica's data differs from the journal, until the replica has loaded a base",
        differing.into_iter().map(|address| sample(&address, true)),
    );
    let exposures = shared.exposures.iter();
    page.gauges(
        "unsafe",
        "Whether a port serves the data without authentication; the label `setting` names the port",
        exposures
            .map(|(setting, warning)| (vec![("setting", (*setting).to_owned())], warning.is_some().into())),
    );
    page.counter("full_syncs", "Replicas that were given a base", full_syncs);
    let compactions = shared.compaction_counters().clone();
    page.counter(
        "compactions_done",
        "Compactions that gave the journal a new base",
        compactions.done,
    );
    page.counter(
        "compactions_failed",
        "Compactions that failed",
        compactions.failed,
    );
    page.counter(
        "standby_compactions",
        "Compactions whose base came from the standby, without a scratch server",
        compactions.from_standby,
    );
    page.gauge(
        "longest_compaction_hold_seconds",
        "The longest time for which a compaction has held the standby",
        compactions.longest_hold,
    );
    add_repairs(&mut page, &shared);
    if let Some((base, duration)) = compactions.last {
        page.gauge(
            "last_compaction_duration_seconds",
            "How long the last successful compaction took",
            duration,
        );
        page.gauge(
            "last_compaction_base_bytes",
            "Size of the last compaction's base",
            base.bytes,
        );
        page.gauge(
            "last_compaction_base_keys",
            "Keys in the last compaction's base",
            base.keys,
        );
    }
    page.of_journal(shared.client.journal())
}

fn add_repairs(page: &mut Page, shared: &Shared) {
    let counters = shared.compaction_counters();
    let faults = [
        ("failed_command", counters.repaired_failures),
        ("master_differs", counters.repaired_differences),
    ];
    page.counters(
        "repairs",
        "Faults that this replay has repaired by itself with the master's data",
        faults.map(|(fault, count)| (vec![("fault", fault.to_owned())], count)),
    );
    page.counter(
        "repaired_keys",
        "Keys in which those repairs have changed the journal",
        counters.repaired_keys,
    );
}

/// Adds the journal's metrics to `page`. Returns the tail if a quorum confirms it in time.
pub(crate) async fn tail(page: &mut Page, client: &Client) -> Option<Offset> {
    let journal = client.describe(METRICS_DESCRIBE_DEADLINE).await.ok();
    page.gauge(
        "journal_answers",
        "Whether a quorum of the journal confirms its tail",
        journal.is_some(),
    );
    let tail = journal.map(|journal| journal.position.tail);
    page.gauge_if("tail_offset_bytes", "The offset at which the journal ends", tail);
    tail
}

/// Adds each replica's metrics to `page`.
pub(crate) fn replicas(page: &mut Page, replicas: &[Replica<'_>], tail: Option<Offset>) {
    let states = replicas.iter().flat_map(|replica| {
        STATES.map(|state| {
            let (mut labels, value) = sample(replica.address, replica.state == state);
            labels.push(("state", state.to_owned()));
            (labels, value)
        })
    });
    page.gauges(
        "replica_state",
        "1 for the current state of a replica's link",
        states,
    );
    page.gauges(
        "replica_acked_offset_bytes",
        "The offset that a replica has acknowledged",
        replicas.iter().map(|r| sample(r.address, r.acked)),
    );
    let lags = tail.into_iter().flat_map(|tail| {
        replicas
            .iter()
            .map(move |replica| sample(replica.address, tail.since(replica.acked).unwrap_or(0)))
    });
    page.gauges(
        "replica_lag_bytes",
        "Bytes between a replica's acknowledged offset and the journal's tail",
        lags,
    );
}

fn sample(replica: &str, value: impl Into<Value>) -> (Vec<(&'static str, String)>, Value) {
    (vec![("replica", replica.to_owned())], value.into())
}
