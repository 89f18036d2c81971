//! Finds out whom the cell's server admits without a login.
//!
//! The server sees every client as the local proxy, so its protected mode refuses nobody. The proxy that holds a client's socket applies
//! that mode instead. A proxy whose remote ports all demand a client certificate refuses nobody either.

use crate::session::upstream::cause::{Cause, Diagnosis};
use crate::session::upstream::{Control, OWN, Upstream};
use redoubt_env::Env;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;
use std::net::SocketAddr;

/// The error for a client from another host. A stock server's error has the same code.
pub(crate) const DENIED: &str = "DENIED The server has no password and runs in protected mode, so Redoubt serves only clients on the \
    loopback interface. Give every cell's server a password (docs/setup/deploy.md), or give it `protected-mode no` to serve anybody who \
    reaches this port.";

/// The clients that a server admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Clients that log in.
    Login,
    /// Any client on the loopback interface.
    Protected,
    /// Any client.
    Open,
}

/// Whether the client at `peer` is on another host.
pub(crate) fn is_remote(peer: &str) -> bool {
    peer.parse::<SocketAddr>()
        .is_ok_and(|peer| !peer.ip().to_canonical().is_loopback())
}

/// Whether a new connection to the server must log in. The proxy itself must have reached the server before.
///
/// # Errors
/// When the server gives no answer that proves either.
pub(crate) async fn needs_login(env: &Env, upstream: &Upstream) -> io::Result<bool> {
    if upstream.login().is_none() {
        return Ok(false);
    }
    let ping = async {
        let mut anonymous = Control::over(env, upstream.connect(env).await?);
        anonymous.call(&[b"PING", OWN], PROVE_DEADLINE).await
    };
    let reply = env.timeout(PROVE_DEADLINE, ping).await;
    let reply = reply.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, late))??;
    match reply.as_error() {
        // The server sends such an error before it checks the login.
        Some(error) if error.starts_with("ERR ") => Err(io::Error::other(Diagnosis::of_reply(error, error))),
        error => Ok(error.is_some_and(|error| Cause::of(error) == Cause::NoAuth)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_beyond_loopback_is_remote() {
        for local in [
            "127.0.0.1:1",
            "127.0.0.9:1",
            "[::1]:1",
            "[::ffff:127.0.0.1]:1",
            "unix:/run/a",
            "",
        ] {
            assert!(!is_remote(local), "{local}");
        }
        for remote in [
            "10.0.0.1:1",
            "[fd00::1]:1",
            "[::ffff:10.0.0.1]:1",
            "[fe80::1%2]:1",
        ] {
            assert!(is_remote(remote), "{remote}");
        }
    }
}
