//! A server that holds acknowledged writes which the recovered journal lacks is saved before it is overwritten (H35).
//!
//! A test may take more than 10 s: it waits for two takeovers, and for a server that reconnects only once a second.

use super::cells::{PASSWORD, SOON, direct, kill_programs, prepare, write};
use redoubt_tests::{
    CellOptions, CellPlan, CellProcesses, NodeSet, Process, REDIS_SERVER, assert_contains, ensure,
    eventually, exec, info_field, master_offset, on_path, query, redoubt, stock_server, succeeded, summary,
    try_query, words_of,
};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The number of keys that only the lost nodes have.
const LOST_KEYS: u64 = 100;

async fn start_cell(nodes: &NodeSet, name: &str, program: &Path) -> CellProcesses {
    let options = CellOptions::default().server(program);
    let mut cell = prepare(CellPlan::new(name, &nodes.endpoints()).options(options));
    cell.replay
        .set_flag("--archive", nodes.dir().join("archive").display());
    cell.replay.set_flag("--archive-every", "100ms");
    cell.start().await;
    cell
}

/// Waits until the cell's server has `key`.
async fn wait_for(cell: &CellProcesses, key: &str) {
    eventually(key, SOON, || async {
        let exists = try_query::<bool>(&mut direct(cell).await, ("EXISTS", key)).await;
        ensure(exists == Ok(true), format!("{exists:?}"))
    })
    .await;
}

/// Returns the files that the proxy or the replay has saved or begun.
fn saved_by(cell: &CellProcesses, kind: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(cell.dir().join(kind)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|e| e == "rdb" || e == "part"))
        .collect()
}

/// Returns the only saved file, which must hold all keys and be named in the log.
fn only_copy(cell: &CellProcesses, kind: &str, program: &Process) -> PathBuf {
    let saved = saved_by(cell, kind);
    assert_eq!(saved.len(), 1, "{saved:?}");
    let file = saved[0].clone();
    assert_eq!(summary(&file).keys, 1 + LOST_KEYS);
    assert_eq!(file.metadata().unwrap().mode() & 0o007, 0, "others can read it");
    let command = format!("redoubt restore --saved {} ", file.display());
    assert_contains(&program.log(), &[&command]);
    file
}

/// Returns the nodes, the master's cell and a standby's cell, which all have the key `kept`.
async fn two_cells(program: &Path) -> (NodeSet, CellProcesses, CellProcesses) {
    let nodes = NodeSet::start("").await;
    let master = start_cell(&nodes, "master", program).await;
    write(&master, "SET kept 1").await;
    let standby = start_cell(&nodes, "standby", program).await;
    wait_for(&standby, "kept").await;
    (nodes, master, standby)
}

/// Like [`two_cells`], and recovers a node that has missed the last writes. Only that node and the two servers run afterwards.
async fn recovered(program: &Path) -> (NodeSet, CellProcesses, CellProcesses) {
    let (mut nodes, mut master, mut standby) = two_cells(program).await;
    let journal = nodes.client("default");
    let leader = journal.describe(SOON).await.unwrap().leader;
    let survivor = usize::from(leader.as_deref() == Some(nodes.address(0)));
    eventually("the survivor has the tail", SOON, || {
        journal.describe_node(nodes.address(survivor), true)
    })
    .await;
    nodes.kill(survivor).await;
    let pairs = String::from_iter((0..LOST_KEYS).map(|n| format!(" lost-{n} {n}")));
    write(&master, &format!("MSET{pairs}")).await;
    wait_for(&standby, "lost-0").await;
    kill_programs(&mut standby).await;
    kill_programs(&mut master).await;
    for node in (0..3).filter(|node| *node != survivor) {
        nodes.kill(node).await;
    }
    let dir = nodes.data_dir(survivor);
    let output = succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    assert_contains(&output, &["redoubt restore --saved"]);
    nodes.start_node(survivor);
    (nodes, master, standby)
}

async fn the_only_cell_is_saved_and_takes_over(program: &Path) {
    let (nodes, master, mut standby) = recovered(program).await;
    drop(master);
    let mut server = direct(&standby).await;
    let replid = info_field(&mut server, "replication", "master_replid").await;
    let offset = master_offset(&mut server).await;
    standby.replay.start();
    standby.proxy.start();
    write(&standby, "SET new 1").await;
    assert_eq!(query::<u64>(&mut direct(&standby).await, "DBSIZE").await, 2);

    let file = only_copy(&standby, "replay", &standby.replay);
    let saved = summary(&file);
    assert_eq!(saved.repl_id.unwrap().as_str(), replid);
    assert_eq!(saved.repl_offset.unwrap().get(), offset);

    let (dir, port, server) = (nodes.dir().display(), standby.port, program.display());
    let line = format!(
        "restore --saved {} --into redis://:{PASSWORD}@127.0.0.1:{port} --dir {dir} --redis-server {server}",
        file.display()
    );
    // The old cluster's archive lies beside the recovered one's, and does not have the fork.
    let from_archive = format!("{line} --archive {dir}/archive --dry-run");
    eventually("a fork in the archive", SOON, || async {
        let (_, out, err) = redoubt(&words_of(&from_archive)).await;
        ensure(
            out.contains(&format!("{LOST_KEYS} keys would be created")),
            out + &err,
        )
    })
    .await;
    succeeded(redoubt(&words_of(&format!("{line} --endpoints {}", nodes.endpoints()))).await);
    assert_eq!(
        query::<u64>(&mut direct(&standby).await, "DBSIZE").await,
        2 + LOST_KEYS
    );
}

#[tokio::test]
async fn h35_a_standby_is_saved_on_redis_7_0() {
    the_only_cell_is_saved_and_takes_over(&on_path(REDIS_SERVER)).await;
}

#[tokio::test]
async fn h35_a_standby_is_saved_on_redis_8_8() {
    the_only_cell_is_saved_and_takes_over(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
async fn h35_a_standby_is_saved_on_valkey_9_1() {
    the_only_cell_is_saved_and_takes_over(&stock_server("valkey-9.1.2")).await;
}

#[tokio::test]
async fn h35_late_servers_keep_their_data_until_each_is_saved() {
    let program = &on_path(REDIS_SERVER);
    let (nodes, mut master, mut standby) = recovered(program).await;
    // The journal grows past the old servers' offsets.
    let new = start_cell(&nodes, "new", program).await;
    write(&new, &format!("SET new {}", "x".repeat(100_000))).await;

    let dirs = [master.dir().join("proxy"), standby.dir().join("replay")];
    dirs.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    master.replay.start();
    master.proxy.start();
    standby.replay.start();
    let endpoints = nodes.endpoints();
    eventually("a verdict with both remedies", SOON, || async {
        let (_, verdict, _) = redoubt(&["health", "--endpoints", &endpoints]).await;
        let remedies = ["`aside-dir` of redoubt-replay", "the proxy's `--aside-dir`"];
        ensure(remedies.iter().all(|remedy| verdict.contains(remedy)), verdict)
    })
    .await;
    dirs.iter().for_each(|dir| std::fs::create_dir(dir).unwrap());

    wait_for(&standby, "new").await;
    only_copy(&standby, "replay", &standby.replay);
    wait_for(&master, "new").await;
    only_copy(&master, "proxy", &master.proxy);
    // A replay can't know what a proxy has saved.
    only_copy(&master, "replay", &master.replay);
    assert_eq!(saved_by(&new, "replay"), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn h35_no_replay_saves_a_server_in_an_ordinary_failover() {
    let (_nodes, mut master, standby) = two_cells(&on_path(REDIS_SERVER)).await;
    master.proxy.kill().await;
    exec(&mut direct(&master).await, ("SET", "unacknowledged", 1)).await;
    write(&standby, "SET new 1").await;
    master.proxy.start();
    wait_for(&master, "new").await;
    for cell in [&master, &standby] {
        assert_eq!(saved_by(cell, "replay"), Vec::<PathBuf>::new());
    }
}

#[tokio::test]
async fn h35_a_standby_without_a_tcp_port_keeps_its_data_until_it_is_saved_by_hand() {
    let program = on_path(REDIS_SERVER);
    let (nodes, master, mut standby) = recovered(&program).await;
    drop(master);
    // The server now announces the port 0, as one that was started with only a Unix socket.
    let mut server = direct(&standby).await;
    exec(&mut server, ("CONFIG", "SET", "port", 0)).await;
    standby.replay.start();
    let endpoints = nodes.endpoints();
    eventually("the cause and its remedy", SOON, || async {
        let (_, verdict, _) = redoubt(&["health", "--endpoints", &endpoints]).await;
        let texts = ["announces no TCP port", "Send `SAVE` to that replica"];
        ensure(texts.iter().all(|text| verdict.contains(text)), verdict)
    })
    .await;

    exec(&mut server, "SAVE").await;
    let file = nodes.dir().join("saved.rdb");
    std::fs::rename(standby.dir().join("dump.rdb"), &file).unwrap();
    standby.server.kill().await;
    standby.start().await;
    write(&standby, "SET new 1").await;
    let line = format!(
        "restore --saved {} --into redis://:{PASSWORD}@{} --dir {} --redis-server {} --endpoints {endpoints}",
        file.display(),
        standby.address(),
        nodes.dir().display(),
        program.display()
    );
    succeeded(redoubt(&words_of(&line)).await);
    assert_eq!(
        query::<u64>(&mut direct(&standby).await, "DBSIZE").await,
        2 + LOST_KEYS
    );
}

#[test]
fn catches_h35_unsaved_replica_is_not_reported() {
    redoubt_env::planted::assert_catches(
        "h35_a_standby_without_a_tcp_port_keeps_its_data_until_it_is_saved_by_hand",
        "h35_unsaved_replica_is_not_reported",
    );
}
