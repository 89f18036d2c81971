//! Decides whether this host can run a workload with the given description.
//!
//! The checks catch mistakes that would break the agent's guarantees. They don't protect against a malicious admin, because an admin could
//! load a Redis module anyway. An error message never quotes the value of a setting, because the value may be secret.

#[cfg(test)]
mod tests;

use crate::render::Host;
use redoubt_client::parse_address;
use redoubt_workload::{Kind, ParsedWorkload, Server, Settings, check_name};

// A workload must not set these flags: the agent sets them itself, or relies on their defaults.
const OWNED_BY_ALL: &str =
    "name listen config check-config print-config print-completions write-man-pages help version";
const OWNED_PROXY: &str = "endpoints journal advertise metrics peer-listen replay aside-dir \
    upstream upstream-tls upstream-password-file shard-bus has-virtual-ip allow-no-login allow-plaintext";
const OWNED_REPLAY: &str = "endpoints journal tls-listen compact-dir redis-server replica-password-file \
    listen-password-file from-archive into let-go until-tail allow-no-login";
const OWNED_NODE: &str = "dir allow-plaintext";
const OWNED_ETCD: &str = "data-dir wal-dir config-file";

/// Checks the description of a workload. `others` are the workloads that the host already has.
pub(crate) fn check(host: &Host, workload: &ParsedWorkload, others: &[ParsedWorkload]) -> Result<(), String> {
    check_name(&workload.name)?;
    let count = workload.containers.saturating_add(workload.read_replicas());
    if count != 1 {
        return Err(format!(
            "a host runs only one container per instance or node, not {count}"
        ));
    }
    check_ports(workload, others)?;
    match &workload.kind {
        Kind::Cell(cell) => {
            if cell.server.endpoints.is_empty() {
                return Err(
                    "a cell needs the journal's endpoints, and the request to the agent has none".to_owned(),
                );
            }
            if workload.options().tls_secret.is_some() && host.tls.is_empty() {
                return Err("`tls-secret` makes the cells use TLS with each other, which needs an agent with a certificate".to_owned());
            }
            check_server(&cell.server)?;
            check_settings(&cell.proxy, OWNED_PROXY)?;
            check_settings(&cell.replay, OWNED_REPLAY)
        }
        Kind::Plain(server) => check_server(server),
        Kind::Node(node) => {
            check_address(&node.listen)?;
            let has = |key| node.settings.contains_key(key);
            let has_certificate = has("cluster-cert") && has("cluster-key");
            if !host.tls.is_empty() && !has_certificate {
                return Err("with TLS, a journal node needs its own cluster-cert and cluster-key".to_owned());
            }
            check_settings(&node.settings, OWNED_NODE)
        }
        Kind::Etcd(etcd) => check_settings(&etcd.settings, OWNED_ETCD),
    }
}

fn check_ports(workload: &ParsedWorkload, others: &[ParsedWorkload]) -> Result<(), String> {
    let needed_ports = ports(workload);
    if let Some(port) = needed_ports.iter().find(|port| !(1..=65535).contains(*port)) {
        return Err(format!(
            "the declared port is out of range: it leads to the invalid port {port}"
        ));
    }
    for other in others.iter().filter(|other| other.name != workload.name) {
        if let Some(port) = ports(other).iter().find(|port| needed_ports.contains(port)) {
            return Err(format!("port {port} belongs to {} on this host", other.name));
        }
    }
    Ok(())
}

/// Returns the ports that a cell or a plain server uses. A journal node or an etcd member has none here, because its description has full
/// addresses instead of ports.
fn ports(workload: &ParsedWorkload) -> Vec<u32> {
    let (server, count) = match &workload.kind {
        Kind::Cell(cell) => (&cell.server, workload.options().cell_ports()),
        Kind::Plain(server) => (server, 1),
        Kind::Node(_) | Kind::Etcd(_) => return Vec::new(),
    };
    let (first, sentinel) = (u32::from(server.port), workload.options().sentinel_port);
    (first..first + u32::from(count))
        .chain(sentinel.map(u32::from))
        .chain(workload.options().stale_reads_port(server.port).map(u32::from))
        .collect()
}

fn check_server(server: &Server) -> Result<(), String> {
    server.secret.as_deref().map_or(Ok(()), check_name)?;
    for endpoint in &server.endpoints {
        check_address(endpoint)?;
    }
    for address in &server.addresses {
        let (ip, prefix) = (address.ip, address.prefix);
        let bits = if ip.is_ipv4() { 32 } else { 128 };
        if !(1..=bits).contains(&prefix) || ip.is_unspecified() || ip.is_multicast() {
            return Err(format!("{ip}/{prefix} can't be a virtual IP"));
        }
    }
    server.check_directives()
}

fn check_address(address: &str) -> Result<(), String> {
    if parse_address(address)? == address {
        return Ok(());
    }
    Err(format!("the address {address:?} contains white space"))
}

fn check_settings(settings: &Settings, owned: &str) -> Result<(), String> {
    for (key, value) in settings {
        if !is_key(key) {
            return Err(format!("{key:?} is not the name of a flag"));
        }
        if value.contains(char::is_control) {
            return Err(format!("the value of {key} contains a control character"));
        }
        let mut owned_flags = OWNED_BY_ALL.split(' ').chain(owned.split(' '));
        if owned_flags.any(|flag| flag == key) {
            return Err(format!("the flag {key} can't be set: the agent controls it"));
        }
    }
    Ok(())
}

fn is_key(word: &str) -> bool {
    let is_allowed = |c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-');
    word.starts_with(|c: char| c.is_ascii_lowercase()) && word.bytes().all(is_allowed)
}
