//! Lets a type that wraps a connection act as that connection.

/// Implements `AsyncRead` and `AsyncWrite` for a struct by passing every call to its field `conn`.
#[macro_export]
macro_rules! delegate_io_to_conn {
    ($wrapper:ty) => {
        // The block keeps these imports out of the caller's module.
        const _: () = {
            use std::io::{IoSlice, Result};
            use std::pin::Pin;
            use std::task::{Context, Poll};
            use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

            impl AsyncRead for $wrapper {
                fn poll_read(self: Pin<&mut Self>, cx: &mut Context, buf: &mut ReadBuf) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().conn).poll_read(cx, buf)
                }
            }

            impl AsyncWrite for $wrapper {
                fn poll_write(self: Pin<&mut Self>, cx: &mut Context, buf: &[u8]) -> Poll<Result<usize>> {
                    Pin::new(&mut self.get_mut().conn).poll_write(cx, buf)
                }

                fn poll_write_vectored(
                    self: Pin<&mut Self>,
                    cx: &mut Context,
                    bufs: &[IoSlice],
                ) -> Poll<Result<usize>> {
                    Pin::new(&mut self.get_mut().conn).poll_write_vectored(cx, bufs)
                }

                fn is_write_vectored(&self) -> bool {
                    self.conn.is_write_vectored()
                }

                fn poll_flush(self: Pin<&mut Self>, cx: &mut Context) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().conn).poll_flush(cx)
                }

                fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().conn).poll_shutdown(cx)
                }
            }
        };
    };
}
