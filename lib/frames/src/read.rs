//! Reads frames, and notices a silent peer.

use crate::{BATCH_BYTES, END, HEADER_BYTES, KEEPALIVE, MESSAGE, Messages};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::stream::{self, StreamExt};
use prost::Message;
use redoubt_env::{Env, Timer, planted};
use redoubt_proto::checksum;
use redoubt_types::BootTime;
use redoubt_types::limits::GRPC_MESSAGE_BYTES_MAX;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tonic::Status;

pub(crate) struct Reader<R> {
    env: Env,
    input: R,
    buffer: BytesMut,
    silence_max: Duration,
    last_read_at: BootTime,
    /// Fires when it is time to check how long the peer has been silent. The reads share this timer, because a new timer for each read
    /// would cost a system call.
    silence_timer: Timer,
    /// Whether the peer has sent its last frame, or closed the connection.
    pub(crate) has_peer_ended: Arc<AtomicBool>,
}

impl<R: AsyncRead + Send + Unpin + 'static> Reader<R> {
    pub(crate) fn new(env: &Env, input: R, silence_max: Duration) -> Self {
        Reader {
            env: env.clone(),
            input,
            buffer: BytesMut::new(),
            silence_max,
            last_read_at: env.now(),
            silence_timer: env.timer(silence_max),
            has_peer_ended: Arc::default(),
        }
    }

    /// Yields the messages. An error is the last item.
    pub(crate) fn into_messages<M: Message + Default + 'static>(self) -> Messages<M> {
        let messages = stream::try_unfold(Box::new(self), |mut reader| async move {
            let message = reader.message().await;
            let message = message.map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(message.map(|message| (message, reader)))
        });
        messages.fuse().boxed()
    }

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
                (END, why) if why.is_empty() => {
                    self.has_peer_ended.store(true, Ordering::Relaxed);
                    return Ok(None);
                }
                (END, why) => return Err(io::Error::other(String::from_utf8_lossy(&why))),
                (kind, _) => {
                    return Err(io::Error::other(format!(
                        "the peer sent a message of the unknown kind {kind}: a version mismatch, or damaged data"
                    )));
                }
            }
        }
    }

    async fn frame(&mut self) -> io::Result<(u8, Bytes)> {
        self.fill(HEADER_BYTES).await?;
        let (kind, length) = (self.buffer.get_u8(), self.buffer.get_u32() as usize);
        if length > GRPC_MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the peer sent a message that is too large ({length} bytes): damaged data, or a bug"
            )));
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
                let mut larger = BytesMut::with_capacity(BATCH_BYTES.max(bytes + HEADER_BYTES));
                larger.put_slice(&self.buffer);
                self.buffer = larger;
            }
            tokio::select! {
                // Try the read before the timer. While this reader was not polled, the timer may have expired although the peer's bytes
                // were waiting in the socket. Such a peer must not count as silent.
                biased;
                read = self.input.read_buf(&mut self.buffer) => {
                    if read? == 0 {
                        self.has_peer_ended.store(true, Ordering::Relaxed);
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
