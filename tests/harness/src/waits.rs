//! Waits for conditions that many tests need. Each function panics if its condition is not met after the time `within`. The panic message
//! shows the last observed state.

use crate::{ensure, eventually, info_field, redoubt, try_connect, try_query};
use redis::aio::MultiplexedConnection;
use redoubt_client::Client;
use std::time::Duration;

/// Waits until the log that `read` returns contains `text`.
pub async fn wait_for_log(text: &str, within: Duration, read: impl Fn() -> String) {
    wait_for_log_with_all(&[text], within, read).await;
}

/// Waits until the log that `read` returns contains all of `texts`.
pub async fn wait_for_log_with_all(texts: &[&str], within: Duration, read: impl Fn() -> String) {
    let check = || {
        let log = read();
        std::future::ready(ensure(texts.iter().all(|text| log.contains(text)), log))
    };
    eventually(&format!("a log with {texts:?}"), within, check).await;
}

/// Waits until the server at `port` is a replica whose link is up.
pub async fn wait_for_link(port: u16, within: Duration) {
    let check = || async {
        let mut conn = try_connect(port).await.map_err(|e| e.to_string())?;
        let link = info_field(&mut conn, "replication", "master_link_status").await;
        ensure(link == "up", link)
    };
    eventually(&format!("the link of the replica at port {port}"), within, check).await;
}

/// Waits until `key` exists.
pub async fn wait_for_key(conn: &MultiplexedConnection, key: &str, within: Duration) {
    let check = || async {
        let exists = try_query(&mut conn.clone(), ("EXISTS", key)).await;
        ensure(exists == Ok(true), format!("{exists:?}"))
    };
    eventually(key, within, check).await;
}

/// Waits until `key` holds `value`.
pub async fn wait_for_value(conn: &MultiplexedConnection, key: &str, value: &str, within: Duration) {
    let check = || async {
        let found: Option<String> = crate::query(&mut conn.clone(), ("GET", key)).await;
        ensure(found.as_deref() == Some(value), format!("{found:?}"))
    };
    eventually(&format!("{key} = {value}"), within, check).await;
}

/// Waits until the journal node at `address` returns a description of the journal that a quorum has confirmed.
pub async fn wait_until_confirmed(journal: &Client, address: &str, within: Duration) {
    let check = || async {
        let node = journal.describe_node(address, true).await;
        ensure(
            node.as_ref().is_ok_and(|node| node.confirmed),
            format!("{node:?}"),
        )
    };
    eventually(&format!("a confirmed node at {address}"), within, check).await;
}

/// Waits until the leader has a fresh report that the cell `name` is fit. Without a name, any cell except the writer is enough.
/// `redoubt failover` waits only 2 s for such a report.
pub async fn wait_for_successor(journal: &Client, name: Option<&str>, within: Duration) {
    let check = || async {
        let writer = journal.describe(within).await.map_err(|e| e.to_string())?.writer;
        let statuses = journal.status().await.into_iter().flat_map(|(_, status)| status);
        let cells = Vec::from_iter(statuses.flat_map(|status| status.cells));
        let is_fit = cells.iter().any(|(cell, age)| {
            let is_wanted = name.map_or(Some(cell.holder) != writer.holder, |name| cell.name == name);
            is_wanted && cell.unfit.is_empty() && *age < Duration::from_secs(1)
        });
        ensure(is_fit, format!("{cells:?}"))
    };
    eventually("a cell that can take over", within, check).await;
}

/// Repeats `redoubt` with `args` until it succeeds. Returns its stdout.
pub async fn redoubt_until_success(args: &[&str], within: Duration) -> String {
    let check = || async {
        match redoubt(args).await {
            (0, out, _) => Ok(out),
            (_, out, err) => Err(out + &err),
        }
    };
    eventually(&format!("a successful {args:?}"), within, check).await
}
