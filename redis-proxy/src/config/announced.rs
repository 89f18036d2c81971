//! The addresses that a cell reports for Sentinel clients, and the ports that those clients are told.
//!
//! A report has one address for each kind of port. It is the plain port, or the TLS port if other hosts can reach no plain one.

use super::{Config, is_for_all};
use crate::cells::sentinel::{Port, Ports};

impl Config {
    /// This cell's Sentinel address for other cells. A wildcard host is replaced by the host of --advertise.
    pub fn sentinel_at(&self) -> String {
        let tls = self.tls_instead(&self.sentinel, &self.sentinel_tls_listen);
        self.announced(tls.or(self.sentinel.as_deref()))
    }

    /// The address of the stale-reads port for Sentinel clients. Empty if other hosts can't reach it.
    pub(crate) fn stale_reads_at(&self) -> String {
        let tls = self.tls_instead(&self.stale_reads, &self.stale_reads_tls_listen);
        self.announced(
            tls.or(self.stale_reads.as_deref())
                .filter(|at| self.is_reachable(at)),
        )
    }

    /// The ports for clients of --sentinel. They are told no replica or Sentinel that speaks only TLS.
    pub(crate) fn plain_sentinel_ports(&self) -> Ports {
        let port = |plain, tls| {
            self.tls_instead(plain, tls)
                .map_or(Port::Reported, |_| Port::Absent)
        };
        Ports {
            master: Port::Reported,
            replica: port(&self.stale_reads, &self.stale_reads_tls_listen),
            sentinel: port(&self.sentinel, &self.sentinel_tls_listen),
        }
    }

    /// The ports for clients of --sentinel-tls-listen.
    pub(crate) fn tls_sentinel_ports(&self) -> Ports {
        Ports {
            master: Port::like(self.tls_listen.as_deref()),
            replica: Port::like(self.stale_reads_tls_listen.as_deref()),
            sentinel: Port::like(self.sentinel_tls_listen.as_deref()),
        }
    }

    /// Returns the TLS address if other hosts can reach no plain one.
    fn tls_instead<'a>(&self, plain: &Option<String>, tls: &'a Option<String>) -> Option<&'a str> {
        let has_plain = plain.as_deref().is_some_and(|at| self.is_reachable(at));
        tls.as_deref().filter(|_| !has_plain)
    }

    /// Replaces a wildcard host by the host of --advertise.
    fn announced(&self, listen: Option<&str>) -> String {
        let Some((host, port)) = listen.and_then(|at| at.rsplit_once(':')) else {
            return String::new();
        };
        let advertised = self.advertise.as_ref().and_then(|at| at.rsplit_once(':'));
        match (is_for_all(host), advertised) {
            (false, _) => format!("{host}:{port}"),
            (true, Some((host, _))) => format!("{host}:{port}"),
            (true, None) => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn a_stale_reads_port_is_announced_only_at_an_address_that_other_hosts_reach() {
        for (flags, announced) in [
            ("--endpoints=a:1", ""),
            ("--endpoints=a:1 --stale-reads=10.0.0.2:6380", "10.0.0.2:6380"),
            (
                "--endpoints=a:1 --stale-reads=0.0.0.0:6380 --advertise=b:6379",
                "b:6380",
            ),
            ("--endpoints=a:1 --stale-reads=0.0.0.0:6380", ""),
            (
                "--endpoints=a:1 --stale-reads=127.0.0.1:6380 --advertise=b:6379",
                "",
            ),
            (
                "--endpoints=127.0.0.1:1 --stale-reads=127.0.0.1:6380",
                "127.0.0.1:6380",
            ),
        ] {
            let config = Config::parse_from(["redoubt-proxy"].into_iter().chain(flags.split(' ')));
            assert_eq!(config.stale_reads_at(), announced, "{flags}");
        }
    }

    #[test]
    fn a_tls_port_is_reported_only_without_a_reachable_plain_one() {
        let parse = |flags: &str| {
            let line = format!(
                "redoubt-proxy --endpoints=a:1 --advertise=b:1 --sentinel-tls-listen=[::]:13 {flags}"
            );
            Config::try_parse_from(line.split(' '))
        };
        assert!(parse("--sentinel=b:3").is_err(), "the certificates are missing");
        let tls = "--tls-listen=b:11 --tls-cert=c --tls-key=k";
        let both = parse(&format!("{tls} --sentinel=b:3 --stale-reads=b:2")).unwrap();
        assert_eq!([both.sentinel_at(), both.stale_reads_at()], ["b:3", "b:2"]);
        assert_eq!(both.plain_sentinel_ports().replica, Port::Reported);
        assert_eq!(both.tls_sentinel_ports().replica, Port::Absent);
        let only_tls = parse(&format!(
            "{tls} --sentinel=127.0.0.1:3 --stale-reads-tls-listen=b:12"
        ))
        .unwrap();
        assert_eq!(
            [only_tls.sentinel_at(), only_tls.stale_reads_at()],
            ["b:13", "b:12"]
        );
        assert_eq!(only_tls.plain_sentinel_ports().replica, Port::Absent);
        assert_eq!(only_tls.tls_sentinel_ports().replica, Port::Fixed(12));
    }
}
