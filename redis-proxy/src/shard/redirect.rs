//! Puts the real owner's address into the `MOVED` replies of one client, and delays them while their slot moves.
//!
//! The filter wraps the client's connection. So it sees only released replies, and works for shared and dedicated connections alike.

use super::routes::{Route, Routes};
use super::topology::endpoint;
use bytes::{Buf, Bytes};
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
const NOT_SERVED: &str = "-CLUSTERDOWN Hash slot not served\r\n";

/// Returns a reply, and the next value of [`Redirecting::timed_out_at`].
type Replacement = BoxFuture<'static, (Bytes, Option<u64>)>;

/// The treatment of the next bytes that the caller writes.
enum Step {
    /// This many bytes are scanned, and pass unchanged.
    Pass(usize),
    /// This many bytes are a `MOVED`, and the future returns their replacement.
    Wait(usize, Replacement),
    /// The same, with the unwritten rest of the replacement.
    Replace(usize, Bytes),
}

/// A client's connection. After a partial or pending write, the caller MUST go on with the same bytes.
pub(super) struct Redirecting {
    conn: Box<dyn Conn>,
    env: Env,
    routes: watch::Receiver<Routes>,
    scanner: ReplyScanner,
    step: Step,
    wait_max: Duration,
    /// The map's revisions at which a reply has waited in vain. Until they change, no reply waits, or a pipeline's waits
    /// would add up.
    timed_out_at: Option<u64>,
}

/// Returns the slot and the length of the `MOVED` with which `replies` begin.
fn parse_moved(replies: &[u8]) -> Option<(u16, usize)> {
    let rest = replies.strip_prefix(b"-MOVED ")?;
    let slot = rest.split(|byte| *byte == b' ').next()?;
    let slot = str::from_utf8(slot).ok()?.parse().ok()?;
    Some((slot, replies.iter().position(|byte| *byte == b'\n')? + 1))
}

impl Redirecting {
    pub(super) fn new(conn: Box<dyn Conn>, env: Env, routes: watch::Receiver<Routes>) -> Self {
        Redirecting {
            conn,
            env,
            routes,
            scanner: ReplyScanner::new(),
            step: Step::Pass(0),
            wait_max: WAIT_MAX,
            timed_out_at: None,
        }
    }

    fn replacement(&self, slot: u16) -> Replacement {
        let (env, mut routes) = (self.env.clone(), self.routes.clone());
        let (wait_max, timed_out_at) = (self.wait_max, self.timed_out_at);
        Box::pin(async move {
            let is_decided = |routes: &Routes| {
                routes.route(slot) != Route::Wait || Some(routes.map().revisions()) == timed_out_at
            };
            drop(env.timeout(wait_max, routes.wait_for(is_decided)).await);
            let routes = routes.borrow();
            match routes.route(slot) {
                Route::To(address) => (
                    format!("-MOVED {slot} {}\r\n", endpoint(address)).into(),
                    timed_out_at,
                ),
                Route::Closed => (NOT_SERVED.into(), timed_out_at),
                Route::Wait => (NOT_SERVED.into(), Some(routes.map().revisions())),
            }
        })
    }

    fn next_step(&mut self, bytes: &[u8]) -> Step {
        let mut scanned = 0;
        while scanned < bytes.len() {
            // A standby forwards replies that the serving cell has rewritten.
            if self.scanner.at_boundary()
                && let Some((slot, len)) = parse_moved(&bytes[scanned..])
                && self.routes.borrow().sessions > 0
            {
                return match scanned {
                    0 => Step::Wait(len, self.replacement(slot)),
                    _ => Step::Pass(scanned),
                };
            }
            let Ok(Some(frame)) = self.scanner.next_frame(&bytes[scanned..]) else {
                break;
            };
            scanned += frame.end;
        }
        Step::Pass(bytes.len())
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
                Step::Wait(len, line) => {
                    let (line, timed_out_at) = ready!(line.as_mut().poll(cx));
                    (this.step, this.timed_out_at) = (Step::Replace(*len, line), timed_out_at);
                }
                Step::Replace(len, line) if line.is_empty() => {
                    let written = bytes.len().min(*len);
                    this.step = Step::Pass(0);
                    return Poll::Ready(Ok(written));
                }
                Step::Replace(_, line) => match ready!(conn.poll_write(cx, line))? {
                    0 => return Poll::Ready(Ok(0)),
                    written => line.advance(written),
                },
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
mod tests {
    use super::*;
    use crate::shard::routes::tests::two_shards;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_pipeline_waits_only_once_for_a_stuck_move() {
        let routes = watch::Sender::new(two_shards());
        routes.send_modify(|routes| routes.frozen = (0..2).collect());
        let (conn, mut client) = tokio::io::duplex(1000);
        let mut conn = Redirecting::new(Box::new(conn), Env::real(), routes.subscribe());
        conn.wait_max = Duration::ZERO;
        conn.write_all(b"-MOVED 0 x:9\r\n").await.unwrap();
        conn.wait_max = WAIT_MAX;
        assert!(
            conn.write_all(b"-MOVED 10 x:9\r\n-MOVED 1 x:9\r\n")
                .now_or_never()
                .is_some()
        );
        drop(conn);
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, format!("{NOT_SERVED}-MOVED 10 ::2:2\r\n{NOT_SERVED}"));
    }

    #[tokio::test]
    async fn only_whole_replies_are_rewritten_however_slowly_the_client_reads() {
        let routes = watch::Sender::new(two_shards());
        for buffer_bytes in 1..100 {
            let (conn, mut client) = tokio::io::duplex(buffer_bytes);
            let mut conn = Redirecting::new(Box::new(conn), Env::real(), routes.subscribe());
            let write = async move {
                conn.write_all(b"+OK\r\n-MOVED 10 x:9\r\n-MOVED 20 x:9\r\n$13\r\n")
                    .await
                    .unwrap();
                conn.write_all(b"-MOVED 10 x:9\r\n:1\r\n").await.unwrap();
            };
            let mut received = String::new();
            tokio::join!(write, client.read_to_string(&mut received))
                .1
                .unwrap();
            assert_eq!(
                received,
                "+OK\r\n-MOVED 10 ::2:2\r\n-CLUSTERDOWN Hash slot not served\r\n$13\r\n-MOVED 10 x:9\r\n:1\r\n"
            );
        }
    }
}
