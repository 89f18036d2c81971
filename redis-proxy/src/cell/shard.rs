//! Serves one shard of a dataset. docs/internals/shards.md gives the protocol, and the hazards S1 to S22.
//!
//! | modules | job |
//! |---|---|
//! | `server`, `nodes`, `bus` | Read and change the slots of a server in cluster mode |
//! | `adopted` | Keep a server of a stock cluster serving, and notice when that cluster moves its slots |
//! | `records`, `routes` | Keep the slot map and the cells' health, and change the shard's record |
//! | `view`, `topology` | Describe the dataset in place of the server's own cluster |
//! | `guard`, `first_key`, `unanswered` | Keep writes out of the slots that the shard does not own |
//! | `session`, `tasks` | Hold the state of a session, and start its tasks |
//! | `link`, `publish`, `moves` | Talk to the masters of the other shards |

pub(crate) mod adopted;
pub(crate) mod bus;
mod first_key;
mod guard;
pub(crate) mod link;
mod moves;
pub(crate) mod nodes;
mod other_region;
mod publish;
mod records;
pub(crate) mod replica_slots;
pub(crate) mod routes;
pub(crate) mod server;
pub(crate) mod session;
pub(crate) mod tasks;
pub(crate) mod topology;
mod unanswered;
mod view;

pub(crate) use session::ShardSession;
pub(crate) use unanswered::Unanswered;
pub(crate) use view::ClusterView;

use crate::cell::peer_tls::PeerPort;
use crate::error::Error;
use crate::session::config::Config;
use crate::session::upstream::cause::{Cause, Diagnosis, HasCause};
use redoubt_client::{Client, WriterError};
use redoubt_env::Env;
use redoubt_shards::{CellAddress, Dropped, Slots, split_shard_name};
use redoubt_types::JournalName;
use routes::Routes;
use routes::health::Addresses;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The state of a shard's proxy that outlives its sessions.
pub(crate) struct ShardCell {
    pub(crate) env: Env,
    client: Client,
    address: CellAddress,
    link_address: String,
    peer_port: Option<PeerPort>,
    proxy_protocol: bool,
    pub(crate) stand_in: bus::StandIn,
    /// Whether the cell forwards its clients to the master while it has no session.
    pub(crate) forwards: bool,
    pub(crate) routes: watch::Sender<Routes>,
    refreshes: watch::Sender<view::Refreshes>,
    other_region: tokio::sync::Mutex<other_region::Masters>,
}

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A command's effect on the server is unknown. A session must end, because the command may still run.
    #[error("a request to the server failed: {0}")]
    Server(#[from] io::Error),
    #[error(transparent)]
    Journal(#[from] WriterError),
    /// An administrator must act.
    #[error("{0}")]
    Refused(String),
    /// The server has refused a command, so an administrator must act.
    #[error("{0}")]
    ErrorReply(Diagnosis),
    /// The server has been busy or loading for too long. A later try may succeed.
    #[error("{0}")]
    StillBusy(Diagnosis),
    /// A later try may succeed.
    #[error("{0}")]
    Interrupted(String),
    #[error("copying the last changes of the moving slots would pause their clients for too long")]
    TooSlow,
    /// The move is too slow because of these slots.
    #[error("{}", Dropped::why_slow(.0))]
    SlowSlots(Slots),
}

impl Failure {
    /// Whether an administrator must act.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Failure::Refused(_) | Failure::ErrorReply(_))
    }
}

impl HasCause for Failure {
    fn root_cause(&self) -> Cause {
        match self {
            Failure::Server(error) => error.root_cause(),
            Failure::ErrorReply(reply) | Failure::StillBusy(reply) => reply.root_cause(),
            _ => Cause::NoAnswer,
        }
    }
}

impl ShardCell {
    /// Checks the configuration, and opens the bus port. Other cells reach this cell at `reached_at`.
    pub(crate) async fn open(
        env: &Env,
        config: &Config,
        bus: SocketAddr,
        client: &Client,
        reached_at: Option<&str>,
        peer_port: Option<PeerPort>,
        forwards: bool,
    ) -> Result<Arc<Self>, Error> {
        let refusal = |needs: &str| Error::Config(format!("--shard-bus needs {needs}"));
        if split_shard_name(&config.journal).is_none() {
            return Err(refusal("--journal to name a shard: see `redoubt shards list`"));
        }
        let reader_ports = [
            &config.sentinel,
            &config.sentinel_tls_listen,
            &config.stale_reads,
            &config.stale_reads_tls_listen,
        ];
        if reader_ports.into_iter().any(Option::is_some) {
            return Err(refusal(
                "the Sentinel and stale-reads ports to be off: cluster clients don't use them",
            ));
        }
        let replay = config.replay.parse::<SocketAddr>().ok();
        let replay = replay.filter(|replay| replay.ip() == bus.ip());
        let replay = replay.ok_or_else(|| refusal("the same IP address as --replay"))?;
        let reached_at =
            reached_at.ok_or_else(|| refusal("--advertise, the address at which clients reach this cell"))?;
        let stand_in = bus::StandIn::listen(env, replay, bus).await;
        let addresses = Addresses {
            plain: reached_at.to_owned(),
            tls: config.tls_addresses().clients,
        };
        Ok(Arc::new(ShardCell {
            env: env.clone(),
            client: client.clone(),
            address: announced(&config.name, &addresses.plain, &addresses.tls),
            link_address: peer_port
                .as_ref()
                .map_or(reached_at.to_owned(), |port| port.address_of(reached_at)),
            peer_port,
            proxy_protocol: config.proxy_protocol,
            stand_in: stand_in.map_err(|source| Error::listen(bus, source))?,
            forwards,
            routes: watch::Sender::new(Routes::new(config.journal.clone(), addresses)),
            refreshes: watch::Sender::default(),
            other_region: Default::default(),
        }))
    }

    fn journal(&self) -> &JournalName {
        self.client.journal()
    }

    /// Returns the dataset as this cell's clients see it. The view names TLS ports where cells have them.
    pub(crate) fn view(&self) -> ClusterView {
        ClusterView::new(self.env.clone(), self.routes.subscribe(), self.refreshes.clone())
    }
}

/// A slot record has one address for each cell: its TLS port if it has one.
fn announced(name: &str, plain: &str, tls: &str) -> CellAddress {
    CellAddress {
        name: name.to_owned(),
        address: if tls.is_empty() { plain } else { tls }.to_owned(),
    }
}
