//! Runs a *front*: a proxy without a server, beside an application. It watches the journal's writer, and forwards every client there.
//!
//! A front never asks for an epoch, and no guarantee depends on it. It [keeps](super::keep) its clients, so they outlive every cell.

use super::accept::client_limit::ClientLimit;
use super::accept::{CellParts, Options, serve_cell};
use super::health::json_response;
use super::keep::Keeper;
use super::ports::{Ports, serve_metrics};
use crate::cell::holder;
use crate::cell::serving_cell::{WriterLocation, follow_renewals, follow_writer};
use crate::error::Error;
use crate::session::config::{Arguments, Config};
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, ServiceState};
use redoubt_metrics::{JsonResponse, Page};
use redoubt_security::Reloads;
use redoubt_types::JournalName;
use redoubt_types::limits::DRAIN_CLIENTS_MAX;
use serde_json::json;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const WARN_AFTER: Duration = Duration::from_secs(3);

/// Runs a front until `stop` is ready. Its clients then get the replies to the commands that they have sent.
pub(crate) async fn run(
    mut arguments: Arguments,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> Result<(), Error> {
    refuse_settings_of_cells(&arguments)?;
    // Each client needs a second file, for its connection to the serving cell.
    let config = &mut arguments.config;
    config.clients_max = config
        .clients_max
        .min(config.clients_max.saturating_add(config.own_max) / 2);
    config.own_max = config.clients_max;
    let (keeper, mut config) = (Keeper::new(&arguments), arguments.config);
    let peer_port = arguments.peer_port.map(|port| format!("0.0.0.0:{port}"));
    let ports = Ports::open(&env, &mut config, peer_port, reloads).await?;

    let nodes = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config.cluster,
    };
    let journal = Client::new(env.clone(), nodes);
    let location =
        watch::Sender::new(WriterLocation::new(holder::new(&env), None).with_journal(journal.clone()));
    let _watches = [
        env.spawn(follow_writer(journal.clone(), location.clone())),
        env.spawn(follow_renewals(env.clone(), journal, location.clone())),
    ];
    let status = Status {
        env: env.clone(),
        journal: config.journal.clone(),
        location: location.subscribe(),
        client_limit: ClientLimit::new(config.clients_max),
        keeper: keeper.clone(),
    };
    let _warnings = env.spawn(status.clone().warn_while_unready());
    let (metrics, health) = (status.clone(), status.clone());
    let routes = move |path: String, _| ready(health.respond(&path));
    let _metrics = serve_metrics(&env, &config, ports.options, move || metrics.page(), routes).await?;

    let (no_session, draining) = (watch::Sender::new(None), watch::Sender::new(false));
    let options = Options {
        peer_port: ports.peer,
        shared: false,
        ..Options::from(&config)
    };
    let clients = env.spawn(serve_cell(
        ports.clients,
        (no_session.subscribe(), location.subscribe()),
        options,
        status.client_limit,
        env.clone(),
        draining.subscribe(),
        CellParts {
            keeper,
            ..CellParts::default()
        },
    ));
    tracing::info!(
        threads = env.threads(),
        "the front has started, and forwards its clients to the serving cell"
    );
    env.notify_service_manager(ServiceState::Ready);
    stop.await;
    env.notify_service_manager(ServiceState::Stopping);
    draining.send_replace(true);
    if env.timeout(DRAIN_CLIENTS_MAX, clients).await.is_err() {
        tracing::warn!(
            "some clients still wait for replies after {DRAIN_CLIENTS_MAX:?}: the front closes them, and stops"
        );
    }
    Ok(())
}

/// Refuses the settings that promise a port which a front can't serve.
fn refuse_settings_of_cells(arguments: &Arguments) -> Result<(), Error> {
    let config: &Config = &arguments.config;
    let settings = [
        (
            "--sentinel",
            config.sentinel.is_some() || config.sentinel_tls_listen.is_some(),
        ),
        (
            "--stale-reads",
            config.stale_reads.is_some() || config.stale_reads_tls_listen.is_some(),
        ),
        ("--shard-bus", arguments.shard_bus.is_some()),
        ("--has-virtual-ip", arguments.has_virtual_ip),
        ("--peer-listen", config.peer_listen.is_some()),
    ];
    match settings.into_iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => Err(Error::Config(format!(
            "{flag} is a setting of a cell, and a front has no server: remove it, or give the front a configuration file of its own"
        ))),
        None => Ok(()),
    }
}

/// The state that the health routes and the metrics read.
#[derive(Clone)]
struct Status {
    env: Env,
    journal: JournalName,
    location: watch::Receiver<WriterLocation>,
    client_limit: ClientLimit,
    keeper: Option<Arc<Keeper>>,
}

impl Status {
    /// Says where the clients go, or why they wait.
    fn readiness(&self) -> Result<String, String> {
        let location = self.location.borrow();
        let Some(cell) = location.other_serving_cell() else {
            return Err(match location.writer() {
                Some(_) => "no cell serves: run `redoubt health`, and restart the front if the cluster was recovered or replaced".to_owned(),
                None => "no journal node has named the serving cell: check --endpoints, --journal and the front's certificate".to_owned(),
            });
        };
        match self.env.failing_loops().first() {
            Some(warning) => Err(warning.to_string()),
            None => Ok(format!("passes clients on to {} at {}", cell.cell, cell.address)),
        }
    }

    /// Logs each reason that lasts longer than a takeover does.
    async fn warn_while_unready(self) {
        let (mut last, mut logged) = (None, None);
        loop {
            let reason = self.readiness().err();
            if reason == last && reason != logged {
                match &reason {
                    Some(reason) => tracing::warn!("the front's clients wait, because {reason}"),
                    None => tracing::info!("the front forwards its clients again"),
                }
                logged.clone_from(&reason);
            }
            last = reason;
            self.env.sleep(WARN_AFTER).await;
        }
    }

    fn respond(&self, path: &str) -> Option<JsonResponse> {
        let outcome = match path {
            "/live" => Ok("the front runs".to_owned()),
            "/ready" => self.readiness(),
            _ => return None,
        };
        let status = if outcome.is_ok() { 200 } else { 503 };
        let reason = outcome.unwrap_or_else(|reason| reason);
        Some(json_response(
            status,
            &json!({ "role": "front", "reason": reason }),
        ))
    }

    fn page(&self) -> Page {
        let mut page = Page::of("redoubt_front");
        page.gauge(
            "ready",
            "Whether the front knows a serving cell, and has not failed to reach it",
            self.readiness().is_ok(),
        );
        page.gauge(
            "clients",
            "Connected clients, including the parked ones",
            self.client_limit.taken(),
        );
        if let Some(keeper) = &self.keeper {
            keeper.add_metrics(&mut page);
        }
        page.of_journal(&self.journal)
    }
}
