//! Carries a client's commands to the standby's server or to the master.

use super::expiry::is_error;
use crate::protocol::client_names::ClientNames;
use crate::protocol::client_state::{Repeated, greeting};
use crate::protocol::identity::Identity;
use crate::protocol::receipt::{Form, Receipts};
use bytes::{Bytes, BytesMut};
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_resp::reply::ReplyScanner;
use redoubt_types::limits::{CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN};
use redoubt_types::{BootTime, RunId};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::OwnedSemaphorePermit;

/// A server with a `timeout` closes an idle link. So a link that was unused for this long carries its own client's reads, or is dropped.
pub(super) const UNUSED_MAX: Duration = Duration::from_secs(4);
/// The size of a read while no reply is due.
const IDLE_READ_BYTES: usize = 256;

/// A connection for one client.
pub(super) struct Link {
    conn: Box<dyn Conn>,
    input: BytesMut,
    scanner: ReplyScanner,
    /// How much of `input` the scanner has seen.
    scanned: usize,
    /// Set for a listening link, and ready when the link must end. For example, a master's host may die without closing its connections.
    pub(super) ended: Option<BoxFuture<'static, ()>>,
    pub(super) is_closed: bool,
    /// Whether the last poll was that for an unrequested frame, whose waker therefore learns of the next bytes.
    pub(super) is_watched: bool,
    _permit: OwnedSemaphorePermit,
}

/// A link to the standby's server. The client lends it to the reader with each request.
pub(super) struct ServerLink {
    pub(super) link: Link,
    pub(super) identity: Identity,
    pub(super) run_id: RunId,
    /// The round of settings in which the client has logged in (H32).
    pub(super) settings_round: Option<u64>,
    /// When the server last got a command on this link.
    pub(super) used_at: BootTime,
    pub(super) state: LinkState,
    /// Whether the user lacks the rights for a probe. A link learns this while it is out of step, and keeps it afterwards.
    pub(super) refuses_probes: bool,
    pub(super) receipts: Receipts,
    /// Whether the user may not send `PING`. The link then asks for no receipts, and carries only its own client's reads.
    pub(super) refuses_ping: bool,
}

/// Says which commands a [`ServerLink`] may carry while its connection is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    Ready,
    /// The link was opened without a quorum, so it must carry no read. It still answers `PING` and `INFO`.
    Provisional,
    /// Replies are outstanding that nobody may wait for, so the link must carry nothing.
    OutOfStep,
}

impl ServerLink {
    /// Waits for a frame of a batch's replies. Fails if the batch's receipt comes instead.
    pub(super) async fn reply(&mut self) -> io::Result<Bytes> {
        let frame = self.link.frame().await?;
        self.link.is_closed |= self.receipts.find(&frame).is_some();
        match self.link.is_closed {
            true => Err(io::ErrorKind::InvalidData.into()),
            false => Ok(frame),
        }
    }

    /// Returns whether the batch's receipt is the next frame (H37). Otherwise the link closes.
    pub(super) async fn ends_with_receipt(&mut self) -> bool {
        let check = async {
            let mut frame = self.link.frame().await.ok()?;
            if is_error(&frame) {
                self.refuses_ping = frame.starts_with(b"-NOPERM");
                let mut command = BytesMut::new();
                let number = self.receipts.ask(Form::Unknown, &mut command);
                self.link.send(&command).await.ok()?;
                frame = self.link.frame().await.ok()?;
                return self
                    .receipts
                    .find(&frame)
                    .filter(|receipt| receipt.number == number);
            }
            self.receipts.find(&frame)
        };
        let is_proven = check.await.is_some();
        self.link.is_closed |= !is_proven;
        !self.link.is_closed
    }

    /// Whether the next frame belongs to the next command.
    pub(super) fn is_in_step(&self) -> bool {
        self.state != LinkState::OutOfStep
    }

    /// Whether the link can carry a command.
    pub(super) fn is_usable(&self) -> bool {
        self.is_in_step() && !self.link.is_closed
    }

    /// Whether the client may read from the server process `run_id`, in this round of settings (H32).
    pub(super) fn may_read(&self, run_id: RunId, settings_round: Option<u64>) -> bool {
        self.state == LinkState::Ready && self.run_id == run_id && self.settings_round == settings_round
    }

    /// Whether a new link could do more than this one.
    pub(super) fn needs_replacement(&self, has_quorum: impl FnOnce() -> bool) -> bool {
        match self.state {
            LinkState::Ready => false,
            LinkState::Provisional => has_quorum(),
            LinkState::OutOfStep => true,
        }
    }
}

impl Link {
    pub(super) fn new((conn, input): (Box<dyn Conn>, BytesMut), permit: OwnedSemaphorePermit) -> Self {
        Link {
            conn,
            input,
            scanner: ReplyScanner::new(),
            scanned: 0,
            ended: None,
            is_closed: false,
            is_watched: false,
            _permit: permit,
        }
    }

    pub(super) async fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        let sent = self.conn.write_all(commands).await;
        self.is_closed |= sent.is_err();
        sent
    }

    /// Waits for the next frame. Cancel-safe.
    pub(super) async fn frame(&mut self) -> io::Result<Bytes> {
        self.is_watched = false;
        poll_fn(|cx| self.poll_frame(cx, CLIENT_READ_BYTES_MIN)).await
    }

    /// Polls for a frame that no command has asked for.
    pub(super) fn poll_unrequested(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let read_bytes = if self.ended.is_some() {
            CLIENT_READ_BYTES_MIN
        } else {
            IDLE_READ_BYTES
        };
        self.is_watched = true;
        self.poll_frame(cx, read_bytes)
    }

    /// Frees the buffer, if it is empty.
    pub(super) fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>, read_bytes: usize) -> Poll<io::Result<Bytes>> {
        loop {
            match self.scanner.next_frame(&self.input[self.scanned..]) {
                Ok(Some(frame)) => {
                    let end = std::mem::take(&mut self.scanned) + frame.end;
                    return Poll::Ready(Ok(self.input.split_to(end).freeze()));
                }
                Ok(None) => self.scanned = self.input.len(),
                Err(_) => self.is_closed = true,
            }
            if self.is_closed {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.input
                .reserve(self.scanned.clamp(read_bytes, CLIENT_READ_BYTES_MAX));
            self.is_closed = match (
                pin!(self.conn.read_buf(&mut self.input)).poll(cx),
                &mut self.ended,
            ) {
                (Poll::Ready(read), _) => !matches!(read, Ok(1..)),
                (Poll::Pending, None) => return Poll::Pending,
                (Poll::Pending, Some(ended)) => {
                    ready!(ended.as_mut().poll(cx));
                    true
                }
            };
        }
    }

    /// Gives a new connection the client's identity and names, and returns the server's verdict.
    pub(super) async fn log_in(
        &mut self,
        identity: &Identity,
        names: &ClientNames,
    ) -> io::Result<LoginResult> {
        let mut commands = greeting(identity, names);
        commands.push(Repeated::new(&[b"PING"], false));
        self.send(&Repeated::pipeline(&commands)).await?;
        let mut is_refused = false;
        for command in &commands[..commands.len() - 1] {
            is_refused |= is_error(&self.frame().await?) && command.is_required;
        }
        // A server checks the login before anything else.
        Ok(match self.frame().await?.starts_with(b"-NOAUTH") {
            _ if is_refused => LoginResult::Refused,
            true => LoginResult::NeedsLogin,
            false => LoginResult::Accepted,
        })
    }
}

/// A server's verdict on a client's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoginResult {
    Accepted,
    /// The client has not logged in yet, and must.
    NeedsLogin,
    /// For example, the password has changed since the client's login.
    Refused,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{encoded, head};

    #[test]
    fn a_new_connection_gets_the_last_login_and_modes() {
        let mut identity = Identity::default();
        for line in [
            "AUTH old",
            "SELECT 2",
            "hello 3 SETNAME auth AUTH app auth",
            "HELLO",
            "READONLY",
        ] {
            identity.record(&head(line));
        }
        let expected = ["AUTH app auth", "HELLO 3", "SELECT 2", "READONLY"];
        let commands = greeting(&identity, &ClientNames::default());
        assert_eq!(Repeated::pipeline(&commands), expected.map(encoded).concat());
    }
}
