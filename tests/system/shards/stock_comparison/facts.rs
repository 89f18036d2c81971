//! Turns replies into text that is equal in both systems. Ids and ports become the nodes' names. Offsets, epochs and times become `#`.
//!
//! A reply that describes several nodes or fields becomes several facts, so that a known difference in one of them hides no other.

use super::client::Reply;
use super::node::{Node, Role};
use redoubt_resp::reply::Value;
use std::collections::BTreeMap;

/// The observed values, by their subject and place. A subject is a command or an event, and a place is a node with a RESP version.
pub(super) type Facts = BTreeMap<(String, String), String>;

/// A field of `INFO` or `CLUSTER INFO` must exist, but may have any value, if its name contains one of these.
const VARYING: [&str; 8] = [
    "offset", "replid", "backlog", "_sec", "attempts", "buffer", "epoch", "stats",
];

fn show(value: &Value) -> String {
    match value {
        Value::Simple(text) => format!("+{}", String::from_utf8_lossy(text)),
        Value::Error(text) => format!("-{}", String::from_utf8_lossy(text)),
        Value::Int(number) => format!(":{number}"),
        Value::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Value::Null => "nil".to_owned(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" ")),
        Value::Map(pairs) => {
            let pairs = pairs
                .iter()
                .map(|(name, value)| format!("{} {}", show(name), show(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(" "))
        }
    }
}

/// `replacement` gets each word with the word before it.
fn replace_words(text: &str, replacement: impl Fn(&str, &str) -> Option<&'static str>) -> String {
    let (mut replaced, mut previous) = (String::new(), "");
    for part in text.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        replaced.push_str(replacement(previous, word).unwrap_or(word));
        replaced.push_str(&part[word.len()..]);
        if !word.is_empty() {
            previous = word;
        }
    }
    replaced
}

pub(super) fn with_names(text: &str, nodes: &[Node]) -> String {
    let named = replace_words(text, |previous, word| {
        // A slot can have the same number as a port, but it never follows the host or the word `port`.
        let port = word
            .parse::<u16>()
            .ok()
            .filter(|_| matches!(previous, "1" | "port"));
        // `redis-cli` shortens ids.
        let is_named =
            |node: &&Node| port == Some(node.port) || (word.len() >= 8 && node.id.starts_with(word));
        nodes.iter().find(is_named).map(|node| node.name)
    });
    named.replace("127.0.0.1", "host")
}

/// Replaces numbers, and the ids that belong to no node.
fn masked(text: &str) -> String {
    replace_words(text, |_, word| {
        (word.len() == 40 || word.parse::<u64>().is_ok()).then_some("#")
    })
}

/// Returns a whole reply with its RESP type.
pub(super) fn text_of(reply: &Reply, nodes: &[Node]) -> String {
    let text = with_names(&show(&reply.value), nodes);
    match reply.kind {
        '+' | '-' | ':' => text,
        kind => format!("{kind}{text}"),
    }
}

/// Returns the facts in the replies to `probe`. Each has the name of a part of the reply, which is empty for the whole.
pub(super) fn describe(probe: &str, replies: &[Reply], nodes: &[Node]) -> Vec<(String, String)> {
    let whole = Vec::from_iter(replies.iter().map(|reply| text_of(reply, nodes))).join(", ");
    let reply = match replies {
        [reply] if reply.value.as_error().is_none() => reply,
        _ => return vec![(String::new(), whole)],
    };
    let (kind, items) = (reply.kind.to_string(), reply.value.as_array().unwrap_or_default());
    let text = with_names(&show(&reply.value), nodes);
    let is_about_dead_node = nodes
        .iter()
        .any(|node| node.role == Role::Dead && probe.ends_with(node.name));
    let (whole, mut parts) = match Vec::from_iter(probe.split(' '))[..] {
        ["ROLE"] | ["HELLO"] | ["CLUSTER", "MYSHARDID"] => (masked(&whole), Vec::new()),
        // A stock node's reports about a dead node expire, and gossip renews only some of them.
        ["CLUSTER", "COUNT-FAILURE-REPORTS", _] if is_about_dead_node => (masked(&whole), Vec::new()),
        ["CLUSTER", "LINKS"] if !items.is_empty() => ("some links".to_owned(), Vec::new()),
        ["EVAL", "$firstport", _] if kind == ":" => {
            let node = nodes
                .iter()
                .find(|node| reply.value.as_int() == Some(node.port.into()));
            (
                format!("the port of {}", node.map_or("no node", |node| node.name)),
                Vec::new(),
            )
        }
        ["INFO", _] | ["CLUSTER", "INFO"] => (kind, fields(&text)),
        ["CLUSTER", "NODES"] => (kind, node_lines(&text)),
        ["CLUSTER", "REPLICAS" | "SLAVES", _] => {
            let lines = items
                .iter()
                .map(|line| node_line(&with_names(&show(line), nodes)));
            (
                format!("{kind}[{}]", Vec::from_iter(lines).join(", ")),
                Vec::new(),
            )
        }
        ["CLUSTER", "SHARDS"] => (
            kind,
            Vec::from_iter(items.iter().flat_map(|it| shard_nodes(it, nodes))),
        ),
        _ => (whole, Vec::new()),
    };
    parts.push((String::new(), whole));
    parts
}

fn fields(text: &str) -> Vec<(String, String)> {
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    // A server lists only the types of messages that have crossed its cluster bus.
    let fields = fields.filter(|(name, _)| !name.starts_with("cluster_stats_messages_"));
    Vec::from_iter(fields.map(|(name, value)| {
        let value = match name {
            "slave0" => masked(value),
            _ if VARYING.iter().any(|part| name.contains(*part)) => "#".to_owned(),
            _ => value.to_owned(),
        };
        (name.to_owned(), value)
    }))
}

fn node_lines(text: &str) -> Vec<(String, String)> {
    let mut lines: BTreeMap<String, String> = BTreeMap::new();
    for line in text.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        // A node that is listed twice must not look like one.
        lines
            .entry(name.to_owned())
            .or_default()
            .push_str(&node_line(line));
    }
    let bus_port = if text.contains("@0 ") { "0" } else { "#" };
    lines.insert("bus port".to_owned(), bus_port.to_owned());
    Vec::from_iter(lines)
}

/// Returns a line of `CLUSTER NODES` without its bus port.
fn node_line(line: &str) -> String {
    match &Vec::from_iter(line.split(' '))[..] {
        [id, address, flags, master, ping, pong, epoch, rest @ ..] => {
            let address = address.split('@').next().unwrap_or_default();
            let numbers = masked(&format!("{ping} {pong} {epoch}"));
            format!("{id} {address} {flags} {master} {numbers} {}", rest.join(" "))
        }
        _ => line.to_owned(),
    }
}

/// Returns one fact for each node of a shard in `CLUSTER SHARDS`.
fn shard_nodes(shard: &Value, nodes: &[Node]) -> Vec<(String, String)> {
    let field =
        |value: &Value, name: &str| with_names(&value.field(name).map(show).unwrap_or_default(), nodes);
    let members = shard.field("nodes").and_then(Value::as_array).unwrap_or_default();
    Vec::from_iter(members.iter().map(|member| {
        // Newer versions of Redis list no slots for a shard whose master has failed.
        let slots = match field(member, "health").as_str() {
            "fail" => String::new(),
            _ => field(shard, "slots"),
        };
        let text = format!(
            "{} in the shard {}",
            with_names(&show(member), nodes),
            field(shard, "id")
        );
        (field(member, "id"), format!("{} {slots}", masked(&text)))
    }))
}
