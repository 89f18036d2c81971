//! Puts the shard's cells into the replies to `ROLE` and `INFO`.
//!
//! A master's server knows no standby, and a standby's server knows only its replay. A standby's server can also be a master for a while, after
//! it has started or served. Its clients must not take it for the shard's master.

use super::{Group, array, encode_like, integer, port_of, text_like};
use crate::cell::shard::routes::Routes;
use crate::cell::shard::routes::health::Health;
use crate::protocol::port_kind::PortKind;
use crate::protocol::reply::{Reply, bulk};
use redoubt_env::net::host_of;
use redoubt_resp::info::parse_info;
use redoubt_resp::reply::{Value, parse_frame};

/// Returns `None` unless `frame` is the reply to `ROLE`, or to `INFO` with the section on replication.
pub(in crate::cell::shard) fn describe(frame: &[u8], routes: &Routes, port: PortKind) -> Option<Vec<u8>> {
    let reply = parse_frame(frame).ok()??.0;
    let written = match reply.as_array() {
        Some([name, rest @ ..]) if matches!(name.as_str(), Some("master" | "slave")) => {
            role(rest, &Group::own(routes, port))?
        }
        _ => {
            let text = reply
                .as_str()
                .filter(|text| text.contains("# Replication\r\nrole:"))?;
            let group = Group::own(routes, port);
            let is_server_master = parse_info(text.as_bytes()).get("role") == Some("master");
            let text = match is_server_master && is_master(&group) {
                true => master_info(text, &group, routes.server.replica_fields)?,
                false => replica_info(text, &group, is_server_master),
            };
            text_like(frame, text)
        }
    };
    Some(encode_like(frame, &written))
}

/// Whether the record names this cell as the master.
fn is_master(group: &Group) -> bool {
    group.master.as_ref().is_some_and(|master| master.is_myself)
}

/// Whether another cell serves the shard.
fn has_other_master(group: &Group) -> bool {
    !group.is_down && !is_master(group)
}

/// Returns the master's host and port. Servers write an unknown host as `?`.
fn master_address(group: &Group) -> (&str, u16) {
    match &group.master {
        Some(master) => (host_of(&master.address), port_of(&master.address)),
        None => ("?", 0),
    }
}

/// `fields` follow the role's name in the server's reply.
fn role(fields: &[Value], group: &Group) -> Option<Reply> {
    let (state, offset) = match fields {
        [Value::Int(offset), Value::Array(attached)] if is_master(group) => {
            let mut replicas = Vec::new();
            for replica in attached {
                let words = replica.as_array()?.iter().map(|word| word.as_str().map(bulk));
                replicas.push(Reply::Array(words.collect::<Option<_>>()?));
            }
            for node in group
                .replicas
                .iter()
                .filter(|node| node.cell.health == Health::Online)
            {
                let (host, port) = (host_of(&node.address), port_of(&node.address));
                replicas.push(array([bulk(host), bulk(port), bulk(node.cell.offset.get())]));
            }
            return Some(array([bulk("master"), Reply::Int(*offset), array(replicas)]));
        }
        [_, Value::Int(_), state, Value::Int(offset)] if has_other_master(group) => {
            (state.as_str()?, *offset)
        }
        [Value::Int(_), Value::Array(_)] | [_, Value::Int(_), _, Value::Int(_)] => ("connect", -1),
        _ => return None,
    };
    let (host, port) = master_address(group);
    Some(array([
        bulk("slave"),
        bulk(host),
        integer(port),
        bulk(state),
        Reply::Int(offset),
    ]))
}

/// Adds the standbys after the replicas that are attached to the server itself. `more_fields` ends each new line.
fn master_info(text: &str, group: &Group, more_fields: &str) -> Option<String> {
    let attached = parse_info(text.as_bytes()).number("connected_slaves")? as usize;
    let mut standbys = Vec::new();
    for node in &group.replicas {
        let state = match node.cell.health {
            Health::Online => "online",
            Health::Loading => "send_bulk",
            Health::Failed => continue,
        };
        let (number, ip, port) = (
            attached + standbys.len(),
            host_of(&node.address),
            port_of(&node.address),
        );
        let (offset, lag) = (node.cell.offset.get(), node.cell.age.as_secs());
        standbys.push(format!(
            "slave{number}:ip={ip},port={port},state={state},offset={offset},lag={lag}{more_fields}\r\n"
        ));
    }
    let mut lines = Vec::from_iter(text.split_inclusive('\n').map(str::to_owned));
    let count_at = lines
        .iter()
        .position(|line| line.starts_with("connected_slaves:"))?;
    lines[count_at] = format!("connected_slaves:{}\r\n", attached + standbys.len());
    let listed = lines[count_at + 1..].iter();
    let listed = listed.take_while(|line| line.starts_with("slave") || line.starts_with("min_slaves_"));
    let end = count_at + 1 + listed.count();
    lines.insert(end, standbys.concat());
    Some(lines.concat())
}

/// Names the master in place of the replay. The link is up only if the server is fed and the master serves.
fn replica_info(text: &str, group: &Group, is_server_master: bool) -> String {
    let (host, port) = master_address(group);
    let is_fed = parse_info(text.as_bytes()).get("master_link_status") == Some("up");
    let hides_link = is_fed && !has_other_master(group);
    let silence = group
        .master
        .as_ref()
        .map_or(0, |master| master.cell.age.as_secs());
    String::from_iter(text.split_inclusive('\n').map(|line| {
        match line.split_once(':').map_or("", |(name, _)| name) {
            "role" if is_server_master => format!(
                "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:down\r\n\
                 master_last_io_seconds_ago:-1\r\nmaster_sync_in_progress:0\r\n"
            ),
            "master_host" => format!("master_host:{host}\r\n"),
            "master_port" => format!("master_port:{port}\r\n"),
            "master_link_status" if hides_link => "master_link_status:down\r\n".to_owned(),
            "master_last_io_seconds_ago" if hides_link => "master_last_io_seconds_ago:-1\r\n".to_owned(),
            "master_link_up_since_seconds" if hides_link => String::new(),
            "slave_priority" if hides_link => format!("master_link_down_since_seconds:{silence}\r\n{line}"),
            _ => line.to_owned(),
        }
    }))
}
