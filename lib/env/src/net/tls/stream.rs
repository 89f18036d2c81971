//! Wraps an established TLS connection, so that another thread can close the connection when the peer is no longer trusted.

use super::explain::explain;
use super::pem::{parse, valid_until};
use futures_util::task::AtomicWaker;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};

/// The other side of a connection, and the certificates that it has shown.
pub(super) struct Peer {
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// `None` if the peer is a client.
    pub(super) server_name: Option<ServerName<'static>>,
    /// The time of the handshake.
    pub(super) handshake_time: UnixTime,
    /// The earliest expiry time of the certificates in `chain`. The certificates are parsed only on demand, so a short connection avoids
    /// that cost.
    valid_until: OnceLock<u64>,
    /// Why the connection is closed.
    close_reason: OnceLock<String>,
    /// The wakers of the task that waits to read and of the task that waits to write, indexed by [`Direction`].
    wakers: [AtomicWaker; 2],
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl Peer {
    pub(super) fn new(chain: &[CertificateDer<'static>], server_name: Option<ServerName<'static>>) -> Self {
        Peer {
            chain: chain.to_vec(),
            server_name,
            handshake_time: UnixTime::now(),
            valid_until: OnceLock::new(),
            close_reason: OnceLock::new(),
            wakers: Default::default(),
        }
    }

    pub(super) fn is_expired_client(&self, now: UnixTime) -> bool {
        let first_expiry = || {
            let certificates = self.chain.iter().filter_map(parse);
            certificates.map(|c| valid_until(&c)).min().unwrap_or(0)
        };
        self.server_name.is_none() && now.as_secs() > *self.valid_until.get_or_init(first_expiry)
    }

    pub(super) fn subject(&self) -> String {
        let leaf = self.chain.first().and_then(parse);
        leaf.map(|leaf| leaf.subject().to_string()).unwrap_or_default()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.close_reason.get().is_some()
    }

    /// Makes every read and write of the connection fail from now on.
    pub(super) fn close(&self, reason: String) {
        self.close_reason.get_or_init(|| reason);
        self.wakers.iter().for_each(AtomicWaker::wake);
    }

    fn check_open(&self) -> io::Result<()> {
        match self.close_reason.get() {
            Some(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason.clone())),
            None => Ok(()),
        }
    }
}

/// A TLS stream that reports a write as done only once the operating system has all its bytes, as a plain socket does. After a write
/// returns `Pending`, the caller must pass the same bytes again. It may add more bytes after them.
pub(super) struct Stream<S> {
    inner: S,
    /// `None` for a client without a certificate.
    peer: Option<Arc<Peer>>,
    /// How many bytes of a pending write the TLS session holds already.
    buffered_bytes: usize,
    /// The error of a read. It is reported after the bytes that arrived before it.
    read_error: Option<io::Error>,
}

impl<S: Unpin> Stream<S> {
    pub(super) fn new(inner: S, peer: Option<Arc<Peer>>) -> Self {
        Stream {
            inner,
            peer,
            buffered_bytes: 0,
            read_error: None,
        }
    }

    /// Runs `poll` unless the connection is closed. If `poll` is pending, closing the connection also wakes the waiting task.
    fn while_open<T>(
        &mut self,
        cx: &mut Context<'_>,
        direction: Direction,
        poll: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Some(peer) = &self.peer else {
            return poll(Pin::new(&mut self.inner), cx);
        };
        peer.check_open()?;
        let polled = poll(Pin::new(&mut self.inner), cx).map_err(explain);
        if polled.is_pending() {
            peer.wakers[direction as usize].register(cx.waker());
            // Check again, because a close between the first check and the registration would not wake this task.
            peer.check_open()?;
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The session reports a bad record before the good records of the same read. Redis 8.8 sends such a record after a whole RDB.
        let filled = buf.filled().len();
        loop {
            let polled = self.while_open(cx, Direction::Read, |inner, cx| inner.poll_read(cx, buf));
            if buf.filled().len() > filled {
                return polled;
            }
            match (self.read_error.take(), polled) {
                (Some(error), _) => return Poll::Ready(Err(error)),
                (None, Poll::Ready(Err(error))) => self.read_error = Some(error),
                (None, polled) => return polled,
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.buffered_bytes == 0 {
            self.buffered_bytes = ready!(self.while_open(cx, Direction::Write, |inner, cx| {
                inner.poll_write_vectored(cx, bufs)
            }))?;
        }
        ready!(self.as_mut().poll_flush(cx))?;
        let offered_bytes = bufs.iter().map(|buf| buf.len()).sum();
        Poll::Ready(Ok(std::mem::take(&mut self.buffered_bytes).min(offered_bytes)))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.while_open(cx, Direction::Write, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.while_open(cx, Direction::Write, AsyncWrite::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    #[tokio::test]
    async fn the_bytes_before_a_bad_record_are_read_before_its_error() {
        let made = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let provider = crate::net::tls::config::provider();
        let server =
            ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth();
        let server = server
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = client
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(64 * 1024);
        let (client, server) = tokio::join!(
            TlsConnector::from(Arc::new(client)).connect("server".try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server)).accept(far)
        );
        let (mut client, mut server) = (Stream::new(client.unwrap(), None), server.unwrap());

        server.write_all(&[7; 100]).await.unwrap();
        let bad_record = [&[23, 3, 3, 0, 32][..], &[0; 32]].concat();
        server.get_mut().0.write_all(&bad_record).await.unwrap();

        for _ in 0..2 {
            let mut half = [0; 50];
            client.read_exact(&mut half).await.unwrap();
            assert_eq!(half, [7; 50]);
        }
        assert_eq!(
            client.read_u8().await.unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
