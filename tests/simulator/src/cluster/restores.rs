//! Restores past moments of a journal while the faults go on. A restore may fail, but one that succeeds must give the journal's data.

use super::clients::start;
use super::programs::{SERVER_PORT, new_server};
use super::{Cluster, Journal};
use crate::check::copies;
use crate::machine::{self, process, random};
use crate::simulation::fail;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_replay::{Moment, rebuild};
use redoubt_resp_client::Connection;
use redoubt_server_model::Dataset;
use redoubt_types::Offset;
use std::time::Duration;

pub(super) fn add(cluster: &'static Cluster, journal: &'static Journal) {
    let mut random = random::sequence(("restores", journal.name.to_string()));
    start(cluster, "restore", |env| async move {
        loop {
            env.sleep(random.millis(2048..=8191)).await;
            let recorded = journal.record.lock().range();
            let (asked, is_tail) = (random.within(recorded.clone()), random.one_in(2));
            let (moment, reached) = match is_tail {
                true => (Moment::Tail, *recorded.end()),
                false => (Moment::Offset(Offset::new(asked)), asked),
            };
            if let Some((at, dataset)) = restore(&env, cluster, journal.client(&env), moment).await {
                if journal.record.lock().has_transaction_in(at.get()..reached)
                    || (!is_tail && at.get() > asked)
                {
                    fail(&format!(
                        "a restore misses its moment: it stops at {at} for {moment:?}"
                    ));
                }
                compare(&env, journal, at, &dataset).await;
            }
        }
    });
}

/// Rebuilds a new server, and returns its offset and its data.
pub(crate) async fn restore(
    env: &Env,
    cluster: &Cluster,
    client: Client,
    moment: Moment,
) -> Option<(Offset, Dataset)> {
    let ip = process::current_host().ip();
    let args = format!("--port {SERVER_PORT} --bind {ip} --repl-diskless-load on-empty-db");
    let (server, address) = (
        new_server(env.clone(), 0, &args, &cluster.setup),
        format!("{ip}:{SERVER_PORT}"),
    );
    let rebuilt = async {
        // The server becomes a master in the end, and would then delete the keys that have expired since.
        let mut connection = Connection::new(env.net().connect(&address).await.ok()?, 64);
        connection.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]).await.ok()?;
        let rebuilt = rebuild(env.clone(), client, &address, moment, drop).await;
        rebuilt
            .inspect_err(|error| tracing::info!("the restore of {moment:?} fails: {error}"))
            .ok()
    };
    tokio::select! {
        biased;
        _ = server.run() => None,
        report = rebuilt => Some((report?.at, server.dataset())),
    }
}

pub(crate) async fn compare(env: &Env, journal: &Journal, at: Offset, dataset: &Dataset) {
    while *journal.record.lock().range().end() < at.get() {
        env.sleep(Duration::from_millis(100)).await;
    }
    if journal.record.lock().range().contains(&at.get()) {
        copies::compare(journal, "a restore", at.get(), dataset).unwrap_or_else(|message| fail(&message));
        machine::count("a restore is compared");
    }
}
