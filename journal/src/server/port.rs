//! Serves gRPC on the node's port. The port also serves [`frames`] (appends or Raft entries without HTTP/2) if a caller begins its
//! connection with a greeting of that protocol.
//!
//! Thread 0 accepts all connections. A connection with frames then moves to its journal's thread, with its socket. With several named journals,
//! the gRPC connections are spread over the threads that run journals. Only their calls move.

use super::authorize::{Accepted, Acceptor, Authorized, acceptor, admit};
use super::connection::{Framed, Incoming};
use super::movable::Movable;
use super::route::Router;
use super::{health, reflection};
use crate::config::NodeError;
use crate::host::Host;
use futures_util::stream::StreamExt;
use futures_util::{FutureExt, TryFutureExt};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_frames::{self as frames, Method};
use redoubt_proto::v1::audit_server::AuditServer;
use redoubt_proto::v1::catalog_server::CatalogServer;
use redoubt_proto::v1::cluster_server::ClusterServer;
use redoubt_proto::v1::groups_server::GroupsServer;
use redoubt_proto::v1::hosts_server::HostsServer;
use redoubt_proto::v1::journal_server::JournalServer;
use redoubt_proto::v1::lineages_server::LineagesServer;
use redoubt_proto::v1::raft_progress_server::RaftProgressServer;
use redoubt_proto::v1::raft_server::RaftServer;
use redoubt_proto::v1::reads_server::ReadsServer;
use redoubt_proto::v1::regions_server::RegionsServer;
use redoubt_proto::v1::repairs_server::RepairsServer;
use redoubt_proto::v1::reports_server::ReportsServer;
use redoubt_proto::v1::settings_edits_server::SettingsEditsServer;
use redoubt_proto::v1::settings_server::SettingsServer;
use redoubt_proto::v1::shard_masters_server::ShardMastersServer;
use redoubt_proto::v1::shards_server::ShardsServer;
use redoubt_security::PacedLog;
use redoubt_security::limits::LOBBY_MAX;
use redoubt_types::limits::{
    GRPC_CONNECTION_WINDOW_BYTES, GRPC_FRAME_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX, GRPC_STREAM_WINDOW_BYTES,
};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;

/// How long a connection may be silent before the node pings it.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long the node waits for the response to a ping. The wait is long enough that a program does not lose its connections when it is
/// paused briefly.
const PING_DEADLINE: Duration = Duration::from_secs(20);
/// The maximum number of concurrent calls on one connection. A proxy may make one call for each Sentinel client, and its lease renewals
/// must not wait behind those calls.
const CALLS_MAX: u32 = 8192;
/// The pause before another attempt to accept, after repeated failures.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of accepted connections that wait for one thread.
const QUEUED_MAX: usize = 64;

pub(crate) async fn listen(host: &Host, address: String) -> Result<Acceptor, NodeError> {
    let (env, config) = (&host.env, &host.config);
    let tls = config.tls.of_node(env).map_err(NodeError::Tls)?;
    if let Some(tls) = tls.clone() {
        config
            .ports
            .reloads
            .add("the node port's certificates", move || tls.read_again());
    }
    let listener = env.net().listen(&address).await;
    let listener = listener.map_err(|source| NodeError::Listen { address, source })?;
    Ok(acceptor(env, config, host.budget.clone(), listener, tls))
}

async fn accept(env: &Env, listener: &mut Acceptor) -> Accepted {
    let mut failures: u32 = 0;
    loop {
        match listener.next().await {
            Ok(accepted) => return accepted,
            // One failure is harmless: the peer may have left before it was accepted. After a second failure, more are likely. The usual
            // cause is that no file descriptor is left while connections are still queued.
            Err(error) => {
                failures = failures.saturating_add(1);
                if failures > 1 {
                    tracing::warn!(%error, "can't accept connections. If the node is out of file descriptors, raise \
                         `ulimit -Hn` or systemd's LimitNOFILE");
                    env.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Passes the accepted connections to the threads' `queues` in turn. Waits for no thread except thread 0, and returns only if that thread's
/// server has ended. Dropping the future breaks all connections.
async fn spread_connections(
    host: &Host,
    mut listener: Acceptor,
    queues: Vec<mpsc::Sender<Incoming>>,
    to_frames: mpsc::Sender<Framed>,
) {
    let (_alive, port_open) = watch::channel(());
    let mut turn = 0;
    loop {
        let accepted = accept(&host.env, &mut listener).await;
        let conn = Incoming::new(&host.env, accepted, port_open.clone(), to_frames.clone());
        let mut threads = host.threads_for_connections();
        turn = (turn + 1) % threads.len();
        threads.rotate_left(turn);
        let has_room = |thread: &usize| queues[*thread].capacity() > 0;
        let thread = threads.into_iter().find(has_room).unwrap_or(0);
        if let Err(refused) = queues[thread].try_send(conn)
            && queues[0].send(refused.into_inner()).await.is_err()
        {
            return;
        }
    }
}

/// Serves a writer's appends or a leader's entries, under the same rules as the gRPC method.
async fn serve_frames(framed: Framed, limited_log: PacedLog, router: Router) {
    let Framed {
        mut conn,
        first_bytes,
    } = framed;
    let (env, peer) = (router.host.env.clone(), conn.connect_info());
    let served = async {
        let input = first_bytes.as_slice().chain(&mut conn);
        let method = frames::read_greeting(input, &[Method::Append, Method::AppendEntries]).await?;
        // A caller that is refused here uses gRPC, and gets the reason there.
        let access = admit(&peer, method.path(), &limited_log).map_err(io::Error::other)?;
        if method == Method::Append {
            return frames::serve(&env, method, conn, |requests| {
                router.serve_appends(access, requests)
            })
            .await;
        }
        let respond = |requests| {
            async move { router.replicate(requests).await }
                .try_flatten_stream()
                .boxed()
        };
        frames::serve(&env, method, conn, respond).await
    };
    if let Err(error) = served.await {
        tracing::debug!(peer = peer.address, %error, "a connection that carries appends or Raft entries failed");
    }
}

fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(SILENCE_MAX))
        .http2_keepalive_timeout(Some(PING_DEADLINE))
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
        .max_frame_size(GRPC_FRAME_BYTES_MAX)
        .max_concurrent_streams(CALLS_MAX)
        // A leader cancels its request to one follower once another follower has responded. So a slow node with many journals receives many
        // calls that are cancelled before the node accepts them. This limit must allow for those calls.
        .http2_max_pending_accept_reset_streams(Some(CALLS_MAX as usize))
}

/// Serves each of `connections` on the thread that polls the result.
fn serve_grpc(
    service: Movable,
    connections: mpsc::Receiver<Incoming>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    let connections = ReceiverStream::new(connections).map(Ok::<Incoming, io::Error>);
    Box::pin(server().serve_with_incoming(service, connections))
}

/// Adds the services of `redoubt.v1` to `routes`.
fn add_services(routes: Routes, router: &Router) -> Routes {
    let raft = RaftServer::new(router.clone()).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    routes
        .add_service(JournalServer::new(router.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(ClusterServer::new(router.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(raft.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(CatalogServer::new(router.clone()))
        .add_service(SettingsServer::new(router.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .add_service(
            SettingsEditsServer::new(router.clone()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX),
        )
        .add_service(ShardsServer::new(router.clone()))
        .add_service(ShardMastersServer::new(router.clone()))
        .add_service(ReadsServer::new(router.clone()))
        .add_service(ReportsServer::new(router.clone()))
        .add_service(RepairsServer::new(router.clone()))
        .add_service(LineagesServer::new(router.clone()))
        .add_service(HostsServer::new(router.clone()))
        .add_service(RegionsServer::new(router.clone()))
        .add_service(AuditServer::new(router.clone()))
        .add_service(GroupsServer::new(router.clone()))
        .add_service(RaftProgressServer::new(router.clone()))
}

/// Serves all journals. Dropping the future breaks all connections.
pub(crate) async fn serve(
    router: &Router,
    listener: Acceptor,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (env, host) = (&router.host.env, &router.host);
    let (health, _health_task) = health::health(host);
    let standard = reflection::add_to(Routes::new(health));
    let limited_log = PacedLog::new(env);
    let service = Movable {
        env: env.clone(),
        inner: Authorized {
            inner: add_services(standard, router).prepare(),
            limited_log: limited_log.clone(),
        },
    };
    let (mut queues, mut servers) = (Vec::new(), Vec::new());
    for thread in 0..env.threads() {
        let (queue, connections) = mpsc::channel(QUEUED_MAX);
        queues.push(queue);
        servers.push(env.spawn_on(thread, serve_grpc(service.clone(), connections)));
    }
    let (to_frames, framed) = mpsc::channel(LOBBY_MAX);
    // No limit is needed here: the limits on waiting and admitted connections already bound the number of these tasks.
    let frames = ReceiverStream::new(framed).for_each_concurrent(None, |framed| {
        let serving = serve_frames(framed, limited_log.clone(), router.clone());
        env.spawn(env.movable(serving)).map(drop)
    });
    tokio::select! {
        biased; // `frames` can end only after the other future has dropped the sender `to_frames`
        () = spread_connections(host, listener, queues, to_frames) => {}
        () = frames => {}
    }
    drop(servers);
    Err("a thread no longer takes connections (a bug)".into())
}
