//! Talks to clients, on every port of the proxy.
//!
//! [`accept`] admits a client, and chooses who serves it. At the serving cell, [`inspect`] refuses a command that would break a guarantee,
//! [`forward`] sends the others to the server, and [`rewrite`] removes the proxy's traces from the replies. At a standby, [`relay`] passes
//! the client to the serving cell, or [`replica`] answers its reads. In a shard, [`redirect`] completes `MOVED` replies.
//! [`keep`] takes a client from one master to the next. A [`front`] does only that.
//!
//! [`sentinel`] answers Sentinel clients, [`health`] answers load balancers, and [`metrics`] answers Prometheus.

pub mod accept;
pub(crate) mod forward;
pub(crate) mod front;
mod health;
mod incoming_link;
pub(crate) mod inspect;
pub(crate) mod keep;
mod lettuce;
mod mend;
mod metrics;
mod own_server;
pub(crate) mod ports;
mod redirect;
mod refused_logins;
pub(crate) mod relay;
mod replica;
pub(crate) mod rewrite;
mod sentinel;
pub(crate) mod start;
