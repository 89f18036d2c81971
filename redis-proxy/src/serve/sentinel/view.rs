//! Describes the master, the replicas and the other Sentinels, with the addresses that are announced to one client.

pub(super) use crate::protocol::port_kind::PortKind;
use redoubt_client::Cell;
use redoubt_types::{BootTime, HostPort};
use std::fmt;

/// An address, split into host and port as in Sentinel's replies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    /// Parses `host:port`.
    pub(super) fn parse(address: &str) -> Option<Address> {
        let address = HostPort::parse(address)?;
        Some(Address {
            host: address.host().to_owned(),
            port: address.port(),
        })
    }

    /// Returns `host port`, the format that events use.
    pub(super) fn host_and_port(&self) -> String {
        format!("{} {}", self.host, self.port)
    }
}

/// Formats the address as `host:port`, which Sentinel uses as the name of a replica.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", HostPort::new(&self.host, self.port))
    }
}

impl PortKind {
    pub(super) const ALL: [PortKind; 2] = [PortKind::Plain, PortKind::Tls];

    /// The cell's stale-reads port of this kind, or an empty string.
    pub(super) fn stale_reads(self, cell: &Cell) -> &str {
        match self {
            PortKind::Plain => &cell.stale_reads,
            PortKind::Tls => &cell.tls_stale_reads,
        }
    }

    /// The cell's Sentinel port of this kind, or an empty string.
    pub(super) fn sentinel(self, cell: &Cell) -> &str {
        match self {
            PortKind::Plain => &cell.sentinel,
            PortKind::Tls => &cell.tls_sentinel,
        }
    }
}

/// A master, a replica or a Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Instance {
    pub(super) address: Address,
    pub(super) run_id: String,
    /// A replica's offset. Zero for the others.
    pub(super) offset: u64,
    /// Whether the instance is a replica that never becomes the master.
    pub(super) is_read_replica: bool,
    /// When the instance was last known to work.
    pub(super) last_up: BootTime,
    /// The time at which the instance got the flag `s_down`, if it has that flag.
    pub(super) down_since: Option<BootTime>,
}

impl Instance {
    /// Creates an instance that is up.
    pub(super) fn new(address: Address, run_id: String, now: BootTime) -> Self {
        Instance {
            address,
            run_id,
            offset: 0,
            is_read_replica: false,
            last_up: now,
            down_since: None,
        }
    }

    pub(super) fn mark_down(&mut self, now: BootTime) {
        self.down_since.get_or_insert(now);
    }

    pub(super) fn is_down(&self) -> bool {
        self.down_since.is_some()
    }
}

/// The state from which replies and events are built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// The cell that is serving now, or else the cell that served most recently.
    pub(super) master: Option<Instance>,
    /// The master's epoch.
    pub(super) epoch: u64,
    /// The time at which the master got the flag `o_down`, if it has that flag.
    pub(super) odown_since: Option<BootTime>,
    /// Whether the link to the master's cell is lost.
    pub(super) is_master_disconnected: bool,
    pub(super) replicas: Vec<Instance>,
    /// The master's own stale-reads port, which only [Lettuce](crate::serve::lettuce) is told about.
    pub(super) master_reads: Option<Instance>,
    pub(super) sentinels: Vec<Instance>,
    /// If no quorum of the journal nodes answers, this is the reason.
    pub(super) no_quorum: Option<String>,
}

impl View {
    /// Whether both views have the same instances with the same flags.
    pub(super) fn has_same_states(&self, other: &View) -> bool {
        fn same(a: &[Instance], b: &[Instance]) -> bool {
            let state = |instance: &Instance| (instance.address.clone(), instance.is_down());
            a.iter().map(state).eq(b.iter().map(state))
        }
        same(self.master.as_slice(), other.master.as_slice())
            && self.odown_since == other.odown_since
            && same(&self.replicas, &other.replicas)
            && same(self.master_reads.as_slice(), other.master_reads.as_slice())
            && same(&self.sentinels, &other.sentinels)
    }
}
