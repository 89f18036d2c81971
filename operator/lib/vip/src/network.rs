//! Holds a snapshot of the host's interfaces and addresses, and chooses the interface for a virtual IP. This module does no I/O.

use std::net::IpAddr;

/// A network interface.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    /// Whether it is switched on and has a carrier.
    pub(crate) is_up: bool,
}

/// An address on an interface.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InterfaceAddress {
    pub(crate) link: u32,
    pub(crate) ip: IpAddr,
    pub(crate) prefix: u8,
    /// Whether the kernel would choose this address, rather than a virtual IP, as the source of outgoing connections. The kernel does so if
    /// the address is global, and neither tentative nor deprecated.
    pub(crate) is_preferred: bool,
    pub(crate) is_permanent: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) links: Vec<Link>,
    /// The addresses that this keeper of virtual IPs has added. The keeper recognizes them by a mark that it sets on each address.
    pub(crate) marked: Vec<InterfaceAddress>,
    /// All other addresses.
    pub(crate) unmarked: Vec<InterfaceAddress>,
}

impl Network {
    pub(crate) fn has_unmarked(&self, ip: IpAddr) -> bool {
        self.unmarked.iter().any(|unmarked| unmarked.ip == ip)
    }

    /// Whether the connections on a marked address should be reset when the address is removed. There are two reasons not to reset them:
    ///
    /// - The host also has the address without the mark, so the connections continue.
    /// - The link is down. A reset can't reach the clients, and the connections may resume when the link is up again.
    pub(crate) fn can_reset(&self, address: &InterfaceAddress) -> bool {
        let is_up = |link: &Link| link.index == address.link && link.is_up;
        !self.has_unmarked(address.ip) && self.links.iter().any(is_up)
    }

    /// Returns the index of the interface for a virtual IP, or the reason why no interface fits.
    ///
    /// The interface must already have an address of the same family (IPv4 or IPv6). Otherwise the host would use the virtual IP as the
    /// source address of its outgoing connections.
    pub(crate) fn link_for(&self, ip: IpAddr, prefix: u8, interface: Option<&str>) -> Result<u32, String> {
        if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
            return Err("it is a wildcard, loopback or multicast address".to_owned());
        }
        if self.has_unmarked(ip) {
            return Err("it is one of the host's own addresses".to_owned());
        }
        let preferred = self.unmarked.iter().filter(|unmarked| unmarked.is_preferred);
        let candidates = preferred.filter_map(|unmarked| {
            let link = self.links.iter().find(|link| link.index == unmarked.link)?;
            let common = common_bits(ip, unmarked.ip)?;
            let fits = interface.map_or(common >= prefix.min(unmarked.prefix).into(), |name| {
                name == link.name
            });
            fits.then_some((link, common >= unmarked.prefix.into(), unmarked.prefix))
        });
        // As in routing, the narrowest network that holds the address wins.
        let best = candidates.max_by_key(|&(link, contains_ip, prefix)| (contains_ip, prefix, link.is_up));
        match (best, interface) {
            (Some((link, ..)), _) if link.is_up => Ok(link.index),
            (Some((link, ..)), _) => Err(format!("the interface {} is down", link.name)),
            (None, Some(name)) => Err(format!(
                "the interface {name} is missing, or has no global address of the same IP version"
            )),
            (None, None) => {
                Err("no interface of this host is in the same subnet as this virtual IP".to_owned())
            }
        }
    }
}

/// The length of the common prefix of two addresses of one family.
fn common_bits(a: IpAddr, b: IpAddr) -> Option<u32> {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        (IpAddr::V6(a), IpAddr::V6(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_virtual_ip_goes_to_the_interface_of_its_network() {
        let link = |index| Link {
            index,
            name: format!("eth{index}"),
            is_up: index != 3,
        };
        let unmarked = |link, ip: &str, prefix| InterfaceAddress {
            link,
            ip: ip.parse().unwrap(),
            prefix,
            is_preferred: !ip.starts_with("fe80"),
            is_permanent: true,
        };
        let network = Network {
            links: (1..=3).map(link).collect(),
            marked: vec![unmarked(1, "192.0.2.1", 32)],
            unmarked: vec![
                unmarked(1, "10.0.0.1", 8),
                unmarked(1, "fd00::1", 128),
                unmarked(2, "10.2.0.1", 24),
                unmarked(2, "fe80::1", 64),
                unmarked(3, "10.3.0.1", 24),
            ],
        };
        assert!(network.can_reset(&unmarked(1, "192.0.2.1", 32)));
        assert!(!network.can_reset(&unmarked(1, "10.2.0.1", 32)), "the host's own");
        assert!(
            !network.can_reset(&unmarked(3, "10.3.0.9", 32)),
            "the link is down"
        );
        let rows = [
            ("10.9.0.9", 24, None, Ok(1)),
            ("10.9.0.9", 8, None, Ok(1)),
            ("10.2.0.9", 32, None, Ok(2)),
            ("fd00::9", 64, None, Ok(1)),
            ("192.0.2.9", 24, Some("eth2"), Ok(2)),
            ("192.0.2.9", 24, None, Err("in the same subnet")),
            ("10.3.0.9", 24, None, Err("eth3 is down")),
            ("10.2.0.1", 24, Some("eth1"), Err("host's own")),
            ("fd00::9", 64, Some("eth2"), Err("of the same IP version")),
            ("10.2.0.9", 24, Some("eth9"), Err("eth9 is missing")),
            ("224.0.0.1", 24, Some("eth1"), Err("multicast")),
        ];
        for (ip, prefix, interface, expected) in rows {
            match (network.link_for(ip.parse().unwrap(), prefix, interface), expected) {
                (Err(why), Err(part)) => assert!(why.contains(part), "{ip}: {why}"),
                (found, expected) => assert_eq!(found.ok(), expected.ok(), "{ip}"),
            }
        }
    }
}
