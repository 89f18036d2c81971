//! Moves bytes to and from a replica's client.
//!
//! The proxy keeps reading while replies wait, because many clients send a whole pipeline before they read. All buffers count against
//! `--reply-bytes-max`.

use super::rare_events::RareEvents;
use crate::serve::forward::reply_budget::BudgetShare;
use bytes::{Buf, BytesMut};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_security::limits::close_with;
use redoubt_types::limits::CLIENT_READ_BYTES_MAX;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWrite};

/// No further command runs while this many bytes of replies are unwritten.
const OUTPUT_BYTES_MAX: usize = 1024 * 1024;

/// The size of a client's first reads. Small buffers lie close together, so they need few pages of memory.
const FIRST_READ_BYTES: usize = 256;

/// The connection to a client.
pub(super) struct Client {
    env: Env,
    conn: Box<dyn Conn>,
    pub(super) input: BytesMut,
    read_bytes: usize,
    /// The bytes of commands that have left `input`, and have not run yet.
    pub(super) collected: usize,
    output: BytesMut,
    /// The size of the largest reply in `output`.
    largest: usize,
    charge: BudgetShare,
    events: Arc<RareEvents>,
    /// False once the client has closed its side.
    pub(super) is_sending: bool,
    /// Whether the client gets no replies, because of `CLIENT REPLY`.
    pub(super) is_muted: bool,
    /// Whether the proxy closes the connection after the commands that have arrived.
    pub(super) must_leave: bool,
}

impl Client {
    pub(super) fn new(
        env: Env,
        conn: Box<dyn Conn>,
        input: BytesMut,
        charge: BudgetShare,
        events: Arc<RareEvents>,
    ) -> Self {
        Client {
            env,
            conn,
            input: input[..].into(),
            read_bytes: FIRST_READ_BYTES,
            collected: 0,
            output: BytesMut::new(),
            largest: 0,
            charge,
            events,
            is_sending: true,
            is_muted: false,
            must_leave: false,
        }
    }

    pub(super) fn reply(&mut self, frames: &[u8]) {
        if !self.is_muted {
            self.push(frames);
        }
    }

    pub(super) fn reply_line(&mut self, line: &str) {
        self.reply(format!("{line}\r\n").as_bytes());
    }

    /// The connection of a shard's client fills in the address.
    pub(super) fn redirect(&mut self, slot: u16) {
        self.reply_line(&format!("-MOVED {slot} :0"));
    }

    /// Sends a message, which `CLIENT REPLY` does not affect.
    pub(super) fn push(&mut self, frames: &[u8]) {
        self.largest = self.largest.max(frames.len());
        self.output.extend_from_slice(frames);
    }

    pub(super) fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES_MAX
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Writes as much as the client takes now.
    pub(super) fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.has_output() {
            match Pin::new(&mut self.conn).poll_write(cx, &self.output)? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => self.output.advance(written),
                Poll::Pending => break,
            }
        }
        if !self.has_output() && std::mem::take(&mut self.largest) > CLIENT_READ_BYTES_MAX {
            self.output = BytesMut::new();
        }
        let buffered = (
            self.input.len() + self.collected + self.output.len(),
            self.has_output(),
        );
        self.charge
            .set_bytes(buffered, self.largest, &self.env, || cx.waker().clone());
        match self.charge.is_evicted() {
            true => Err(io::Error::other(
                "the unread replies of all clients exceed --reply-bytes-max",
            )),
            false => Ok(()),
        }
    }

    /// Reads once, and returns whether bytes have arrived.
    pub(super) fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if !self.is_sending {
            return Ok(false);
        }
        self.input.reserve(self.read_bytes);
        let read = pin!(self.conn.read_buf(&mut self.input)).poll(cx)?;
        if matches!(read, Poll::Ready(count) if count >= self.read_bytes) {
            self.read_bytes = (8 * self.read_bytes).min(CLIENT_READ_BYTES_MAX / 2);
        }
        self.is_sending = read != Poll::Ready(0);
        Ok(read.is_ready() && self.is_sending)
    }

    /// Writes earlier replies until `future` is ready. If `may_block` is set, the wait also ends when the client leaves or the proxy stops.
    pub(super) async fn during<F: Future>(&mut self, may_block: bool, future: F) -> io::Result<F::Output> {
        let mut future = pin!(future);
        poll_fn(|cx| {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                return Poll::Ready(Ok(output));
            }
            while may_block && self.read(cx)? {}
            self.write(cx)?;
            match may_block && (!self.is_sending || self.is_draining()) {
                true => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                false => Poll::Pending,
            }
        })
        .await
    }

    /// Works like [`Client::during`], for the pause before another attempt. A stopping proxy makes no such attempt.
    pub(super) async fn during_pause(&mut self, pause: impl Future<Output = ()>) -> io::Result<()> {
        match self.is_draining() {
            true => Err(io::Error::other("the proxy stops")),
            false => self.during(false, pause).await,
        }
    }

    fn is_draining(&self) -> bool {
        self.events.is_draining.load(Ordering::Relaxed)
    }

    /// Writes the last replies, and closes the connection.
    pub(super) async fn close(mut self) {
        close_with(&self.env, &mut self.conn, &self.output).await;
    }
}
