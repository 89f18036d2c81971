//! Runs a *front*: a proxy without a server, beside an application. It watches the journal's writer, and forwards every client there.
//!
//! A front never asks for an epoch, and no guarantee depends on it. It [keeps](super::keep) its clients, so they outlive every cell.

mod status;

use super::accept::{CellParts, Options, serve_cell};
use super::keep::Keeper;
use super::ports::{Ports, serve_metrics};
use super::relay::watch::CellWatch;
use super::relay::{connect_to_cell, probe_cell};
use crate::cell::holder;
use crate::cell::serving_cell::{WriterLocation, follow_writer};
use crate::cell::warnings::remote_ports;
use crate::error::Error;
use crate::session::config::Config;
use crate::session::upstream::Control;
use crate::session::watched::wait_until;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, ServiceState};
use redoubt_security::Reloads;
use redoubt_types::limits::{CERTIFICATE_REPORT_EVERY, DRAIN_CLIENTS_MAX, PROVE_DEADLINE};
use status::Status;
use std::future::ready;
use tokio::sync::watch;

/// Runs a front until `stop` is ready. Its clients then get the replies to the commands that they have sent.
pub(crate) async fn run(
    mut config: Config,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> Result<(), Error> {
    refuse_settings_of_cells(&config)?;
    // Each client needs a second file, for its connection to the serving cell.
    config.clients_max = config
        .clients_max
        .min(config.clients_max.saturating_add(config.own_max) / 2);
    config.own_max = config.clients_max;
    let keeper = Keeper::new(&config);
    let peer_port = config.peer_port.map(|port| format!("0.0.0.0:{port}"));
    let ports = Ports::open(&env, &mut config, peer_port, reloads.clone()).await?;

    let nodes = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config.cluster,
    };
    let journal = Client::new(env.clone(), nodes);
    let location =
        watch::Sender::new(WriterLocation::new(holder::new(&env), None).with_journal(journal.clone()));
    // A front's own `--proxy-protocol` is about its clients, so it is only the first guess about the cells.
    location
        .borrow()
        .record_forwarding(|it| it.needs_header = Some(config.proxy_protocol));
    let options = Options {
        peer_port: ports.peer,
        shared: false,
        ..Options::from(&config)
    };
    let status = Status::new(&env, &config, location.subscribe(), keeper.clone());
    let cell_watch = CellWatch::new(
        env.clone(),
        journal.clone(),
        options.clone(),
        location.subscribe(),
    );
    let _watches = [
        env.spawn(report_certificates(env.clone(), journal.clone(), reloads)),
        env.spawn(follow_writer(journal, location.clone())),
        env.spawn(status.clone().follow(cell_watch, location.clone())),
    ];
    let _audit = remote_ports(&config).1.map(|port| {
        env.spawn(warn_of_open_port(
            env.clone(),
            options.clone(),
            location.subscribe(),
            port,
        ))
    });
    let _warnings = env.spawn(status.clone().warn_while_unready());
    let (metrics, health) = (status.clone(), status.clone());
    let routes = move |path: String, _| ready(health.respond(&path));
    let _metrics = serve_metrics(&env, &config, ports.options, move || metrics.page(), routes).await?;

    let (no_session, draining) = (watch::Sender::new(None), watch::Sender::new(false));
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

/// Tells the nodes of each certificate that expires soon, for the verdict.
async fn report_certificates(env: Env, journal: Client, reloads: Reloads) {
    loop {
        let warnings = reloads.expiry_warnings(&env).into_iter();
        let expiring = warnings.map(|warning| ("Front".to_owned(), warning.cause));
        journal.report_certificates(true, expiring.collect()).await;
        env.sleep(CERTIFICATE_REPORT_EVERY).await;
    }
}

/// Logs a warning if the server admits anybody, because other hosts reach the front's `port`.
async fn warn_of_open_port(
    env: Env,
    options: Options,
    mut location: watch::Receiver<WriterLocation>,
    port: String,
) {
    let is_open = loop {
        wait_until(&mut location, |known| known.other_serving_cell().is_some()).await;
        let ping = async {
            let cell = location.borrow().other_serving_cell()?;
            let link = connect_to_cell(&env, &options, &location, ("", false), &cell)
                .await
                .ok()?;
            let mut anonymous = Control::over(&env, link.conn);
            let reply = anonymous.call(&[b"PING"], PROVE_DEADLINE).await.ok()?;
            let is_protected = probe_cell(&env, &options, &location, &cell).await.ok()??;
            Some(reply.as_error().is_none() && !is_protected)
        };
        match env.timeout(options.release_deadline, ping).await {
            Ok(Some(is_open)) => break is_open,
            _ => env.sleep(PROVE_DEADLINE).await,
        }
    };
    if is_open {
        tracing::warn!(
            "anybody who reaches {port} may use the server: it has no password, and its protected mode is off. Give the front a \
             `--listen` on loopback, or give the server a password (docs/setup/security.md)"
        );
    }
}

/// Refuses the settings that promise a port which a front can't serve.
fn refuse_settings_of_cells(config: &Config) -> Result<(), Error> {
    let settings = [
        (
            "--sentinel",
            config.sentinel.is_some() || config.sentinel_tls_listen.is_some(),
        ),
        (
            "--stale-reads",
            config.stale_reads.is_some() || config.stale_reads_tls_listen.is_some(),
        ),
        ("--shard-bus", config.shard_bus.is_some()),
        ("--has-virtual-ip", config.has_virtual_ip),
        ("--peer-listen", config.peer_listen.is_some()),
    ];
    match settings.into_iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => Err(Error::Config(format!(
            "{flag} is a setting of a cell, and a front has no server: remove it, or give the front a configuration file of its own"
        ))),
        None => Ok(()),
    }
}
