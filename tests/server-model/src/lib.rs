//! A model of redis-server 7.0 for the simulator. The real proxy and the real replay run against it.
//!
//! `engine` is the pure core: bytes and the time go in, bytes and actions come out. `server` connects it to an
//! [`Env`](redoubt_env::Env). The README lists what is not modelled.

mod config;
mod server;

mod engine;
mod wire;

mod dataset;
mod rdb;

#[cfg(test)]
mod tests;

pub use config::Config;
pub use dataset::Dataset;
pub use engine::{BUSY_SCRIPT, Damage, Fault, NAME_WITHOUT_PING, SPIN_SCRIPT, UNREPLICATED_SCRIPT};
pub use server::Server;
