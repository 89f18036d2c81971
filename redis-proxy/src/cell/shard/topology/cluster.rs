//! Writes the replies to the subcommands of `CLUSTER` that describe the cluster.

use super::{Group, Node, array, encode_like, endpoint, integer, port_of, text_like};
use crate::cell::shard::nodes::Nodes;
use crate::cell::shard::routes::health::Health;
use crate::cell::shard::routes::{Routes, ServerFacts};
use crate::protocol::cluster_commands::FAILURE_REPORTS_MARK;
use crate::protocol::port_kind::PortKind;
use crate::protocol::reply::{Reply, bulk};
use redoubt_env::net::host_of;
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_resp::request::RequestHead;
use redoubt_shards::SLOT_COUNT;
use std::ops::Range;

const UNKNOWN_NODE: &str = "ERR Unknown node ";
const NOT_A_MASTER: &str = "ERR The specified node is not a master";

/// A subcommand, with its node id if it takes one.
enum Subcommand<'a> {
    CountFailureReports(&'a str),
    Info,
    Links,
    MyId,
    MyShardId,
    Nodes,
    Replicas(&'a str),
    Shards,
    Slots,
}

/// Returns the dataset's counterpart of a master's reply, or `None` if the reply does not describe the cluster.
pub(in crate::cell::shard) fn describe(frame: &[u8], routes: &Routes, port: PortKind) -> Option<Vec<u8>> {
    let reply = parse_frame(frame).ok()??.0;
    let subcommand = recognize(&reply, &routes.server)?;
    write(subcommand, frame, &reply, &Group::all(routes, port))
}

/// Returns the dataset's counterpart of any node's reply to `head`, or `None` if the reply does not describe the cluster.
pub(in crate::cell::shard) fn answer(
    head: &RequestHead,
    frame: &[u8],
    routes: &Routes,
    port: PortKind,
) -> Option<Vec<u8>> {
    if !head.is(0, "cluster") {
        return None;
    }
    let id = String::from_utf8_lossy(head.arg(2));
    let subcommand = match head.arg(1).to_ascii_lowercase().as_slice() {
        b"count-failure-reports" => Subcommand::CountFailureReports(&id),
        b"info" => Subcommand::Info,
        b"links" => Subcommand::Links,
        b"myid" => Subcommand::MyId,
        b"myshardid" => Subcommand::MyShardId,
        b"nodes" => Subcommand::Nodes,
        b"replicas" | b"slaves" => Subcommand::Replicas(&id),
        b"shards" => Subcommand::Shards,
        b"slots" => Subcommand::Slots,
        _ => return None,
    };
    let reply = parse_frame(frame).ok()??.0;
    let has_run = match reply.as_error() {
        Some(error) => error.starts_with(UNKNOWN_NODE) || error == NOT_A_MASTER,
        // The only simple string is `QUEUED`.
        None => !matches!(reply, Value::Simple(_)),
    };
    has_run.then(|| write(subcommand, frame, &reply, &Group::all(routes, port)))?
}

/// Returns the subcommand that the server has answered. `reply` may also be a client's data, which must stay as it is.
fn recognize<'a>(reply: &'a Value, server: &ServerFacts) -> Option<Subcommand<'a>> {
    if let Some(error) = reply.as_error() {
        let id = error.strip_prefix(UNKNOWN_NODE)?;
        return Some(match id.strip_prefix(FAILURE_REPORTS_MARK) {
            Some(id) => Subcommand::CountFailureReports(id),
            None => Subcommand::Replicas(id),
        });
    }
    if let Some(items) = reply.as_array() {
        let first = items.first()?;
        return match first.as_array() {
            _ if first.field("nodes").is_some() => Some(Subcommand::Shards),
            _ if first.field("send-buffer-allocated").is_some() => Some(Subcommand::Links),
            Some([Value::Int(_), Value::Int(_), Value::Array(_), ..]) => Some(Subcommand::Slots),
            _ => None,
        };
    }
    match reply.as_str().filter(|text| !text.is_empty())? {
        text if text.starts_with("cluster_state:") && text.contains("\r\ncluster_my_epoch:") => {
            Some(Subcommand::Info)
        }
        text if text == server.id => Some(Subcommand::MyId),
        text if server.shard_id.as_deref() == Some(text) => Some(Subcommand::MyShardId),
        text => (Nodes::parse(text)?.own_id == server.id).then_some(Subcommand::Nodes),
    }
}

/// `reply` is the content of the server's `frame`.
fn write(subcommand: Subcommand<'_>, frame: &[u8], reply: &Value, groups: &[Group]) -> Option<Vec<u8>> {
    let nodes = || {
        groups
            .iter()
            .flat_map(|group| group.nodes().map(move |node| (group, node)))
    };
    let find = |id: &str| nodes().find(|(_, node)| node.id == id);
    let unknown = |id: &str| Reply::Error(format!("{UNKNOWN_NODE}{id}"));
    let written = match subcommand {
        // Only the journal's leader judges a cell.
        Subcommand::CountFailureReports(id) => match find(id) {
            Some((_, node)) => Reply::Int(node.has_failed().into()),
            None => unknown(id),
        },
        Subcommand::Info => text_like(frame, info(reply.as_str()?, groups)),
        // No cluster bus connects the cells.
        Subcommand::Links => Reply::Array(Vec::new()),
        Subcommand::MyId => bulk(&nodes().find(|(_, node)| node.is_myself)?.1.id),
        Subcommand::MyShardId => bulk(&groups.iter().find(|group| group.is_own)?.id),
        Subcommand::Nodes => {
            let lines = nodes().map(|(group, node)| node_line(group, node) + "\n");
            text_like(frame, lines.collect())
        }
        Subcommand::Replicas(id) => match find(id) {
            Some((group, node)) if group.is_master(node) => array(
                group
                    .replicas
                    .iter()
                    .map(|replica| bulk(node_line(group, replica))),
            ),
            Some(_) => Reply::Error(NOT_A_MASTER.to_owned()),
            None => unknown(id),
        },
        Subcommand::Shards => {
            // Only newer servers give each shard an id.
            let has_ids = reply.as_array()?.iter().any(|shard| shard.field("id").is_some());
            array(groups.iter().map(|group| shard(group, has_ids)))
        }
        Subcommand::Slots => slots(groups),
    };
    Some(encode_like(frame, &written))
}

/// Like a stock server, lists a failed master, but only those replicas that can serve.
fn slots(groups: &[Group]) -> Reply {
    let mut ranges = Vec::new();
    for group in groups {
        ranges.extend(group.slots.ranges().map(|range| (range, group)));
    }
    ranges.sort_by_key(|(range, _)| range.start);
    let entry = |node: &Node| {
        array([
            bulk(host_of(&node.address)),
            integer(port_of(&node.address)),
            bulk(&node.id),
            Reply::Map(Vec::new()),
        ])
    };
    array(ranges.into_iter().map(|(range, group)| {
        let replicas = group.replicas.iter().filter(|node| node.cell.takes_readers());
        array(bounds(range).chain(group.master.iter().chain(replicas).map(entry)))
    }))
}

fn shard(group: &Group, has_id: bool) -> Reply {
    let nodes = group.nodes().map(|node| {
        let addresses = &node.cell.addresses;
        let mut fields = vec![
            ("id", bulk(&node.id)),
            ("port", integer(port_of(&addresses.plain))),
        ];
        if !addresses.tls.is_empty() {
            fields.push(("tls-port", integer(port_of(&addresses.tls))));
        }
        let health = match node.cell.health {
            Health::Online => "online",
            Health::Loading => "loading",
            Health::Failed => "fail",
        };
        fields.extend([
            ("ip", bulk(host_of(&node.address))),
            ("endpoint", bulk(host_of(&node.address))),
            (
                "role",
                bulk(if group.is_master(node) {
                    "master"
                } else {
                    "replica"
                }),
            ),
            ("replication-offset", Reply::Int(node.cell.offset.get() as i64)),
            ("health", bulk(health)),
        ]);
        Reply::Map(fields)
    });
    let slots = group.slots.ranges().flat_map(bounds);
    let mut fields = vec![("slots", array(slots)), ("nodes", array(nodes))];
    fields.extend(has_id.then(|| ("id", bulk(&group.id))));
    Reply::Map(fields)
}

fn node_line(group: &Group, node: &Node) -> String {
    let myself = if node.is_myself { "myself," } else { "" };
    let (fail, link) = match node.has_failed() {
        true => (",fail", "disconnected"),
        false => ("", "connected"),
    };
    let (role, master, slots) = match &group.master {
        _ if group.is_master(node) => ("master", "-", group.slots.to_string().replace(',', " ")),
        Some(master) => ("slave", master.id.as_str(), String::new()),
        None => ("slave", "-", String::new()),
    };
    let (id, address, epoch) = (&node.id, endpoint(&node.address), group.generation);
    let line = format!("{id} {address}@0 {myself}{role}{fail} {master} 0 0 {epoch} {link} {slots}");
    line.trim_end().to_owned()
}

/// The state stays `ok` while some shards are down, because the other shards keep serving.
fn info(text: &str, groups: &[Group]) -> String {
    let owners = || groups.iter().filter(|group| !group.slots.is_empty());
    let down = || owners().filter(|group| group.is_down);
    let nodes = || groups.iter().flat_map(|group| group.nodes());
    let assigned: usize = owners().map(|group| group.slots.len()).sum();
    let failed: usize = down().map(|group| group.slots.len()).sum();
    let generation = |group: &Group| group.generation;
    let own = groups.iter().find(|group| group.is_own);
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    String::from_iter(fields.map(|(name, value)| {
        let value = match name {
            "cluster_state" if assigned < usize::from(SLOT_COUNT) || failed == assigned => "fail".to_owned(),
            "cluster_state" => "ok".to_owned(),
            "cluster_slots_assigned" => assigned.to_string(),
            "cluster_slots_ok" => (assigned - failed).to_string(),
            "cluster_slots_fail" => failed.to_string(),
            "cluster_slots_pfail" | "cluster_nodes_pfail" | "cluster_voting_nodes_pfail" => "0".to_owned(),
            "cluster_nodes_fail" => nodes().filter(|node| node.has_failed()).count().to_string(),
            "cluster_voting_nodes_fail" => down().count().to_string(),
            "cluster_known_nodes" => nodes().count().to_string(),
            "cluster_size" => owners().count().to_string(),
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
