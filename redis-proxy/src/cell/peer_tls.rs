//! Runs TLS between cells. A cell uses its *peer port* to accept the clients that other cells forward to it.
//!
//! Each side shows its cluster certificate, and requires that the other side has the role `writer` for the journal. The role `front` may connect too. Inside the TLS
//! connection, a PROXY protocol header gives the client's address. All cells use the same number for the peer port, so the journal does not
//! need to store that number. A cell that has a peer port never falls back to a port without TLS.

use redoubt_env::Env;
use redoubt_env::net::tls::{TlsNet, TlsServer};
use redoubt_env::net::{Conn, Net, failure_code};
use redoubt_security::{Caller, ClusterTls, Role};
use redoubt_types::{HostPort, JournalName, Unavailable};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// Both ends of TLS between cells. Cheap to clone.
#[derive(Clone)]
pub struct PeerPort {
    /// Where this cell listens, `host:port`.
    pub(crate) address: String,
    pub(crate) server: TlsServer,
    pub(crate) net: TlsNet,
    journal: JournalName,
}

impl PeerPort {
    /// Reads the certificates.
    pub(crate) fn new(env: &Env, address: &str, tls: &ClusterTls, journal: JournalName) -> io::Result<Self> {
        let Some((server, net)) = tls.of_node(env)?.zip(tls.net(env)?) else {
            return Err(io::Error::other("TLS between cells needs --cluster-ca"));
        };
        Ok(PeerPort {
            address: address.to_owned(),
            server,
            journal: journal.clone(),
            net: net.demanding(Arc::new(move |certificate| {
                require_writer_role(certificate, &journal)
            })),
        })
    }

    /// Returns the peer port of the cell that accepts clients at `advertised`.
    pub(crate) fn address_of(&self, advertised: &str) -> String {
        let port = HostPort::parse(&self.address).map_or(0, HostPort::port);
        HostPort::new(HostPort::host_of(advertised), port).to_string()
    }

    /// Connects to another cell's peer port. `advertised` is the address at which that cell accepts clients. The caller sets the deadline.
    /// [`Net::connect_watched`] explains `patience`.
    pub(crate) async fn connect(&self, advertised: &str, patience: Duration) -> io::Result<Box<dyn Conn>> {
        let address = self.address_of(advertised);
        let connected = self.net.connect_watched(&address, patience).await;
        connected.map_err(|e| match failure_code(&e) {
            // Only the error's number shows this cause, and a new error would lack it.
            Some(Unavailable::OutOfFiles) => e,
            _ => io::Error::new(e.kind(), format!("its peer port {address}: {e}")),
        })
    }

    /// Runs the TLS handshake with a cell or a front that has connected, and checks its role. The PROXY header comes next.
    pub(crate) async fn accept(&self, conn: Box<dyn Conn>) -> io::Result<Box<dyn Conn>> {
        let (conn, certificate) = self.server.accept_known(conn).await?;
        let certificate = certificate.unwrap_or_default();
        if !Caller::of_front(&certificate)
            .is_some_and(|front| front.may_in(Role::Reader, self.journal.as_str()))
        {
            require_writer_role(&certificate, &self.journal)?;
        }
        Ok(conn)
    }
}

impl fmt::Debug for PeerPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PeerPort").field(&self.address).finish()
    }
}

fn require_writer_role(certificate: &[u8], journal: &JournalName) -> io::Result<()> {
    match Caller::of(certificate)? {
        cell if cell.may_in(Role::Writer, journal.as_str()) => Ok(()),
        other => Err(io::Error::other(format!(
            "{other}; a cell's certificate needs the role writer in journal {journal}"
        ))),
    }
}
