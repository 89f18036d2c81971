//! The gRPC edge of a node: messages in, nouns inside, messages out.

mod answer;
mod base;
mod cells;
mod channel;
mod cluster;
mod gate;
mod journal;
mod metrics;
mod quota;
mod replicas;
mod standard;
mod watching;
mod writer;

use cells::Cells;
use channel::Incoming;
pub(crate) use channel::channel;
pub(crate) use journal::JOURNAL;
pub use quota::ConnectionLimits;

use crate::raft::{Node, NodeConfig, NodeError, RaftService, Repair};
use crate::segment::{DiskTally, Gap, OpenError};
use cluster::ClusterService;
use futures_util::stream::{self, Stream};
use gate::{Door, Gate, is_open_to_all};
use journal::JournalService;
use metrics::Present;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, ServiceState, Task};
use redoubt_metrics::Place;
use redoubt_proto::v1::cluster_server::ClusterServer;
use redoubt_proto::v1::journal_server::JournalServer;
use redoubt_proto::v1::raft_server::{Raft, RaftServer};
use redoubt_types::limits::{
    GRPC_CONNECTION_WINDOW_BYTES, GRPC_FRAME_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX, GRPC_STREAM_WINDOW_BYTES,
};
use replicas::ReplicaBoard;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Server;
use tower::layer::util::{Identity, Stack};

/// How long a connection may be silent before its other side is asked whether it is there.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long it may take to answer that: a program that was paused for a moment keeps its connections.
const PING_DEADLINE: Duration = Duration::from_secs(20);
/// Maximum concurrent calls on one connection. A proxy may make one for each Sentinel client, and its lease must not wait behind them.
const CALLS_MAX: u32 = 8192;
/// Pause before another attempt to accept, while none succeeds.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Runs a node until `stop` resolves or the node can't go on. Dropping the future is a crash.
///
/// Both futures are boxed: else each program that polls this one would compile all of a node again.
///
/// # Errors
/// When the node can't start, or must end: a failed disk is final for the process.
pub fn run(
    env: Env,
    config: NodeConfig,
    stop: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, Result<(), NodeError>> {
    run_boxed(env, config, Box::pin(stop))
}

fn run_boxed(
    env: Env,
    config: NodeConfig,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(run_until(env, config, stop))
}

async fn run_until(env: Env, config: NodeConfig, mut stop: BoxFuture<'static, ()>) -> Result<(), NodeError> {
    let env = config
        .tls
        .reloadable_towards_nodes(&env, &config.ports.reloads)
        .map_err(NodeError::Tls)?;
    if is_open_to_all(&config) {
        tracing::warn!(
            address = config.address,
            "without TLS, whoever reaches this address may read and write the journal, and remove its nodes (--cluster-ca)"
        );
    }
    let mut tally = DiskTally::default();
    let present = Present::default();
    let _metrics = match &config.metrics {
        None => None,
        Some(place) => Some(tell_metrics(&env, place.clone(), present.clone()).await?),
    };
    loop {
        let Some((node, repaired)) = open(&env, &config, &mut stop).await? else {
            return Ok(());
        };
        tally.ranges_repaired += repaired;
        let (life, counted) = live(&env, node, tally, &present, &mut stop).await?;
        tally = tally + counted;
        match life {
            Life::Stopped => return Ok(()),
            Life::Repair => {}
        }
    }
}

/// How long a start that found no room waits before it is tried again.
const ROOM_AGAIN: std::time::Duration = std::time::Duration::from_secs(2);

/// How a node's life ended.
enum Life {
    /// It was asked to.
    Stopped,
    /// It is to be repaired and opened again.
    Repair,
}

/// Opens the node, repaired if need be, in so many ranges. `None` when `stop` came first.
async fn open(
    env: &Env,
    config: &NodeConfig,
    stop: &mut BoxFuture<'static, ()>,
) -> Result<Option<(Arc<Node>, u64)>, NodeError> {
    let mut closed = Vec::new();
    env.tell_service_manager(ServiceState::Doing("opens its log"));
    loop {
        match Node::open(env.clone(), config.clone()).await {
            Err(NodeError::Open(
                rot @ OpenError::Rot {
                    segment, position, ..
                },
            )) => {
                // What a patch did not mend, another will not.
                if closed.contains(&(segment, position)) {
                    return Err(rot.into());
                }
                match repair(env, config, rot, stop).await? {
                    Some(gaps) => closed.extend(gaps.iter().map(Gap::place)),
                    None => return Ok(None),
                }
            }
            Err(e) if e.is_for_want_of_room() => {
                tracing::error!("there is no room on the disk to start; this node starts once there is: {e}");
                env.tell_service_manager(ServiceState::Doing("waits for room on the disk"));
                tokio::select! {
                    biased; // an ordered stop is not a failure
                    () = &mut *stop => return Ok(None),
                    () = env.sleep(ROOM_AGAIN) => {}
                }
            }
            opened => return opened.map(|node| Some((node, closed.len() as u64))),
        }
    }
}

/// Serves until `stop` resolves, the node can't go on, or its disk is to be repaired. The node has ended in order then. `earlier`
/// was counted before; returns what was counted meanwhile.
async fn live(
    env: &Env,
    node: Arc<Node>,
    earlier: DiskTally,
    present: &Present,
    stop: &mut BoxFuture<'static, ()>,
) -> Result<(Life, DiskTally), NodeError> {
    // Listens only now that its state is what its log says: a connection that is accepted and not served would
    // have peers wait where they should look elsewhere.
    let listener = match listen(env, node.config()).await {
        Ok(listener) => listener,
        Err(e) => {
            node.shutdown().await;
            return Err(e);
        }
    };
    let id = node.identity().node;
    tracing::info!(name = node.config().name, %id, address = node.config().address, "listening");
    env.tell_service_manager(ServiceState::Ready);
    env.tell_service_manager(ServiceState::Doing(&format!(
        "listens at {}",
        node.config().address
    )));
    let (_alive, life) = watch::channel(());
    let board = Arc::new(ReplicaBoard::default());
    present.begins(&node, &board, earlier);
    let serving = serve(node.clone(), board, earlier, listener, life);
    let result = tokio::select! {
        biased; // an ordered stop is not a failure, whatever ends with it
        () = stop => Ok(Life::Stopped),
        // A record that can't be read ends Raft too.
        error = node.failed() => if node.can_be_repaired() { Ok(Life::Repair) } else { Err(error) },
        rot = node.must_step_aside() => {
            tracing::warn!(path = %rot.path.display(), "steps aside, to repair what rotted");
            Ok(Life::Repair)
        }
        result = serving => result.map(|()| Life::Stopped).map_err(|e| NodeError::Server(e.to_string())),
    };
    present.ends();
    if matches!(result, Ok(Life::Stopped)) {
        env.tell_service_manager(ServiceState::Stopping);
    }
    let in_order = node.shutdown().await;
    match result? {
        // A life that has not ended may give a vote that the next one knows nothing of (H5).
        Life::Repair if !in_order => Err(NodeError::Raft("it did not end in order".into())),
        life => Ok((life, node.tally())),
    }
}

/// Closes gaps of a log in which `rot` was found, and tells which. `None` when `stop` came first.
async fn repair(
    env: &Env,
    config: &NodeConfig,
    rot: OpenError,
    stop: &mut BoxFuture<'static, ()>,
) -> Result<Option<Vec<Gap>>, NodeError> {
    tracing::error!("{rot}");
    let Some(repair) = Repair::open(env, config)? else {
        return Err(rot.into());
    };
    let listener = listen(env, config).await?;
    tracing::warn!("asks its peers for what is missing, and takes no part until it has that");
    env.tell_service_manager(ServiceState::Doing("repairs its log with what other nodes have"));
    let raft = RaftServer::new(repair.service());
    let (_alive, life) = watch::channel(());
    let serving = server(env)
        .add_service(raft_limits(raft))
        .serve_with_incoming(incoming(env, listener, life));
    tokio::select! {
        biased; // an ordered stop is not a failure
        () = stop => Ok(None),
        repaired = repair.run() => repaired.map(Some),
        result = serving => Err(NodeError::Server(result.map_or_else(|e| e.to_string(), |()| "it ended".to_owned()))),
    }
}

async fn tell_metrics(env: &Env, place: Place, present: Present) -> Result<Task<()>, NodeError> {
    let address = place.address.clone();
    let serving = redoubt_metrics::serve(env, place, move || present.clone().page()).await;
    serving.map_err(|source| NodeError::Listen { address, source })
}

async fn listen(env: &Env, config: &NodeConfig) -> Result<Door, NodeError> {
    let address = config.address.clone();
    let tls = config.tls.of_node(env).map_err(NodeError::Tls)?;
    if let Some(tls) = tls.clone() {
        config
            .ports
            .reloads
            .add("the node port's certificates", move || tls.read_again());
    }
    let listener = env.net().listen(&address).await;
    let listener = listener.map_err(|source| NodeError::Listen { address, source })?;
    Ok(Door::new(env, config, listener, tls))
}

/// Connections as they come; all of them break when the sender of `life` is dropped.
fn incoming(
    env: &Env,
    listener: Door,
    life: watch::Receiver<()>,
) -> impl Stream<Item = io::Result<Incoming>> + use<> {
    stream::unfold(
        (env.clone(), listener, life),
        |(env, mut listener, life)| async move {
            let mut failures: u32 = 0;
            let conn = loop {
                match listener.accept().await {
                    Ok(accepted) => break accepted,
                    // A peer that left before it was accepted costs nothing. What fails twice will fail again: most often no file is left,
                    // and the connections that wait stay where they are.
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        if failures == 2 {
                            tracing::warn!(%error, "no connection can be accepted");
                        }
                        if failures > 1 {
                            env.sleep(ACCEPT_PAUSE).await;
                        }
                    }
                }
            };
            Some((Ok(Incoming::new(&env, conn, life.clone())), (env, listener, life)))
        },
    )
}

fn server(env: &Env) -> Server<Stack<Gate, Identity>> {
    Server::builder()
        .http2_keepalive_interval(Some(SILENCE_MAX))
        .http2_keepalive_timeout(Some(PING_DEADLINE))
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
        .max_frame_size(GRPC_FRAME_BYTES_MAX)
        .max_concurrent_streams(CALLS_MAX)
        .layer(Gate::new(env))
}

fn raft_limits<T: Raft>(raft: RaftServer<T>) -> RaftServer<T> {
    raft.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

async fn serve(
    node: Arc<Node>,
    board: Arc<ReplicaBoard>,
    earlier: DiskTally,
    listener: Door,
    life: watch::Receiver<()>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let connections = incoming(node.env(), listener, life);
    let cells = Arc::new(Cells::default());
    let journal = JournalServer::new(JournalService::new(node.clone(), board.clone(), cells.clone()));
    let cluster = ClusterServer::new(ClusterService::new(node.clone(), board, cells, earlier));
    let raft = RaftServer::new(RaftService::new(node.clone()));
    let (health, _telling) = standard::health(&node);
    server(node.env())
        .add_service(health)
        .add_service(standard::reflection()?)
        .add_service(standard::older_reflection()?)
        .add_service(journal.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(cluster.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(raft_limits(raft))
        .serve_with_incoming(connections)
        .await?;
    Ok(())
}
