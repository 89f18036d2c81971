//! Moves the bytes between a kept client's socket and the code that serves the client. The [`Conversation`] sees them on their way.

use super::conversation::Conversation;
use super::ending::Ending;
use crate::protocol::client_state::FormerLogin;
use bytes::{Buf, BytesMut};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::limits::CLIENT_READ_BYTES_MAX;
use redoubt_types::{BootTime, Epoch};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

/// A parked client is read only to learn that it has a command, or has left.
const PARKED_READ_BYTES: usize = 512;

/// The connection to a client that can outlast its master.
pub(crate) struct KeptClient {
    env: Env,
    conn: Box<dyn Conn>,
    conversation: Conversation,
    /// The task that reads, while the client's commands wait for replies.
    reader: Option<Waker>,
    has_left: bool,
    /// Whether the socket has refused the last write.
    is_backlogged: bool,
    /// Held until the new master has the client's scripts.
    pub(crate) script_turn: Option<OwnedSemaphorePermit>,
}

impl KeptClient {
    pub(super) fn new(env: Env, conn: Box<dyn Conn>, conversation: Conversation) -> Self {
        KeptClient {
            env,
            conn,
            conversation,
            reader: None,
            has_left: false,
            is_backlogged: false,
            script_turn: None,
        }
    }

    /// Returns why the client can't go on with another master after `ending`. A read is repeated only within `wait_max`.
    pub(crate) fn obstacle(&self, ending: Ending, wait_max: Duration) -> Option<&'static str> {
        self.conversation.obstacle(ending, self.env.now(), wait_max)
    }

    /// Prepares the client for its next master, which then reads the client's state and its unanswered commands.
    pub(crate) fn park(&mut self, ending: Ending) {
        self.script_turn = None;
        self.conversation.rewind(ending);
    }

    /// See [`Conversation::take_login`].
    pub(crate) fn take_login(&mut self, epoch: Epoch) -> Option<FormerLogin> {
        self.conversation.take_login(epoch)
    }

    /// See [`Conversation::waiting_since`].
    pub(crate) fn waiting_since(&self) -> Option<BootTime> {
        self.conversation.waiting_since()
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.conversation.is_subscribed()
    }

    /// See [`Conversation::may_be_refused`].
    pub(crate) fn may_be_refused(&self) -> bool {
        self.conversation.may_be_refused()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    pub(crate) fn has_scripts(&self) -> bool {
        self.conversation.has_scripts()
    }

    /// Returns the socket, and the rest of a reply that the client must still get.
    pub(crate) fn into_conn(self) -> (Box<dyn Conn>, BytesMut) {
        (self.conn, self.conversation.own_reply)
    }

    /// Becomes ready when a parked client has a command, or with `false` when it has left.
    pub(crate) fn poll_command(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        drop(self.poll_own_reply(cx));
        if self.conversation.waiting_bytes() == 0 {
            let mut scratch = [0; PARKED_READ_BYTES];
            return self
                .poll_input(cx, &mut ReadBuf::new(&mut scratch))
                .map(|read| matches!(read, Ok(true)));
        }
        Poll::Ready(true)
    }

    /// Reads from the socket, with the unfilled part of `scratch` as the buffer. Returns `false` at the end of the input.
    fn poll_input(&mut self, cx: &mut Context<'_>, scratch: &mut ReadBuf<'_>) -> Poll<io::Result<bool>> {
        let start = scratch.filled().len();
        let read = ready!(Pin::new(&mut self.conn).poll_read(cx, scratch));
        let has_bytes = scratch.filled().len() > start;
        match has_bytes {
            true => self.conversation.receive(&scratch.filled()[start..]),
            false => self.on_left(),
        }
        scratch.set_filled(start);
        Poll::Ready(read.map(|()| has_bytes))
    }

    fn on_left(&mut self) {
        self.has_left = true;
        self.conversation.give_up("the client has closed the connection");
    }

    fn poll_own_reply(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let reply @ [_, ..] = &self.conversation.own_reply[..] {
            match ready!(Pin::new(&mut self.conn).poll_write(cx, reply))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.conversation.own_reply.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_deliver(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_own_reply(cx))?;
        if self.conversation.hides_replies() {
            let taken = self.conversation.take_hidden(bytes);
            self.script_turn.take_if(|_| !self.conversation.hides_replies());
            return Poll::Ready(taken.ok_or(io::ErrorKind::PermissionDenied.into()));
        }
        if self.conversation.demands_login(bytes) {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        let written = ready!(Pin::new(&mut self.conn).poll_write(cx, bytes));
        match written {
            Ok(count) => self.conversation.on_delivered(&bytes[..count], self.env.now()),
            Err(_) => self.on_left(),
        }
        Poll::Ready(written)
    }
}

impl AsyncRead for KeptClient {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let (conversation, env) = (&mut this.conversation, &this.env);
            if conversation.pass(buf.remaining(), || env.now(), |bytes| buf.put_slice(bytes))
                || buf.remaining() == 0
                || conversation.is_cut
            {
                return Poll::Ready(Ok(()));
            }
            if conversation.is_bypassed() {
                let start = buf.filled().len();
                let read = ready!(Pin::new(&mut this.conn).poll_read(cx, buf));
                this.has_left = buf.filled().len() == start;
                return Poll::Ready(read);
            }
            if conversation.is_waiting() {
                this.reader = Some(cx.waker().clone());
                // Reading goes on for a while, because a waiting command must not outlive its client.
                if conversation.waiting_bytes() >= CLIENT_READ_BYTES_MAX {
                    if !(this.is_backlogged && conversation.waits_for_client()) {
                        return Poll::Pending;
                    } else if !conversation.stop_waiting() {
                        return Poll::Ready(Err(io::ErrorKind::Deadlock.into()));
                    }
                    continue;
                }
            }
            if !ready!(this.poll_input(cx, buf))? {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for KeptClient {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = this.poll_deliver(cx, bytes);
        let was_backlogged = std::mem::replace(&mut this.is_backlogged, written.is_pending());
        if let Some(reader) = this.reader.take_if(|_| written.is_ready() || !was_backlogged) {
            reader.wake();
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().conn).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().conn).poll_shutdown(cx)
    }
}
