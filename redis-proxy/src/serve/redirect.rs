//! Puts the real owner's address into the `MOVED` replies of one client, and delays them while their slot moves.
//!
//! A `sunsubscribe` waits too. The server sends it at the freeze, and a client that then asked for the slot's owner would be told the old
//! one. If the slot stays after all, the connection closes, because a client that sees no new owner does not subscribe again.
//!
//! The filter wraps the client's connection. So it sees only released replies, and works for shared and dedicated connections alike.

mod notice;

use crate::cell::shard::ShardCell;
use crate::cell::shard::routes::{Route, Routes};
use crate::cell::shard::topology::endpoint;
use crate::protocol::port_kind::PortKind;
use bytes::{Buf, Bytes};
use notice::{INVALIDATION_BYTES_MAX, Notice, has_invalidation, may_be_notice, parse_notice};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_resp::reply::ReplyScanner;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// How long a reply waits for its slot's new owner. The time covers a failover of the target.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// An unfinished frame that is longer than this passes without delay.
const HELD_BYTES_MAX: usize = 64 * 1024;
const NOT_SERVED: &str = "-CLUSTERDOWN Hash slot not served\r\n";

/// The treatment of the next bytes that the caller writes.
enum Step {
    /// This many bytes are scanned, and pass unchanged.
    Pass(usize),
    /// The first `len` bytes end a notice whose route is undecided. No invalidation begins between them and `searched`.
    Wait {
        len: usize,
        searched: usize,
        decided: BoxFuture<'static, ()>,
    },
    /// This many bytes are scanned, and the client gets these bytes in their place.
    Replace(usize, Bytes),
    /// The connection must close, for this reason.
    Close(&'static str),
}

/// A client's connection. After a partial or pending write, the caller MUST go on with the same bytes, and SHOULD add all that it has to send.
struct Redirecting {
    conn: Box<dyn Conn>,
    env: Env,
    routes: watch::Receiver<Routes>,
    port: PortKind,
    /// Whether the replies come from the master's proxy while this cell has no session.
    forwards: bool,
    scanner: ReplyScanner,
    /// The bytes so far of a frame that may be a notice.
    held: Vec<u8>,
    step: Step,
    wait_max: Duration,
    /// The map's revisions at which a reply has waited in vain. Until they change, no reply waits, or a pipeline's waits
    /// would add up.
    timed_out_at: Option<u64>,
}

/// Wraps the connection of a client at `port`, so that its `MOVED` replies name the dataset's shards.
pub(super) fn wrap(cell: &ShardCell, conn: Box<dyn Conn>, port: PortKind) -> Box<dyn Conn> {
    let (env, routes) = (cell.env.clone(), cell.routes.subscribe());
    Box::new(Redirecting::new(conn, env, routes, port, cell.forwards))
}

impl Redirecting {
    fn new(
        conn: Box<dyn Conn>,
        env: Env,
        routes: watch::Receiver<Routes>,
        port: PortKind,
        forwards: bool,
    ) -> Self {
        Redirecting {
            conn,
            env,
            routes,
            port,
            forwards,
            scanner: ReplyScanner::new(),
            held: Vec::new(),
            step: Step::Pass(0),
            wait_max: WAIT_MAX,
            timed_out_at: None,
        }
    }

    fn next_step(&mut self, bytes: &[u8]) -> Step {
        let mut scanned = 0;
        while self.held.is_empty() && !(self.scanner.at_boundary() && may_be_notice(&bytes[scanned..])) {
            match self.scanner.next_frame(&bytes[scanned..]) {
                Ok(Some(frame)) => scanned += frame.end,
                _ => return Step::Pass(bytes.len()),
            }
        }
        if scanned > 0 {
            return Step::Pass(scanned);
        }
        let end = self.scanner.next_frame(bytes);
        let len = end.ok().flatten().map_or(bytes.len(), |frame| frame.end);
        self.held.extend_from_slice(&bytes[..len]);
        // A client can't use a part of a frame, so it misses nothing while the part waits for its rest.
        if end == Ok(None) && may_be_notice(&self.held) && self.held.len() <= HELD_BYTES_MAX {
            return Step::Replace(len, Bytes::new());
        }
        self.decide(len, false)
    }

    /// Decides about the held frame, whose last `len` bytes the caller is writing.
    fn decide(&mut self, len: usize, has_waited: bool) -> Step {
        let routes = self.routes.borrow();
        let is_forwarded = self.forwards && routes.sessions == 0 && !has_waited;
        let Some((notice, slot)) = parse_notice(&self.held).filter(|_| !is_forwarded) else {
            return Step::Replace(len, std::mem::take(&mut self.held).into());
        };
        let route = routes.route(slot);
        if route == Route::Wait {
            let revisions = Some(routes.map().revisions());
            if !has_waited && self.timed_out_at != revisions {
                return Step::Wait {
                    len,
                    searched: len,
                    decided: self.wait_for_route(slot),
                };
            }
            self.timed_out_at = revisions;
        }
        let frame = std::mem::take(&mut self.held);
        match (notice, route) {
            (Notice::Moved, Route::To(recorded)) => {
                let address = endpoint(routes.address_for(recorded, self.port));
                Step::Replace(len, format!("-MOVED {slot} {address}\r\n").into())
            }
            (Notice::Moved, _) => Step::Replace(len, NOT_SERVED.into()),
            (Notice::Unsubscribed, Route::Wait) => {
                Step::Close("the slot of a subscribed channel has no owner")
            }
            (Notice::Unsubscribed, Route::To(_)) if has_waited && routes.is_own(slot) => {
                Step::Close("the slot of a subscribed channel has not moved after all")
            }
            (Notice::Unsubscribed, _) => Step::Replace(len, frame.into()),
        }
    }

    fn wait_for_route(&self, slot: u16) -> BoxFuture<'static, ()> {
        let (env, mut routes, wait_max) = (self.env.clone(), self.routes.clone(), self.wait_max);
        Box::pin(async move {
            let is_decided = |routes: &Routes| routes.route(slot) != Route::Wait;
            drop(env.timeout(wait_max, routes.wait_for(is_decided)).await);
        })
    }
}

impl AsyncWrite for Redirecting {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        loop {
            let conn = Pin::new(&mut this.conn);
            match &mut this.step {
                Step::Pass(0) if !bytes.is_empty() => this.step = this.next_step(bytes),
                Step::Pass(len) => {
                    let written = ready!(conn.poll_write(cx, &bytes[..bytes.len().min(*len)]))?;
                    *len -= written;
                    return Poll::Ready(Ok(written));
                }
                Step::Wait {
                    len,
                    searched,
                    decided,
                } => {
                    let len = *len;
                    if decided.as_mut().poll(cx).is_ready() {
                        this.step = this.decide(len, true);
                    } else if has_invalidation(bytes.get(*searched..).unwrap_or_default()) {
                        // The client would keep using its cached value meanwhile (S13).
                        this.step = Step::Close("an invalidation waits behind a slot that is moving");
                    } else {
                        *searched = len.max(bytes.len().saturating_sub(INVALIDATION_BYTES_MAX));
                        return Poll::Pending;
                    }
                }
                Step::Replace(len, rest) if rest.is_empty() => {
                    let written = bytes.len().min(*len);
                    this.step = Step::Pass(0);
                    return Poll::Ready(Ok(written));
                }
                Step::Replace(_, rest) => match ready!(conn.poll_write(cx, rest))? {
                    0 => return Poll::Ready(Ok(0)),
                    written => rest.advance(written),
                },
                Step::Close(why) => {
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, *why)));
                }
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_shutdown(cx)
    }
}

impl AsyncRead for Redirecting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_read(cx, buf)
    }
}

#[cfg(test)]
mod tests;
