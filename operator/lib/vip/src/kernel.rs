//! Reads and changes addresses by netlink, and sends announcements on a packet socket.
//!
//! A virtual IP is added as a deprecated /32 or /128 without a route. The kernel accepts traffic for such an address, but does not pick it
//! as a source. The address also can't become the primary address of a subnet. That matters because the kernel removes a subnet's other
//! addresses together with the primary one, and the host would lose its own address.

use crate::limits::LIFETIME_SECONDS;
use crate::network::{InterfaceAddress, Link, Network};
use crate::{connections, frames};
use futures_util::{FutureExt, TryStreamExt};
use nix::libc::{ARPHRD_ETHER, EADDRNOTAVAIL};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};
use redoubt_env::{Env, Task};
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope,
};
use rtnetlink::{AddressMessageBuilder, Handle};
use rustix::thread::{CapabilitySet, capabilities};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

/// How often one read asks for the addresses, if they keep changing.
const DUMPS_MAX: u32 = 10;

/// A number that identifies the addresses that one keeper of virtual IPs has added, even after that keeper has crashed. The kernel stores
/// the number as the address's metric, which has no effect on an address without a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark(u32);

impl Mark {
    /// Returns the mark of the keeper with this identity. The result MUST stay the same in later versions of Redoubt, because a later
    /// version takes over the addresses that this version has added.
    pub fn of(identity: &[u8]) -> Mark {
        // The first byte keeps the mark far from the metrics that administrators choose.
        Mark(0x5200_0000 | (crc32fast::hash(identity) >> 8))
    }
}

pub(crate) struct Kernel {
    mark: Mark,
    netlink: Handle,
    _connection: Task<()>,
    /// The Ethernet interfaces by index, as of the last read.
    ethernet: BTreeMap<u32, LinkAddr>,
    /// Opened on first use, so that a host without virtual IPs needs no privileges.
    packets: Option<OwnedFd>,
}

impl Kernel {
    pub(crate) fn open(env: &Env, mark: Mark) -> io::Result<Kernel> {
        let (connection, netlink, _) = rtnetlink::new_connection()?;
        Ok(Kernel {
            mark,
            netlink,
            _connection: env.spawn(connection.map(drop)),
            ethernet: BTreeMap::new(),
            packets: None,
        })
    }

    pub(crate) async fn read(&mut self) -> io::Result<Network> {
        let mut network = Network {
            links: self.read_links()?,
            ..Network::default()
        };
        let mut attempts = 1..DUMPS_MAX;
        let messages: Vec<_> = loop {
            match self.netlink.address().dump().execute().try_collect().await {
                // An address has changed during the dump.
                Err(rtnetlink::Error::IncompleteDump) if attempts.next().is_some() => {}
                dumped => break dumped.map_err(io_error)?,
            }
        };
        let mark = AddressAttribute::RoutePriority(self.mark.0);
        for message in messages {
            if message.attributes.contains(&mark) {
                network.marked.extend(parse_address(&message));
            } else {
                network.unmarked.extend(parse_address(&message));
            }
        }
        Ok(network)
    }

    /// Uses `getifaddrs`, the only way to get a [`LinkAddr`] without unsafe code.
    fn read_links(&mut self) -> io::Result<Vec<Link>> {
        self.ethernet.clear();
        let links = nix::ifaddrs::getifaddrs()?.filter_map(|entry| {
            let address = *entry.address?.as_link_addr()?;
            let index = address.ifindex() as u32;
            if address.hatype() == ARPHRD_ETHER {
                self.ethernet.insert(index, address);
            }
            Some(Link {
                index,
                name: entry.interface_name,
                is_up: entry
                    .flags
                    .contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOWER_UP),
            })
        });
        Ok(links.collect())
    }

    /// Adds an address. If another program has just added the same address, this call fails, and the address does not get this keeper's
    /// mark.
    pub(crate) async fn add(&self, link: u32, ip: IpAddr) -> io::Result<()> {
        let message = self.message(link, ip, LIFETIME_SECONDS);
        let request = self.netlink.address().add(message);
        request.execute().await.map_err(io_error)
    }

    pub(crate) async fn renew(&self, link: u32, ip: IpAddr) -> io::Result<()> {
        self.set_lifetime(link, ip, LIFETIME_SECONDS).await
    }

    pub(crate) async fn make_permanent(&self, link: u32, ip: IpAddr) -> io::Result<()> {
        self.set_lifetime(link, ip, u32::MAX).await
    }

    async fn set_lifetime(&self, link: u32, ip: IpAddr, seconds: u32) -> io::Result<()> {
        let request = self.netlink.address().replace(self.message(link, ip, seconds));
        request.execute().await.map_err(io_error)
    }

    /// Resets the connections on a marked address, and then removes the address. The order matters, because the kernel can't send resets
    /// from an address that is already removed.
    pub(crate) async fn reset_and_remove(
        &self,
        address: &InterfaceAddress,
        network: &Network,
    ) -> io::Result<()> {
        let ip = address.ip;
        if network.can_reset(address) {
            match connections::reset(ip) {
                Ok(0) => {}
                Ok(count) => {
                    tracing::info!(%ip, count, "reset client connections to the virtual IP that this host gives up")
                }
                Err(error) => tracing::warn!(
                    %ip, %error,
                    "can't reset the connections on the virtual IP, so some clients wait for their own timeout: use a kernel with CONFIG_INET_DIAG_DESTROY, or give idle clients TCP keepalives"
                ),
            }
        }
        self.remove(address.link, ip).await
    }

    pub(crate) async fn remove(&self, link: u32, ip: IpAddr) -> io::Result<()> {
        let message = self.message(link, ip, LIFETIME_SECONDS);
        let removed = self.netlink.address().del(message).execute().await;
        match removed.map_err(io_error) {
            // The address has just expired.
            Err(error) if error.raw_os_error() == Some(EADDRNOTAVAIL) => Ok(()),
            removed => removed.inspect(|()| tracing::info!(%ip, "removed the virtual IP from this host")),
        }
    }

    fn message(&self, link: u32, ip: IpAddr, lifetime_seconds: u32) -> AddressMessage {
        let (prefix, flags) = match ip {
            IpAddr::V4(_) => (32, AddressFlags::NoPrefixRoute),
            // Skip duplicate address detection: it takes a second, and fails permanently if the previous holder still answers.
            IpAddr::V6(_) => (128, AddressFlags::NoPrefixRoute | AddressFlags::NoDad),
        };
        AddressMessageBuilder::<IpAddr>::new()
            .ifindex(link)
            .address(ip, prefix)
            .flags(flags)
            // A preferred lifetime of zero deprecates the address.
            .lifetimes(0, lifetime_seconds)
            .route_priority(self.mark.0)
            .build()
    }

    /// Announces an address, if its interface is Ethernet.
    pub(crate) fn announce(&mut self, link: u32, ip: IpAddr) -> io::Result<()> {
        let address = self.ethernet.get(&link).copied();
        let Some((address, mac)) = address.and_then(|address| Some((address, address.addr()?))) else {
            return Ok(());
        };
        let frame = frames::announcement(ip, mac);
        let socket = self.packet_socket()?.as_raw_fd();
        sendto(socket, &frame, &address, MsgFlags::empty())?;
        Ok(())
    }

    /// Checks that this process may add addresses, without adding one.
    pub(crate) fn may_add() -> io::Result<()> {
        match capabilities(None)?.effective.contains(CapabilitySet::NET_ADMIN) {
            true => Ok(()),
            false => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }

    /// The socket for announcements.
    pub(crate) fn packet_socket(&mut self) -> io::Result<&OwnedFd> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let packets = match &mut self.packets {
            Some(packets) => packets,
            // Without a protocol, the socket receives nothing.
            none => none.insert(socket(AddressFamily::Packet, SockType::Raw, flags, None)?),
        };
        Ok(packets)
    }
}

fn parse_address(message: &AddressMessage) -> Option<InterfaceAddress> {
    // Prefer `Local`. If both attributes exist, `Address` may be the peer's address.
    let attributes = message.attributes.iter();
    let ip = attributes.fold(None, |found, attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        AddressAttribute::Address(ip) => found.or(Some(*ip)),
        _ => found,
    })?;
    let header = &message.header;
    let avoided = AddressHeaderFlags::Tentative | AddressHeaderFlags::Deprecated;
    Some(InterfaceAddress {
        link: header.index,
        ip,
        prefix: header.prefix_len,
        is_preferred: header.scope == AddressScope::Universe && !header.flags.intersects(avoided),
        is_permanent: header.flags.contains(AddressHeaderFlags::Permanent),
    })
}

fn io_error(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_is_the_same_in_every_version() {
        assert_eq!(Mark::of(b"123456789"), Mark(0x52cb_f439));
    }
}
