//! Defines the components of a cluster on one machine: their names, ports and shutdown order. This module does no I/O.
//!
//! With `--port-base B` (7000 by default), the proxy has port B, the journal nodes B+101 …, the master B+201, the replicas B+211 … and the
//! replay B+301. Metrics are at B+1 (proxy), B+2 (replay) and B+111 … (journal nodes). The web page is at B+8. A front is at B+5, with its metrics at B+6.
//!
//! Each further cell has its own master (B+202 …), proxy (B+10 …) and replay (B+302 …). If a cell's proxy has port P, the cell's metrics
//! are at P+1 and P+2. With several cells, that proxy also answers Sentinel clients on P+3 and serves replica reads on P+4.
//!
//! A master's read replicas are its last cells.
//!
//! With several masters, cells and replicas are numbered consecutively across all masters. From the tenth cell on, each cell has a block of
//! ten ports, and the first block starts at B+400. The proxy's port is the first in the block, the master's is the sixth, and the replay's
//! is the seventh.
//!
//! Shards are laid out like masters. The cluster bus of a shard's proxy is at P+3, and that of its server at P+4.
//!
//! A second region has the same layout at B+500. Its components continue the numbers of the first region.

use crate::args::ComponentKind::{self, Front, Journal, Master, Proxy, Replay, Replica};
use redoubt_shards::shard_name;
use redoubt_types::JournalName;
use serde::{Deserialize, Serialize};

/// The name of the dataset of `dev up --shards`.
pub(super) const DATASET: &str = "dev";
/// The default of `--port-base`.
pub(crate) const PORT_BASE: u16 = 7000;
/// The default number of journal nodes.
pub(crate) const JOURNALS: u16 = 3;
/// The maximum number of journal nodes. More voters only add cost.
const JOURNALS_MAX: u16 = 9;
/// The maximum number of cells. Their ports must stay below those of the journal nodes and the replicas.
const CELLS_MAX: u16 = 9;
/// The maximum number of replicas. Their ports must stay below the replay's port.
const REPLICAS_MAX: u16 = 80;
/// The largest distance of a port from the base, with one cell.
const PORT_SPAN: u16 = 301;
const MASTERS_MAX: u16 = 100;
/// The distance from the base to the first port of the tenth cell.
const FURTHER_CELLS_FROM: u16 = 400;
/// The distance between the ports of two regions.
const REGION_DISTANCE: u16 = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ComponentSpec {
    /// Its name, such as `journal-1`. Its folder has the same name.
    pub(crate) name: String,
    pub(crate) kind: ComponentKind,
    /// Its port on the loopback address.
    pub(crate) port: u16,
    /// Its metrics port, or `None` for stock servers.
    pub(crate) metrics_port: Option<u16>,
    /// Its port on the cluster bus, if it is the proxy or the master of a shard.
    pub(crate) bus_port: Option<u16>,
    /// Its cell, counted from 1, or `None` for journal nodes and a front.
    pub(crate) cell: Option<u16>,
    /// Whether its cell never takes over.
    pub(crate) is_read_replica: bool,
    /// The journal that the component serves. A journal node serves all journals, but this field is `default` for it.
    pub(crate) journal: JournalName,
    /// Its region, counted from 0.
    pub(crate) region: u16,
}

impl ComponentSpec {
    /// Returns all ports on which it always listens.
    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> + use<> {
        std::iter::once(self.port)
            .chain(self.metrics_port)
            .chain(self.bus_port)
    }

    /// Returns `127.0.0.1:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the address where a proxy answers Sentinel clients, if there are several cells.
    pub(crate) fn sentinel_address(&self) -> String {
        format!("127.0.0.1:{}", self.port + 3)
    }

    /// Returns the address where a standby's proxy serves reads, if there are several cells.
    pub(crate) fn stale_reads_address(&self) -> String {
        format!("127.0.0.1:{}", self.port + 4)
    }

    /// Whether `all` contains another cell that uses the same journal as this component.
    pub(crate) fn has_other_cells(&self, all: &[ComponentSpec]) -> bool {
        all.iter()
            .any(|p| p.kind == Master && p.journal == self.journal && p.cell != self.cell)
    }

    /// Returns the address of its metrics.
    pub(crate) fn metrics_address(&self) -> Option<String> {
        self.metrics_port.map(|port| format!("127.0.0.1:{port}"))
    }
}

/// The number of shards, and the number of cells in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(super) shards: u16,
    pub(super) cells: u16,
}

/// The size and the ports of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(super) port_base: u16,
    /// The number of journal nodes.
    pub(super) journals: u16,
    replicas: u16,
    /// The cells of each master that may take over.
    cells: u16,
    /// The other cells of each master.
    pub(super) read_replicas: u16,
    masters: u16,
    /// Whether the masters are the shards of one dataset.
    is_sharded: bool,
    pub(super) regions: u16,
}

impl Layout {
    /// Creates a layout whose ports are valid and don't overlap.
    ///
    /// # Errors
    /// When a number is out of range. The error is a sentence for the user.
    pub(crate) fn new(port_base: u16, journals: u16, replicas: u16, cells: u16) -> Result<Self, String> {
        if journals == 0 || journals > JOURNALS_MAX || journals.is_multiple_of(2) {
            return Err(format!(
                "--journals must be odd, from 1 to {JOURNALS_MAX}, not {journals} (a quorum is a majority, so 3 nodes survive the loss of one)"
            ));
        }
        if replicas > REPLICAS_MAX {
            return Err(format!(
                "--replicas must be {REPLICAS_MAX} at most, not {replicas}"
            ));
        }
        if cells == 0 || cells > CELLS_MAX {
            return Err(format!("--cells must be 1 to {CELLS_MAX}, not {cells}"));
        }
        let span = PORT_SPAN + cells - 1;
        let last = u16::MAX - span;
        if port_base == 0 || port_base > last {
            return Err(format!(
                "--port-base must be 1 to {last} (the cluster uses up to {span} ports above it), but is {port_base}"
            ));
        }
        Ok(Layout {
            port_base,
            journals,
            replicas,
            cells,
            read_replicas: 0,
            masters: 1,
            is_sharded: false,
            regions: 1,
        })
    }

    /// Returns this layout with further cells for each master, which never take over.
    ///
    /// # Errors
    /// When a number is out of range. The error is a sentence for the user.
    pub(crate) fn with_read_replicas(self, read_replicas: u16) -> Result<Self, String> {
        if read_replicas > CELLS_MAX - self.cells {
            return Err(format!(
                "--cells and --read-replicas together must be {CELLS_MAX} at most, not {} and {read_replicas}",
                self.cells
            ));
        }
        Layout {
            read_replicas,
            ..self
        }
        .with_masters(self.masters)
    }

    /// Returns this layout with several masters, each with its own journal, cells and replicas.
    ///
    /// # Errors
    /// When a number is out of range. The error is a sentence for the user.
    pub(crate) fn with_masters(self, masters: u16) -> Result<Self, String> {
        let noun = if self.is_sharded { "shards" } else { "masters" };
        if masters == 0 || masters > MASTERS_MAX {
            return Err(format!("--{noun} must be 1 to {MASTERS_MAX}, not {masters}"));
        }
        if masters * self.replicas > REPLICAS_MAX {
            return Err(format!(
                "all {noun} together can have {REPLICAS_MAX} replicas at most: lower --replicas"
            ));
        }
        let [.., span] = cell_ports(masters * self.cells_per_master() - 1);
        if self.port_base.checked_add(span).is_none() {
            return Err(format!(
                "--port-base must be {} at most for {masters} {noun}",
                u16::MAX - span
            ));
        }
        Ok(Layout { masters, ..self })
    }

    /// Like [`Layout::with_masters`], for the shards of one dataset.
    pub(crate) fn with_shards(self, shards: u16) -> Result<Self, String> {
        Layout {
            is_sharded: true,
            ..self
        }
        .with_masters(shards)
    }

    /// Returns this layout with one or two regions.
    ///
    /// # Errors
    /// When a second region does not fit. The error is a sentence for the user.
    pub(crate) fn with_regions(self, regions: u16) -> Result<Self, String> {
        let [.., span] = cell_ports(self.masters * self.cells_per_master() - 1);
        match regions {
            2 if self.is_sharded => {
                Err("`dev up` runs shards in one region only: leave out --regions or --shards".to_owned())
            }
            2 if span >= REGION_DISTANCE => {
                Err("--regions 2 allows 19 cells in each region: lower --masters or --cells".to_owned())
            }
            2 if self.port_base.checked_add(REGION_DISTANCE + span).is_none() => Err(format!(
                "--port-base must be {} at most for two regions",
                u16::MAX - REGION_DISTANCE - span
            )),
            _ => Ok(Layout { regions, ..self }),
        }
    }

    /// Returns the numbers of masters, cells and replicas, if there are two regions.
    pub(crate) fn mirrored(&self) -> Option<[u16; 3]> {
        (self.regions > 1).then_some([self.masters, self.cells, self.replicas])
    }

    /// Returns the layout of one region by itself.
    pub(crate) fn region(&self, region: u16) -> Layout {
        Layout {
            port_base: self.port_base + region * REGION_DISTANCE,
            regions: 1,
            ..*self
        }
    }

    /// Returns the numbers of shards and cells, if the cluster has shards.
    pub(crate) fn shape(&self) -> Option<Shape> {
        self.is_sharded.then_some(Shape {
            shards: self.masters,
            cells: self.cells,
        })
    }

    /// Returns the address of the web page.
    pub(crate) fn ui_address(&self) -> String {
        format!("127.0.0.1:{}", self.port_base + 8)
    }

    /// Returns the number of standbys of each master.
    pub(crate) fn standbys(&self) -> usize {
        usize::from(self.cells - 1)
    }

    fn cells_per_master(&self) -> u16 {
        self.cells + self.read_replicas
    }

    /// Returns all components in display order.
    pub(crate) fn parts(&self) -> Vec<ComponentSpec> {
        let mut parts = self.parts_of_first_region();
        for mut part in (1..self.regions).flat_map(|region| self.region(region).parts()) {
            let earlier = parts.iter().filter(|other| other.kind == part.kind).count();
            (part.name, part.region) = (format!("{}-{}", part.kind.word(), earlier + 1), 1);
            part.cell = part
                .cell
                .map(|cell| cell + self.masters * self.cells_per_master());
            parts.push(part);
        }
        parts
    }

    /// Returns the front of the first region's first master.
    ///
    /// # Errors
    /// When the cluster has shards. The error is a sentence for the user.
    pub(crate) fn front(&self) -> Result<ComponentSpec, String> {
        if self.is_sharded {
            return Err(
                "cluster clients find the shards themselves, and use no front: leave out --front".to_owned(),
            );
        }
        Ok(ComponentSpec {
            name: format!("{}-1", Front.word()),
            kind: Front,
            port: self.port_base + 5,
            metrics_port: Some(self.port_base + 6),
            bus_port: None,
            cell: None,
            is_read_replica: false,
            journal: JournalName::default(),
            region: 0,
        })
    }

    fn parts_of_first_region(&self) -> Vec<ComponentSpec> {
        let cells = self.cells_per_master();
        let part =
            |kind: ComponentKind, i: u16, port: u16, metrics: Option<u16>, cell: Option<u16>| ComponentSpec {
                name: format!("{}-{}", kind.word(), i + 1),
                kind,
                region: 0,
                port: self.port_base + port,
                metrics_port: metrics.map(|port| self.port_base + port),
                cell: cell.map(|cell| cell + 1),
                bus_port: cell.and_then(|cell| self.bus_port(kind, cell)),
                is_read_replica: cell.is_some_and(|cell| cell % cells >= self.cells),
                journal: match cell.map(|cell| cell / cells) {
                    Some(master) if self.is_sharded => shard_journal(master + 1),
                    master => journal_of(master.unwrap_or(0)),
                },
            };
        let nodes = (0..self.journals).map(|i| part(Journal, i, 101 + i, Some(111 + i), None));
        let mut parts: Vec<_> = nodes.collect();
        for cell in 0..self.masters * cells {
            let [proxy, master, replay] = cell_ports(cell);
            parts.push(part(Master, cell, master, None, Some(cell)));
            // The replay of a master's first cell feeds that master's replicas.
            if cell.is_multiple_of(cells) {
                let first = cell / cells * self.replicas;
                let replicas = first..first + self.replicas;
                parts.extend(replicas.map(|i| part(Replica, i, 211 + i, None, Some(cell))));
            }
            parts.push(part(Proxy, cell, proxy, Some(proxy + 1), Some(cell)));
            parts.push(part(Replay, cell, replay, Some(proxy + 2), Some(cell)));
        }
        parts
    }

    fn bus_port(&self, kind: ComponentKind, cell: u16) -> Option<u16> {
        let proxy = self.port_base + cell_ports(cell)[0];
        match kind {
            Proxy if self.is_sharded => Some(proxy + 3),
            Master if self.is_sharded => Some(proxy + 4),
            _ => None,
        }
    }
}

/// Returns the port distances from the base for a cell's proxy, master and replay. Cells count from 0 here.
fn cell_ports(cell: u16) -> [u16; 3] {
    match cell.checked_sub(CELLS_MAX) {
        None => [10 * cell, 201 + cell, PORT_SPAN + cell],
        Some(further) => [0, 5, 6].map(|port| FURTHER_CELLS_FROM + 10 * further + port),
    }
}

/// Returns the journal name for master number `master`. Master 0 has `default`, master 1 has `shard-2`, master 2 has `shard-3`, and so on.
fn journal_of(master: u16) -> JournalName {
    let named = JournalName::parse(&format!("shard-{}", master + 1)).ok();
    named.filter(|_| master > 0).unwrap_or_default()
}

/// Finds a component by its name, or by its kind if that kind has only one component.
///
/// # Errors
/// When none matches. The error lists the existing names.
pub(crate) fn find(parts: &[ComponentSpec], name: &str) -> Result<usize, String> {
    if let Some(at) = parts.iter().position(|p| p.name == name) {
        return Ok(at);
    }
    let mut of_kind = parts.iter().enumerate().filter(|(_, p)| p.kind.word() == name);
    if let (Some((at, _)), None) = (of_kind.next(), of_kind.next()) {
        return Ok(at);
    }
    let names: Vec<_> = parts.iter().map(|p| p.name.as_str()).collect();
    Err(format!(
        "there is no component {name:?}; there are {}",
        names.join(", ")
    ))
}

/// Returns the addresses of a region's journal nodes.
pub(crate) fn endpoints(parts: &[ComponentSpec], region: u16) -> Vec<String> {
    let nodes = parts.iter().filter(|p| p.kind == Journal && p.region == region);
    nodes.map(ComponentSpec::address).collect()
}

/// Returns the proxies of all shards.
pub(super) fn shard_proxies(parts: &[ComponentSpec]) -> impl Iterator<Item = &ComponentSpec> {
    parts
        .iter()
        .filter(|part| part.kind == Proxy && part.bus_port.is_some())
}

/// Returns the journal of the shard with this number.
fn shard_journal(number: u16) -> JournalName {
    shard_name(DATASET, number.into()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_those_of_the_documentation() {
        assert_eq!((PORT_BASE, JOURNALS), (7000, 3));
    }

    #[test]
    fn ports_match_the_documentation() {
        let parts = Layout::new(7000, 3, 2, 1).unwrap().parts();
        let metrics = |p: &ComponentSpec| p.metrics_port.map(|port| format!(" {port}")).unwrap_or_default();
        let shown: Vec<_> = parts
            .iter()
            .map(|p| format!("{} {}{}", p.name, p.port, metrics(p)))
            .collect();
        assert_eq!(
            shown,
            [
                "journal-1 7101 7111",
                "journal-2 7102 7112",
                "journal-3 7103 7113",
                "master-1 7201",
                "replica-1 7211",
                "replica-2 7212",
                "proxy-1 7000 7001",
                "replay-1 7301 7002"
            ]
        );
        assert_eq!(
            endpoints(&parts, 0),
            ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]
        );
    }

    #[test]
    fn a_further_cell_has_a_server_a_proxy_and_a_replay_of_its_own() {
        let parts = Layout::new(7000, 3, 1, 2).unwrap().parts();
        let shown: Vec<_> = parts[7..]
            .iter()
            .map(|p| format!("{} {} {:?}", p.name, p.port, p.cell))
            .collect();
        assert_eq!(
            shown,
            [
                "master-2 7202 Some(2)",
                "proxy-2 7010 Some(2)",
                "replay-2 7302 Some(2)"
            ]
        );
        assert!(Layout::new(7000, 3, 1, CELLS_MAX + 1).is_err());
    }

    #[test]
    fn no_layout_that_is_accepted_has_a_port_twice() {
        let span = PORT_SPAN + CELLS_MAX - 1;
        let parts = Layout::new(u16::MAX - span, JOURNALS_MAX, REPLICAS_MAX, CELLS_MAX)
            .unwrap()
            .parts();
        let mut ports: Vec<_> = parts.iter().flat_map(ComponentSpec::ports).collect();
        ports.sort_unstable();
        assert!(ports.windows(2).all(|w| w[0] < w[1]), "{ports:?}");
        assert!(Layout::new(u16::MAX - PORT_SPAN + 1, 3, 1, 1).is_err());
        assert!(Layout::new(7000, 2, 1, 1).is_err());
        assert!(Layout::new(7000, 0, 1, 1).is_err());
        assert!(Layout::new(7000, 3, REPLICAS_MAX + 1, 1).is_err());
    }

    #[test]
    fn each_master_has_its_own_journal_cells_and_ports() {
        let layout = Layout::new(7000, 3, 2, 2).unwrap();
        let parts = layout.with_masters(40).unwrap().parts();
        let second = parts.iter().filter(|p| p.journal.as_str() == "shard-2");
        let names: Vec<_> = second.map(|p| p.name.as_str()).collect();
        assert_eq!(
            names.join(" "),
            "master-3 replica-3 replica-4 proxy-3 replay-3 master-4 proxy-4 replay-4"
        );
        let mut ports = std::collections::BTreeSet::new();
        for port in parts.iter().flat_map(ComponentSpec::ports) {
            assert!(ports.insert(port), "{port}");
        }
        assert!(layout.with_masters(0).is_err() && layout.with_masters(41).is_err());
        assert!(Layout::new(65_000, 3, 0, 1).unwrap().with_masters(100).is_err());
    }

    #[test]
    fn read_replicas_are_the_last_cells_of_each_master() {
        let layout = Layout::new(7000, 3, 0, 2).unwrap().with_shards(2).unwrap();
        let with_one = layout.with_read_replicas(1).unwrap();
        let parts = with_one.parts();
        let proxies = shard_proxies(&parts).filter(|p| p.is_read_replica);
        let shown = Vec::from_iter(proxies.map(|p| (p.port, p.journal.clone())));
        assert_eq!(shown, [(7020, shard_journal(1)), (7050, shard_journal(2))]);
        assert_eq!(with_one.standbys(), 1);
        assert!(layout.with_read_replicas(CELLS_MAX - 1).is_err());
        let highest = Layout::new(u16::MAX - PORT_SPAN, 3, 0, 1).unwrap();
        assert!(highest.with_read_replicas(1).is_err());
    }

    #[test]
    fn a_kind_names_its_only_component() {
        let parts = Layout::new(7000, 3, 1, 1).unwrap().parts();
        assert_eq!(find(&parts, "journal-2"), Ok(1));
        assert_eq!(find(&parts, "master"), Ok(3));
        assert!(find(&parts, "journal").unwrap_err().contains("journal-3"));
    }
}
