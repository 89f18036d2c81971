//! Opens the ports for clients. A client connects without TLS or with TLS, and may come through a load balancer or through another cell.

use super::proxy_protocol::read_header;
use crate::cell::access::is_remote;
use crate::cell::peer_tls::PeerPort;
use crate::protocol::port_kind::PortKind;
use crate::session::config::Config;
use futures_util::future::select_all;
use redoubt_env::Env;
use redoubt_env::net::tls::TlsServer;
use redoubt_env::net::{Conn, Listener, Listeners, Prepare, Prepared};
use redoubt_security::{PacedLog, PortRoles, Role};
use std::io;

/// A listener for clients.
pub(crate) type ClientPort = (Box<dyn Listener>, PortKind);

/// Listens at the addresses in `config`, with the certificate in `tls` on the TLS port. The returned listener yields clients that are ready
/// for their first command.
///
/// # Errors
/// When a port can't be set up. The error comes with the port's address.
pub async fn listen(
    config: &Config,
    tls: Option<&TlsServer>,
    peer_port: Option<&PeerPort>,
    env: &Env,
) -> Result<Box<dyn Listener>, (String, io::Error)> {
    let ports = open_ports(config, tls, peer_port, env).await?;
    Ok(Box::new(Listeners::new(
        ports.into_iter().map(|(listener, _)| listener).collect(),
    )))
}

/// Works like [`listen`], but returns each port's listener.
pub(crate) async fn open_ports(
    config: &Config,
    tls: Option<&TlsServer>,
    peer_port: Option<&PeerPort>,
    env: &Env,
) -> Result<Vec<ClientPort>, (String, io::Error)> {
    let plain = (&config.listen, None, PortKind::Plain);
    let plain = config.listens_plainly().then_some(plain);
    let secure = config.tls_listen.as_ref().zip(tls);
    let secure = secure.map(|(at, tls)| (at, Some(tls), PortKind::Tls));
    let mut listeners: Vec<ClientPort> = Vec::new();
    for (at, tls, kind) in plain.into_iter().chain(secure) {
        let listener = env.net().listen(at).await.map_err(|e| (at.clone(), e))?;
        tracing::info!(address = listener.local_addr(), tls = tls.is_some(), "listening");
        // A client of this port can write, so the role that it needs is `Writer`.
        let listener = prepared(env, config, listener, config.proxy_protocol, tls, Role::Writer);
        listeners.push((listener.map_err(|e| (at.clone(), e))?, kind));
    }
    if let Some(port) = peer_port {
        let at = &port.address;
        let listener = env.net().listen(at).await.map_err(|e| (at.clone(), e))?;
        tracing::info!(
            address = listener.local_addr(),
            "listening for the clients that other cells forward over TLS"
        );
        listeners.push((
            Box::new(Prepared::new(env.clone(), listener, prepare_peer(port.clone()))),
            PortKind::Tls,
        ));
    }
    Ok(listeners)
}

/// Returns the steps that precede the first command at the peer port.
fn prepare_peer(port: PeerPort) -> Prepare {
    Box::new(move |conn, cell| {
        let port = port.clone();
        Box::pin(async move {
            let mut conn = port.accept(conn).await?;
            let client = read_header(&mut conn).await?;
            Ok((conn, client.map_or(cell, |client| client.to_string())))
        })
    })
}

/// Waits for a connection at any of `ports`. Cancel-safe.
pub(super) async fn accept(ports: &mut [ClientPort]) -> (io::Result<(Box<dyn Conn>, String)>, PortKind) {
    // A busy port must not starve the others.
    ports.rotate_left(1);
    let (accepted, position, others) =
        select_all(ports.iter_mut().map(|(listener, _)| listener.accept())).await;
    drop(others);
    (accepted, ports[position].1)
}

/// Wraps `listener` so that each new connection is prepared before its first command. The wrapper reads the load balancer's PROXY header if
/// one is expected, and then does the TLS handshake if `tls` is set. The client's certificate must then allow the role `needed`.
pub(crate) fn prepared(
    env: &Env,
    config: &Config,
    listener: Box<dyn Listener>,
    expects_proxy_header: bool,
    tls: Option<&TlsServer>,
    needed: Role,
) -> io::Result<Box<dyn Listener>> {
    let roles = PortRoles::new(env, &config.cluster_tls, config.tls_client_role)?;
    if !expects_proxy_header && tls.is_none() {
        return Ok(listener);
    }
    let (tls, journal) = (tls.map(|tls| (tls.clone(), roles)), config.journal.clone());
    let log = PacedLog::new(env);
    let prepare: Prepare = Box::new(move |mut conn, mut peer| {
        let (tls, journal, log) = (tls.clone(), journal.clone(), log.clone());
        Box::pin(async move {
            if expects_proxy_header && let Some(client) = read_header(&mut conn).await? {
                // The loopback interface of another host is not local.
                let client = client.to_string();
                peer = if is_remote(&peer) && !is_remote(&client) {
                    peer
                } else {
                    client
                };
            }
            let conn = match tls {
                Some((tls, roles)) => {
                    let refused = |error: &_| log.refused_handshake(&peer, error);
                    let (conn, certificate) = tls.accept_known(conn).await.inspect_err(refused)?;
                    roles
                        .check(certificate.as_deref(), needed, journal.as_str())
                        .inspect_err(refused)?;
                    conn
                }
                None => conn,
            };
            Ok((conn, peer))
        })
    });
    Ok(Box::new(Prepared::new(env.clone(), listener, prepare)))
}
