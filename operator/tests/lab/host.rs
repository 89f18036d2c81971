//! Represents a host of the lab. A test can connect from it, read its addresses and cause faults on it.

use super::{WAIT_TIMEOUT, output_of, script};
use redis::aio::MultiplexedConnection;
use rustix::process::{Pid, Signal};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::process::Command;
use std::{fmt, fs, io, thread};
use tokio::net::{TcpSocket, TcpStream};

pub(crate) const A1: Host = Host::new("a1", 11);
pub(crate) const A2: Host = Host::new("a2", 12);
pub(crate) const A3: Host = Host::new("a3", 13);
pub(crate) const B1: Host = Host::new("b1", 21);
pub(crate) const B2: Host = Host::new("b2", 22);
pub(crate) const B3: Host = Host::new("b3", 23);
/// The host on which the applications run. It is in the lab's east cluster.
pub(crate) const CLIENT: Host = Host::new("client", 2);
pub(crate) const EAST: [Host; 3] = [A1, A2, A3];
pub(crate) const WEST: [Host; 3] = [B1, B2, B3];
pub(crate) const HOSTS: [Host; 6] = [A1, A2, A3, B1, B2, B3];

/// A network namespace with one interface, `eth0`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host {
    pub(crate) name: &'static str,
    number: u8,
}

impl Host {
    const fn new(name: &'static str, number: u8) -> Host {
        Host { name, number }
    }

    pub(crate) fn named(name: &str) -> Host {
        HOSTS.into_iter().find(|host| host.name == name).expect(name)
    }

    pub(crate) fn ip(self) -> IpAddr {
        [10, 77, 0, self.number].into()
    }

    pub(crate) fn ipv6(self) -> IpAddr {
        format!("fd77::{}", self.number).parse().unwrap()
    }

    pub(crate) fn mac(self) -> String {
        format!("02:77:00:00:00:{:02}", self.number)
    }

    /// Returns the host's IPv4 address with `port`, as `IP:PORT`.
    pub(crate) fn address(self, port: u16) -> String {
        format!("{}:{port}", self.ip())
    }

    /// Returns the address at which this host's agent listens.
    pub(crate) fn agent_address(self) -> String {
        self.address(7500)
    }

    /// A command that runs on this host.
    pub(crate) fn command(self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.name]).arg(program);
        command
    }

    /// Runs `ip` on this host with `words` as its arguments, and returns the output.
    pub(crate) fn run_ip(self, words: &str) -> String {
        self.run_in_network(|| output_of(Command::new("ip").args(words.split_whitespace())))
    }

    /// Moves the calling thread into this host's network.
    pub(crate) fn enter(self) {
        let namespace = fs::File::open(format!("/run/netns/{self}")).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Runs `work` in this host's network. A socket that `work` opens stays in that network.
    pub(crate) fn run_in_network<T: Send>(self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let worker = scope.spawn(|| {
                self.enter();
                work()
            });
            worker.join().unwrap()
        })
    }

    /// Connects from this host to `IP:PORT`.
    pub(crate) async fn tcp(self, address: &str) -> io::Result<TcpStream> {
        let address: SocketAddr = address.parse().expect(address);
        let socket = self.run_in_network(|| match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        })?;
        tokio::time::timeout(WAIT_TIMEOUT / 10, socket.connect(address)).await?
    }

    /// Connects from this host to a Redis server or a proxy. Requests on the connection time out after 20 s.
    pub(crate) async fn connect(self, address: &str) -> redis::RedisResult<MultiplexedConnection> {
        let stream = self.tcp(address).await?;
        let login = redis::RedisConnectionInfo::default();
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(WAIT_TIMEOUT / 3));
        let (connection, driver) = MultiplexedConnection::new_with_config(&login, stream, config).await?;
        tokio::spawn(driver);
        Ok(connection)
    }

    /// Returns the addresses on the host's interface as `IP/PREFIX`, without the host's two fixed addresses.
    pub(crate) fn virtual_ips(self) -> Vec<String> {
        let fixed_addresses = [format!("{}/24", self.ip()), format!("{}/64", self.ipv6())];
        let listing = self.run_ip("-oneline address show dev eth0 scope global");
        let addresses = listing
            .lines()
            .map(|line| line.split_whitespace().nth(3).unwrap().to_owned());
        addresses
            .filter(|address| !fixed_addresses.contains(address))
            .collect()
    }

    /// Looks up `ip` in this host's neighbour cache, and returns the host that has the cached MAC address.
    pub(crate) fn neighbour(self, ip: &str) -> Option<Host> {
        let entry = self.run_ip(&format!("neighbour show {ip}"));
        HOSTS.into_iter().find(|host| entry.contains(&host.mac()))
    }

    /// Simulates a pulled cable: the host's interface loses the carrier.
    pub(crate) fn unplug(self) {
        script(&["cut", self.name]);
    }

    /// Drops all packets of the host. The host's interface keeps the carrier.
    pub(crate) fn silence(self) {
        script(&["silence", self.name]);
    }

    /// Undoes `unplug` and `silence`. It also reconnects a host after `kill`, which unplugs the host.
    pub(crate) fn heal(self) {
        script(&["heal", self.name]);
    }

    /// Freezes all processes of the host. Its kernel still answers. To simulate a suspended host, also call `silence`.
    pub(crate) fn freeze(self) {
        self.signal_all(Signal::STOP);
    }

    pub(crate) fn thaw(self) {
        self.signal_all(Signal::CONT);
    }

    /// Simulates a power cut: the host's processes and virtual IPs disappear, and no peer is notified. To boot the host, `heal` it and
    /// start its agent.
    pub(crate) fn kill(self) {
        self.unplug();
        self.freeze();
        while !self.pids().is_empty() {
            self.signal_all(Signal::KILL);
        }
        for address in self.virtual_ips() {
            // Use `flush` instead of `delete`. An address with a lifetime may have expired since it was listed, and `delete` would then
            // fail.
            let ip = address.split('/').next().unwrap();
            self.run_ip(&format!("address flush dev eth0 to {ip}"));
        }
    }

    /// Signals all processes of the host. It repeats until it finds no new process, because a process may fork before its signal arrives.
    fn signal_all(self, signal: Signal) {
        let mut signalled = Vec::new();
        loop {
            let mut pids = self.pids();
            pids.retain(|pid| !signalled.contains(pid));
            if pids.is_empty() {
                return;
            }
            for pid in pids {
                // The process may have ended by itself.
                let _ = redoubt_tests::send_signal(pid.as_raw_pid() as u32, signal);
                signalled.push(pid);
            }
        }
    }

    fn pids(self) -> Vec<Pid> {
        let listing = output_of(Command::new("ip").args(["netns", "pids", self.name]));
        listing
            .lines()
            .filter_map(|pid| Pid::from_raw(pid.parse().unwrap()))
            .collect()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}
