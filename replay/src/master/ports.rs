//! The ports that replicas connect to. Each has its own limits, so connections to the plain port can't fill the TLS port.

use crate::config::{CONNECTIONS_MAX, Config};
use crate::error::Error;
use redoubt_env::Env;
use redoubt_env::net::tls::{ServerFiles, TlsServer};
use redoubt_env::net::{Listener, Prepare, Prepared, is_local};
use redoubt_security::limits::{LOBBY_MAX, Limited, PortOptions, Protocol, UnauthenticatedConnections};
use redoubt_security::{PacedLog, PortRoles, Role};
use redoubt_types::JournalName;
use redoubt_types::warning::with_remedy;
use std::sync::Arc;

/// Listens on `address` without TLS.
pub(crate) async fn listen_on(
    env: &Env,
    address: &str,
    ports: &PortOptions,
) -> Result<Box<dyn Listener>, Error> {
    Ok(with_limits(env, bind(env, address).await?, ports))
}

/// Listens on `address` with TLS. A connection counts towards the limits only after its handshake.
pub(crate) async fn listen_with_tls(
    env: &Env,
    address: &str,
    files: ServerFiles,
    roles: PortRoles,
    journal: JournalName,
    ports: &PortOptions,
) -> Result<Box<dyn Listener>, Error> {
    let server = TlsServer::new(Arc::clone(env.files()), files).map_err(Error::Tls)?;
    ports
        .reloads
        .add_certificates("the TLS port's certificates", server.certificates());
    let log = PacedLog::new(env);
    let unauthenticated = UnauthenticatedConnections::new(env, LOBBY_MAX);
    let prepare: Prepare = Box::new(move |conn, peer| {
        let (ticket, mut eviction) = unauthenticated.enter(&peer);
        let (accepting, roles, journal) = (server.accept_known(conn), roles.clone(), journal.clone());
        let log = log.clone();
        Box::pin(async move {
            let _ticket = ticket;
            let refused = |error: &_| log.refused_handshake(&peer, error);
            let (conn, certificate) = eviction.race(accepting).await?.inspect_err(refused)?;
            roles
                .check(certificate.as_deref(), Role::Reader, journal.as_str())
                .inspect_err(refused)?;
            Ok((conn, peer))
        })
    });
    let inner = bind(env, address).await?;
    tracing::info!(listen = inner.local_addr(), "replicas may connect over TLS");
    let prepared = Box::new(Prepared::new(env.clone(), inner, prepare));
    Ok(with_limits(env, prepared, ports))
}

/// The name of a port's setting, with a warning if the port is unsafe.
pub(crate) type Exposure = (&'static str, Option<String>);

/// Returns each port's setting, with its address if the port needs neither a password nor a certificate.
fn open_ports(config: &Config) -> [(&'static str, Option<&String>); 2] {
    let plain = Some(&config.listen).filter(|address| *address != "none");
    let tls = config.tls.as_ref().filter(|(_, files)| files.client_ca.is_none());
    let ports = [("listen", plain), ("tls-listen", tls.map(|(address, _)| address))];
    ports.map(|(setting, address)| (setting, address.filter(|_| config.access.password_file.is_none())))
}

/// Whether a port needs no authentication, and the administrator has not allowed that for protected data.
pub(crate) fn checks_login(config: &Config) -> bool {
    !config.access.allows_no_login && open_ports(config).iter().any(|(_, address)| address.is_some())
}

/// Refuses a port that other hosts can reach without authentication, unless the administrator has allowed that.
///
/// # Errors
/// The cause and its remedies.
pub fn refuse_open_port(config: &Config) -> Result<(), String> {
    let mut open = open_ports(config).into_iter().filter_map(|(_, address)| address);
    match open.find(|address| !is_local(address)) {
        Some(address) if !config.access.allows_no_login => Err(format!(
            "anyone who reaches {address} could read all data, because the replay has no password. Listen on loopback, or name a file \
             with the replicas' `masterauth` in --listen-password-file. To feed every host without a password, pass --allow-no-login"
        )),
        _ => Ok(()),
    }
}

/// Finds the ports that expose the data without authentication.
pub(crate) fn exposures(config: &Config) -> Vec<Exposure> {
    let bypasses_login = config.access.allows_no_login && config.replica_login.password_file.is_some();
    let warning = |address: &String| {
        let audience = match is_local(address) {
            false => "anyone who can reach this address",
            true if bypasses_login => "every user of this host",
            true => return None,
        };
        let cause = format!("{audience} can read all data: {address} requires no password");
        let remedy = "Run `CONFIG SET masterauth PASSWORD` on each server of this replay, and add that to its configuration. Then set \
                      `listen-password-file` of redoubt-replay to a file with that password, and restart the replay.";
        Some(with_remedy(&cause, remedy))
    };
    Vec::from(open_ports(config).map(|(setting, address)| (setting, address.and_then(warning))))
}

async fn bind(env: &Env, address: &str) -> Result<Box<dyn Listener>, Error> {
    let listening = env.net().listen(address).await;
    listening.map_err(|source| Error::Listen {
        address: address.to_owned(),
        source,
    })
}

fn with_limits(env: &Env, listener: Box<dyn Listener>, ports: &PortOptions) -> Box<dyn Listener> {
    let limits = ports.limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 4);
    Limited::wrap(env, listener, "replication", Protocol::Resp, limits)
}
