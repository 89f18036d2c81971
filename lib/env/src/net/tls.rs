//! Adds TLS as the outermost layer of a connection. Code that uses the connection sees an ordinary [`Conn`].
//!
//! | file | job |
//! |---|---|
//! | `pem.rs` | Reads and parses the files |
//! | `config.rs` | Builds each side's settings, and checks a peer's certificate |
//! | `reload.rs` | Follows changes of the files, and closes connections that are no longer trusted |
//! | `stream.rs` | An established connection |
//! | `explain.rs` | Adds the cause and the next step to an error |
//!
//! This module does not know the protocol inside a connection.

mod config;
mod explain;
mod pem;
mod reload;
mod stream;

pub(super) use explain::failure_code;
pub use explain::is_tls_error;
pub use pem::{Expiry, Identity};
pub use reload::Certificates;

use super::{BoxFuture, Conn, Listener, Net, host_of};
use crate::files::Files;
use explain::explain;
use reload::Credentials;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use stream::Stream;
use tokio::io::AsyncBufReadExt;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, CommonState, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The files of a TLS server.
#[derive(Clone, Debug)]
pub struct ServerFiles {
    /// The server's own certificate.
    pub identity: Identity,
    /// The CAs of the clients' certificates, and their revocation lists. `None` if clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// The files of a TLS client.
#[derive(Clone, Debug)]
pub struct ClientFiles {
    /// The CAs of the servers' certificates, and their revocation lists.
    pub ca: PathBuf,
    /// The client's own certificate. The client presents it if the server asks for one.
    pub identity: Option<Identity>,
}

/// The peer's verified certificate, in DER.
pub type PeerCertificate = Option<Vec<u8>>;

/// A function that makes an additional check of a server's certificate. The function receives the certificate in DER.
pub type CertificateCheck = Arc<dyn Fn(&[u8]) -> io::Result<()> + Send + Sync>;

/// The side of TLS that accepts connections. Cheap to clone.
#[derive(Clone)]
pub struct TlsServer(Arc<Credentials<ServerConfig>>);

impl TlsServer {
    /// Reads the files, and reloads them whenever they change.
    ///
    /// # Errors
    /// When a file is invalid.
    pub fn new(files: Arc<dyn Files>, from: ServerFiles) -> io::Result<Self> {
        Credentials::load_and_watch(files, Some(from.identity), from.client_ca, config::server).map(TlsServer)
    }

    /// Like [`TlsServer::new`], and agrees to HTTP/2 in the handshake (ALPN). Stock gRPC clients refuse a server that does not. A client
    /// that asks for no protocol is accepted too.
    ///
    /// # Errors
    /// When a file is invalid.
    pub fn for_grpc(files: Arc<dyn Files>, from: ServerFiles) -> io::Result<Self> {
        Credentials::load_and_watch(files, Some(from.identity), from.client_ca, config::grpc_server)
            .map(TlsServer)
    }

    /// See [`Certificates::read_again`].
    ///
    /// # Errors
    /// When a file is invalid.
    pub fn read_again(&self) -> io::Result<()> {
        self.0.read_again()
    }

    /// The loaded certificates.
    pub fn certificates(&self) -> Arc<dyn Certificates> {
        self.0.clone()
    }

    /// Runs the handshake on an accepted connection. The caller sets the deadline.
    pub fn accept(&self, conn: Box<dyn Conn>) -> BoxFuture<'static, io::Result<Box<dyn Conn>>> {
        let accepting = self.accept_known(conn);
        Box::pin(async move { Ok(accepting.await?.0) })
    }

    /// Works like [`TlsServer::accept`], and also returns the client's certificate.
    pub fn accept_known(
        &self,
        conn: Box<dyn Conn>,
    ) -> BoxFuture<'static, io::Result<(Box<dyn Conn>, PeerCertificate)>> {
        let credentials = Arc::clone(&self.0);
        Box::pin(async move {
            let loaded = credentials.loaded();
            let acceptor = TlsAcceptor::from(Arc::clone(&loaded.config));
            let stream = acceptor.accept(conn).await.map_err(explain)?;
            let session = stream.get_ref().1;
            let peer = credentials.admit(&loaded, session, None)?;
            let certificate = leaf_certificate(session);
            Ok((Box::new(Stream::new(stream, peer)) as Box<dyn Conn>, certificate))
        })
    }
}

/// A network whose outgoing connections use TLS. Its listeners come from the wrapped network, and do not use TLS. Cheap to clone.
#[derive(Clone)]
pub struct TlsNet {
    inner: Arc<dyn Net>,
    /// The name that a server's certificate must have. The default is the host of the address.
    name: Option<String>,
    extra_check: Option<CertificateCheck>,
    awaits_greeting: bool,
    credentials: Arc<Credentials<ClientConfig>>,
}

impl TlsNet {
    /// Adds TLS to `inner`. Reads the files, and reloads them whenever they change.
    ///
    /// # Errors
    /// When a file is invalid.
    pub fn new(
        inner: Arc<dyn Net>,
        files: Arc<dyn Files>,
        from: ClientFiles,
        name: Option<String>,
    ) -> io::Result<Self> {
        Ok(TlsNet {
            inner,
            name,
            extra_check: None,
            awaits_greeting: false,
            credentials: Credentials::load_and_watch(files, from.identity, Some(from.ca), config::client)?,
        })
    }

    /// Makes this network also refuse a server whose certificate fails `extra_check`.
    #[must_use]
    pub fn demanding(mut self, extra_check: CertificateCheck) -> Self {
        self.extra_check = Some(extra_check);
        self
    }

    /// Makes `connect` wait for the server's first bytes. Use this option only with servers that send first.
    ///
    /// In TLS 1.3 the client's handshake ends before the server has checked the client's certificate. If the server refuses the
    /// certificate, the client learns this at its first read. With this option, `connect` does that read, and so fails with the reason for
    /// the refusal. Without the option, HTTP/2 would report only a closed connection.
    #[must_use]
    pub fn awaiting_greeting(mut self) -> Self {
        self.awaits_greeting = true;
        self
    }

    /// See [`Certificates::read_again`].
    ///
    /// # Errors
    /// When a file is invalid.
    pub fn read_again(&self) -> io::Result<()> {
        self.credentials.read_again()
    }

    /// The loaded certificates.
    pub fn certificates(&self) -> Arc<dyn Certificates> {
        self.credentials.clone()
    }
}

impl TlsNet {
    async fn shake_hands(
        &self,
        addr: &str,
        connecting: BoxFuture<'_, io::Result<Box<dyn Conn>>>,
    ) -> io::Result<Box<dyn Conn>> {
        let host = self.name.as_deref().unwrap_or_else(|| host_of(addr));
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let conn = connecting.await?;
        let loaded = self.credentials.loaded();
        let connector = TlsConnector::from(Arc::clone(&loaded.config));
        let mut stream = connector.connect(name.clone(), conn).await.map_err(explain)?;
        let session = stream.get_ref().1;
        let peer = self.credentials.admit(&loaded, session, Some(name))?;
        if let (Some(extra_check), Some(certificate)) = (&self.extra_check, leaf_certificate(session)) {
            extra_check(&certificate)?;
        }
        if self.awaits_greeting {
            stream.fill_buf().await.map_err(explain)?;
        }
        Ok(Box::new(Stream::new(stream, peer)))
    }
}

impl Net for TlsNet {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(self.shake_hands(addr, self.inner.connect(addr)))
    }

    fn connect_watched<'a>(
        &'a self,
        addr: &'a str,
        patience: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(self.shake_hands(addr, self.inner.connect_watched(addr, patience)))
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(addr)
    }
}

fn leaf_certificate(session: &CommonState) -> PeerCertificate {
    Some(session.peer_certificates()?.first()?.to_vec())
}
