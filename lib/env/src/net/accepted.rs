//! Moves an accepted socket to the runtime of the thread that uses it.
//!
//! Without the move, the accepting thread would poll every socket, and wake another thread for each event. The move also works for a TLS
//! connection, because TLS reads and writes through the TCP socket that this module wraps.

use crate::thread_number::THREAD_NUMBER;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

pub(super) struct AcceptedSocket {
    /// `None` after a failed move.
    stream: Option<TcpStream>,
    thread: usize,
}

impl AcceptedSocket {
    pub(super) fn new(stream: TcpStream) -> Self {
        AcceptedSocket {
            stream: Some(stream),
            thread: THREAD_NUMBER.get(),
        }
    }

    /// Returns the socket, registered with the caller's runtime.
    fn stream_on_this_thread(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let thread = THREAD_NUMBER.get();
        if self.thread != thread
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
            self.thread = thread;
        }
        Ok(Pin::new(self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?))
    }
}

impl AsyncRead for AcceptedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream_on_this_thread()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for AcceptedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.stream_on_this_thread()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream_on_this_thread()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_on_this_thread()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_on_this_thread()?.poll_shutdown(cx)
    }
}
