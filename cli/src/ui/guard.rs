//! Decides which requests are answered. This module is pure.
//!
//! A foreign web site can point its own host name at this machine, and a browser then lets that site read the answers. Such a request
//! carries the site's name in `Host`, so only known names are accepted.

use redoubt_env::net::{host_of, is_loopback};
use std::net::{IpAddr, SocketAddr};

/// Nothing slows down a client that guesses, so the token must be long.
const TOKEN_BYTES_MIN: usize = 16;

/// The accepted host names, and the token.
pub(super) struct Guard {
    token: Option<String>,
    names: Vec<String>,
    allows_plaintext: bool,
}

impl Guard {
    /// Creates the guard of a server that listens on `address`, and that browsers also reach under `names`.
    ///
    /// # Errors
    /// When the address needs a token, or the token is unusable. The error is a sentence for the user.
    pub(super) fn new(address: &str, token: Option<String>, mut names: Vec<String>) -> Result<Guard, String> {
        match &token {
            None if !is_loopback(host_of(address)) => {
                return Err(format!(
                    "the web page needs a token, because other hosts can reach {address}: give --token-file, or listen on 127.0.0.1"
                ));
            }
            Some(token) if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|b| b.is_ascii_graphic()) => {
                return Err(format!(
                    "the token needs at least {TOKEN_BYTES_MIN} ASCII characters, without spaces: use `openssl rand -hex 16`"
                ));
            }
            _ => names.push(host_of(address).to_owned()),
        }
        Ok(Guard {
            token,
            names,
            allows_plaintext: false,
        })
    }

    /// Sets whether other hosts get the page.
    pub(super) fn with_plaintext(self, allows_plaintext: bool) -> Guard {
        Guard {
            allows_plaintext,
            ..self
        }
    }

    /// Whether the client at `peer` may request `path`. The port has no TLS, so a token that crosses the network opens only the metrics.
    pub(super) fn accepts_peer(&self, peer: &str, path: &str) -> bool {
        // A listener on [::] sees an IPv4 client at a mapped address.
        let is_local = peer
            .parse()
            .is_ok_and(|peer: SocketAddr| peer.ip().to_canonical().is_loopback());
        is_local || self.allows_plaintext || path == "/metrics"
    }

    /// Whether a `Host` header names this server. Any port is accepted, because a tunnel may change it.
    pub(super) fn accepts_host(&self, header: &str) -> bool {
        let host = match header.rsplit_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() => host,
            _ => header,
        };
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bracketed.unwrap_or(host).to_ascii_lowercase();
        let is_known =
            || host.parse::<IpAddr>().is_ok() || self.names.iter().any(|n| n.eq_ignore_ascii_case(&host));
        is_loopback(&host) || (self.token.is_some() && is_known())
    }

    /// Whether an `Authorization` header carries the token, or no token is needed.
    pub(super) fn accepts_authorization(&self, header: &str) -> bool {
        let Some(token) = &self.token else { return true };
        let presented = header.strip_prefix("Bearer ").unwrap_or_default();
        // Compare all bytes, so that the time taken does not reveal how much of the token was right.
        let pairs = token.bytes().zip(presented.bytes());
        let difference = pairs.fold(0, |sum, (a, b)| std::hint::black_box(sum | (a ^ b)));
        difference == 0 && token.len() == presented.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    #[test]
    fn without_a_token_only_loopback_is_accepted() {
        let guard = Guard::new("127.0.0.1:7009", None, Vec::new()).unwrap();
        for host in ["127.0.0.1:7009", "LocalHost:80", "localhost", "[::1]:1", "[::1]"] {
            assert!(guard.accepts_host(host), "{host}");
        }
        for host in [
            "",
            "a.test",
            "localhost.a.test:1",
            "127.0.0.1.a.test",
            "localhost:1@a.test",
            "192.0.2.1",
        ] {
            assert!(!guard.accepts_host(host), "{host}");
        }
        for address in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "ui.test:1"] {
            assert!(Guard::new(address, None, Vec::new()).is_err(), "{address}");
        }
    }

    #[test]
    fn with_a_token_addresses_and_known_names_are_accepted() {
        let guard = Guard::new("ui.test:1", Some(TOKEN.into()), vec!["Front.test".into()]).unwrap();
        for host in ["ui.test:1", "front.test", "192.0.2.1:1", "[2001:db8::1]:1"] {
            assert!(guard.accepts_host(host), "{host}");
        }
        assert!(!guard.accepts_host("a.test:1") && !guard.accepts_host(""));
    }

    #[test]
    fn other_hosts_get_only_the_metrics_unless_plaintext_is_allowed() {
        let guard = Guard::new("[::]:1", Some(TOKEN.into()), Vec::new()).unwrap();
        for peer in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert!(guard.accepts_peer(peer, "/"), "{peer}");
        }
        let other = "192.0.2.1:1";
        assert!(guard.accepts_peer(other, "/metrics"));
        assert!(!guard.accepts_peer(other, "/") && !guard.accepts_peer(other, "/api/status"));
        assert!(guard.with_plaintext(true).accepts_peer(other, "/"));
    }

    #[test]
    fn only_the_whole_token_is_accepted() {
        let with = |token: &str| Guard::new("127.0.0.1:1", Some(token.into()), Vec::new());
        let guard = with(TOKEN).unwrap();
        assert!(guard.accepts_authorization(&format!("Bearer {TOKEN}")));
        for wrong in ["", "0123", "0123456789abcdeF", "0123456789abcdef0"] {
            assert!(
                !guard.accepts_authorization(&format!("Bearer {wrong}")),
                "{wrong}"
            );
        }
        assert!(!guard.accepts_authorization(TOKEN));
        assert!(with("short").is_err() && with("long, but with spaces").is_err());
    }
}
