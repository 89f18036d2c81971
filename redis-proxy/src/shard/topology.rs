//! Describes the dataset in the forms of `CLUSTER SLOTS`, `SHARDS`, `NODES` and `INFO`. This module is pure.
//!
//! The server gets the client's command first, so that it checks the client's rights. Its reply shows the form and the RESP version.

use super::nodes::Nodes;
use super::routes::Routes;
use crate::forward::resp_version::Protocol;
use crate::reply::{Reply, bulk, id_of};
use bytes::BytesMut;
use redoubt_env::net::host_of;
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_shards::{CellAddress, SLOT_COUNT, Shard, Slots};
use std::fmt;
use std::ops::Range;
use tokio::sync::watch;

/// Shows a shard's clients the whole dataset.
#[derive(Clone)]
pub(crate) struct ClusterView(pub(super) watch::Receiver<Routes>);

impl ClusterView {
    /// Returns the reply that a client gets in place of the server's description of its cluster. Returns `None` for other replies.
    pub(crate) fn describe(&self, reply: &[u8]) -> Option<Vec<u8>> {
        rewrite(reply, &self.0.borrow())
    }
}

impl fmt::Debug for ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterView")
    }
}

/// A cell, as a node of the cluster.
struct Node<'a> {
    id: String,
    address: &'a str,
}

/// A shard with its nodes. The first node is the master.
struct Group<'a> {
    shard: &'a Shard,
    slots: &'a Slots,
    nodes: Vec<Node<'a>>,
    is_own: bool,
}

/// Returns `host:port` without the brackets of an IPv6 address, as servers print it.
pub(super) fn endpoint(address: &str) -> String {
    format!("{}:{}", host_of(address), port_of(address))
}

fn port_of(address: &str) -> u16 {
    let port = address.rsplit(':').next();
    port.and_then(|port| port.parse().ok()).unwrap_or(0)
}

fn groups<'a>(routes: &'a Routes) -> Vec<Group<'a>> {
    Vec::from_iter(routes.shards().map(|(shard, master, slots)| {
        let node = |cell: &'a CellAddress| Node {
            id: id_of(&format!("{} {}", shard.journal, cell.address)),
            address: &cell.address,
        };
        let cells = [&master.cell].into_iter().chain(&shard.record.standbys);
        Group {
            shard,
            slots,
            nodes: cells.map(node).collect(),
            is_own: shard.journal == routes.own,
        }
    }))
}

/// Returns the dataset's counterpart of the server's reply, or `None` if the reply does not describe the cluster.
fn rewrite(frame: &[u8], routes: &Routes) -> Option<Vec<u8>> {
    let (reply, groups) = (parse_frame(frame).ok()??.0, groups(routes));
    let protocol = match frame.windows(2).any(|pair| pair == b"\n%") {
        true => Protocol::Resp3,
        false => Protocol::Resp2,
    };
    let text = |content: String| match frame[0] {
        b'=' => Reply::Text(content),
        _ => bulk(content),
    };
    let rewritten = match (&reply, reply.as_str()) {
        (Value::Array(items), _) if items.first()?.field("nodes").is_some() => {
            shards(&groups, items[0].field("id").is_some())
        }
        (Value::Array(items), _) => match items.first()?.as_array()? {
            [Value::Int(_), Value::Int(_), Value::Array(_), ..] => slots(&groups),
            _ => return None,
        },
        (_, Some(content))
            if content.starts_with("cluster_state:") && content.contains("\r\ncluster_my_epoch:") =>
        {
            text(info(content, &groups))
        }
        (_, Some(id)) if id == routes.server_id => {
            bulk(&groups.iter().find(|group| group.is_own)?.nodes[0].id)
        }
        (_, Some(content)) if Nodes::parse(content)?.own_id == routes.server_id => {
            let lines = groups.iter().flat_map(node_lines);
            text(lines.map(|line| line + "\n").collect())
        }
        _ => {
            // The reply to `CLUSTER REPLICAS`.
            let id = reply.as_error()?.strip_prefix("ERR Unknown node ")?;
            let group = groups.iter().find(|group| group.nodes[0].id == id)?;
            array(node_lines(group).into_iter().skip(1).map(bulk))
        }
    };
    let mut encoded = BytesMut::new();
    rewritten.write(protocol, &mut encoded);
    Some(encoded.into())
}

fn slots(groups: &[Group<'_>]) -> Reply {
    let mut ranges = Vec::new();
    for group in groups {
        ranges.extend(group.slots.ranges().map(|range| (range, group)));
    }
    ranges.sort_by_key(|(range, _)| range.start);
    let node = |node: &Node<'_>| {
        array([
            bulk(host_of(node.address)),
            integer(port_of(node.address)),
            bulk(&node.id),
            Reply::Map(Vec::new()),
        ])
    };
    array(
        ranges
            .into_iter()
            .map(|(range, group)| array(bounds(range).chain(group.nodes.iter().map(node)))),
    )
}

/// Only newer servers give each shard an id.
fn shards(groups: &[Group<'_>], has_ids: bool) -> Reply {
    array(groups.iter().map(|group| {
        let slots = group.slots.ranges().flat_map(bounds);
        let nodes = group.nodes.iter().enumerate().map(|(position, node)| {
            Reply::Map(vec![
                ("id", bulk(&node.id)),
                ("port", integer(port_of(node.address))),
                ("ip", bulk(host_of(node.address))),
                ("endpoint", bulk(host_of(node.address))),
                ("role", bulk(if position == 0 { "master" } else { "replica" })),
                ("replication-offset", Reply::Int(group.shard.tail.get() as i64)),
                ("health", bulk("online")),
            ])
        });
        let mut fields = vec![("slots", array(slots)), ("nodes", array(nodes))];
        fields.extend(has_ids.then(|| ("id", bulk(id_of(group.shard.journal.as_str())))));
        Reply::Map(fields)
    }))
}

fn node_lines(group: &Group<'_>) -> Vec<String> {
    let line = |(position, node): (usize, &Node<'_>)| {
        let (role, slots) = match position {
            0 => (
                format!("{}master -", if group.is_own { "myself," } else { "" }),
                group.slots.to_string().replace(',', " "),
            ),
            _ => (format!("slave {}", group.nodes[0].id), String::new()),
        };
        let (address, epoch) = (endpoint(node.address), group.shard.record.generation);
        format!("{} {address}@0 {role} 0 0 {epoch} connected {slots}", node.id)
            .trim_end()
            .to_owned()
    };
    group.nodes.iter().enumerate().map(line).collect()
}

fn info(text: &str, groups: &[Group<'_>]) -> String {
    let assigned: usize = groups.iter().map(|group| group.slots.len()).sum();
    let generation = |group: &Group<'_>| group.shard.record.generation;
    let with_slots = groups.iter().filter(|group| !group.slots.is_empty()).count();
    let own = groups.iter().find(|group| group.is_own);
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    String::from_iter(fields.map(|(name, value)| {
        let value = match name {
            "cluster_state" if assigned < usize::from(SLOT_COUNT) => "fail".to_owned(),
            "cluster_slots_assigned" | "cluster_slots_ok" => assigned.to_string(),
            "cluster_known_nodes" => groups.iter().flat_map(|group| &group.nodes).count().to_string(),
            "cluster_size" => with_slots.to_string(),
            "cluster_current_epoch" => groups.iter().map(generation).max().unwrap_or(0).to_string(),
            "cluster_my_epoch" => own.map_or(0, generation).to_string(),
            _ => value.to_owned(),
        };
        format!("{name}:{value}\r\n")
    }))
}

/// Returns the first and the last slot of `range`.
fn bounds(range: Range<u16>) -> impl Iterator<Item = Reply> {
    [range.start, range.end - 1].map(integer).into_iter()
}

fn integer(number: u16) -> Reply {
    Reply::Int(number.into())
}

fn array(items: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Array(items.into_iter().collect())
}
