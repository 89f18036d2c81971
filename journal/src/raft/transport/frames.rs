//! Carries one `Raft.AppendEntries` call over a connection of its own, without HTTP/2.
//!
//! gRPC passes each message through two more tasks on either side, and copies it once more. Here the task that produces a message writes it
//! to the socket, and the task that consumes it reads it from the socket. The messages are the same as in gRPC.
//!
//! ```text
//! leader     GREETING            request  request  keepalive  request             end
//! follower   SETTINGS  GREETING           response response   keepalive response       end
//! ```
//!
//! The follower's port sends HTTP/2's `SETTINGS` on every connection, since TLS clients wait for the server's first bytes. The leader skips
//! that frame.
//!
//! A frame consists of its kind (one byte), the length of its body (four bytes, big-endian) and the body.
//!
//! - Messages arrive whole and in order. A broken stream ends with an error, so it is never mistaken for a complete stream.
//! - Neither side waits for ever on a peer that is gone. A follower whose disk is slow still sends keepalives.
//!
//! This module does not look into a message.

#[cfg(test)]
mod tests;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use redoubt_env::net::Conn;
use redoubt_env::{Env, Timer, planted};
use redoubt_proto::checksum;
use redoubt_types::BootTime;
use redoubt_types::limits::{GRPC_MESSAGE_BYTES_MAX, KEEPALIVE_EVERY, KEEPALIVE_TIMEOUT};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tonic::Status;

/// The first bytes that both sides send. They are longer than HTTP/2's preface, so an HTTP/2 server refuses them at once.
pub(crate) const GREETING: &[u8] = b"redoubt.v1.Raft/AppendEntries 1\r\n\r\n";

/// The body is a protobuf message with its [`checksum`].
const MESSAGE: u8 = 1;
/// A frame without a body, which shows that the sender is alive.
const KEEPALIVE: u8 = 2;
/// The last frame. Its body is empty if the stream is complete, and otherwise holds the error message.
const END: u8 = 3;
const HEADER_BYTES: usize = 5;
const HTTP2_HEADER_BYTES: usize = 9;

/// Small frames share one allocation of this size.
const READ_BYTES: usize = 16 * 1024;
/// How long a leader waits for any frame.
const FOLLOWER_SILENCE_MAX: Duration = KEEPALIVE_EVERY.saturating_add(KEEPALIVE_TIMEOUT);
/// How long a follower waits for any frame. The follower gains only a free socket from a timeout, so the limit is long enough to keep the
/// connection while a leader is paused.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a follower keeps the connection open if the follower ends the call before the leader does. Closing a connection with unread
/// requests sends a TCP reset, and the reset could overtake the last response.
const LINGER: Duration = Duration::from_secs(1);

/// One direction of a call.
pub(crate) type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// Performs the leader's handshake.
///
/// # Errors
/// When the peer does not accept frames. It may run an earlier version, or refuse this node.
pub(crate) async fn greet(conn: &mut impl Conn) -> io::Result<()> {
    send(conn, GREETING).await?;
    // Skip the HTTP/2 frames that come before the greeting. Such a frame begins with its length in three bytes. These frames are short, so
    // their first byte is 0, unlike the first byte of the greeting.
    loop {
        let first = conn.read_u8().await?;
        if first != 0 {
            return expect_greeting(AsyncReadExt::chain(&[first][..], conn)).await;
        }
        let rest = usize::from(conn.read_u16().await?) + HTTP2_HEADER_BYTES - 3;
        conn.read_exact(&mut vec![0; rest]).await?;
    }
}

/// Reads the other side's greeting.
///
/// # Errors
/// As soon as the bytes differ from the greeting, or when the connection ends before the greeting is complete.
pub(crate) async fn expect_greeting(mut input: impl AsyncRead + Unpin) -> io::Result<()> {
    let (mut missing, mut bytes) = (GREETING, [0; GREETING.len()]);
    while !missing.is_empty() {
        let read = input.read(&mut bytes[..missing.len()]).await?;
        let rest = missing.strip_prefix(&bytes[..read]).filter(|_| read > 0);
        missing = rest.ok_or_else(|| io::Error::other("it sent no greeting"))?;
    }
    Ok(())
}

/// Sends `requests` after [`greet`], and yields the responses. Requests are sent only while the responses are polled.
pub(crate) fn call<Request, Response>(
    env: &Env,
    conn: impl Conn + 'static,
    requests: impl Stream<Item = Request> + Send + 'static,
) -> Messages<Response>
where
    Request: Message + 'static,
    Response: Message + Default + 'static,
{
    let (input, mut output) = tokio::io::split(conn);
    let mut responses = read(env.clone(), input, FOLLOWER_SILENCE_MAX);
    let env = env.clone();
    let mut sending = Box::pin(async move { write(&env, &mut output, requests.map(Ok)).await }.fuse());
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

/// Serves a call after [`expect_greeting`].
///
/// # Errors
/// When the connection fails.
pub(crate) async fn serve<Request, Response>(
    env: &Env,
    conn: impl Conn + 'static,
    handler: impl FnOnce(Messages<Request>) -> Messages<Response>,
) -> io::Result<()>
where
    Request: Message + Default + 'static,
    Response: Message,
{
    let (input, mut output) = tokio::io::split(conn);
    send(&mut output, GREETING).await?;
    // The handler may read the requests in another task, which must end when the responses end. So `stop_sender` is dropped after the last
    // response, and that ends the stream of requests.
    let (stop_sender, stop_receiver) = oneshot::channel::<()>();
    let all_read = Arc::new(AtomicBool::new(false));
    let at_end = all_read.clone();
    let at_end = stream::poll_fn(move |_| {
        at_end.store(true, Ordering::Relaxed);
        Poll::Ready(None)
    });
    let requests = read(env.clone(), input, LEADER_SILENCE_MAX)
        .chain(at_end)
        .take_until(stop_receiver);
    write(env, &mut output, handler(requests.boxed())).await?;
    drop(stop_sender);
    if !all_read.load(Ordering::Relaxed) {
        env.sleep(LINGER).await;
    }
    Ok(())
}

async fn send(output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    output.write_all(bytes).await?;
    // TLS may buffer bytes.
    output.flush().await
}

/// Writes `messages` as frames. This function takes the next message only when the socket has accepted the previous message. Data for a
/// slow peer therefore collects into fewer and larger messages.
async fn write<M: Message>(
    env: &Env,
    output: &mut (impl AsyncWrite + Unpin),
    messages: impl Stream<Item = Result<M, Status>>,
) -> io::Result<()> {
    let mut messages = pin!(messages);
    let mut keepalive = pin!(env.sleep(KEEPALIVE_EVERY));
    let mut frame = Vec::new();
    loop {
        let message = tokio::select! {
            biased; // a message does a keepalive's job too
            message = messages.next() => message,
            () = &mut keepalive => {
                keepalive.set(env.sleep(KEEPALIVE_EVERY));
                // Frees the buffer, which is as large as the largest batch since the last keepalive.
                frame = Vec::new();
                begin_frame(&mut frame, KEEPALIVE, 0);
                send(output, &frame).await?;
                continue;
            }
        };
        let why = match message {
            Some(Ok(message)) => {
                begin_frame(&mut frame, MESSAGE, checksum::FIELD_BYTES + message.encoded_len());
                checksum::encode(&message, &mut frame);
                send(output, &frame).await?;
                continue;
            }
            Some(Err(status)) => format!("{}: {}", status.code(), status.message()),
            None => String::new(),
        };
        begin_frame(&mut frame, END, why.len());
        frame.put_slice(why.as_bytes());
        return send(output, &frame).await;
    }
}

fn begin_frame(frame: &mut Vec<u8>, kind: u8, body_bytes: usize) {
    frame.clear();
    frame.reserve(HEADER_BYTES + body_bytes);
    frame.put_u8(kind);
    // If the length does not fit, write `u32::MAX`, which the reader refuses.
    frame.put_u32(u32::try_from(body_bytes).unwrap_or(u32::MAX));
}

/// Yields the messages of `input`. An error is the last item.
fn read<M: Message + Default + 'static>(
    env: Env,
    input: impl AsyncRead + Send + Unpin + 'static,
    silence_max: Duration,
) -> Messages<M> {
    let reader = Reader {
        input,
        buffer: BytesMut::new(),
        silence_max,
        last_read_at: env.now(),
        silence_timer: env.timer(silence_max),
        env,
    };
    let messages = stream::try_unfold(Box::new(reader), |mut reader| async move {
        let message = reader.message().await;
        let message = message.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(message.map(|message| (message, reader)))
    });
    messages.fuse().boxed()
}

struct Reader<R> {
    env: Env,
    input: R,
    buffer: BytesMut,
    silence_max: Duration,
    last_read_at: BootTime,
    /// Fires when it is time to check how long the peer has been silent. The reads share this timer, because a new timer for each read
    /// would cost a system call.
    silence_timer: Timer,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    async fn message<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        loop {
            match self.frame().await? {
                (MESSAGE, body) if planted::on("h07_frames_are_not_verified") => {
                    return Ok(Some(M::decode(body)?));
                }
                (MESSAGE, body) => {
                    let message = checksum::decode(body).map(Some);
                    return message.map_err(|status| io::Error::other(status.message()));
                }
                (KEEPALIVE, _) => {}
                (END, why) if why.is_empty() => return Ok(None),
                (END, why) => return Err(io::Error::other(String::from_utf8_lossy(&why))),
                (kind, _) => return Err(io::Error::other(format!("a frame has the unknown kind {kind}"))),
            }
        }
    }

    async fn frame(&mut self) -> io::Result<(u8, Bytes)> {
        self.fill(HEADER_BYTES).await?;
        let (kind, length) = (self.buffer.get_u8(), self.buffer.get_u32() as usize);
        if length > GRPC_MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a frame has {length} bytes")));
        }
        self.fill(length).await?;
        Ok((kind, self.buffer.split_to(length).freeze()))
    }

    /// Reads until the buffer holds at least `bytes` bytes.
    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        while self.buffer.len() < bytes {
            if self.buffer.capacity() < bytes {
                // Avoid `reserve`, which may double the capacity. A decoded payload points into this buffer, so the whole allocation stays
                // in memory while the payload is cached.
                let mut larger = BytesMut::with_capacity(READ_BYTES.max(bytes + HEADER_BYTES));
                larger.put_slice(&self.buffer);
                self.buffer = larger;
            }
            tokio::select! {
                // Try the read before the timer. While this reader was not polled, the timer may have expired although the peer's bytes
                // were waiting in the socket. Such a peer must not count as silent.
                biased;
                read = self.input.read_buf(&mut self.buffer) => {
                    if read? == 0 {
                        return Err(io::Error::other("the peer closed the connection"));
                    }
                    self.last_read_at = self.env.now();
                }
                () = &mut self.silence_timer => {
                    let silence = self.env.now().since(self.last_read_at);
                    if silence >= self.silence_max {
                        return Err(io::Error::other(format!("the peer has been silent for {silence:.1?}")));
                    }
                    self.silence_timer = self.env.timer(self.silence_max - silence);
                }
            }
        }
        Ok(())
    }
}
