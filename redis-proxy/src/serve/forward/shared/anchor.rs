//! Keeps a client's dedicated connection open while a [group](super::groups) serves the client.
//!
//! That connection is the client's *anchor*. It holds the login that the server accepted, so the proxy need not repeat the client's
//! `AUTH`. The client stays logged in after its password has changed, and it is disconnected when the server closes the anchor.
//!
//! A client that has just come from another master may join a group before it has an anchor. It leaves the group once, to open one.

use crate::serve::forward::moving_client::MovingClient;
use redoubt_env::Timer;
use redoubt_env::net::Conn;
use redoubt_types::BootTime;
use redoubt_types::limits::ANCHOR_KEEP_ALIVE_EVERY;
use std::pin::Pin;
use std::task::Context;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A client that has left its group, with its dedicated connection if it has one.
pub(crate) type Returned = (MovingClient, Option<Box<dyn Conn>>);

/// Ties a client in a group to the task that serves it on its dedicated connection.
pub(crate) struct Anchor {
    connection: AnchorConnection,
    owner: oneshot::Sender<Box<Returned>>,
}

/// The dedicated connection of a client in a group.
pub(crate) enum AnchorConnection {
    /// The idle connection, and the time of the last write to it.
    Open(Box<dyn Conn>, BootTime),
    /// The client opens its connection when this timer expires.
    Later(Timer),
}

/// An event that ends a client's time in its group.
pub(super) enum AnchorEvent {
    /// The server has closed the client's own connection, for example because of a `CLIENT KILL`.
    Closed,
    /// The client must open its own connection now.
    Due,
}

impl Anchor {
    /// Returns the anchor, and the channel on which its client returns.
    pub(super) fn new(connection: AnchorConnection) -> (Self, oneshot::Receiver<Box<Returned>>) {
        let (owner, returned) = oneshot::channel();
        (Anchor { connection, owner }, returned)
    }

    /// Whether the client has its own connection.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.connection, AnchorConnection::Open(..))
    }

    /// Returns the event, or wakes `cx` when there is one. Don't call this function again after an event.
    pub(super) fn poll_event(&mut self, cx: &mut Context<'_>) -> Option<AnchorEvent> {
        match &mut self.connection {
            AnchorConnection::Open(conn, _) => {
                let read = Pin::new(conn).poll_read(cx, &mut ReadBuf::new(&mut [0]));
                read.is_ready().then_some(AnchorEvent::Closed)
            }
            AnchorConnection::Later(timer) => timer.as_mut().poll(cx).is_ready().then_some(AnchorEvent::Due),
        }
    }

    /// Shows the server that the client is active, so that the server's `timeout` does not close the connection. The server ignores an
    /// empty line.
    pub(super) fn keep_alive(&mut self, cx: &mut Context<'_>, now: BootTime) {
        if let AnchorConnection::Open(conn, written_at) = &mut self.connection
            && now >= written_at.plus(ANCHOR_KEEP_ALIVE_EVERY)
        {
            *written_at = now;
            // `poll_event` reports a failed connection.
            let _ = Pin::new(conn).poll_write(cx, b"\n");
        }
    }

    /// Returns the client to its dedicated connection.
    pub(super) fn take_back(self, client: MovingClient) {
        let conn = match self.connection {
            AnchorConnection::Open(conn, _) => Some(conn),
            AnchorConnection::Later(_) => None,
        };
        // If the owner is gone, the session is over.
        let _ = self.owner.send(Box::new((client, conn)));
    }
}
