//! Finds the clients that use a server without passing a proxy.
//!
//! The server can't tell a proxy's connection from an application's. The kernel of the proxy's host can, so this module looks in `/proc`
//! for the sockets of `redoubt-proxy`.

use super::sentinels::sentinel_id;
use super::server::{self, value_of};
use redoubt_env::Env;
use redoubt_env::files::read_small;
use redoubt_env::net::host_of;
use redoubt_proxy::upstream::Control;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// A line of the kernel's table has 150 bytes, so this is enough for 400,000 sockets.
const TABLE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The client's address and the server's address.
type Socket = (SocketAddr, SocketAddr);

#[derive(Debug, PartialEq)]
pub(super) struct DirectClients {
    /// One line for each host and user.
    pub(super) lines: Vec<String>,
    /// Whether the proxy's connections were recognized. If not, `lines` includes them.
    pub(super) knows_proxy: bool,
}

pub(super) async fn find(env: &Env, control: &mut Control) -> io::Result<DirectClients> {
    let own_id = server::ask(control, &["CLIENT", "ID"]).await?.as_int();
    let before = server::ask_for_text(control, &["CLIENT", "LIST"]).await?;
    let sockets = sockets_of_proxies(env);
    let after = server::ask_for_text(control, &["CLIENT", "LIST"]).await?;
    Ok(select(
        &before,
        &after,
        &sockets,
        &own_id.unwrap_or_default().to_string(),
    ))
}

fn field<'a>(client: &'a str, name: &str) -> &'a str {
    value_of(client, ' ', name).unwrap_or_default()
}

/// `before` and `after` are replies to `CLIENT LIST` from before and after the search for `proxy_sockets`.
fn select(before: &str, after: &str, proxy_sockets: &BTreeSet<Socket>, own_id: &str) -> DirectClients {
    let is_proxy = |client: &str| {
        let address = |name| field(client, name).parse::<SocketAddr>().ok();
        let socket = address("addr").zip(address("laddr"));
        socket.is_some_and(|socket| proxy_sockets.contains(&socket))
    };
    let is_replication = |client: &str| field(client, "flags").contains(['S', 'M']);
    let capture = after
        .lines()
        .find(|client| is_replication(client) && is_proxy(client));
    let proxy_host = capture.map(|client| host_of(field(client, "addr")));
    let earlier = BTreeSet::from_iter(before.lines().map(|client| field(client, "id")));
    let mut groups = BTreeMap::<_, (usize, &str)>::new();
    for client in after.lines() {
        let (id, host) = (field(client, "id"), host_of(field(client, "addr")));
        // The proxy may have opened this connection after the search.
        let is_too_new = Some(host) == proxy_host && !earlier.contains(id);
        let is_sentinel = sentinel_id(field(client, "name")).is_some();
        if !(id == own_id || is_too_new || is_sentinel || is_replication(client) || is_proxy(client)) {
            let group = groups.entry((host, field(client, "user"))).or_default();
            *group = (group.0 + 1, field(client, "cmd"));
        }
    }
    let describe = |((host, user), (count, command)): ((&str, &str), (usize, &str))| {
        format!("{host} as user {user} (connections: {count}, last command: {command})")
    };
    DirectClients {
        lines: groups.into_iter().map(describe).collect(),
        knows_proxy: capture.is_some(),
    }
}

/// Returns the TCP sockets of the proxies on this host, as far as this user may see them.
fn sockets_of_proxies(env: &Env) -> BTreeSet<Socket> {
    let files = &**env.files();
    let read = |path: &Path, bytes_max| {
        let bytes = read_small(files, path, bytes_max).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let (mut open, mut networks) = (BTreeSet::new(), BTreeMap::new());
    for pid in files.list(Path::new("/proc")).unwrap_or_default() {
        let process = Path::new("/proc").join(pid);
        if read(&process.join("comm"), 64).trim() != "redoubt-proxy" {
            continue;
        }
        let descriptors = files.list(&process.join("fd")).unwrap_or_default();
        let target = |name: String| std::fs::read_link(process.join("fd").join(name)).ok();
        open.extend(descriptors.into_iter().filter_map(target));
        // The kernel is slow to list sockets, so read the tables only once for each network namespace.
        if let Ok(network) = std::fs::read_link(process.join("ns/net")) {
            networks.insert(network, process);
        }
    }
    let mut sockets = BTreeSet::new();
    for process in networks.values() {
        for table in ["net/tcp", "net/tcp6"] {
            let table = read(&process.join(table), TABLE_BYTES_MAX);
            for (socket, inode) in table.lines().filter_map(parse_socket) {
                if open.contains(Path::new(&format!("socket:[{inode}]"))) {
                    sockets.insert(socket);
                }
            }
        }
    }
    sockets
}

/// Parses a line of `/proc/net/tcp` or `tcp6`, and returns the socket with its inode.
fn parse_socket(line: &str) -> Option<(Socket, &str)> {
    let words = Vec::from_iter(line.split_whitespace());
    let socket = (parse_address(words.get(1)?)?, parse_address(words.get(2)?)?);
    Some((socket, *words.get(9)?))
}

/// The kernel prints an IP address as hexadecimal words of 32 bits, each in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(ip.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_on_the_proxys_host_is_told_from_the_proxy() {
        let client = |(id, host, flags, name): (u16, u8, &str, &str)| {
            format!(
                "id={id} addr=10.0.0.{host}:{id} laddr=10.0.0.9:6379 name={name} flags={flags} cmd=get user=app\n"
            )
        };
        let lasting = [
            (1, 1, "S", ""),
            (2, 1, "N", ""),
            (3, 1, "N", "application"),
            (4, 1, "N", "own"),
            (5, 2, "S", ""),
            (6, 2, "P", "sentinel-01234567-pubsub"),
        ];
        let before = lasting.map(client).concat();
        let after = before.clone() + &[(7, 1, "N", ""), (8, 3, "N", "")].map(client).concat();
        let socket = |port| {
            (
                SocketAddr::from(([10, 0, 0, 1], port)),
                SocketAddr::from(([10, 0, 0, 9], 6379)),
            )
        };
        let found = select(&before, &after, &[1, 2].map(socket).into(), "4");
        let lines =
            [1, 3].map(|host| format!("10.0.0.{host} as user app (connections: 1, last command: get)"));
        assert_eq!((found.lines, found.knows_proxy), (lines.to_vec(), true));
        assert!(!select(&before, &after, &BTreeSet::new(), "4").knows_proxy);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn the_kernels_addresses_are_parsed() {
        assert_eq!(parse_address("0100000A:18EB"), "10.0.0.1:6379".parse().ok());
        assert_eq!(
            parse_address("000000FD000000000000000001000000:18EB"),
            "[fd00::1]:6379".parse().ok()
        );
    }
}
