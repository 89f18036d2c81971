//! Defines how a shard's cell differs from other cells, on every kind of site.
//!
//! It has two more ports after the [`Cell::PORTS`]: the cluster bus of the proxy, and that of the server. Both are on loopback (S1).

use crate::{Cell, Server};
use std::net::Ipv4Addr;

impl Server {
    /// Returns how many consecutive ports a cell with this server takes.
    pub fn cell_ports(&self) -> u16 {
        Cell::PORTS + if self.options().shard { 2 } else { 0 }
    }

    /// Returns the value of the proxy's `--shard-bus`, if the cell serves a shard.
    pub fn shard_bus(&self, loopback: Ipv4Addr) -> Option<String> {
        self.options()
            .shard
            .then(|| format!("{loopback}:{}", self.proxy_bus_port()))
    }

    /// Returns the lines of redis.conf with which a cell's server becomes a replica of its replay. A server in cluster mode refuses
    /// `replicaof`, so its proxy makes it a replica.
    pub fn replication_directives(&self, loopback: Ipv4Addr, replay_port: u32) -> Vec<String> {
        if !self.options().shard {
            return vec![format!("replicaof {loopback} {replay_port}")];
        }
        vec![
            "cluster-enabled yes".to_owned(),
            format!("cluster-port {}", self.proxy_bus_port() + 1),
            // Ten years, so that the stand-in never times out (S2).
            "cluster-node-timeout 315360000000".to_owned(),
            "cluster-replica-no-failover yes".to_owned(),
            "cluster-require-full-coverage no".to_owned(),
        ]
    }

    fn proxy_bus_port(&self) -> u32 {
        u32::from(self.port) + u32::from(Cell::PORTS)
    }
}
