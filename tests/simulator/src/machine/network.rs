//! Simulates the network: which hosts reach each other and how fast, listeners, and the opening of connections.

use super::host::Host;
use super::process::{self, Pid};
use super::scheduler::delay;
use super::socket::Socket;
use super::{random, socket};
use redoubt_env::net::{BoxFuture, Conn, Listener, Net, UNIX};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::task::{Poll, Waker};
use std::time::Duration;

/// The time after which TCP first sends a lost `SYN` again.
const SYN_RETRY: Duration = Duration::from_secs(1);
const FIRST_FREE_PORT: u16 = 32_768;

/// The state of the path from one host to another.
#[derive(Clone, Copy, Default)]
pub(crate) struct Link {
    /// The number of cuts that have not healed.
    pub(crate) cuts: u32,
    pub(crate) extra_delay: Duration,
    /// The number of faults that corrupt values on this path.
    pub(crate) corruptions: u32,
    /// The number of faults that let only small packets pass.
    pub(crate) mtu_faults: u32,
}

/// The place at which a listener listens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Port {
    Tcp(Host, u16),
    /// A process has at most one Unix socket.
    Unix(Pid),
}

struct Backlog {
    owner: Pid,
    ip: Ipv4Addr,
    connections: VecDeque<(Socket, String)>,
    waker: Option<Waker>,
}

#[derive(Default)]
struct Network {
    links: BTreeMap<(Host, Host), Link>,
    /// The usual delay between two hosts, in microseconds.
    latency: u64,
    listeners: BTreeMap<Port, Backlog>,
    ports_used: u16,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

pub(crate) fn set_latency(latency: Duration) {
    NETWORK.with_borrow_mut(|network| network.latency = latency.as_micros() as u64);
}

pub(crate) fn change_link(from: Host, to: Host, change: impl FnOnce(&mut Link)) {
    NETWORK.with_borrow_mut(|network| change(network.links.entry((from, to)).or_default()));
}

pub(super) fn link(from: Host, to: Host) -> Link {
    NETWORK.with_borrow(|network| network.links.get(&(from, to)).copied().unwrap_or_default())
}

/// Whether a packet from one host arrives at the other.
pub(super) fn is_open(from: Host, to: Host) -> bool {
    from == to || (to.is_on() && link(from, to).cuts == 0)
}

/// Sometimes changes one byte of `data`, if the path corrupts values. Changes only a byte inside a long run of hexadecimal digits, because
/// such a run is a client's value.
pub(super) fn corrupt(from: Host, to: Host, data: &mut [u8]) {
    const RUN_BYTES: usize = 100;
    if link(from, to).corruptions == 0 || data.len() <= RUN_BYTES {
        return;
    }
    let (is_hit, start) = random::draw(("corruption", from, to), |random| {
        (random.one_in(4), random.below(data.len() - RUN_BYTES))
    });
    let run = &mut data[start..start + RUN_BYTES];
    if is_hit && run.iter().all(u8::is_ascii_hexdigit) {
        super::count("a value is corrupted on its way");
        run[RUN_BYTES / 2] ^= 1;
    }
}

/// Returns the time that one packet takes.
pub(super) fn travel_time(from: Host, to: Host) -> Duration {
    if from == to {
        return random::draw(("delay", from, to), |random| random.micros(8..=63));
    }
    let latency = NETWORK.with_borrow(|network| network.latency);
    let usual = random::draw(("delay", from, to), |random| match random.one_in(200) {
        true => random.micros(latency..=50 * latency),
        false => random.micros(latency..=2 * latency),
    });
    usual + link(from, to).extra_delay
}

/// Resets the connections between two hosts.
pub(crate) fn reset_connections(one: Host, other: Host) {
    socket::reset_between(one, other);
}

pub(super) fn close_listeners_of(pid: Pid) {
    NETWORK.with_borrow_mut(|network| network.listeners.retain(|_, backlog| backlog.owner != pid));
}

fn free_port() -> u16 {
    NETWORK.with_borrow_mut(|network| {
        network.ports_used = (network.ports_used + 1) % FIRST_FREE_PORT;
        FIRST_FREE_PORT + network.ports_used
    })
}

fn parse(address: &str) -> io::Result<SocketAddrV4> {
    address
        .parse()
        .map_err(|_| io::Error::other(format!("{address} is no address")))
}

/// The network of the running process.
pub(super) struct SimNet;

impl Net for SimNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move { Ok(Box::new(connect(address).await?) as Box<dyn Conn>) })
    }

    fn connect_watched<'a>(
        &'a self,
        address: &'a str,
        patience: Duration,
    ) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            let socket = connect(address).await?;
            socket.watch(patience);
            Ok(Box::new(socket) as Box<dyn Conn>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (owner, host) = (process::current(), process::current_host());
            let (port, ip, address) = match address.starts_with(UNIX) {
                true => (Port::Unix(owner), Ipv4Addr::LOCALHOST, address.to_owned()),
                false => {
                    let mut address = parse(address)?;
                    if address.port() == 0 {
                        address.set_port(free_port());
                    }
                    (
                        Port::Tcp(host, address.port()),
                        *address.ip(),
                        address.to_string(),
                    )
                }
            };
            if !ip.is_loopback() && !ip.is_unspecified() && ip != host.ip() {
                return Err(ErrorKind::AddrNotAvailable.into());
            }
            NETWORK.with_borrow_mut(|network| {
                if network.listeners.contains_key(&port) {
                    return Err(ErrorKind::AddrInUse.into());
                }
                let backlog = Backlog {
                    owner,
                    ip,
                    connections: VecDeque::new(),
                    waker: None,
                };
                network.listeners.insert(port, backlog);
                Ok(Box::new(SimListener { port, address }) as Box<dyn Listener>)
            })
        })
    }
}

async fn connect(address: &str) -> io::Result<Socket> {
    let own = process::current_host();
    // A child's socket is reached as /proc/PID/cwd/NAME.
    if let Some(path) = address.strip_prefix(UNIX) {
        let pid = path.split('/').nth(2).and_then(|pid| pid.parse().ok());
        return open(
            Port::Unix(Pid(pid.ok_or(ErrorKind::NotFound)?)),
            Ipv4Addr::LOCALHOST,
        );
    }
    let address = parse(address)?;
    let (ip, mut retry) = (*address.ip(), SYN_RETRY);
    loop {
        let peer = if ip.is_loopback() { Some(own) } else { Host::at(ip) };
        if let Some(peer) = peer {
            delay(travel_time(own, peer) + travel_time(peer, own)).await;
            if is_open(own, peer) && is_open(peer, own) {
                return open(Port::Tcp(peer, address.port()), ip);
            }
        }
        delay(retry).await;
        retry *= 2;
    }
}

/// Connects the running process to the listener at `port`, which must listen on `ip`.
fn open(port: Port, ip: Ipv4Addr) -> io::Result<Socket> {
    let own_ip = if ip.is_loopback() {
        ip
    } else {
        process::current_host().ip()
    };
    let own_address = format!("{own_ip}:{}", free_port());
    let own = NETWORK.with_borrow_mut(|network| {
        let backlog = network.listeners.get_mut(&port);
        let backlog = backlog.filter(|backlog| backlog.ip == ip || backlog.ip.is_unspecified());
        let backlog = backlog.ok_or(ErrorKind::ConnectionRefused)?;
        let (own, accepted) = socket::pair(process::current(), backlog.owner);
        backlog.connections.push_back((accepted, own_address));
        if let Some(waker) = backlog.waker.take() {
            waker.wake();
            process::run_soon(backlog.owner);
        }
        io::Result::Ok(own)
    })?;
    own.finish_handshake();
    Ok(own)
}

struct SimListener {
    port: Port,
    address: String,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>> {
        Box::pin(poll_fn(|context| {
            NETWORK.with_borrow_mut(|network| {
                let backlog = network
                    .listeners
                    .get_mut(&self.port)
                    .ok_or(ErrorKind::NotConnected)?;
                backlog.waker = Some(context.waker().clone());
                let mut connections = backlog.connections.iter();
                let ready = connections.position(|(socket, _)| socket.poll_established(context).is_ready());
                match ready.and_then(|at| backlog.connections.remove(at)) {
                    Some((socket, peer)) => Poll::Ready(Ok((Box::new(socket) as Box<dyn Conn>, peer))),
                    None => Poll::Pending,
                }
            })
        }))
    }

    fn local_addr(&self) -> String {
        self.address.clone()
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        drop(NETWORK.with_borrow_mut(|network| network.listeners.remove(&self.port)));
    }
}
