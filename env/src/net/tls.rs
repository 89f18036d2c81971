//! TLS, outermost: what is above it sees a [`Conn`] like any other.
//!
//! Decides which certificates are shown and taken. Promises that a write is told as done only once all of it is with the
//! operating system, as without TLS, and that files are used as they were when they were last read as a whole: a
//! half-written certificate changes nothing. They are read again as connections are made, so that a new certificate needs neither a
//! restart nor a signal. Must not know what is spoken.

use super::{BoxFuture, Conn, Listener, Net, host_of};
use crate::files::{Files, read_small};
use redoubt_types::limits::PEM_BYTES_MAX;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A certificate with what vouches for it behind it, and its key: PEM files.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub cert: PathBuf,
    /// The key.
    pub key: PathBuf,
}

/// What a server shows, and whom it takes.
#[derive(Clone, Debug)]
pub struct ServerFiles {
    /// What it shows.
    pub identity: Identity,
    /// Who must have signed a client's certificate, `None` if clients need none.
    pub client_ca: Option<PathBuf>,
}

/// Whom a client takes, and what it shows.
#[derive(Clone, Debug)]
pub struct ClientFiles {
    /// Who must have signed a server's certificate.
    pub ca: PathBuf,
    /// What it shows to a server that asks.
    pub identity: Option<Identity>,
}

/// How old what was read may be when a connection is made: files are read again after that.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// What was made of files, and when.
struct Read<C> {
    config: Arc<C>,
    at: Instant,
    /// Why it could not be made anew; told once.
    error: Option<String>,
}

impl<C> Read<C> {
    fn now(config: Arc<C>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Read {
            config,
            at: Instant::now(),
            error: None,
        }))
    }
}

/// What `of` holds. If that is old it is made anew, by a thread of its own since disks may hang, for connections from then on.
fn current<C: Send + Sync + 'static>(
    of: &Arc<Mutex<Read<C>>>,
    make: impl FnOnce() -> io::Result<Arc<C>> + Send + 'static,
) -> Arc<C> {
    let mut read = of.lock().unwrap_or_else(PoisonError::into_inner);
    if read.at.elapsed() >= READ_AGAIN_AFTER {
        read.at = Instant::now();
        let of = Arc::clone(of);
        let reading = std::thread::Builder::new().name("certificates".to_owned());
        // Without a thread it is tried again later.
        drop(reading.spawn(move || take(&of, make())));
    }
    Arc::clone(&read.config)
}

/// Takes what was made, or goes on with what was read before.
fn take<C>(of: &Mutex<Read<C>>, made: io::Result<Arc<C>>) {
    let mut read = of.lock().unwrap_or_else(PoisonError::into_inner);
    match made {
        Ok(config) => {
            read.config = config;
            read.error = None;
        }
        Err(error) => {
            let error = Some(error.to_string());
            if read.error != error {
                tracing::error!(
                    error,
                    "certificates can't be read again; what was read before is used on"
                );
                read.error = error;
            }
        }
    }
}

/// Puts `made` in the place of what was read before.
fn renew<C>(of: &Mutex<Read<C>>, made: Arc<C>) {
    let mut read = of.lock().unwrap_or_else(PoisonError::into_inner);
    *read = Read {
        config: made,
        at: Instant::now(),
        error: None,
    };
}

/// The certificate that the other side has shown, in DER: one that was vouched for.
pub type Shown = Option<Vec<u8>>;

/// What else a server's certificate must say.
pub type Demand = Arc<dyn Fn(&[u8]) -> io::Result<()> + Send + Sync>;

/// The side that accepts. Cheap to clone.
#[derive(Clone)]
pub struct TlsServer {
    files: Arc<dyn Files>,
    from: Arc<ServerFiles>,
    read: Arc<Mutex<Read<ServerConfig>>>,
}

impl TlsServer {
    /// Reads the files.
    ///
    /// # Errors
    /// What is wrong with which of them.
    pub fn new(files: Arc<dyn Files>, from: ServerFiles) -> io::Result<Self> {
        let read = Read::now(server_config(&*files, &from)?);
        Ok(TlsServer {
            files,
            from: Arc::new(from),
            read,
        })
    }

    /// Reads the files again, for connections from here on.
    ///
    /// # Errors
    /// What is wrong with which of them: what was read before is used on.
    pub fn read_again(&self) -> io::Result<()> {
        renew(&self.read, server_config(&*self.files, &self.from)?);
        Ok(())
    }

    /// The handshake on an accepted connection. The caller sets the deadline.
    pub fn accept(&self, conn: Box<dyn Conn>) -> BoxFuture<'static, io::Result<Box<dyn Conn>>> {
        let accepting = self.accept_known(conn);
        Box::pin(async move { Ok(accepting.await?.0) })
    }

    /// As [`TlsServer::accept`], with the certificate that the client has shown.
    pub fn accept_known(
        &self,
        conn: Box<dyn Conn>,
    ) -> BoxFuture<'static, io::Result<(Box<dyn Conn>, Shown)>> {
        let (files, from) = (Arc::clone(&self.files), Arc::clone(&self.from));
        let config = current(&self.read, move || server_config(&*files, &from));
        Box::pin(async move {
            let stream = TlsAcceptor::from(config).accept(conn).await?;
            let shown = leaf(stream.get_ref().1.peer_certificates());
            Ok((Box::new(Whole { stream, taken: 0 }) as Box<dyn Conn>, shown))
        })
    }
}

/// A network whose connections are TLS. It listens as the one below does. Cheap to clone.
#[derive(Clone)]
pub struct TlsNet {
    below: Arc<dyn Net>,
    files: Arc<dyn Files>,
    from: Arc<ClientFiles>,
    /// What the server's certificate must name; the host that is connected to if nothing is said.
    name: Option<String>,
    demand: Option<Demand>,
    awaits_greeting: bool,
    read: Arc<Mutex<Read<ClientConfig>>>,
}

impl TlsNet {
    /// Over `below`; reads the files.
    ///
    /// # Errors
    /// What is wrong with which of them.
    pub fn new(
        below: Arc<dyn Net>,
        files: Arc<dyn Files>,
        from: ClientFiles,
        name: Option<String>,
    ) -> io::Result<Self> {
        let read = Read::now(client_config(&*files, &from)?);
        Ok(TlsNet {
            below,
            files,
            from: Arc::new(from),
            name,
            demand: None,
            awaits_greeting: false,
            read,
        })
    }

    /// The same, but for servers whose certificate does not satisfy `demand`.
    #[must_use]
    pub fn demanding(mut self, demand: Demand) -> Self {
        self.demand = Some(demand);
        self
    }

    /// The same, for servers that speak first: `connect` returns once the server's first bytes have arrived.
    ///
    /// In TLS 1.3 the client's handshake ends before the server has checked the client's certificate. A refusal is then the first thing
    /// to read. Waiting for it makes `connect` fail with the reason, which HTTP/2 would report as a closed connection.
    #[must_use]
    pub fn awaiting_greeting(mut self) -> Self {
        self.awaits_greeting = true;
        self
    }

    /// Reads the files again, for connections from here on.
    ///
    /// # Errors
    /// What is wrong with which of them: what was read before is used on.
    pub fn read_again(&self) -> io::Result<()> {
        renew(&self.read, client_config(&*self.files, &self.from)?);
        Ok(())
    }
}

impl Net for TlsNet {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        let (files, from) = (Arc::clone(&self.files), Arc::clone(&self.from));
        let config = current(&self.read, move || client_config(&*files, &from));
        Box::pin(async move {
            let host = self.name.as_deref().unwrap_or_else(|| host_of(addr));
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let conn = self.below.connect(addr).await?;
            let mut stream = TlsConnector::from(config).connect(name, conn).await?;
            if let (Some(demand), Some(shown)) = (&self.demand, leaf(stream.get_ref().1.peer_certificates()))
            {
                demand(&shown)?;
            }
            if self.awaits_greeting {
                stream.fill_buf().await?;
            }
            Ok(Box::new(Whole { stream, taken: 0 }) as Box<dyn Conn>)
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.below.listen(addr)
    }
}

fn leaf(chain: Option<&[CertificateDer<'_>]>) -> Shown {
    chain.and_then(|chain| chain.first()).map(|cert| cert.to_vec())
}

/// A TLS stream that tells a write as done once nothing of it is left in the session. The bytes of a write that was not
/// done must be given again, with others behind them at most.
struct Whole<S> {
    stream: S,
    /// How many of the bytes that are given next the session has already.
    taken: usize,
}

impl<S: AsyncRead + Unpin> AsyncRead for Whole<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Whole<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.taken == 0 {
            self.taken = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        Poll::Ready(Ok(std::mem::take(&mut self.taken).min(buf.len())))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.taken == 0 {
            self.taken = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        let given = bufs.iter().map(|buf| buf.len()).sum();
        Poll::Ready(Ok(std::mem::take(&mut self.taken).min(given)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

fn server_config(files: &dyn Files, from: &ServerFiles) -> io::Result<Arc<ServerConfig>> {
    let provider = Arc::new(default_provider());
    let (certs, key) = identity(files, &from.identity)?;
    let begun = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let begun = match &from.client_ca {
        None => begun.with_no_client_auth(),
        Some(ca) => {
            let roots = Arc::new(roots(files, ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
            begun.with_client_cert_verifier(verifier.map_err(|e| of(ca, e))?)
        }
    };
    let config = begun.with_single_cert(certs, key);
    Ok(Arc::new(config.map_err(|e| of(&from.identity.cert, e))?))
}

fn client_config(files: &dyn Files, from: &ClientFiles) -> io::Result<Arc<ClientConfig>> {
    let begun = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots(files, &from.ca)?);
    let config = match &from.identity {
        None => begun.with_no_client_auth(),
        Some(own) => {
            let (certs, key) = identity(files, own)?;
            begun
                .with_client_auth_cert(certs, key)
                .map_err(|e| of(&own.cert, e))?
        }
    };
    Ok(Arc::new(config))
}

type CertsAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn identity(files: &dyn Files, from: &Identity) -> io::Result<CertsAndKey> {
    let key = read(files, &from.key)?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|e| bad_pem(&from.key, &e))?;
    Ok((certificates(files, &from.cert)?, key))
}

fn certificates(files: &dyn Files, path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = read(files, path)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match all.map_err(|e| bad_pem(path, &e))? {
        none if none.is_empty() => Err(of(path, "there is no certificate in it")),
        all => Ok(all),
    }
}

fn roots(files: &dyn Files, path: &Path) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for cert in certificates(files, path)? {
        roots.add(cert).map_err(|e| of(path, e))?;
    }
    Ok(roots)
}

fn read(files: &dyn Files, path: &Path) -> io::Result<Vec<u8>> {
    read_small(files, path, PEM_BYTES_MAX).map_err(|e| of(path, e))
}

/// The library quotes a bad line, which is the whole key if the file has lost its line breaks.
fn bad_pem(path: &Path, error: &pem::Error) -> io::Error {
    match error {
        pem::Error::MissingSectionEnd { .. } => of(path, "missing section end marker"),
        pem::Error::IllegalSectionStart { .. } => of(path, "illegal section start"),
        other => of(path, other),
    }
}

fn of(path: &Path, error: impl ToString) -> io::Error {
    io::Error::other(format!("{}: {}", path.display(), error.to_string()))
}
