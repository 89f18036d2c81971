//! Chooses the live servers to compare a new base with. It also decides their order, and which of them get the password. This module is
//! pure.
//!
//! A replica announces its own address, and may lie. So the replay sends the password only to a replica that has already sent the same
//! password, or to an address in a proxy's settings (H28). The master comes last, because a comparison makes the master fork, which delays
//! clients.

#[cfg(test)]
mod tests;

use crate::master::Follower;
use redoubt_client::Upstream;
use redoubt_env::net::{UNIX, host_of, is_loopback};
use redoubt_types::HostPort;
use std::fmt;
use std::net::IpAddr;

/// The load that a replay reports if it should compact only as a last resort. The leader then picks this replay only if no other replay
/// offers to compact.
pub(super) const LAST_RESORT_LOAD: u32 = u32::MAX;

/// The load that a replay without a standby reports while another replay has one. That replay may need no scratch server.
const NO_STANDBY_LOAD: u32 = LAST_RESORT_LOAD - 1;

/// A server that may be compared with a new base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    /// Where the replay connects.
    pub(super) address: String,
    pub(super) is_master: bool,
    /// Whether the replay may send the password to this server.
    pub(super) is_trusted: bool,
    /// Whether that address uses TLS. With `None`, the replay's settings decide.
    pub(super) is_tls: Option<bool>,
    /// The addresses under which a replay may know this server. If the server differs from the journal, the replicas at all these addresses
    /// get a full sync. The list is empty for the master.
    pub(super) links: Vec<String>,
    /// Those of `links` that this replay feeds when the comparison begins.
    pub(super) own_links: Vec<String>,
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.is_master { "master" } else { "replica" };
        write!(f, "{role} {}", self.address)
    }
}

/// The servers that a replay knows.
pub(super) struct KnownServers<'a> {
    /// The replay's machine and network namespace.
    pub(super) network: &'a str,
    /// The replay's own replicas. The replica with the highest offset comes first.
    pub(super) own_replicas: Vec<Follower>,
    /// The cells' servers.
    pub(super) upstreams: Vec<Upstream>,
}

impl KnownServers<'_> {
    /// Returns the load that the replay reports when it offers to compact: the number of its own replicas.
    ///
    /// If there is a master, but this replay has no replicas and can't reach any cell's server, it reports the highest load. The leader
    /// picks a replay with a lower load, such as the replay of the master's cell, which can at least compare the base with the master.
    pub(super) fn load(&self, has_other_standby: bool) -> u32 {
        let master_is_known = self.upstreams.iter().any(|upstream| upstream.is_master);
        match self.own_replicas.len() {
            0 if master_is_known && self.reachable().next().is_none() => LAST_RESORT_LOAD,
            _ if has_other_standby && self.own_standby().is_none() => NO_STANDBY_LOAD,
            replicas => replicas as u32,
        }
    }

    /// Returns the cell's server, if it is an online replica of this replay. Only a server that a proxy's settings name, or that knows the
    /// password, may supply a base (H28).
    pub(super) fn own_standby(&self) -> Option<Candidate> {
        let is_online =
            |link: &String| (self.own_replicas.iter()).any(|it| it.address == *link && it.is_online);
        let mut candidates = self.candidates(&[]);
        candidates.retain(|it| it.is_trusted && matches!(&it.own_links[..], [only] if is_online(only)));
        let here = Vec::from_iter(self.upstreams.iter().filter(|it| self.shares_network(it)));
        let is_cells = |it: &&Candidate| match &here[..] {
            // The proxy may reach its server at another address than the server announces.
            [only] => only.address == it.address,
            _ => it.own_links[0] == it.address && self.reachable().any(|u| u.address == it.address),
        };
        let has_announced = |it: &&Candidate| it.own_links[0] == it.address;
        let found = candidates.iter().find(is_cells);
        found.or(candidates.iter().find(has_announced)).cloned()
    }

    /// Returns the server that this replay reads for another replay's compaction: its own standby, or else the master.
    pub(super) fn witness(&self) -> Option<Candidate> {
        self.own_standby().or_else(|| self.master())
    }

    /// Returns the master, if this replay can reach it.
    pub(super) fn master(&self) -> Option<Candidate> {
        self.candidates(&[]).into_iter().find(|it| it.is_master)
    }

    /// Whether the master is the only server that this replay knows.
    pub(super) fn has_only_master(&self) -> bool {
        self.own_replicas.is_empty() && matches!(&self.upstreams[..], [only] if only.is_master)
    }

    /// Returns the candidates in order. `others` are the online replicas of other replays.
    pub(super) fn candidates(&self, others: &[String]) -> Vec<Candidate> {
        let replica = |address: &String, is_trusted: bool| Candidate {
            address: address.clone(),
            is_master: false,
            is_trusted: is_trusted || self.reachable().any(|upstream| upstream.address == *address),
            is_tls: None,
            links: vec![address.clone()],
            own_links: Vec::new(),
        };
        let own = self
            .own_replicas
            .iter()
            .map(|own| replica(&own.address, own.showed_password));
        // A replay on another host may report a loopback address. From here, that address would reach this host's server, which may be the
        // master.
        let is_master = |address: &String| self.reachable().any(|u| u.is_master && u.address == *address);
        let others = others.iter().filter(|address| !is_master(address));
        let others = others.map(|address| replica(address, self.is_port_of_a_cell(address)));
        let mut all: Vec<Candidate> = own.chain(others).collect();
        all.sort_by_key(|candidate| !candidate.is_trusted);

        let (masters, mut standbys): (Vec<_>, Vec<_>) = self.reachable().partition(|u| u.is_master);
        standbys.retain(|standby| all.iter().all(|listed| listed.address != standby.address));
        // If a standby differs from the journal, it needs a full sync from its replay. But that replay may know the standby under another
        // address than the standby's proxy does. So `links` holds every listed replica that could be this standby: those with the same
        // port, or all of them if none has that port. This may cause a needless full sync. That is better than leaving a standby that
        // differs from the journal and could be promoted.
        let listed: Vec<String> = all.iter().map(|listed| listed.address.clone()).collect();
        let links_of = |standby: &Upstream| {
            let has_same_port = |address: &String| port_of(address) == port_of(&standby.address);
            let mut links = listed.clone();
            if links.iter().any(has_same_port) {
                links.retain(has_same_port);
            }
            // Another replay may feed the standby under this address.
            links.extend((!is_local(&standby.address)).then(|| standby.address.clone()));
            links
        };
        let masters = masters
            .into_iter()
            .filter(|_| !redoubt_env::planted::on("h19_master_is_no_candidate"));
        all.extend(standbys.into_iter().chain(masters).map(|upstream| Candidate {
            address: upstream.address.clone(),
            is_master: upstream.is_master,
            is_trusted: true,
            is_tls: Some(upstream.is_tls),
            links: if upstream.is_master {
                Vec::new()
            } else {
                links_of(upstream)
            },
            own_links: Vec::new(),
        }));
        let is_own = |link: &&String| self.own_replicas.iter().any(|own| own.address == **link);
        for candidate in &mut all {
            candidate.own_links = candidate.links.iter().filter(is_own).cloned().collect();
        }
        all
    }

    /// Returns the cells' servers that this replay can reach. The replay uses the same address for a server as that server's proxy uses.
    fn reachable(&self) -> impl Iterator<Item = &Upstream> {
        self.upstreams
            .iter()
            .filter(|upstream| self.shares_network(upstream) || !is_local(&upstream.address))
    }

    fn shares_network(&self, upstream: &Upstream) -> bool {
        !self.network.is_empty() && upstream.network == self.network
    }

    /// Whether `address` consists of a cell's host and the port of that cell's server. A replay trusts such an address only if no cell runs
    /// on the replay's own host. If a cell does run there, this function returns false, because the replay can reach that cell's server at
    /// the address in the proxy's settings. An address from the settings is safer than an address that a replica announces, because a
    /// replica may lie.
    fn is_port_of_a_cell(&self, address: &str) -> bool {
        let matches =
            |u: &Upstream| u.cell_host == host_of(address) && port_of(&u.address) == port_of(address);
        !is_local(address)
            && !self.upstreams.iter().any(|u| self.shares_network(u))
            && self.upstreams.iter().any(matches)
    }
}

fn port_of(address: &str) -> Option<u16> {
    HostPort::parse(address).map(HostPort::port)
}

/// Whether an address is valid only on its own host: a Unix socket, a loopback address or a wildcard address.
fn is_local(address: &str) -> bool {
    let host = host_of(address);
    address.starts_with(UNIX)
        || is_loopback(host)
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}
