//! Serves gRPC on the node's port. The port also serves [`frames`] (appends or Raft entries without HTTP/2) if a caller begins its
//! connection with a greeting of that protocol.

use super::authorize::{Acceptor, Authorized, acceptor, admit};
use super::connection::{Framed, Incoming};
use super::health;
use super::route::Router;
use crate::host::Host;
use crate::raft::NodeError;
use futures_util::stream::{self, Stream, StreamExt};
use futures_util::{FutureExt, TryFutureExt};
use redoubt_env::Env;
use redoubt_frames::{self as frames, Method};
use redoubt_proto::v1::audit_server::AuditServer;
use redoubt_proto::v1::catalog_server::CatalogServer;
use redoubt_proto::v1::cluster_server::ClusterServer;
use redoubt_proto::v1::groups_server::GroupsServer;
use redoubt_proto::v1::journal_server::JournalServer;
use redoubt_proto::v1::raft_server::RaftServer;
use redoubt_proto::v1::reads_server::ReadsServer;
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
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tower::layer::layer_fn;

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

/// Yields the accepted connections. All of them break when the sender of `port_open` is dropped.
fn incoming(
    env: &Env,
    listener: Acceptor,
    port_open: watch::Receiver<()>,
    to_frames: mpsc::Sender<Framed>,
) -> impl Stream<Item = io::Result<Incoming>> + use<> {
    stream::unfold(
        (env.clone(), listener, port_open, to_frames),
        |(env, mut listener, port_open, to_frames)| async move {
            let mut failures: u32 = 0;
            let conn = loop {
                match listener.next().await {
                    Ok(accepted) => break accepted,
                    // One failure is harmless: the peer may have left before it was accepted. After a second failure, more are likely. The
                    // usual cause is that no file descriptor is left while connections are still queued.
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        if failures == 2 {
                            tracing::warn!(%error, "can't accept connections. If the node is out of file descriptors, raise \
                                 `ulimit -Hn` or systemd's LimitNOFILE");
                        }
                        if failures > 1 {
                            env.sleep(ACCEPT_PAUSE).await;
                        }
                    }
                }
            };
            let conn = Incoming::new(&env, conn, port_open.clone(), to_frames.clone());
            Some((Ok(conn), (env, listener, port_open, to_frames)))
        },
    )
}

/// Serves a writer's appends or a leader's entries, under the same rules as the gRPC method.
async fn serve_frames(framed: Framed, limited_log: PacedLog, router: Router) {
    let Framed {
        mut conn,
        first_bytes,
    } = framed;
    let (env, peer) = (router.0.env.clone(), conn.connect_info());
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

/// Serves all journals. Dropping the future breaks all connections.
pub(crate) async fn serve(
    host: &Arc<Host>,
    listener: Acceptor,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (_alive, port_open) = watch::channel(());
    let router = Router(host.clone());
    let (health, _health_task) = health::health(host);
    let raft = RaftServer::new(router.clone()).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let (limited_log, (to_frames, framed)) = (PacedLog::new(&host.env), mpsc::channel(LOBBY_MAX));
    // No limit is needed here: the limits on waiting and admitted connections already bound the number of these tasks.
    let frames = ReceiverStream::new(framed).for_each_concurrent(None, |framed| {
        host.env
            .spawn(serve_frames(framed, limited_log.clone(), router.clone()))
            .map(drop)
    });
    let grpc_log = limited_log.clone();
    let grpc = server()
        .layer(layer_fn(move |inner: Routes| Authorized {
            inner,
            limited_log: grpc_log.clone(),
        }))
        .add_service(health)
        .add_service(health::reflection().build_v1()?)
        // Older tools use this name of the reflection service.
        .add_service(health::reflection().build_v1alpha()?)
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
        .add_service(AuditServer::new(router.clone()))
        .add_service(GroupsServer::new(router.clone()))
        .serve_with_incoming(incoming(&host.env, listener, port_open, to_frames));
    tokio::select! {
        // Poll `grpc` first, so that its result is returned. `frames` can end only after `grpc` has dropped the sender `to_frames`.
        biased;
        served = grpc => Ok(served?),
        () = frames => Ok(()),
    }
}
