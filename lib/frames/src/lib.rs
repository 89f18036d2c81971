//! Carries one streaming call over a connection of its own, without HTTP/2. The call is `Journal.Append` or `Raft.AppendEntries`.
//!
//! gRPC passes each message through two more tasks on either side, and copies it once more. Here the task that produces a message writes it
//! to the socket, and the task that consumes it reads it from the socket. The messages are the same as in gRPC.
//!
//! ```text
//! caller   greeting            request  request  keepalive  request             end
//! node     SETTINGS  greeting           response response   keepalive response       end
//! ```
//!
//! The node's port sends HTTP/2's `SETTINGS` on every connection, since TLS clients wait for the server's first bytes. The caller skips
//! that frame.
//!
//! A frame consists of its kind (one byte), the length of its body (four bytes, big-endian) and the body.
//!
//! - Messages arrive whole and in order. A broken stream ends with an error, so it is never mistaken for a complete stream.
//! - Neither side waits for ever on a peer that is gone. A node whose disk is slow still sends keepalives.
//!
//! This crate does not look into a message.

mod greeting;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use greeting::{Method, greet, read_greeting};

use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use read::Reader;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::limits::{KEEPALIVE_EVERY, KEEPALIVE_TIMEOUT};
use std::io;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::WriteHalf;
use tokio::sync::oneshot;
use tonic::Status;
use write::Writer;

/// The body is a protobuf message.
const MESSAGE: u8 = 1;
/// A frame without a body, which shows that the sender is alive.
const KEEPALIVE: u8 = 2;
/// The last frame. Its body is empty if the stream is complete, and otherwise holds the error message.
const END: u8 = 3;
const HEADER_BYTES: usize = 5;

/// Small frames share one read, one write and one allocation of this size.
const BATCH_BYTES: usize = 16 * 1024;
/// How long a caller waits for any frame.
const NODE_SILENCE_MAX: Duration = KEEPALIVE_EVERY.saturating_add(KEEPALIVE_TIMEOUT);
/// How long a node waits for any frame. The node gains only a free socket from a timeout, so the limit is long enough to keep the
/// connection while a caller is paused.
const CALLER_SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a node keeps the connection open if the node ends the call before the caller does. Closing a connection with unread requests
/// sends a TCP reset, and the reset could overtake the last response.
const LINGER: Duration = Duration::from_secs(1);

/// One direction of a call.
pub type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// The caller's side of a call, for a caller that limits its unanswered requests itself. Dropping it closes the connection.
pub struct Call<Response> {
    /// `None` after a write has failed.
    writer: Option<Writer<WriteHalf<Box<dyn Conn>>>>,
    responses: Messages<Response>,
}

impl<Response: Message + Default + 'static> Call<Response> {
    /// Begins a call after [`greet`].
    pub fn new(env: &Env, method: Method, conn: Box<dyn Conn>) -> Self {
        let (input, output) = tokio::io::split(conn);
        Call {
            writer: Some(Writer::new(env, method, output)),
            responses: Reader::new(env, input, NODE_SILENCE_MAX).into_messages(),
        }
    }

    /// Encodes `request`. The next [`Call::poll_response`] sends all queued requests together.
    pub fn queue(&mut self, request: &impl Message) {
        if let Some(writer) = &mut self.writer {
            writer.queue(request);
        }
    }

    /// Sends the queued requests and keepalives, and returns the next response. An error is the last response.
    pub fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Response, Status>>> {
        if let Some(writer) = &mut self.writer
            && let Poll::Ready(Err(_)) = writer.poll_send(cx)
        {
            // After a failed write there may still be responses to read. The reader then sees the failure too.
            self.writer = None;
        }
        self.responses.poll_next_unpin(cx)
    }
}

/// Sends `requests` after [`greet`], and yields the responses. Requests are sent only while the responses are polled.
pub fn call<Request, Response>(
    env: &Env,
    method: Method,
    conn: impl Conn + 'static,
    requests: impl Stream<Item = Request> + Send + 'static,
) -> Messages<Response>
where
    Request: Message + 'static,
    Response: Message + Default + 'static,
{
    let (input, output) = tokio::io::split(conn);
    let mut responses = Reader::new(env, input, NODE_SILENCE_MAX).into_messages();
    let mut writer = Writer::new(env, method, output);
    let mut sending = Box::pin(async move { writer.send_all(requests.map(Ok)).await }.fuse());
    let responses_while_sending = stream::poll_fn(move |cx| {
        // Poll for a response first, since a commit waits for it.
        let response = responses.poll_next_unpin(cx);
        if response.is_pending() {
            // After a failed write there may still be responses to read. The reader then sees the failure too.
            let _: Poll<io::Result<()>> = sending.poll_unpin(cx);
        }
        response
    });
    responses_while_sending.boxed()
}

/// Serves a call after [`read_greeting`].
///
/// # Errors
/// When the connection fails.
pub async fn serve<Request, Response>(
    env: &Env,
    method: Method,
    mut conn: impl Conn + 'static,
    handler: impl FnOnce(Messages<Request>) -> Messages<Response>,
) -> io::Result<()>
where
    Request: Message + Default + 'static,
    Response: Message,
{
    greeting::send_greeting(&mut conn, method).await?;
    let (input, output) = tokio::io::split(conn);
    let reader = Reader::new(env, input, CALLER_SILENCE_MAX);
    let mut writer = Writer::new(env, method, output);
    let has_peer_ended = reader.has_peer_ended.clone();
    // The handler may read the requests in another task, which must end when the responses end. So `stop_sender` is dropped after the last
    // response, and that ends the stream of requests.
    let (stop_sender, stop_receiver) = oneshot::channel::<()>();
    let requests = reader.into_messages().take_until(stop_receiver);
    writer.send_all(handler(requests.boxed())).await?;
    drop(stop_sender);
    if !has_peer_ended.load(Ordering::Relaxed) {
        env.sleep(LINGER).await;
    }
    Ok(())
}
