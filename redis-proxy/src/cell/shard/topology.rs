//! Arranges the dataset's cells as the nodes of a cluster. This module and its children are pure.
//!
//! The records say which cell is a shard's master. Every other known cell of the shard is its replica. `cluster` and `replication` write the
//! replies.

pub(super) mod cluster;
pub(super) mod replication;

use super::routes::Routes;
use super::routes::health::{Health, KnownCell};
use crate::protocol::port_kind::PortKind;
use crate::protocol::reply::{Reply, bulk, id_of};
use crate::protocol::resp_version::Protocol;
use bytes::BytesMut;
use redoubt_env::net::host_of;
use redoubt_shards::Slots;
use redoubt_types::{HostPort, JournalName, Offset};
use std::collections::BTreeSet;

/// A cell, as a node of the cluster.
struct Node {
    id: String,
    /// The address for the client that asks.
    address: String,
    cell: KnownCell,
    is_myself: bool,
}

/// A shard with its nodes.
struct Group {
    id: String,
    generation: u64,
    slots: Slots,
    /// Only this cell's own shard is listed before it has had a master.
    master: Option<Node>,
    replicas: Vec<Node>,
    is_own: bool,
    is_down: bool,
}

impl Node {
    fn has_failed(&self) -> bool {
        self.cell.health == Health::Failed
    }
}

impl Group {
    fn new(routes: &Routes, journal: &JournalName, slots: Slots, port: PortKind) -> Group {
        let shard = routes.map().shards.iter().find(|shard| shard.journal == *journal);
        let (record, tail) = (
            shard.map(|it| &it.record),
            shard.map_or(Offset::ZERO, |it| it.tail),
        );
        let (health, is_own) = (routes.health(journal), *journal == routes.own);
        let own_address = is_own.then(|| routes.own_addresses.announced());
        let node = |announced: &str| {
            let known = health.and_then(|health| health.cells.get(announced)).cloned();
            let mut cell = known.unwrap_or_else(|| KnownCell::recorded(announced, tail));
            let is_myself = own_address == Some(announced);
            if is_myself {
                cell.addresses = routes.own_addresses.clone();
                // A stock node never flags itself.
                if cell.health == Health::Failed {
                    cell.health = Health::Online;
                }
            }
            Node {
                id: id_of(&format!("{journal} {announced}")),
                address: cell.addresses.for_port(port).to_owned(),
                cell,
                is_myself,
            }
        };

        let recorded_master = record.and_then(|record| record.master.as_ref());
        let mut replicas = BTreeSet::from_iter(own_address);
        if let Some(record) = record {
            replicas.extend(record.standbys.iter().map(|cell| cell.address.as_str()));
        }
        if let Some(health) = health {
            replicas.extend(health.cells.keys().map(String::as_str));
        }
        let (mut master, mut is_down) = (None, true);
        if let Some(recorded) = recorded_master {
            replicas.remove(recorded.cell.address.as_str());
            let node = master.insert(node(&recorded.cell.address));
            is_down = node.has_failed()
                || match routes.is_gone {
                    // The nodes tell this proxy nothing about the other shards.
                    true => is_own,
                    false => health.is_some_and(|health| health.down_in == Some(recorded.epoch)),
                };
            if is_down && !node.is_myself {
                node.cell.health = Health::Failed;
            }
        }
        Group {
            id: id_of(journal.as_str()),
            generation: record.map_or(0, |record| record.generation),
            slots,
            master,
            replicas: replicas.into_iter().map(node).collect(),
            is_own,
            is_down,
        }
    }

    /// Returns this cell's shard, without its slots.
    fn own(routes: &Routes, port: PortKind) -> Group {
        Group::new(routes, &routes.own, Slots::default(), port)
    }

    /// Returns the shards that clients see. This cell's shard is always among them, even if it is new or retired.
    fn all(routes: &Routes, port: PortKind) -> Vec<Group> {
        let mut groups = Vec::new();
        for (shard, _, slots) in routes.shards() {
            groups.push(Group::new(routes, &shard.journal, slots.clone(), port));
        }
        if !groups.iter().any(|group| group.is_own) {
            groups.push(Group::own(routes, port));
        }
        groups
    }

    /// Returns the master first.
    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.master.iter().chain(&self.replicas)
    }

    fn is_master(&self, node: &Node) -> bool {
        self.master.as_ref().is_some_and(|master| master.id == node.id)
    }
}

/// Returns `host:port` without the brackets of an IPv6 address, as servers print it.
pub(crate) fn endpoint(address: &str) -> String {
    format!("{}:{}", host_of(address), port_of(address))
}

pub(super) fn port_of(address: &str) -> u16 {
    HostPort::parse(address).map_or(0, HostPort::port)
}

pub(super) fn integer(number: u16) -> Reply {
    Reply::Int(number.into())
}

pub(super) fn array(items: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Array(items.into_iter().collect())
}

/// Returns `content` as the same kind of string as the server's `frame`.
fn text_like(frame: &[u8], content: String) -> Reply {
    match frame.first() {
        Some(b'=') => Reply::Text(content),
        _ => bulk(content),
    }
}

/// Encodes `reply` in the RESP version of the server's `frame`. The versions differ only in maps here.
fn encode_like(frame: &[u8], reply: &Reply) -> Vec<u8> {
    let protocol = match frame.windows(2).any(|pair| pair == b"\n%") {
        true => Protocol::Resp3,
        false => Protocol::Resp2,
    };
    let mut encoded = BytesMut::new();
    reply.write(protocol, &mut encoded);
    encoded.into()
}

#[cfg(test)]
mod tests;
