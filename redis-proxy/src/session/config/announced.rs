//! Works out the addresses that a cell reports for Sentinel clients. Plain ports and TLS ports have separate fields in a report.

use super::{Config, is_wildcard};
use redoubt_types::HostPort;

/// The addresses of a cell's TLS ports. An address is empty if the port does not exist, or if other hosts can't reach it.
#[derive(Debug)]
pub(crate) struct TlsAddresses {
    pub(crate) clients: String,
    pub(crate) sentinel: String,
    pub(crate) stale_reads: String,
}

impl Config {
    /// Returns the plain Sentinel address that this cell reports to other cells. If the address has a wildcard host such as `0.0.0.0`, the
    /// host from `--advertise` is used instead.
    pub(crate) fn sentinel_at(&self) -> String {
        match self.sentinel_tls_listen {
            // If there is a TLS Sentinel port, report the plain address only if other hosts can reach it. The reported address identifies
            // this Sentinel, and all cells may have the same loopback address. When no plain address is reported, the TLS address
            // identifies this Sentinel.
            Some(_) => self.announced_if_reachable(self.sentinel.as_deref()),
            None => self.announced(self.sentinel.as_deref()),
        }
    }

    /// Returns the address that identifies this cell's Sentinel: the plain address if there is one, and otherwise the TLS address.
    pub(crate) fn own_sentinel(&self) -> String {
        let plain = Some(self.sentinel_at()).filter(|at| !at.is_empty());
        plain.unwrap_or_else(|| self.tls_addresses().sentinel)
    }

    /// The address of the plain stale-reads port for Sentinel clients. Empty if other hosts can't reach it.
    pub(crate) fn stale_reads_at(&self) -> String {
        self.announced_if_reachable(self.stale_reads.as_deref())
    }

    /// The addresses for Sentinel clients that use TLS.
    pub(crate) fn tls_addresses(&self) -> TlsAddresses {
        TlsAddresses {
            clients: self.announced_if_reachable(self.tls_listen.as_deref()),
            sentinel: self.announced_if_reachable(self.sentinel_tls_listen.as_deref()),
            stale_reads: self.announced_if_reachable(self.stale_reads_tls_listen.as_deref()),
        }
    }

    /// Checks that the TLS Sentinel port, if there is one, has an address to announce when this cell is the master. Returns an error if the
    /// cell's TLS client port has no address that other hosts can reach. `reached_at` is the result of [`Config::reached_at`].
    pub(crate) fn check_tls_sentinel(&self, reached_at: Option<&str>) -> Result<(), String> {
        let Some(listen) = self.sentinel_tls_listen.as_ref().and(self.tls_listen.as_deref()) else {
            return Ok(());
        };
        let advice = if !self.is_reachable(listen) {
            "set --tls-listen to an address that other hosts can reach"
        } else if reached_at.is_none() || self.announced(Some(listen)).is_empty() {
            "set --advertise to the HOST:PORT at which other hosts reach this cell"
        } else {
            return Ok(());
        };
        Err(format!(
            "--sentinel-tls-listen needs an address of this cell that it can give to clients: {advice}"
        ))
    }

    fn announced_if_reachable(&self, listen: Option<&str>) -> String {
        self.announced(listen.filter(|at| self.is_reachable(at)))
    }

    /// Returns `listen`, with a wildcard host replaced by the host from `--advertise`. Returns an empty string if there is no address to
    /// announce.
    fn announced(&self, listen: Option<&str>) -> String {
        let announced = || {
            let listen = HostPort::parse(listen?)?;
            let host = match is_wildcard(listen.host()) {
                true => HostPort::parse(self.advertise.as_ref()?)?.host(),
                false => listen.host(),
            };
            Some(HostPort::new(host, listen.port()).to_string())
        };
        announced().unwrap_or_default()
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
    fn a_tls_port_is_never_reported_as_a_plain_one() {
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
        assert_eq!(both.own_sentinel(), "b:3");
        assert_eq!(both.tls_addresses().stale_reads, "");
        let only_tls = parse(&format!(
            "{tls} --sentinel=127.0.0.1:3 --stale-reads-tls-listen=b:12"
        ))
        .unwrap();
        assert_eq!([only_tls.sentinel_at(), only_tls.stale_reads_at()], ["", ""]);
        assert_eq!(only_tls.own_sentinel(), "b:13");
        let at = only_tls.tls_addresses();
        assert_eq!(
            [at.clients, at.stale_reads, at.sentinel],
            ["b:11", "b:12", "b:13"]
        );
    }

    #[test]
    fn a_tls_sentinel_is_refused_if_its_cell_has_no_address() {
        for (flags, advice) in [
            ("--listen=none --tls-listen=b:11", Some("set --advertise")),
            ("--listen=b:1 --tls-listen=0.0.0.0:11", Some("set --advertise")),
            ("--listen=b:1 --tls-listen=127.0.0.1:11", Some("set --tls-listen")),
            ("--listen=none --tls-listen=0.0.0.0:11 --advertise=b:11", None),
        ] {
            let line = format!(
                "redoubt-proxy --endpoints=a:1 --tls-cert=c --tls-key=k --sentinel-tls-listen=b:13 {flags}"
            );
            let config = Config::parse_from(line.split(' '));
            let checked = config.check_tls_sentinel(config.reached_at("b:1").as_deref());
            match advice {
                Some(advice) => assert!(checked.unwrap_err().contains(advice), "{flags}"),
                None => assert_eq!(checked, Ok(()), "{flags}"),
            }
        }
    }
}
