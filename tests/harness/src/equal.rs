//! Checks that two servers hold the same data.
//!
//! `DEBUG DIGEST` can be equal although expiry times, consumer groups, pending lists or functions differ. So the comparison also covers
//! `FUNCTION DUMP`, and each key's digest, `PEXPIRETIME` and `XINFO STREAM … FULL`. Writes must have stopped, and both servers must be at
//! the same offset.

use crate::try_query;
use redis::aio::MultiplexedConnection;
use redis::{RedisResult, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// A snapshot of all the data that is compared.
#[derive(Debug, PartialEq)]
struct DatasetSnapshot {
    digest: String,
    functions: Value,
    keys: BTreeMap<(i64, Vec<u8>), Key>,
}

/// The compared properties of one key. [`DatasetSnapshot`] indexes keys by database and name.
#[derive(Debug, PartialEq)]
struct Key {
    /// The digest of its value.
    value: Value,
    /// `PEXPIRETIME`.
    expires: i64,
    /// A stream's details, including its consumer groups.
    stream: Value,
}

async fn take_snapshot(conn: &mut MultiplexedConnection) -> RedisResult<DatasetSnapshot> {
    let digest = try_query(conn, ("DEBUG", "DIGEST")).await?;
    let functions = try_query(conn, ("FUNCTION", "DUMP")).await?;
    let mut keys = BTreeMap::new();
    let keyspace: String = try_query(conn, ("INFO", "keyspace")).await?;
    let dbs: Vec<i64> = keyspace
        .lines()
        .filter_map(|l| l.strip_prefix("db")?.split_once(':')?.0.parse().ok())
        .collect();
    for db in dbs {
        try_query::<()>(conn, ("SELECT", db)).await?;
        let names: Vec<Vec<u8>> = try_query(conn, ("KEYS", "*")).await?;
        for chunk in names.chunks(500) {
            let mut request = redis::pipe();
            for name in chunk {
                request.cmd("PEXPIRETIME").arg(name).cmd("TYPE").arg(name);
                request.cmd("DEBUG").arg("DIGEST-VALUE").arg(name);
            }
            let replies: Vec<Value> = request.query_async(conn).await?;
            for (name, key_replies) in chunk.iter().zip(replies.chunks(3)) {
                let expires: i64 = redis::from_redis_value_ref(&key_replies[0])?;
                let kind: String = redis::from_redis_value_ref(&key_replies[1])?;
                let stream = if kind == "stream" {
                    try_query(conn, ("XINFO", "STREAM", name, "FULL", "COUNT", 0)).await?
                } else {
                    Value::Nil
                };
                let key = Key {
                    value: key_replies[2].clone(),
                    expires,
                    stream: without_local_fields(stream),
                };
                keys.insert((db, name.clone()), key);
            }
        }
    }
    try_query::<()>(conn, ("SELECT", 0)).await?;
    Ok(DatasetSnapshot {
        digest,
        functions,
        keys,
    })
}

/// Removes the `XINFO` fields that may differ between a master and its replica:
///
/// - When a consumer was last seen. This comes from the server's own clock and is not replicated.
/// - The stream's memory layout, which depends on when it was trimmed.
/// - How many entries a consumer group has read, and the lag computed from that. A stock master replicates `XREADGROUP` as `XCLAIM`,
///   without this count (tested on 7.0.15 without Redoubt).
fn without_local_fields(value: Value) -> Value {
    const LOCAL_FIELDS: [&str; 7] = [
        "entries-read",
        "lag",
        "seen-time",
        "active-time",
        "radix-tree-keys",
        "radix-tree-nodes",
        "idle",
    ];
    let is_local_field = |key: &Value| {
        redis::from_redis_value_ref::<String>(key).is_ok_and(|k| LOCAL_FIELDS.contains(&k.as_str()))
    };
    match value {
        Value::Array(items) => {
            let pairs =
                items.len() % 2 == 0 && items.iter().step_by(2).all(|k| matches!(k, Value::BulkString(_)));
            if !pairs {
                return Value::Array(items.into_iter().map(without_local_fields).collect());
            }
            let kept = items.chunks(2).filter(|pair| !is_local_field(&pair[0]));
            Value::Array(
                kept.flat_map(|pair| [pair[0].clone(), without_local_fields(pair[1].clone())])
                    .collect(),
            )
        }
        other => other,
    }
}

/// Returns at most ten differences between two servers.
///
/// # Errors
/// When a command fails on either server.
pub async fn differences(
    a: &mut MultiplexedConnection,
    b: &mut MultiplexedConnection,
) -> RedisResult<Vec<String>> {
    let (a, b) = (take_snapshot(a).await?, take_snapshot(b).await?);
    Ok(list_differences(&a, &b))
}

/// Returns at most ten differences between two servers that ran the same commands at slightly different times. Timestamps may differ by the
/// duration of a request.
///
/// # Errors
/// When a command fails on either server.
pub async fn differences_ignoring_times(
    a: &mut MultiplexedConnection,
    b: &mut MultiplexedConnection,
) -> RedisResult<Vec<String>> {
    const EXPIRY_DIFFERENCE_MS_MAX: u64 = 120_000;
    let libraries = (libraries(a).await?, libraries(b).await?);
    let (mut a, mut b) = (take_snapshot(a).await?, take_snapshot(b).await?);
    // Ignore the overall digest. It covers expired keys, which each server deletes at a different time. Each live key has its own digest.
    b.digest.clone_from(&a.digest);
    // `FUNCTION DUMP` lists the libraries in hash table order, so equal libraries can give different dumps.
    if libraries.0 == libraries.1 {
        b.functions = a.functions.clone();
    }
    for (name, key) in &mut a.keys {
        if let Some(other) = b.keys.get_mut(name) {
            let both_expire = key.expires > 0 && other.expires > 0;
            if both_expire && key.expires.abs_diff(other.expires) < EXPIRY_DIFFERENCE_MS_MAX {
                other.expires = key.expires;
            }
            without_times(&mut key.stream);
            without_times(&mut other.stream);
        }
    }
    Ok(list_differences(&a, &b))
}

/// Returns the names and code of all function libraries.
async fn libraries(conn: &mut MultiplexedConnection) -> RedisResult<Vec<String>> {
    let list: Vec<BTreeMap<String, Value>> = try_query(conn, ("FUNCTION", "LIST", "WITHCODE")).await?;
    let mut libraries = Vec::new();
    for library in list {
        let (name, code) = (library.get("library_name"), library.get("library_code"));
        libraries.push(format!("{name:?} {code:?}"));
    }
    libraries.sort_unstable();
    Ok(libraries)
}

/// Removes every integer that looks like a present-day timestamp in milliseconds.
fn without_times(value: &mut Value) {
    match value {
        Value::Int(n) if (1_600_000_000_000..3_000_000_000_000).contains(n) => *value = Value::Nil,
        Value::Array(items) => items.iter_mut().for_each(without_times),
        _ => {}
    }
}

fn list_differences(a: &DatasetSnapshot, b: &DatasetSnapshot) -> Vec<String> {
    let mut found = Vec::new();
    if a.digest != b.digest {
        found.push(format!("DEBUG DIGEST: {} and {}", a.digest, b.digest));
    }
    if a.functions != b.functions {
        found.push("FUNCTION DUMP".into());
    }
    let names: std::collections::BTreeSet<_> = a.keys.keys().chain(b.keys.keys()).collect();
    for (db, name) in names {
        let key = (*db, name.clone());
        let (x, y) = (a.keys.get(&key), b.keys.get(&key));
        if x != y && found.len() < 10 {
            found.push(format!(
                "db {db} key {:?}: {x:?} and {y:?}",
                String::from_utf8_lossy(name)
            ));
        }
    }
    found
}

/// Waits until the two servers are equal. Replication between them may still be running.
///
/// # Panics
/// When they still differ after two minutes. That time is enough for datasets of hundreds of megabytes.
pub async fn wait_equal(a: &mut MultiplexedConnection, b: &mut MultiplexedConnection) {
    let end = std::time::Instant::now() + Duration::from_secs(120);
    loop {
        let found = differences(a, b).await.expect("both servers answer");
        if found.is_empty() {
            return;
        }
        assert!(std::time::Instant::now() < end, "the servers differ: {found:#?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Asserts that the two servers are equal now.
///
/// # Panics
/// When they differ.
pub async fn assert_equal(a: &mut MultiplexedConnection, b: &mut MultiplexedConnection) {
    let found = differences(a, b).await.expect("both servers answer");
    assert!(found.is_empty(), "the servers differ: {found:#?}");
}
