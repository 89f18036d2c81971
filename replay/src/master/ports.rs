//! The ports that replicas connect to. Each has its own limits, so strangers at the plain port can't fill the TLS port.

use crate::config::CONNECTIONS_MAX;
use crate::error::Error;
use redoubt_env::Env;
use redoubt_env::net::tls::{ServerFiles, TlsServer};
use redoubt_env::net::{Listener, Prepare, Prepared, host_of, is_loopback};
use redoubt_security::Caller;
use redoubt_security::limits::{LOBBY_MAX, Limited, Lobby, PortOptions, Protocol};
use redoubt_types::JournalName;
use std::sync::Arc;

/// Listens on `address` without TLS.
pub(crate) async fn listen_on(
    env: &Env,
    address: &str,
    ports: &PortOptions,
) -> Result<Box<dyn Listener>, Error> {
    Ok(limited(env, bind(env, address).await?, ports))
}

/// Listens on `address` with TLS. A connection counts towards the limits only after its handshake.
pub(super) async fn listen_with_tls(
    env: &Env,
    address: &str,
    files: ServerFiles,
    journal: JournalName,
    ports: &PortOptions,
) -> Result<Box<dyn Listener>, Error> {
    if files.client_ca.is_none() {
        warn_if_exposed(address);
    }
    let server = TlsServer::new(Arc::clone(env.files()), files).map_err(Error::Tls)?;
    let reloaded = server.clone();
    ports
        .reloads
        .add("the TLS port's certificates", move || reloaded.read_again());
    let lobby = Lobby::new(env, LOBBY_MAX);
    let prepare: Prepare = Box::new(move |conn, peer| {
        let (ticket, mut eviction) = lobby.enter(&peer);
        let (accepting, journal) = (server.accept_known(conn), journal.clone());
        Box::pin(async move {
            let _ticket = ticket;
            let (conn, shown) = eviction.race(accepting).await??;
            Caller::check_limit(shown.as_deref(), journal.as_str())?;
            Ok((conn, peer))
        })
    });
    let inner = bind(env, address).await?;
    tracing::info!(listen = inner.local_addr(), "replicas may connect over TLS");
    Ok(limited(
        env,
        Box::new(Prepared::new(env.clone(), inner, prepare)),
        ports,
    ))
}

/// Warns if other hosts can reach a port that requires no client certificate.
pub(super) fn warn_if_exposed(address: &str) {
    if !is_loopback(host_of(address)) {
        tracing::warn!(
            address,
            "anyone who can reach this address can read all data: use loopback, or only --tls-listen with --tls-client-ca"
        );
    }
}

async fn bind(env: &Env, address: &str) -> Result<Box<dyn Listener>, Error> {
    let listening = env.net().listen(address).await;
    listening.map_err(|source| Error::Listen {
        address: address.to_owned(),
        source,
    })
}

fn limited(env: &Env, listener: Box<dyn Listener>, ports: &PortOptions) -> Box<dyn Listener> {
    let limits = ports.limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 4);
    Limited::wrap(env, listener, "replication", Protocol::Resp, limits)
}
