//! Lends a connection to code that expects to own it, and gets the connection back when that code closes or drops it.

use redoubt_env::net::Conn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A connection that has come back.
pub(crate) struct Returned<C> {
    pub(crate) conn: Box<C>,
    /// Whether the borrower has closed the connection in order, and so has written all its replies.
    pub(crate) is_complete: bool,
    /// Whether the borrower has tried to write any bytes.
    pub(crate) has_written: bool,
}

/// The borrower's end. After a shutdown it is empty, and reads as closed.
struct Lent<C>(Option<(Returned<C>, oneshot::Sender<Returned<C>>)>);

/// Returns the borrower's end, and the channel on which `conn` comes back. `conn` itself is never shut down.
pub(crate) fn lend<C: Conn + 'static>(conn: Box<C>) -> (Box<dyn Conn>, oneshot::Receiver<Returned<C>>) {
    let (owner, returned) = oneshot::channel();
    let loan = Returned {
        conn,
        is_complete: false,
        has_written: false,
    };
    (Box::new(Lent(Some((loan, owner)))), returned)
}

impl<C> Lent<C> {
    fn give_back(&mut self, is_complete: bool) {
        if let Some((loan, owner)) = self.0.take() {
            // If the owner is gone, the connection closes.
            drop(owner.send(Returned { is_complete, ..loan }));
        }
    }
}

impl<C> Drop for Lent<C> {
    fn drop(&mut self) {
        self.give_back(false);
    }
}

impl<C: Conn> AsyncRead for Lent<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Some((loan, _)) => Pin::new(&mut loan.conn).poll_read(cx, buf),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl<C: Conn> AsyncWrite for Lent<C> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Some((loan, _)) => {
                loan.has_written = true;
                Pin::new(&mut loan.conn).poll_write(cx, bytes)
            }
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Some((loan, _)) => Pin::new(&mut loan.conn).poll_flush(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().give_back(true);
        Poll::Ready(Ok(()))
    }
}
