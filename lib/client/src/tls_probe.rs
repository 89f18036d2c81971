//! Detects that a node expects TLS although the client connected without TLS.
//!
//! Such a node sends a TLS alert and closes the connection. HTTP/2 does not show this cause: it reports a broken pipe, a reset or a bad
//! frame, depending on the timing.

use redoubt_env::net::Conn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The first byte of a TLS alert. A server without TLS can't be mistaken for one with TLS, because it begins with a short HTTP/2 frame,
/// whose first byte is zero.
const TLS_ALERT: u8 = 21;

/// A connection that records whether its first incoming byte begins a TLS alert.
pub(crate) struct TlsProbe {
    conn: Box<dyn Conn>,
    /// The flag that records whether the first incoming byte begins a TLS alert. The field is `None` once that byte has arrived.
    saw_alert: Option<Arc<AtomicBool>>,
}

impl TlsProbe {
    pub(crate) fn new(conn: Box<dyn Conn>, saw_alert: Arc<AtomicBool>) -> Self {
        let saw_alert = Some(saw_alert);
        TlsProbe { conn, saw_alert }
    }

    /// Hides a failed write until the first byte has been read. Otherwise HTTP/2 would give up without reading the alert. The error is not
    /// lost, because HTTP/2's read fails too.
    fn defer_error(&self, written: io::Result<usize>, bytes: impl FnOnce() -> usize) -> io::Result<usize> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        match written {
            Err(e) if self.saw_alert.is_some() && matches!(e.kind(), BrokenPipe | ConnectionReset) => {
                Ok(bytes())
            }
            written => written,
        }
    }
}

impl AsyncRead for TlsProbe {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.conn).poll_read(cx, buf))?;
        if let Some(&first) = buf.filled().get(before)
            && let Some(saw_alert) = self.saw_alert.take()
        {
            saw_alert.store(first == TLS_ALERT, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsProbe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.conn).poll_write(cx, buf));
        Poll::Ready(self.defer_error(written, || buf.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.conn).poll_write_vectored(cx, bufs));
        Poll::Ready(self.defer_error(written, || bufs.iter().map(|buf| buf.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        self.conn.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.conn).poll_shutdown(cx)
    }
}
