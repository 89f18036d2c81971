//! Splits and joins network addresses.

use std::fmt;

/// A host and a port. The host is a name or an IP address, and never has brackets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostPort<'a> {
    host: &'a str,
    port: u16,
}

impl<'a> HostPort<'a> {
    /// Joins a host and a port. An IPv6 address may have brackets.
    pub fn new(host: &'a str, port: u16) -> Self {
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        HostPort {
            host: bracketed.unwrap_or(host),
            port,
        }
    }

    /// Splits `HOST:PORT` at its last colon. An IPv6 address may lack its brackets, because a Redis server prints none. The host may be
    /// empty, and the port may be 0.
    pub fn parse(address: &'a str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Self::new(host, port.parse().ok()?))
    }

    /// Returns the host of `address`, even if its port is missing or invalid.
    pub fn host_of(address: &'a str) -> &'a str {
        Self::new(address.rsplit_once(':').map_or(address, |(host, _)| host), 0).host
    }

    /// The host, without brackets.
    pub fn host(self) -> &'a str {
        self.host
    }

    /// The port.
    pub fn port(self) -> u16 {
        self.port
    }
}

/// Prints `HOST:PORT`, with brackets around an IPv6 address.
impl fmt::Display for HostPort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_printed_form_of_an_ipv6_address_has_brackets() {
        for (address, host, printed) in [
            ("db.example:7000", "db.example", "db.example:7000"),
            ("[::1]:7000", "::1", "[::1]:7000"),
            ("::1:7000", "::1", "[::1]:7000"),
            (":7000", "", ":7000"),
        ] {
            let parsed = HostPort::parse(address).unwrap();
            assert_eq!((parsed.host(), parsed.port()), (host, 7000));
            assert_eq!(parsed.to_string(), printed);
        }
    }

    #[test]
    fn an_address_needs_a_port() {
        for address in [
            "db.example",
            "db.example:",
            "db.example:65536",
            "[::1]",
            "unix:/run/redis.sock",
        ] {
            assert_eq!(HostPort::parse(address), None, "{address}");
        }
    }
}
