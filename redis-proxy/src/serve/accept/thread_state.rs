//! Holds the settings and the state that the clients of one thread share. It also lets those clients wait until a session opens or the
//! proxy stops.

use super::closing::ClosingClients;
use super::incoming::IncomingClient;
use crate::cell::access::is_remote;
use crate::cell::observe::ServerObservation;
use crate::cell::peer_tls::PeerPort;
use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::cell::shard::ShardCell;
use crate::cell::warnings::remote_ports;
use crate::serve::keep::Keeper;
use crate::serve::refused_logins::RefusedLogins;
use crate::session::Session;
use crate::session::config::Config;
use crate::session::watched::wait_until;
use redoubt_env::Env;
use redoubt_security::PacedLog;
use redoubt_types::JournalName;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};

/// The delay before draining begins, during which the runtime polls the network.
const DRAIN_DELAY: Duration = Duration::from_millis(1);

/// The settings for serving clients.
#[derive(Clone, Debug)]
pub struct Options {
    /// The time limit for holding a reply, and for a new connection to wait for a session. After this time, the client's connection is
    /// closed.
    pub release_deadline: Duration,
    /// Whether clients share a connection to the server as long as their commands allow it.
    pub shared: bool,
    /// The maximum number of dedicated connections for clients that began on a shared connection.
    pub own_max: usize,
    /// How many clients a thread gets before the next thread is used.
    pub clients_per_thread: usize,
    /// How long the server may give invalid replies to barriers before the session ends.
    pub fence_failing_max: Duration,
    /// Whether the reply to a read may be sent without waiting for a commit. This applies only if no uncommitted effect can have touched
    /// the read's keys.
    pub clean_reads: bool,
    /// Whether connections to cells begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// The TLS port for reaching other cells. With `None` they are reached at their plain port.
    pub peer_port: Option<PeerPort>,
    /// The journal of this cell. Clients may be forwarded only to cells of the same journal.
    pub journal: JournalName,
    /// Whether other hosts can reach a port that demands no client certificate.
    pub has_open_port: bool,
}

impl Options {
    /// Whether the server's protected mode refuses the client at `peer`.
    pub(crate) fn is_subject_to_protection(&self, peer: &str) -> bool {
        self.has_open_port && is_remote(peer)
    }
}

impl From<&Config> for Options {
    fn from(config: &Config) -> Self {
        Options {
            release_deadline: config.release_deadline(),
            shared: config.shared_upstream,
            own_max: config.own_max,
            clients_per_thread: config.clients_per_thread as usize,
            fence_failing_max: config.release_deadline(),
            clean_reads: config.clean_reads,
            proxy_protocol: config.proxy_protocol,
            peer_port: None,
            journal: config.journal.clone(),
            has_open_port: remote_ports(config).1.is_some(),
        }
    }
}

/// The state that the connections of one thread share.
pub(crate) struct ThreadContext {
    pub(crate) serving: watch::Receiver<Option<Arc<Session>>>,
    /// Which other cell serves, when this cell does not.
    pub(crate) writer_location: watch::Receiver<WriterLocation>,
    pub(crate) options: Options,
    /// Whether the proxy is stopping. It then accepts no new clients and no new commands.
    pub(crate) draining: watch::Receiver<bool>,
    /// The prefix of every marker. A marker is an unknown command that the proxy sends to the server in place of a refused command. Each
    /// process picks a random prefix, so that no client can guess it.
    pub(crate) marker_prefix: Arc<str>,
    /// The channel to the current session's worker.
    pub(crate) worker_sender: watch::Sender<Option<mpsc::Sender<IncomingClient>>>,
    /// Limits the number of dedicated connections and forwarded clients.
    pub(crate) dedicated_permits: Arc<Semaphore>,
    /// Limits the number of dedicated connections that are being opened.
    pub(crate) connect_turns: Arc<Semaphore>,
    /// The rate-limited log for warnings that any client can cause.
    pub(crate) log: Arc<PacedLog>,
    pub(crate) refused_logins: RefusedLogins,
    pub(crate) shard: Option<Arc<ShardCell>>,
    /// Whether this host may still have the virtual IP of the master.
    pub(crate) may_have_virtual_ip: Arc<AtomicBool>,
    /// `None` if the proxy keeps no client.
    pub(crate) keeper: Option<Arc<Keeper>>,
    /// The observations of this cell's server. A front has none.
    pub(crate) server: Option<watch::Receiver<ServerObservation>>,
    pub(crate) closing: ClosingClients,
    pub(crate) env: Env,
}

/// Waits until `is_requested` is true, and the clients' bytes that have arrived by then can be read.
pub(crate) async fn wait_for_request(env: Env, mut is_requested: watch::Receiver<bool>) {
    wait_until(&mut is_requested, |is_requested| *is_requested).await;
    // Let the runtime poll the network. A timer fires only after such a poll. Yielding is not enough, because the caller may poll this
    // future again before the runtime polls the network.
    env.sleep(DRAIN_DELAY).await;
}

/// Waits until the proxy must stop.
pub(crate) fn drain_requested(common: &ThreadContext) -> impl Future<Output = ()> + Send + use<> {
    wait_for_request(common.env.clone(), common.draining.clone())
}

/// Waits until the clients of `session` must leave, because the proxy stops or another cell takes over.
pub(crate) fn leave_requested(
    common: &ThreadContext,
    session: &Session,
) -> impl Future<Output = ()> + Send + use<> {
    let stops = drain_requested(common);
    let leaves = wait_for_request(common.env.clone(), session.leaving());
    async move {
        tokio::select! {
            biased;
            () = stops => {}
            () = leaves => {}
        }
    }
}

/// Waits for an open session. Returns `None` if the proxy begins to stop before a session opens.
pub(crate) async fn session_before_drain(
    common: &ThreadContext,
    serving: &mut watch::Receiver<Option<Arc<Session>>>,
) -> Option<Arc<Session>> {
    tokio::select! {
        // An existing session takes priority over the stop.
        biased;
        session = wait_for_session(serving) => session,
        () = drain_requested(common) => None,
    }
}

/// Waits for an open session.
pub(crate) async fn wait_for_session(
    serving: &mut watch::Receiver<Option<Arc<Session>>>,
) -> Option<Arc<Session>> {
    let current = serving
        .wait_for(|s| s.as_ref().is_some_and(|s| s.is_open()))
        .await;
    current.ok().and_then(|s| s.clone())
}

/// Waits until another cell serves.
pub(crate) async fn other_serving_cell(common: &ThreadContext) -> ServingCell {
    let mut writer_location = common.writer_location.clone();
    let known = writer_location.wait_for(|known| known.other_serving_cell().is_some());
    let known = known.await.ok().and_then(|known| known.other_serving_cell());
    match known {
        Some(cell) => cell,
        None => std::future::pending().await,
    }
}
