//! Talks to clients, on every port of the proxy.
//!
//! [`accept`] admits a client, and chooses who serves it. At the serving cell, [`inspect`] refuses a command that would break a guarantee,
//! [`forward`] sends the others to the server, and [`rewrite`] removes the proxy's traces from the replies. At a standby, [`relay`] passes
//! the client to the serving cell, or [`replica`] answers its reads. In a shard, [`redirect`] completes `MOVED` replies.
//!
//! [`sentinel`] answers Sentinel clients, [`health`] answers load balancers, and [`metrics`] answers Prometheus.

pub mod accept;
pub mod forward;
pub(crate) mod health;
pub(crate) mod incoming_link;
pub mod inspect;
pub(crate) mod lettuce;
pub(crate) mod metrics;
pub(crate) mod own_server;
pub(crate) mod reader_ports;
pub(crate) mod redirect;
pub(crate) mod relay;
pub(crate) mod replica;
pub mod rewrite;
pub(crate) mod sentinel;
