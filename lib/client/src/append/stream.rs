//! Carries one append stream to one node, first by gRPC and then in frames.
//!
//! A stream begins on the node's shared gRPC connection. So the search for a leader needs no new connection, and a node can give its reason
//! for refusing the caller. Once the node admits entries, the stream connects again for frames, which cost much less CPU. The appends
//! continue meanwhile, so a node that accepts no frames delays nothing.
//!
//! The stream changes the connection only while no request is unanswered. Requests on two connections could overtake each other.
//!
//! The shared connection also carries the renewals. If a link drops large packets, an entry that is sent again blocks that connection. So a
//! writer whose entries reach no leader loses its lease, and a standby takes over.

use crate::client::ClientShared;
use crate::fault::NodeFault;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use futures_util::{FutureExt, TryFutureExt};
use redoubt_env::net::BoxFuture;
use redoubt_frames::{Call, Method};
use redoubt_proto::v1::{AppendRequest, AppendResponse};
use redoubt_types::limits::{APPEND_WINDOW_ENTRIES, CONNECT_DEADLINE, RPC_DEADLINE};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A stream connects for frames after this many responses. A writer of a single entry then needs no second connection.
const RESPONSES_BEFORE_FRAMES: u64 = 2;
/// The pause before a stream asks a node for frames again.
const FRAMES_RETRY_PAUSE: Duration = Duration::from_secs(60);

/// One stream. The caller MUST drop it after a refusal or an error.
pub(super) struct AppendStream {
    transport: Transport,
    sent: u64,
    answered: u64,
}

enum Transport {
    Grpc {
        requests: mpsc::Sender<AppendRequest>,
        responses: BoxStream<'static, Result<AppendResponse, NodeFault>>,
        connecting: BoxFuture<'static, Call<AppendResponse>>,
        /// The result of `connecting`. It waits here until gRPC has answered all requests.
        connected: Option<Call<AppendResponse>>,
    },
    Frames(Call<AppendResponse>),
}

impl AppendStream {
    /// Prepares a stream to `node`. The first [`AppendStream::poll_response`] opens it.
    pub(super) fn new(client: &Arc<ClientShared>, node: usize) -> Result<Self, NodeFault> {
        let (mut journal, caller) = (client.nodes.journal(node)?, client.clone());
        // The channel has space for as many entries as the window can hold, so a send never finds the channel full.
        let (requests, receiver) = mpsc::channel(APPEND_WINDOW_ENTRIES);
        let opening = async move {
            let call = journal.append(ReceiverStream::new(receiver));
            let responses = caller.nodes.call(RPC_DEADLINE, call).await?;
            Ok::<_, NodeFault>(responses.map_err(NodeFault::from))
        };
        let transport = Transport::Grpc {
            requests,
            responses: opening.try_flatten_stream().boxed(),
            connecting: connect_for_frames(client.clone(), node).boxed(),
            connected: None,
        };
        Ok(AppendStream {
            transport,
            sent: 0,
            answered: 0,
        })
    }

    /// Changes to frames if that is possible now. Returns whether the stream takes requests. It takes none while it waits for its last
    /// responses by gRPC, because a busy writer would otherwise always have a request in flight.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Transport::Grpc {
            connecting,
            connected,
            ..
        } = &mut self.transport
        else {
            return Poll::Ready(());
        };
        if connected.is_none()
            && self.answered >= RESPONSES_BEFORE_FRAMES
            && let Poll::Ready(call) = connecting.poll_unpin(cx)
        {
            *connected = Some(call);
        }
        if connected.is_some() && self.answered < self.sent {
            return Poll::Pending;
        }
        if let Some(call) = connected.take() {
            self.transport = Transport::Frames(call);
        }
        Poll::Ready(())
    }

    /// Queues `request`. The next [`AppendStream::poll_response`] sends it.
    pub(super) fn queue(&mut self, request: &AppendRequest) {
        self.sent += 1;
        match &mut self.transport {
            // This fails only if the call has ended. The responses then give the reason.
            Transport::Grpc { requests, .. } => drop(requests.try_send(request.clone())),
            Transport::Frames(call) => call.queue(request),
        }
    }

    /// Sends the queued requests, and returns the next response.
    pub(super) fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<AppendResponse, NodeFault>> {
        let response = match &mut self.transport {
            Transport::Grpc { responses, .. } => ready!(responses.poll_next_unpin(cx)),
            Transport::Frames(call) => ready!(call.poll_response(cx)).map(|r| r.map_err(NodeFault::from)),
        };
        self.answered += 1;
        Poll::Ready(response.unwrap_or_else(|| Err(NodeFault::new("the node closed the append stream"))))
    }
}

/// Connects to `node` until it accepts frames.
async fn connect_for_frames(client: Arc<ClientShared>, node: usize) -> Call<AppendResponse> {
    let (env, address) = (&client.env, client.nodes.endpoint(node));
    loop {
        let connected = async {
            let mut conn = env.connect_to_node(address, CONNECT_DEADLINE).await?;
            let greeted = env.timeout(RPC_DEADLINE, redoubt_frames::greet(&mut conn, Method::Append));
            greeted.await.map_err(io::Error::other)??;
            io::Result::Ok(conn)
        };
        match connected.await {
            Ok(conn) => return Call::new(env, Method::Append, conn),
            Err(error) => {
                tracing::debug!(node = address, %error, "a journal node does not support the faster frame protocol, so appends use gRPC")
            }
        }
        env.sleep(FRAMES_RETRY_PAUSE).await;
    }
}
