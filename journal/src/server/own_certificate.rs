//! Checks that peers will accept this node's own certificate.
//!
//! A problem is logged but is not fatal, for two reasons. The node rereads its certificate while it runs, so an operator can fix the
//! problem without a restart. Also, callers may reach the node by another host name than the one that is checked here.

use crate::host::Host;
use redoubt_env::files::read_small;
use redoubt_env::net::host_of;
use redoubt_security::{Caller, Role};
use redoubt_types::limits::PEM_BYTES_MAX;
use std::net::IpAddr;

/// Logs why peers will refuse the certificate, if they will.
pub(crate) fn check(host: &Host) {
    let Some(file) = &host.config.tls.cluster_cert else {
        return;
    };
    let read = read_small(&**host.env.files(), file, PEM_BYTES_MAX)
        .and_then(|pem| Ok((Caller::of_pem(&pem)?, Caller::hosts_of_pem(&pem)?)));
    // If the file can't be read, the TLS layer reports the error.
    let Ok((caller, names)) = read else { return };
    let address = member_address(host).unwrap_or_else(|| host.config.address.clone());
    if let Some(problem) = problem(&caller, &names, host_of(&address)) {
        tracing::error!(file = %file.display(), "{problem}");
    }
}

/// The address at which the other members reach this node.
fn member_address(host: &Host) -> Option<String> {
    let copy = &host.default.open_copy().ok()?.copy;
    let own_id = copy.identity().node;
    let (_, peer) = copy.members().into_iter().find(|(id, _)| *id == own_id)?;
    Some(peer.address)
}

fn problem(caller: &Caller, names: &[String], host: &str) -> Option<String> {
    let is_wildcard = host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let cause = if !caller.may(Role::Node) {
        format!("other programs will refuse this node: {caller}, and a node needs the role node")
    } else if !is_wildcard && !names.iter().any(|name| covers(name, host)) {
        format!(
            "programs that connect to {host} refuse this node: its certificate names only the hosts {names:?}"
        )
    } else {
        return None;
    };
    let host = if is_wildcard { "HOST" } else { host };
    Some(format!(
        "{cause}. Run `redoubt certs DIRECTORY --node {host}`, and give the new files to --cluster-cert and --cluster-key"
    ))
}

/// Whether a name in a certificate is valid for `host`.
fn covers(name: &str, host: &str) -> bool {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return name.parse() == Ok(ip);
    }
    let host = host.trim_end_matches('.');
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_needs_the_role_node_and_the_nodes_host() {
        let names = ["10.0.0.3", "fd00::3", "Journal-1", "*.nodes.example"].map(str::to_owned);
        let problem_of = |role, host| {
            let caller = Caller {
                roles: vec![role],
                ..Caller::default()
            };
            problem(&caller, &names, host)
        };
        for host in [
            "10.0.0.3",
            "fd00:0::3",
            "journal-1",
            "a.nodes.example.",
            "0.0.0.0",
            "::",
        ] {
            assert_eq!(problem_of(Role::Node, host), None, "{host}");
            let problem = problem_of(Role::Writer, host).unwrap();
            assert!(problem.contains("has the role writer"));
        }
        for host in ["10.0.0.4", "journal-2", "nodes.example", "a.b.nodes.example"] {
            let problem = problem_of(Role::Node, host).unwrap();
            assert!(problem.contains(&format!("--node {host}")));
        }
    }
}
