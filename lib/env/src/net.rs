//! Defines the interface to the network. Services receive their connectors and listeners through it, for both RESP and gRPC.

mod accepted;
mod delegate;
mod listeners;
mod names;
mod prepared;
pub mod tls;

pub use listeners::Listeners;
pub(crate) use names::NameCache;
pub use prepared::{Prepare, Prepared};

use accepted::AcceptedSocket;
use redoubt_types::limits::{TCP_KEEPALIVE_EVERY, TCP_KEEPALIVE_IDLE, TCP_KEEPALIVE_PROBES};
use redoubt_types::{HostPort, Unavailable};
use rustix::io::Errno;
use rustix::net::sockopt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs, UnixStream, lookup_host};

/// The prefix of a Unix socket's address.
pub const UNIX: &str = "unix:";

/// How many connections may wait to be accepted, capped by `net.core.somaxconn`. A client that finds the queue full retries only after a
/// second. After a failover all clients connect at once, so tokio's default of 128 is too small.
const LISTEN_BACKLOG: i32 = 65_535;

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    HostPort::host_of(address)
}

/// Whether `host` is `localhost` or a loopback address.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether only this host reaches `address`: a Unix socket, or a port on loopback.
pub fn is_local(address: &str) -> bool {
    address.starts_with(UNIX) || is_loopback(host_of(address))
}

/// Returns the code of a failed connection, if the cause is TLS or a limit of this host.
pub fn failure_code(error: &io::Error) -> Option<Unavailable> {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE | Errno::NFILE) => Some(Unavailable::OutOfFiles),
        _ if error.kind() == io::ErrorKind::AddrNotAvailable => Some(Unavailable::OutOfPorts),
        _ => tls::failure_code(error),
    }
}

/// A boxed future. The async methods of a trait object return this type.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A byte stream between two processes.
pub trait Conn: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Conn for T {}

/// A source of incoming connections.
pub trait Listener: Send {
    /// Waits for a connection and returns it with the peer's address. Cancel-safe.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>>;

    /// Returns the address that peers connect to, as `ip:port`.
    fn local_addr(&self) -> String;
}

/// A network that can connect and listen.
pub trait Net: Send + Sync {
    /// Connects to `addr`, which is either `host:port` or `unix:PATH`. A TCP connection has TCP_NODELAY set. The caller must apply its own
    /// deadline.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>>;

    /// Works like [`Net::connect`]. The connection fails with `TimedOut` once the peer's host has taken no bytes and answered no probe for
    /// the time `patience`, even if that peer has only paused reading.
    fn connect_watched<'a>(
        &'a self,
        addr: &'a str,
        _patience: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        self.connect(addr)
    }

    /// Looks up the host name in `addr` now, so that a later `connect` works without a name server.
    fn look_up<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Listens on `host:port`. If the host is a name, listens on each address of that name that belongs to this machine. Port 0 picks a
    /// free port.
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Waits for unfinished look-ups of host names that have no known address yet. Such a look-up keeps running after the `connect` that
    /// started it has given up.
    ///
    /// Returns whether any of these look-ups found an address. If so, a new `connect` may succeed, so even a caller that normally connects
    /// only once can try again.
    fn finish_look_ups(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Whether a `connect` has needed the host name in `addr`, and its look-up has failed or still runs without a known address.
    ///
    /// The error of `connect` can't show this, because a look-up at a dead name server outlasts the caller's deadline.
    fn lacks_address(&self, _addr: &str) -> bool {
        false
    }
}

/// The machine's network.
pub struct RealNet;

struct RealListener(TcpListener);

impl Net for RealNet {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            if let Some(path) = addr.strip_prefix(UNIX) {
                return Ok(Box::new(UnixStream::connect(path).await?) as Box<dyn Conn>);
            }
            connect_tcp(addr, None).await
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { bind_all(lookup_host(addr).await?.collect()).await })
    }
}

/// The machine's network, which also remembers the addresses of host names.
impl Net for NameCache {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        self.connect_within(addr, None)
    }

    fn connect_watched<'a>(
        &'a self,
        addr: &'a str,
        patience: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        self.connect_within(addr, Some(patience))
    }

    fn look_up<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if !addr.starts_with(UNIX) && addr.parse::<SocketAddr>().is_err() {
                // The `connect` that needs the address reports the error.
                drop(self.resolve(addr).await);
            }
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(addr)
    }

    fn finish_look_ups(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.finish_first_look_ups())
    }

    fn lacks_address(&self, addr: &str) -> bool {
        self.is_unresolved(addr)
    }
}

impl NameCache {
    fn connect_within<'a>(
        &'a self,
        addr: &'a str,
        patience: Option<Duration>,
    ) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        match addr.parse::<SocketAddr>() {
            _ if addr.starts_with(UNIX) => RealNet.connect(addr),
            Ok(address) => Box::pin(connect_tcp(address, patience)),
            Err(_) => Box::pin(async move { connect_to_any(self.resolve(addr).await?, patience).await }),
        }
    }
}

/// Connects to the first of a name's `addresses` that accepts.
async fn connect_to_any(addresses: Vec<SocketAddr>, patience: Option<Duration>) -> io::Result<Box<dyn Conn>> {
    let mut failure = None;
    for address in addresses {
        match connect_tcp(address, patience).await {
            Ok(conn) => return Ok(conn),
            // On a host without IPv6, an IPv6 address fails as if no local port were free. So another address's error says more.
            Err(error) if failure.is_some() && error.kind() == io::ErrorKind::AddrNotAvailable => {}
            Err(error) => failure = Some(error),
        }
    }
    Err(failure
        .unwrap_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the host name has no address")))
}

async fn connect_tcp(addresses: impl ToSocketAddrs, patience: Option<Duration>) -> io::Result<Box<dyn Conn>> {
    let stream = TcpStream::connect(addresses).await?;
    stream.set_nodelay(true)?;
    keep_alive(&stream)?;
    if let Some(patience) = patience {
        let every = (patience / 3).clamp(Duration::from_secs(1), TCP_KEEPALIVE_IDLE);
        sockopt::set_tcp_keepidle(&stream, every)?;
        sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(1))?;
        sockopt::set_tcp_user_timeout(&stream, patience.as_millis().min(i32::MAX as u128) as u32)?;
    }
    Ok(Box::new(stream))
}

/// Listens on each of `addresses` that belongs to this machine. They are the addresses of one host name, and a peer may connect to any of
/// them.
async fn bind_all(addresses: Vec<SocketAddr>) -> io::Result<Box<dyn Listener>> {
    let mut bound: Vec<SocketAddr> = Vec::new();
    let mut listeners: Vec<Box<dyn Listener>> = Vec::new();
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host name has no address");
    for mut address in addresses {
        if let Some(first) = bound.first() {
            address.set_port(first.port());
        }
        if bound.contains(&address) {
            continue;
        }
        match TcpListener::bind(address).await {
            Ok(listener) => {
                // The socket already listens. Calling `listen` again only changes the backlog.
                rustix::net::listen(&listener, LISTEN_BACKLOG)?;
                bound.push(listener.local_addr()?);
                listeners.push(Box::new(RealListener(listener)));
            }
            // Fail, because another program listens on this address. Some peers would reach that program instead of this one.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            // The address belongs to another host, or this host has no IPv6.
            Err(error) => failure = error,
        }
    }
    match listeners.len() {
        0 | 1 => listeners.pop().ok_or(failure),
        _ => Ok(Box::new(Listeners::new(listeners))),
    }
}

/// Enables TCP keepalive, so that even an idle connection fails when its peer disappears silently.
///
/// Does not set a timeout for unacknowledged bytes (`TCP_USER_TIMEOUT`). That timeout would also end a connection whose peer has only
/// paused reading, such as a server that runs a long script.
fn keep_alive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE_EVERY)?;
    sockopt::set_tcp_keepcnt(stream, TCP_KEEPALIVE_PROBES)?;
    Ok(())
}

impl Listener for RealListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>> {
        Box::pin(async move {
            let (stream, peer) = self.0.accept().await?;
            stream.set_nodelay(true)?;
            let conn: Box<dyn Conn> = Box::new(AcceptedSocket::new(stream));
            Ok((conn, peer.to_string()))
        })
    }

    fn local_addr(&self) -> String {
        self.0.local_addr().map(|a| a.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_burst_of_clients_connects_before_any_is_accepted() {
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let burst = allowed.trim().parse::<usize>().unwrap().min(500);
        let listener = RealNet.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().parse().unwrap();
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_secs(10));
        let clients: io::Result<Vec<_>> = (0..burst).map(connect).collect();
        assert_eq!(clients.unwrap().len(), burst);
    }

    fn addresses(hosts: &[&str], port: u16) -> Vec<SocketAddr> {
        let address = |host: &&str| SocketAddr::new(host.parse().unwrap(), port);
        hosts.iter().map(address).collect()
    }

    #[tokio::test]
    async fn a_port_listens_on_every_address_of_its_name_that_the_host_has() {
        // 192.0.2.1 is reserved for documentation, so no host has it.
        let hosts = ["192.0.2.1", "127.0.77.1", "127.0.77.2", "127.0.77.1"];
        let mut listener = bind_all(addresses(&hosts, 0)).await.unwrap();
        let first: SocketAddr = listener.local_addr().parse().unwrap();
        for address in addresses(&hosts[1..], first.port()) {
            let client = TcpStream::connect(address).await.unwrap();
            let (_conn, peer) = listener.accept().await.unwrap();
            assert_eq!(peer, client.local_addr().unwrap().to_string());
        }
        let foreign = bind_all(addresses(&hosts[..1], 0)).await.err().unwrap();
        assert_eq!(foreign.kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[tokio::test]
    async fn listening_fails_if_any_address_of_the_name_is_in_use() {
        let other = TcpListener::bind("127.0.78.2:0").await.unwrap();
        let all = addresses(&["127.0.78.1", "127.0.78.2"], other.local_addr().unwrap().port());
        let error = bind_all(all).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
