//! Opens and shares the connections to other nodes.

use futures_util::TryFutureExt;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use hyper_util::rt::TokioIo;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_frames::{self as frames, Messages, Method};
use redoubt_proto::v1::raft_client::RaftClient;
use redoubt_proto::v1::{RaftAppendRequest, RaftAppendResponse};
use redoubt_types::limits::{
    GRPC_CONNECTION_WINDOW_BYTES, GRPC_FRAME_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX, GRPC_STREAM_WINDOW_BYTES,
    KEEPALIVE_EVERY, KEEPALIVE_TIMEOUT, RPC_DEADLINE,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

/// A call's responses, once the peer has accepted the call.
type CallResult = Result<Messages<RaftAppendResponse>, Status>;

/// Holds one connection to each address. A connection is opened on first use, and is opened again after it breaks. Clones share the
/// connections.
#[derive(Clone)]
pub(crate) struct Peers {
    env: Env,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl Peers {
    pub(crate) fn new(env: Env) -> Self {
        Peers {
            env,
            channels: Arc::default(),
        }
    }

    /// The shared connection to `address`. It runs on thread 0, so that a stall of another thread does not stop all journals' heartbeats.
    pub(crate) fn channel(&self, address: &str) -> Channel {
        let mut channels = lock(&self.channels);
        let known = channels.entry(address.to_owned());
        let open = || self.env.spawning_on(0, || channel(&self.env, address));
        known.or_insert_with(open).clone()
    }

    /// Returns a client for the peer at `address`. The client uses the shared connection.
    pub(crate) fn shared_client(&self, address: &str) -> RaftClient<Channel> {
        raft_client(self.channel(address))
    }

    /// Returns a client for the peer at `address`. The client uses a new connection, which closes when its last user is gone.
    pub(crate) fn dedicated_client(&self, address: &str) -> RaftClient<Channel> {
        raft_client(channel(&self.env, address))
    }

    /// Sends the first of `requests` to `peer` by gRPC. After the peer has responded, the other requests are sent as in
    /// [`Peers::replicate`], over a new connection.
    ///
    /// Many streams have only one request, and so need no new connection. Each heartbeat is such a stream. So is each probe that a new
    /// leader sends to find the end of a follower's log. Nothing commits before the last probe, so a new connection for each probe would
    /// lengthen every failover.
    pub(crate) fn probe_then_replicate(
        self,
        peer: RaftClient<Channel>,
        address: String,
        mut requests: BoxStream<'static, RaftAppendRequest>,
    ) -> Messages<RaftAppendResponse> {
        let responses = async move {
            let Some(first) = requests.next().await else {
                return Ok(stream::empty().boxed());
            };
            let first_response = self.append_entries(peer, stream::iter([first])).await?;
            let rest = async move {
                let Some(second) = requests.next().await else {
                    return Ok(stream::empty().boxed());
                };
                self.replicate(&address, stream::iter([second]).chain(requests))
                    .await
            };
            Ok(first_response.chain(rest.try_flatten_stream()).boxed())
        };
        responses.try_flatten_stream().boxed()
    }

    /// Streams `requests` to the peer at `address` over a new connection. Uses frames, or gRPC if the peer does not accept them.
    pub(crate) fn replicate<'a>(
        &'a self,
        address: &'a str,
        requests: impl Stream<Item = RaftAppendRequest> + Send + 'static,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            let connected = self.env.connect_to_node(address, RPC_DEADLINE).await;
            let mut conn = connected.map_err(|error| Status::unavailable(error.to_string()))?;
            let greeted = self
                .env
                .timeout(RPC_DEADLINE, frames::greet(&mut conn, Method::AppendEntries))
                .await;
            match greeted.map_err(std::io::Error::other).flatten() {
                Ok(()) => return Ok(frames::call(&self.env, Method::AppendEntries, conn, requests)),
                Err(error) => {
                    tracing::debug!(address, %error, "a node refuses the faster protocol, so log entries go to it by gRPC")
                }
            }
            drop(conn);
            self.append_entries(self.dedicated_client(address), requests)
                .await
        })
    }

    /// Streams `requests` to `peer` by gRPC.
    pub(crate) fn append_entries(
        &self,
        mut peer: RaftClient<Channel>,
        requests: impl Stream<Item = RaftAppendRequest> + Send + 'static,
    ) -> BoxFuture<'_, CallResult> {
        Box::pin(async move {
            let call = self.env.timeout(RPC_DEADLINE, peer.append_entries(requests));
            let responses = call
                .await
                .map_err(|elapsed| Status::unavailable(elapsed.to_string()))?;
            Ok(responses?.into_inner().boxed())
        })
    }

    /// Makes later calls use a new connection.
    pub(crate) fn reconnect(&self, address: &str) {
        lock(&self.channels).remove(address);
    }
}

/// Returns a channel to the peer at `address` (`host:port`). It connects on first use, and again after a failure.
pub(crate) fn channel(env: &Env, address: &str) -> Channel {
    let (env, address) = (env.clone(), address.to_owned());
    let connector = tower::service_fn(move |_: Uri| {
        let (env, address) = (env.clone(), address.clone());
        async move {
            env.connect_to_node(&address, RPC_DEADLINE)
                .await
                .map(TokioIo::new)
        }
    });
    Endpoint::from_static("http://peer")
        .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
        .max_frame_size(GRPC_FRAME_BYTES_MAX)
        .http2_keep_alive_interval(KEEPALIVE_EVERY)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(connector)
}

fn raft_client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}
