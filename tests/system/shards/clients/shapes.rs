//! Compares the `CLUSTER` replies of a proxy with those of a stock cluster. A reply's *shape* is its RESP types and its words, without
//! numbers and node ids.

use super::TIMEOUT;
use redis::Value;
use redoubt_tests::{ensure, eventually, query};
use std::collections::BTreeSet;

fn text_shape(text: &str) -> String {
    let word_shape = |part: &str| {
        let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let shape = match word {
            _ if word.len() == 40 && word.bytes().all(|byte| byte.is_ascii_hexdigit()) => "ID",
            _ if word.parse::<u64>().is_ok() => "#",
            _ => word,
        };
        shape.to_owned() + &part[word.len()..]
    };
    String::from_iter(
        text.split_inclusive(|c: char| !c.is_ascii_alphanumeric())
            .map(word_shape),
    )
}

/// Adds the path and the shape of each line and number in `value`. Shards, nodes and lines may have any order.
fn add_shapes(path: &str, value: &Value, shapes: &mut BTreeSet<String>) {
    let mut add_text = |kind: &str, text: &str| {
        // A server has such a counter only for the kinds of bus packet that it has seen.
        let is_optional =
            |line: &&str| line.starts_with("cluster_stats_messages_") && line.matches('_').count() > 3;
        let lines = text.split('\n').filter(|line| !is_optional(line));
        shapes.extend(lines.map(|line| format!("{path} {kind} {}", text_shape(line))));
    };
    match value {
        Value::BulkString(bytes) => add_text("bulk", &String::from_utf8_lossy(bytes)),
        Value::VerbatimString { text, .. } => add_text("verbatim", text),
        Value::Array(items) if !items.is_empty() => {
            let is_unordered = items
                .iter()
                .all(|item| matches!(item, Value::Array(_) | Value::Map(_)));
            for (index, item) in items.iter().enumerate() {
                let index = if is_unordered { 0 } else { index };
                add_shapes(&format!("{path}[{index} of {}]", items.len()), item, shapes);
            }
        }
        Value::Map(pairs) if !pairs.is_empty() => {
            for (name, item) in pairs {
                add_shapes(&format!("{path}.{name:?}"), item, shapes);
            }
        }
        other => add_text("other", &format!("{other:?}")),
    }
}

async fn shapes_at(port: u16) -> BTreeSet<String> {
    let mut shapes = BTreeSet::new();
    for protocol in ["resp2", "resp3"] {
        let client = redis::Client::open(format!("redis://127.0.0.1:{port}/?protocol={protocol}")).unwrap();
        let mut conn = redoubt_tests::connect_client(&client).await.unwrap();
        for name in ["SLOTS", "SHARDS", "NODES", "INFO", "MYID"] {
            let reply = query(&mut conn, ("CLUSTER", name)).await;
            add_shapes(&format!("{protocol} {name}"), &reply, &mut shapes);
        }
    }
    shapes
}

/// Returns a master's shapes once it lists all nodes as online. A stock server learns that by gossip, and a proxy about once a second.
pub(super) async fn settled_shapes_at(port: u16) -> BTreeSet<String> {
    eventually("nodes that are all online", TIMEOUT, || async {
        let shapes = shapes_at(port).await;
        let is_early = |shape: &&String| {
            shape.ends_with("loading") || shape.contains("SLOTS[0 of 3][0 of 3]") || shape.contains(",fail")
        };
        let early = shapes.iter().find(is_early);
        ensure(early.is_none(), format!("{early:?}")).map(|()| shapes)
    })
    .await
}

/// Compares a master's shapes with those of a stock master. Both clusters have three masters with a replica each.
pub(super) async fn check(ours: BTreeSet<String>, stock_port: u16) {
    let stock = settled_shapes_at(stock_port).await;
    let (missing, extra) = (&stock - &ours, &ours - &stock);
    assert!(
        stock == ours,
        "only stock: {missing:#?}\nonly the proxy: {extra:#?}"
    );
}
