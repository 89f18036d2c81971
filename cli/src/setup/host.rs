//! A host of a deployment. This module is pure.

use redoubt_types::HostPort;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// A node accepts names of 128 bytes, and a replay reports as `replay-HOST-archive`.
const NAME_BYTES_MAX: usize = 113;
/// The limit for each part of a name, and for a zone.
const LABEL_BYTES_MAX: usize = 63;

/// A host's name in lower case, or its IP address in the shortest form and without brackets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Host(String);

impl Host {
    /// Parses a name or an address. The error is a sentence for the user.
    pub(super) fn parse(text: &str) -> Result<Host, String> {
        let refuse = |why: &str| {
            Err::<Host, _>(format!(
                "{:?} can't be a host: {why}",
                redoubt_security::redact(text)
            ))
        };
        let unreachable = "other hosts can't reach it; use a name or an address that they can reach";
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if let Ok(ip) = bare.unwrap_or(text).parse::<IpAddr>() {
            let ip = ip.to_canonical();
            return match ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() {
                true => refuse(unreachable),
                false => Ok(Host(ip.to_string())),
            };
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && label.bytes().all(is_allowed)
                && label.trim_matches('-') == label
        };
        let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
        if name.contains(',') {
            refuse("separate the hosts with spaces")
        } else if redoubt_client::parse_address(&name).is_ok() {
            refuse("leave out the port, because the ports are fixed")
        } else if name.len() > NAME_BYTES_MAX {
            refuse("the name is too long; use a shorter name or the host's address")
        } else if !name.split('.').all(is_label) || name.rsplit('.').next().is_some_and(is_number) {
            refuse("write a name such as a.example, or an IP address")
        } else if name == "localhost" {
            refuse(unreachable)
        } else if ["admin", "clients", "prometheus.yaml"].contains(&name.as_str()) {
            refuse("the directory needs that name for other files; use the host's full name or its address")
        } else {
            Ok(Host(name))
        }
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn is_name(&self) -> bool {
        self.0.parse::<IpAddr>().is_err()
    }

    pub(super) fn is_ipv6(&self) -> bool {
        self.0.parse::<Ipv6Addr>().is_ok()
    }

    /// Returns `HOST:PORT`.
    pub(super) fn at(&self, port: u16) -> String {
        HostPort::new(&self.0, port).to_string()
    }

    /// Returns the name of the host's zone, which may have no colon.
    pub(super) fn zone(&self) -> String {
        self.0.replace(':', "-").chars().take(LABEL_BYTES_MAX).collect()
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Host, String> {
        Host::parse(&text)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Joins the hosts with commas, for a sentence.
pub(super) fn listed<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> String {
    Vec::from_iter(hosts.into_iter().map(Host::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::Zone;

    #[test]
    fn each_host_has_one_spelling_and_a_valid_zone() {
        let long = format!("{0}.{0}.example", "a".repeat(40));
        for (text, address) in [
            ("A.Example.", "a.example:1"),
            ("10.0.0.1", "10.0.0.1:1"),
            ("::ffff:10.0.0.1", "10.0.0.1:1"),
            ("[FD00:0::1]", "[fd00::1]:1"),
            (long.as_str(), format!("{long}:1").as_str()),
        ] {
            let host = Host::parse(text).unwrap();
            assert_eq!(host.at(1), address);
            Zone::parse(&host.zone()).unwrap();
        }
    }

    #[test]
    fn a_wrong_host_gets_its_own_remedy() {
        for (text, remedy) in [
            ("a:6379", "leave out the port"),
            ("[fd00::1]:6379", "leave out the port"),
            ("a,b,c", "with spaces"),
            ("10.0.0.300", "write a name"),
            ("../a", "write a name"),
            ("root@a", "write a name"),
            ("", "write a name"),
            ("127.0.1.1", "can't reach"),
            ("localhost", "can't reach"),
            ("admin", "full name"),
        ] {
            let error = Host::parse(text).unwrap_err();
            assert!(error.contains(remedy), "{text}: {error}");
        }
    }
}
