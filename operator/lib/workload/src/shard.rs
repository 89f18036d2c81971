//! Defines how a shard's cell differs from other cells, on every kind of site.
//!
//! It has two more ports after the [`Cell::PORTS`]: the cluster bus of the proxy, and that of the server. Both are on loopback (S1).

use crate::{Cell, Options};
use redoubt_config::cell;
use std::net::Ipv4Addr;

impl Options {
    /// Returns how many consecutive ports a cell with these options takes.
    pub fn cell_ports(&self) -> u16 {
        Cell::PORTS + if self.shard { 2 } else { 0 }
    }

    /// Returns the value of the proxy's `--shard-bus`, if the cell serves a shard. `port` is the cell's first port.
    pub fn shard_bus(&self, port: u16, loopback: Ipv4Addr) -> Option<String> {
        self.shard.then(|| format!("{loopback}:{}", proxy_bus_port(port)))
    }

    /// Returns the description of a cell whose first port is `port`. A site adds its addresses and paths.
    pub fn cell_at(&self, port: u16, loopback: Ipv4Addr) -> cell::Cell {
        let mut cell = cell::Cell::new(loopback, u32::from(port) + 1, u32::from(port) + 2);
        cell.shard_buses = self
            .shard
            .then(|| (proxy_bus_port(port), proxy_bus_port(port) + 1));
        // A new line would restart every running cell. So only a restored instance gets this one, from its declaration.
        cell.stops_at_error = false;
        cell
    }
}

fn proxy_bus_port(first_port: u16) -> u32 {
    u32::from(first_port) + u32::from(Cell::PORTS)
}
