//! Keeps a client's dedicated connection open while a [group](super::groups) serves the client.
//!
//! That connection is the client's *anchor*. It holds the login that the server accepted, so the proxy never has to repeat a client's
//! `AUTH`. The client stays logged in after its password has changed, and it is disconnected when the server closes the anchor.

use crate::serve::forward::moving_client::MovingClient;
use redoubt_env::net::Conn;
use redoubt_types::BootTime;
use redoubt_types::limits::ANCHOR_KEEP_ALIVE_EVERY;
use std::pin::Pin;
use std::task::Context;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A client that has left its group, with its dedicated connection.
type Returned = Box<(MovingClient, Box<dyn Conn>)>;

/// The idle dedicated connection of a client in a group.
pub(crate) struct Anchor {
    conn: Box<dyn Conn>,
    written_at: BootTime,
    /// The channel to the task that serves the client on this connection.
    owner: oneshot::Sender<Returned>,
}

impl Anchor {
    /// Returns the anchor, and the channel on which its client returns.
    pub(super) fn new(conn: Box<dyn Conn>, now: BootTime) -> (Self, oneshot::Receiver<Returned>) {
        let (owner, returned) = oneshot::channel();
        let anchor = Anchor {
            conn,
            written_at: now,
            owner,
        };
        (anchor, returned)
    }

    /// Whether the connection is still open and has received nothing. `cx` is woken when that changes.
    pub(super) fn poll_is_idle(&mut self, cx: &mut Context<'_>) -> bool {
        let mut byte = [0];
        let read = Pin::new(&mut self.conn).poll_read(cx, &mut ReadBuf::new(&mut byte));
        read.is_pending()
    }

    /// Shows the server that the client is active, so that the server's `timeout` does not close the connection. The server ignores an
    /// empty line.
    pub(super) fn keep_alive(&mut self, cx: &mut Context<'_>, now: BootTime) {
        if now >= self.written_at.plus(ANCHOR_KEEP_ALIVE_EVERY) {
            self.written_at = now;
            // `poll_is_idle` reports a failed connection.
            let _ = Pin::new(&mut self.conn).poll_write(cx, b"\n");
        }
    }

    /// Returns the client to its dedicated connection.
    pub(super) fn take_back(self, client: MovingClient) {
        // If the owner is gone, the session is over.
        let _ = self.owner.send(Box::new((client, self.conn)));
    }
}
