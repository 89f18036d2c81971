//! Opens the ports for clients, Sentinel clients, stale reads and metrics. Each kind of client has a plain port and a TLS port.

use super::accept::listeners::{ClientPort, open_ports, prepared};
use crate::cell::peer_tls::PeerPort;
use crate::error::Error;
use crate::protocol::port_kind::PortKind;
use crate::session::config::Config;
use redoubt_env::net::tls::TlsServer;
use redoubt_env::net::{Listener, Listeners};
use redoubt_env::{Env, Task};
use redoubt_metrics::{JsonResponse, MetricsPort, Page};
use redoubt_security::limits::{Limited, PortOptions, Protocol};
use redoubt_security::{Reloads, Role};
use redoubt_types::HostPort;
use std::future::ready;

/// The open ports, at which no task accepts connections yet.
pub(crate) struct Ports {
    pub(super) clients: Vec<ClientPort>,
    pub(crate) peer: Option<PeerPort>,
    /// Each Sentinel listener, with the kind of ports (plain or TLS) that it announces to its clients.
    pub(super) sentinel: Vec<ClientPort>,
    /// The listener for stale reads, and how many readers it admits.
    pub(super) stale_reads: Option<(Box<dyn Listener>, usize)>,
    pub(super) options: PortOptions,
}

impl Ports {
    /// Listens wherever `config` says, and takes the readers' share of the open files from it. SIGHUP then reloads the certificates.
    /// A front gives the cells' peer port as `front_peer`, and does not listen there.
    pub(crate) async fn open(
        env: &Env,
        config: &mut Config,
        front_peer: Option<String>,
        reloads: Reloads,
    ) -> Result<Self, Error> {
        let tls = config.tls(env).map_err(Error::Config)?;
        let tls = tls.as_ref();
        let peer = config.peer_listen.as_ref().or(front_peer.as_ref());
        let peer = peer.map(|at| PeerPort::new(env, at, &config.cluster_tls, config.journal.clone()));
        let peer = peer
            .transpose()
            .map_err(|e| Error::Config(format!("--peer-listen: {e}")))?;
        let clients = open_ports(config, tls, peer.as_ref().filter(|_| front_peer.is_none()), env).await;
        let clients = clients.map_err(|(address, source)| Error::Listen { address, source })?;
        let addresses = [&config.sentinel, &config.sentinel_tls_listen];
        let sentinel = listen_for_readers(env, config, addresses, tls, "Sentinel clients").await?;
        let addresses = [&config.stale_reads, &config.stale_reads_tls_listen];
        let purpose = "stale reads, which this cell answers while it is a standby";
        let stale_reads = listen_for_readers(env, config, addresses, tls, purpose).await?;
        let stale_reads = (!stale_reads.is_empty()).then(|| {
            let readers = config.take_stale_readers();
            config.own_max -= readers * (config.links_per_reader() - 1);
            let listeners = stale_reads.into_iter().map(|(listener, _)| listener);
            (Box::new(Listeners::new(listeners.collect())) as _, readers)
        });
        if let Some(PeerPort { server, net, .. }) = peer.clone() {
            reloads.add("the certificates of --peer-listen", move || {
                server.read_again().and_then(|()| net.read_again())
            });
        }
        if let Some(tls) = tls {
            reloads.add_certificates("the TLS port's certificates", tls.certificates());
        }
        let options = PortOptions {
            connection_rate_max: config.connection_rate_max,
            reloads,
        };
        // Limit only the connection rate here. `ClientLimit` limits the number of clients.
        let limit = |(listener, kind)| {
            let limits = options.limits(usize::MAX, 0);
            (
                Limited::wrap(env, listener, "client", Protocol::Resp, limits),
                kind,
            )
        };
        Ok(Ports {
            clients: clients.into_iter().map(limit).collect(),
            peer,
            sentinel,
            stale_reads,
            options,
        })
    }

    /// Returns the port that clients connect to, and the address at which other cells reach this cell.
    pub(crate) fn client_address(&self, config: &Config) -> Result<(u16, Option<String>), Error> {
        let bound = self.clients.first().map(|(listener, _)| listener.local_addr());
        let bound = bound.unwrap_or_default();
        let reached_at = config.reached_at(&bound);
        config
            .check_tls_sentinel(reached_at.as_deref())
            .map_err(Error::Config)?;
        Ok((HostPort::parse(&bound).map_or(0, HostPort::port), reached_at))
    }
}

/// Opens a plain port and a TLS port, if each has an address.
async fn listen_for_readers(
    env: &Env,
    config: &Config,
    [plain, secure]: [&Option<String>; 2],
    tls: Option<&TlsServer>,
    purpose: &str,
) -> Result<Vec<ClientPort>, Error> {
    let mut ports = Vec::new();
    for (address, tls, kind) in [(plain, None, PortKind::Plain), (secure, tls, PortKind::Tls)] {
        let Some(address) = address else { continue };
        let failed = |source| Error::listen(address, source);
        let listener = env.net().listen(address).await.map_err(failed)?;
        let listener = prepared(env, config, listener, false, tls, Role::Reader).map_err(failed)?;
        let (address, tls) = (listener.local_addr(), tls.is_some());
        tracing::info!(address, tls, "listening for {purpose}");
        ports.push((listener, kind));
    }
    Ok(ports)
}

/// Serves the metrics and the health routes, if the proxy has a port for them.
pub(super) async fn serve_metrics<R: Future<Output = Option<JsonResponse>> + Send + 'static>(
    env: &Env,
    config: &Config,
    ports: PortOptions,
    page: impl Fn() -> Page + Send + Sync + 'static,
    health_routes: impl Fn(String, String) -> R + Send + Sync + 'static,
) -> Result<Option<Task<()>>, Error> {
    let Some(address) = config.metrics.clone() else {
        return Ok(None);
    };
    let port = MetricsPort {
        address: address.clone(),
        token_file: config.metrics_token_file.clone(),
        ports,
    };
    let serving = redoubt_metrics::serve_with(env, port, move || ready(page()), health_routes).await;
    serving.map(Some).map_err(|source| Error::listen(address, source))
}
