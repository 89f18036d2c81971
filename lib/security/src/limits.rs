//! Limits the connections of a port (docs/setup/security.md lists the limits).
//!
//! A [`Limiter`] checks each connection only once, when it arrives, so an admitted connection is never slowed. [`Limited`] puts a limiter
//! in front of a listener. [`UnauthenticatedConnections`] limits the number of connections that have not yet authenticated.

mod listener;
mod per_host;
mod unauthenticated;

pub use listener::{Limited, Protocol, close_with};
pub use per_host::{PortLimits, Refusal};
pub use unauthenticated::{Eviction, Ticket, UnauthenticatedConnections};

use crate::Reloads;
use per_host::HostCounts;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::net::host_of;
use std::sync::{Arc, Mutex};

/// The default limit on new connections per second from one host, at a node or a replay. The clients of these services keep their
/// connections open, so they rarely open new ones.
pub const CONNECTION_RATE_MAX: u32 = 5_000;
/// The default limit on new connections per second from one host, at a proxy. It is high enough for clients that open a new connection for
/// each request, and for 10,000 clients that reconnect at once through one load balancer.
pub const CLIENT_CONNECTION_RATE_MAX: u32 = 50_000;
/// The default limit on a node's connections from callers of one role. A replay opens one connection for each replica.
pub const ROLE_CONNECTIONS_MAX: usize = 4096;
/// The maximum number of connections in an [`UnauthenticatedConnections`]. `LOBBY_MAX` is lower than `HANDSHAKES_MAX`, because a listener
/// stops accepting connections when it has `HANDSHAKES_MAX` unfinished handshakes.
pub const LOBBY_MAX: usize = redoubt_types::limits::HANDSHAKES_MAX / 2;

/// The options that all ports of a service share.
#[derive(Clone, Debug)]
pub struct PortOptions {
    /// Maximum new connections per second from one host, on each port.
    pub connection_rate_max: u32,
    /// The list in which a port registers its credentials, so that SIGHUP reloads them.
    pub reloads: Reloads,
}

impl Default for PortOptions {
    fn default() -> Self {
        PortOptions {
            connection_rate_max: CONNECTION_RATE_MAX,
            reloads: Reloads::default(),
        }
    }
}

impl PortOptions {
    /// Returns the limits of a port that accepts up to `connections` connections. When the port is full, it accepts up to `reserve` more
    /// from hosts that have only a few open.
    pub fn limits(&self, connections: usize, reserve: usize) -> PortLimits {
        PortLimits {
            connections,
            reserve,
            rate: self.connection_rate_max,
        }
    }
}

/// Admits connections within [`PortLimits`].
pub struct Limiter {
    env: Env,
    host_counts: Arc<Mutex<HostCounts>>,
}

/// Represents an admitted connection. The connection counts towards the limits until its slot is dropped.
pub struct Slot {
    host_counts: Arc<Mutex<HostCounts>>,
    host: String,
}

impl Limiter {
    /// Creates a limiter with no connections.
    pub fn new(env: &Env, limits: PortLimits) -> Self {
        Limiter {
            env: env.clone(),
            host_counts: Arc::new(Mutex::new(HostCounts::new(limits, env.now()))),
        }
    }

    /// Admits a connection from `peer`, `ip:port`.
    ///
    /// # Errors
    /// When the connection would exceed a limit.
    pub fn admit(&self, peer: &str) -> Result<Slot, Refusal> {
        let host = host_of(peer);
        lock(&self.host_counts).admit(host, self.env.now())?;
        Ok(Slot {
            host_counts: Arc::clone(&self.host_counts),
            host: host.to_owned(),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.host_counts).release(&self.host);
    }
}
