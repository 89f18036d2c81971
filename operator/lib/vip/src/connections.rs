//! Resets the TCP connections on an address, through the kernel's `sock_diag` interface.
//!
//! Once a virtual IP address is removed from a host, the host can't send replies from that address. Unless the connection is reset, a
//! client that waits for a reply would wait until its own timeout.
//!
//! The kernel answers each request within the system call, so no call here waits. `linux/inet_diag.h` defines the messages.

use nix::errno::Errno;
use nix::libc::{
    AF_INET, AF_INET6, IPPROTO_TCP, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR,
};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const TCP_TIME_WAIT: u32 = 6;
const TCP_CLOSE: u32 = 7;
const TCP_LISTEN: u32 = 10;
/// A bit mask of the TCP states (1 to 12) in which a peer may be waiting. It excludes listeners, which must stay open even if they are
/// bound to the address.
const CONNECTED_STATES: u32 = 0x1ffe & !(1 << TCP_TIME_WAIT | 1 << TCP_CLOSE | 1 << TCP_LISTEN);
/// The size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The size of `inet_diag_sockid`: two ports, two addresses, the interface and a cookie that is unique to the socket.
const ID_BYTES: usize = 48;
/// The size of the largest datagram that the kernel sends when it lists sockets.
const DATAGRAM_BYTES_MAX: usize = 32 * 1024;

/// A socket as the kernel lists it.
struct Socket {
    family: u8,
    id: [u8; ID_BYTES],
}

impl Socket {
    /// Reads an `inet_diag_msg`.
    fn parse(message: &[u8]) -> Option<Socket> {
        Some(Socket {
            family: *message.first()?,
            id: *message.get(4..)?.first_chunk()?,
        })
    }

    /// Returns the local address. An IPv6 socket shows an IPv4 connection under a mapped address, which this converts to IPv4.
    fn local_ip(&self) -> Option<IpAddr> {
        let source = &self.id[4..];
        match i32::from(self.family) {
            AF_INET => source.first_chunk::<4>().copied().map(IpAddr::from),
            _ => source
                .first_chunk::<16>()
                .map(|ip| IpAddr::from(*ip).to_canonical()),
        }
    }
}

/// Resets every connection whose local address is `ip`, and returns their number.
pub(crate) fn reset(ip: IpAddr) -> io::Result<usize> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let netlink = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        flags,
        SockProtocol::NetlinkSockDiag,
    )?;
    let mut sockets = Vec::new();
    for family in [AF_INET, AF_INET6] {
        let any = Socket {
            family: family as u8,
            id: [0; ID_BYTES],
        };
        sockets.extend(call(&netlink, SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &any)?);
    }
    let mut count = 0;
    for socket in sockets.iter().filter(|socket| socket.local_ip() == Some(ip)) {
        match call(&netlink, SOCK_DESTROY, NLM_F_ACK, socket) {
            Ok(_) => count += 1,
            // The connection has ended meanwhile. If a newer socket has the same addresses, the kernel does not destroy it, because its id
            // has a different cookie.
            Err(Errno::ENOENT | Errno::ESTALE) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(count)
}

/// Sends one request, and returns the sockets that the response lists.
fn call(netlink: &OwnedFd, kind: u16, flags: i32, socket: &Socket) -> Result<Vec<Socket>, Errno> {
    let fields: &[&[u8]] = &[
        &((HEADER_BYTES + 8 + ID_BYTES) as u32).to_ne_bytes(),
        &kind.to_ne_bytes(),
        &((NLM_F_REQUEST | flags) as u16).to_ne_bytes(),
        &[0; 8],                                   // sequence number and sender
        &[socket.family, IPPROTO_TCP as u8, 0, 0], // no extensions
        &CONNECTED_STATES.to_ne_bytes(),
        &socket.id,
    ];
    send(netlink.as_raw_fd(), &fields.concat(), MsgFlags::empty())?;
    let (mut sockets, mut buffer) = (Vec::new(), [0; DATAGRAM_BYTES_MAX]);
    loop {
        let length = recv(netlink.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        let mut rest = &buffer[..length];
        while !rest.is_empty() {
            let (kind, payload) = next_message(&mut rest).ok_or(Errno::EBADMSG)?;
            if !matches!(i32::from(kind), NLMSG_DONE | NLMSG_ERROR) {
                sockets.extend(Socket::parse(payload));
                continue;
            }
            return match payload.first_chunk().map(|code| i32::from_ne_bytes(*code)) {
                Some(code) if code < 0 => Err(Errno::from_raw(-code)),
                _ => Ok(sockets),
            };
        }
    }
}

/// Takes the first message off a datagram, and returns its type and payload.
fn next_message<'a>(datagram: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
    let kind = u16::from_ne_bytes(*datagram.get(4..)?.first_chunk()?);
    let payload = datagram.get(HEADER_BYTES..length)?;
    *datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((kind, payload))
}
