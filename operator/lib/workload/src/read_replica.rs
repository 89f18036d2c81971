//! Defines how a *read replica* differs from other cells, on every kind of site. A read replica serves current reads, and never takes over.

use crate::{Cell, Kind, Options, Workload};

/// The proxy's flags that are meant for an instance's standbys. A read replica does not inherit them.
const STANDBY_FLAGS: [&str; 4] = [
    "stale-reads",
    "stale-reads-tls-listen",
    "stale-reads-max-ms",
    "shard-standby",
];

impl Workload {
    /// Returns how many read replicas the site runs in addition to [`Workload::containers`]. A workload with an invalid option has none.
    pub fn read_replicas(&self) -> u32 {
        let Kind::Cell(cell) = &self.kind else { return 0 };
        let options = cell.server.parse_options().unwrap_or_default();
        options.read_replicas.unwrap_or(0)
    }
}

impl Options {
    /// Returns the read replicas' port for reads. `port` is the cell's first port. Returns `None` without read replicas, and in a shard,
    /// where the client port serves the reads.
    pub fn stale_reads_port(&self, port: u16) -> Option<u16> {
        let read_port = self.read_port.unwrap_or(port.saturating_add(Cell::PORTS));
        (self.read_replicas.is_some() && !self.shard).then_some(read_port)
    }

    /// Returns `cell` with the flags of a read replica. `address` turns a port into the address to listen on.
    pub fn read_replica(&self, cell: &Cell, address: impl Fn(u16) -> String) -> Cell {
        let mut cell = cell.clone();
        cell.replay.insert("follow-leader".to_owned(), "true".to_owned());
        cell.proxy
            .retain(|flag, _| !STANDBY_FLAGS.contains(&flag.as_str()));
        cell.proxy.insert("takeover".to_owned(), "never".to_owned());
        if let Some(port) = self.stale_reads_port(cell.server.port) {
            let listener = match self.tls_secret {
                Some(_) => "stale-reads-tls-listen",
                None => "stale-reads",
            };
            cell.proxy.insert(listener.to_owned(), address(port));
            cell.proxy.insert("stale-reads-max-ms".to_owned(), "0".to_owned());
        }
        cell
    }
}
