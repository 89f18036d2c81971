//! Runs the cells of the recovery tests, and follows remedies. A cell has a password, knows all nodes, and knows no cluster id.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, ensure, eventually, redoubt, try_connect_as, try_exec, try_query,
    wait_for_log, words_of,
};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

pub(super) const SOON: Duration = Duration::from_secs(60);
pub(super) const PASSWORD: &str = "secret";

/// Prepares a cell. Its proxy saves a server in the folder `proxy` of the cell's directory, and its replay in the folder `replay`.
pub(super) fn prepare(plan: CellPlan) -> CellProcesses {
    let mut cell = plan.in_temp_dir();
    let (password_file, dir) = (cell.require_password(PASSWORD), cell.dir().to_owned());
    cell.server.set_flag("--masterauth", PASSWORD);
    cell.replay.set_flag("--compact", "off");
    cell.replay
        .set_flag("--replica-password-file", password_file.display());
    for (program, folder) in [(&mut cell.proxy, "proxy"), (&mut cell.replay, "replay")] {
        std::fs::create_dir(dir.join(folder)).unwrap();
        program.set_flag("--aside-dir", dir.join(folder).display());
    }
    cell
}

/// Kills the proxy and the replay. The server keeps running.
pub(super) async fn kill_programs(cell: &mut CellProcesses) {
    cell.proxy.kill().await;
    cell.replay.kill().await;
}

/// Repeats a command until the proxy acknowledges it.
pub(super) async fn write(cell: &CellProcesses, command: &str) {
    eventually("an acknowledged write", SOON, || async {
        let mut conn = try_connect_as(cell.port, "", PASSWORD).await?;
        try_exec(&mut conn, words_of(command)).await
    })
    .await;
}

/// Connects to the cell's own server.
pub(super) async fn direct(cell: &CellProcesses) -> MultiplexedConnection {
    eventually("the server", SOON, || {
        try_connect_as(cell.server_port, "", PASSWORD)
    })
    .await
}

pub(super) async fn start_cell(nodes: &NodeSet, name: &str, journal: &str) -> CellProcesses {
    let mut cell = prepare(CellPlan::new(name, &nodes.endpoints()).journal(journal));
    cell.start().await;
    cell
}

/// Waits until the cell's own server has exactly the keys `expected`.
pub(super) async fn wait_for_keys(cell: &CellProcesses, expected: &[&str]) {
    eventually("the keys", SOON, || async {
        let mut conn = direct(cell).await;
        let mut keys: Vec<String> = try_query(&mut conn, ("KEYS", "key-*")).await.unwrap_or_default();
        keys.sort();
        ensure(keys == expected, format!("{keys:?}"))
    })
    .await;
}

/// Waits until the kinds of the problems lack `absent` and include `present`. Returns the journal's view.
pub(super) async fn wait_for_verdict(
    endpoints: &str,
    journal: &str,
    present: &[&str],
    absent: &[&str],
) -> Value {
    eventually("the verdict", SOON, || async {
        let line = format!("health --endpoints {endpoints} --journal {journal} --output json");
        let (_, out, _) = redoubt(&words_of(&line)).await;
        let view = serde_json::from_str::<Value>(&out).unwrap()["journals"][0].take();
        let problems = view["verdict"]["problems"].as_array().unwrap();
        let has = |kind: &&str| problems.iter().any(|problem| problem["kind"] == **kind);
        ensure(present.iter().all(has) && !absent.iter().any(has), out).map(|()| view.clone())
    })
    .await
}

/// Waits until the proxy and the replay both refuse to choose a cluster.
pub(super) async fn wait_until_undecided(cell: &CellProcesses) {
    for program in [&cell.proxy, &cell.replay] {
        wait_for_log("joins neither cluster", SOON, || program.log()).await;
    }
}

/// Waits until the proxy and the replay exit, and starts them again as a service manager would.
pub(super) async fn restart_after_exit(cell: &mut CellProcesses) {
    for program in [&mut cell.proxy, &mut cell.replay] {
        assert_eq!(program.wait_for_exit(SOON).await.code(), Some(1));
    }
    cell.start_processes();
}

/// Moves a node's directory away, and starts the node on an empty one.
pub(super) async fn empty_node(nodes: &mut NodeSet, node: usize) {
    nodes.kill(node).await;
    std::fs::rename(nodes.data_dir(node), nodes.dir().join(format!("old-{node}"))).unwrap();
    nodes.start_node(node);
    let (client, address) = (nodes.client_at(node, "default"), nodes.address(node));
    eventually("the empty node", SOON, || client.identify(address)).await;
}

/// Merges the file or directory `saved` through the cell's proxy. Returns the exit code and both outputs.
pub(super) async fn restore_saved(
    nodes: &NodeSet,
    cell: &CellProcesses,
    saved: &Path,
    flags: &str,
) -> (i32, String, String) {
    let line = format!(
        "restore --saved {} --into redis://:{PASSWORD}@{} --dir {} --endpoints {} {flags}",
        saved.display(),
        cell.address(),
        nodes.dir().display(),
        nodes.endpoints()
    );
    redoubt(&words_of(line.trim_end())).await
}
