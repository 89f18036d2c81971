//! Reads a cluster's answers about who serves which slot. This module is pure.

use redoubt_resp::reply::Value;
use redoubt_shards::{SLOT_COUNT, Slots};
use redoubt_types::HostPort;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of a target, by their addresses.
#[derive(Debug, Default)]
pub(super) struct Topology {
    pub(super) masters: BTreeMap<String, Slots>,
    /// The masters and their replicas.
    pub(super) nodes: BTreeSet<String>,
}

impl Topology {
    /// Returns the topology of a server outside cluster mode.
    pub(super) fn single(address: &str) -> Self {
        Topology {
            masters: BTreeMap::from([(address.to_owned(), Slots::all())]),
            nodes: BTreeSet::new(),
        }
    }

    /// Reads the reply to `CLUSTER SLOTS` from the node at `asked`.
    pub(super) fn parse(reply: &Value, asked: &str) -> Option<Self> {
        let mut topology = Topology::default();
        for range in reply.as_array()? {
            let [first, last, nodes @ ..] = range.as_array()? else {
                return None;
            };
            let slots = Slots::from_iter(slot(first)?..=slot(last)?);
            for (index, node) in nodes.iter().enumerate() {
                let [host, port, ..] = node.as_array()? else {
                    return None;
                };
                let port = u16::try_from(port.as_int()?).ok()?;
                let address = address(HostPort::new(host.as_str().unwrap_or_default(), port), asked);
                if index == 0 {
                    let owned = topology.masters.entry(address.clone()).or_default();
                    *owned = &*owned | &slots;
                }
                topology.nodes.insert(address);
            }
        }
        Some(topology)
    }

    pub(super) fn master_of(&self, slot: u16) -> Option<&str> {
        let found = self.masters.iter().find(|(_, slots)| slots.contains(slot));
        found.map(|(address, _)| address.as_str())
    }

    /// Returns the slots that have no master.
    pub(super) fn unserved(&self) -> Slots {
        self.masters
            .values()
            .fold(Slots::all(), |rest, slots| &rest - slots)
    }
}

fn slot(number: &Value) -> Option<u16> {
    u16::try_from(number.as_int()?)
        .ok()
        .filter(|slot| *slot < SLOT_COUNT)
}

/// An empty host stands for the host of the node that was asked.
fn address(node: HostPort<'_>, asked: &str) -> String {
    match node.host() {
        "" => HostPort::new(HostPort::host_of(asked), node.port()).to_string(),
        _ => node.to_string(),
    }
}

/// A `MOVED` or `ASK` error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Redirect {
    pub(super) address: String,
    /// Whether each command must follow an `ASKING`.
    pub(super) is_ask: bool,
}

impl Redirect {
    /// Reads an error from the node at `asked`.
    pub(super) fn parse(error: &str, asked: &str) -> Option<Self> {
        let mut words = error.split(' ');
        let code = words.next().filter(|code| matches!(*code, "MOVED" | "ASK"))?;
        Some(Redirect {
            address: address(HostPort::parse(words.nth(1)?)?, asked),
            is_ask: code == "ASK",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, last: i64, nodes: &[(&str, i64)]) -> Value {
        let mut fields = vec![Value::Int(first), Value::Int(last)];
        for (host, port) in nodes {
            let host = Value::Bulk((*host).to_owned().into());
            fields.push(Value::Array(vec![host, Value::Int(*port)]));
        }
        Value::Array(fields)
    }

    #[test]
    fn each_slot_has_the_first_node_of_its_range() {
        let reply = Value::Array(vec![
            range(0, 9, &[("a", 1), ("standby", 1)]),
            range(10, 19, &[("::1", 2)]),
            range(20, 16000, &[("a", 1)]),
            range(16001, 16382, &[("", 3)]),
        ]);
        let topology = Topology::parse(&reply, "[::2]:9").unwrap();
        let masters = [9, 10, 20, 16382, 16383].map(|slot| topology.master_of(slot));
        assert_eq!(
            masters,
            [Some("a:1"), Some("[::1]:2"), Some("a:1"), Some("[::2]:3"), None]
        );
        assert_eq!((topology.masters.len(), topology.nodes.len()), (3, 4));
        assert_eq!(topology.unserved().to_string(), "16383");
        assert!(Topology::parse(&Value::Array(vec![range(0, 16384, &[])]), "a:1").is_none());
    }

    #[test]
    fn only_moved_and_ask_redirect() {
        let parsed = |error: &str| Redirect::parse(error, "seed:1").map(|to| (to.address, to.is_ask));
        assert_eq!(parsed("MOVED 5 ::1:7"), Some(("[::1]:7".to_owned(), false)));
        assert_eq!(parsed("ASK 5 :7"), Some(("seed:7".to_owned(), true)));
        assert_eq!(parsed("ERR 5 a:7"), None);
    }
}
