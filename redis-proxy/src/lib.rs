//! The proxy is the RESP endpoint in front of the master. It captures the master's effects and appends them to the journal. It holds every
//! reply until the journal has committed what the reply depends on.
//!
//! [`run`] starts a proxy with its [`Config`].
//!
//! The proxy has five floors, and each imports only those below it:
//!
//! | floor | job |
//! |---|---|
//! | `serve` | Talks to clients |
//! | [`takeover`] | Changes the cell's role |
//! | `cell` | Knows the server, the writer, the slots and the users |
//! | [`session`] | Keeps the guarantee: captures and appends effects, and holds replies |
//! | `protocol` | Knows commands and replies, and is pure |

mod serve;

pub mod takeover;

mod cell;

pub mod session;

mod protocol;

mod error;

pub use cell::settings::server::command as setting_command;
pub use cell::{configuration, serving_cell};
pub use error::Error;
pub use serve::accept;
pub use session::{config, upstream};
pub use takeover::adopt;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod test_support;

use cell::shard::ShardCell;
use config::{Config, ShardStandby};
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, ServiceState, planted};
use redoubt_security::Reloads;
use serve::keep::Keeper;
use serve::ports::Ports;
use serve::start::Serving;
use std::sync::Arc;
use takeover::Cell;
use tokio::sync::watch;

/// Runs a proxy until `stop` is ready, and then shuts the proxy down in order. During the shutdown, the proxy accepts no new clients,
/// answers and closes the connected ones, commits the captured bytes, and releases the lease. Dropping the future acts as a crash. The
/// proxy registers its credentials in `reloads`, so that they can be read again while it runs.
///
/// The future is boxed. Otherwise the compiler would compile the whole proxy again in the program that polls the future.
///
/// # Errors
/// When the proxy can't start: see [`Error`]. Once the proxy has started, it retries after every failure.
pub fn run(
    config: Config,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(run_until(config, env, stop, reloads))
}

/// Starts the floors from the bottom up, and runs the takeover.
async fn run_until(
    mut config: Config,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> Result<(), Error> {
    let env = env.with_threads("clients", config.threads()).await;
    let env = env.map_err(|e| Error::Config(format!("--threads: can't start a thread for clients: {e}")))?;
    if config.front {
        return Box::pin(serve::front::run(config, env, stop, reloads)).await;
    }
    config.check_forwarding().map_err(Error::Config)?;
    let keeper = Keeper::new(&config);
    let upstream = config.reloaded_upstream(&env, &reloads).map_err(Error::Config)?;
    let mut upstream = upstream.allowing(&config.allow_subcommand);
    upstream.memory = config.server_memory;
    let ports = Ports::open(&env, &mut config, None, reloads).await?;
    tracing::info!(
        upstream = upstream.address(),
        user = upstream.own_user(),
        replay = config.replay,
        threads = env.threads(),
        "the proxy has started, and is connecting to its server"
    );
    let (port, reached_at) = ports.client_address(&config)?;

    let nodes = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config
            .cluster
            .filter(|_| !planted::on("h26_proxy_ignores_its_cluster")),
    };
    let mut journal = Client::new(env.clone(), nodes).in_zone(config.zone.clone());
    let (mut shard, forwards) = (None, config.shard_standby == ShardStandby::Forward);
    if let Some(bus) = config.shard_bus {
        journal = journal.as_shard_writer();
        let (reached_at, peer_port) = (reached_at.as_deref(), ports.peer.clone());
        shard = Some(ShardCell::open(&env, &config, bus, &journal, reached_at, peer_port, forwards).await?);
    }
    if reached_at.is_none() {
        tracing::warn!(
            "other cells can't forward clients to this cell: set --advertise to an address that other hosts reach"
        );
    }

    let has_virtual_ip = config.has_virtual_ip;
    let (address, session) = ((port, reached_at), watch::Sender::default());
    let mut cell = Cell::new(
        env.clone(),
        config,
        journal,
        upstream,
        address,
        session,
        Arc::default(),
    )
    .with_shard(shard.clone());

    let mut serving = Serving::start(ports, &mut cell, shard, has_virtual_ip, keeper).await?;
    env.notify_service_manager(ServiceState::Ready);
    // The cell keeps running during the drain, because the clients get their last replies only after the journal has committed the effects.
    let drained = async {
        stop.await;
        env.notify_service_manager(ServiceState::Stopping);
        serving.drain(&env).await;
    };
    cell.run(drained).await;
    Ok(())
}
