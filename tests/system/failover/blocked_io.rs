//! Tests that no service stops because its log is a full pipe, or because a file that it can do without hangs.

use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, connect, ensure, eventually, exec, query, try_connect, try_exec,
    wait_for_link, wait_for_log,
};
use redoubt_types::payload_crc;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Makes a FIFO. Opening it for reading alone, or for writing alone, hangs while nobody has its other end.
fn make_fifo(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// A FIFO in the place of a program's log. Declare it after the program: a failed test reads each log to its end, so the FIFO must be gone
/// by then.
struct LogPipe {
    path: PathBuf,
    ends: File,
}

impl LogPipe {
    fn at(path: PathBuf) -> LogPipe {
        make_fifo(&path);
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .custom_flags(OFlags::NONBLOCK.bits() as i32);
        let ends = options.open(&path).unwrap();
        LogPipe { path, ends }
    }

    /// Fills the pipe to its last byte, and removes its name. The program must have started.
    fn fill(&self) {
        std::fs::remove_file(&self.path).unwrap();
        while (&self.ends).write_all(b"\n").is_ok() {}
    }

    /// Reads the pipe until it has had `text`.
    async fn wait_for(&self, text: &str) {
        let mut log = Vec::new();
        eventually(text, SOON, || {
            // This fails once the pipe is empty, and keeps the bytes.
            let _empty = (&self.ends).read_to_end(&mut log);
            let log = String::from_utf8_lossy(&log).trim().to_owned();
            std::future::ready(ensure(log.contains(text), log))
        })
        .await;
    }
}

impl Drop for LogPipe {
    fn drop(&mut self) {
        let _absent = std::fs::remove_file(&self.path);
    }
}

/// Starts the first cell, and writes `before`.
pub(crate) async fn start_serving_cell(nodes: &NodeSet) -> CellProcesses {
    let mut cell = CellPlan::new("first", &nodes.endpoints()).in_temp_dir();
    cell.start().await;
    cell.wait_until_serving().await;
    exec(&mut connect(cell.port).await, ("SET", "before", 1)).await;
    cell
}

/// Starts `cell`, and waits until it forwards clients and its server follows the journal.
pub(crate) async fn start_standby(cell: &mut CellProcesses) {
    cell.start().await;
    cell.wait_until_serving().await;
    wait_for_link(cell.server_port, SOON).await;
}

/// Asserts that `cell` soon takes writes, and has `before`.
pub(crate) async fn assert_takes_writes(cell: &CellProcesses) {
    let write = || async { try_exec(&mut try_connect(cell.port).await?, ("SET", "after", 1)).await };
    let written = tokio::time::timeout(2 * SOON, eventually("a write", SOON, write)).await;
    written.expect("the proxy answers");
    let found: u32 = query(&mut connect(cell.port).await, ("EXISTS", "before", "after")).await;
    assert_eq!(found, 2);
}

#[tokio::test]
async fn a_standby_whose_log_pipes_are_full_takes_over_and_stops_cleanly() {
    let nodes = NodeSet::start_single("").await;
    let mut first = start_serving_cell(&nodes).await;
    let mut standby = CellPlan::new("standby", &nodes.endpoints()).in_temp_dir();
    let [proxy_log, replay_log] =
        ["proxy.log", "replay.log"].map(|name| LogPipe::at(standby.dir().join(name)));
    start_standby(&mut standby).await;
    proxy_log.fill();
    replay_log.fill();

    first.kill().await;
    assert_takes_writes(&standby).await;
    // A new replica makes the replay log.
    let replica = standby.start_replica().await;
    wait_for_link(replica.port, SOON).await;
    standby.replay.stop_cleanly().await;
    proxy_log
        .wait_for("the proxy now reads the server's replication stream")
        .await;
}

#[tokio::test]
async fn nodes_whose_log_pipes_are_full_elect_a_new_leader() {
    let dir = tempfile::tempdir().unwrap();
    let logs = [0, 1, 2].map(|node| LogPipe::at(dir.path().join(format!("{}.log", NodeSet::name(node)))));
    let mut nodes = NodeSet::open(dir, "");
    logs.iter().for_each(LogPipe::fill);
    nodes.run(&["bootstrap"]).await;
    let cell = start_serving_cell(&nodes).await;

    let leader = nodes.client("default").describe(SOON).await.unwrap().leader;
    let leader = (0..3).find(|node| leader.as_deref() == Some(nodes.address(*node)));
    nodes.kill(leader.unwrap()).await;
    assert_takes_writes(&cell).await;
}

/// A stock server writes its log itself, so it hangs in `REPLICAOF NO ONE`.
#[tokio::test]
async fn a_standby_whose_server_hangs_on_its_log_leaves_the_lease_to_another_cell() {
    let nodes = NodeSet::start_single("").await;
    let mut first = start_serving_cell(&nodes).await;
    let mut standby = CellPlan::new("standby", &nodes.endpoints()).in_temp_dir();
    let server_log = LogPipe::at(standby.dir().join("server.log"));
    start_standby(&mut standby).await;
    server_log.fill();

    first.proxy.stop_cleanly().await;
    let journal = nodes.client("default");
    eventually("the standby's lease", SOON, || async {
        let holder = journal.describe(SOON).await.unwrap().writer.holder_name;
        ensure(holder == "standby", holder)
    })
    .await;
    first.proxy.start();
    assert_takes_writes(&first).await;
}

#[tokio::test]
async fn a_standby_whose_optional_files_hang_takes_over() {
    let nodes = NodeSet::start_single("").await;
    let mut first = start_serving_cell(&nodes).await;
    exec(
        &mut connect(first.port).await,
        ("CONFIG", "SET", "slowlog-max-len", 77),
    )
    .await;
    let mut standby = CellPlan::new("standby", &nodes.endpoints()).in_temp_dir();
    let server = payload_crc(format!("127.0.0.1:{}", standby.server_port).as_bytes());
    let cluster = nodes.client("default").describe(SOON).await.unwrap().cluster;
    for name in [
        ".redoubt-proxy-lease".to_owned(),
        format!(".redoubt-proxy-settings-{server:08x}"),
        format!("compare-master-{cluster}"),
    ] {
        make_fifo(&standby.dir().join(name));
    }
    standby.start().await;
    wait_for_log("its file system has not answered", SOON, || standby.proxy.log()).await;
    wait_for_link(standby.server_port, SOON).await;

    first.kill().await;
    assert_takes_writes(&standby).await;
}
