//! A server that holds acknowledged writes which the recovered journal lacks is saved before it is overwritten (H35).
//!
//! A test may take more than 10 s: it waits for two takeovers, and for a server that reconnects only once a second.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    NodeSet, Program, REDIS_SERVER, Server, assert_contains, ensure, eventually, exec, free_port, info_field,
    master_offset, query, redoubt, stock_server, succeeded, summary, try_connect_as, try_exec, try_query,
    words_of,
};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const PASSWORD: &str = "secret";
/// The number of keys that only the lost nodes have.
const LOST_KEYS: u64 = 100;

/// A cell with a password. Its server outlives its proxy and replay.
struct Cell {
    name: &'static str,
    port: u16,
    replay_port: u16,
    server: Server,
    proxy: Option<Program>,
    replay: Option<Program>,
    dir: tempfile::TempDir,
}

impl Cell {
    async fn start(nodes: &NodeSet, name: &'static str, program: &Path) -> Cell {
        let (dir, replay_port) = (tempfile::tempdir().unwrap(), free_port());
        std::fs::write(dir.path().join("password"), PASSWORD).unwrap();
        for folder in ["proxy", "replay"] {
            std::fs::create_dir(dir.path().join(folder)).unwrap();
        }
        let args = format!(
            "--replicaof 127.0.0.1 {replay_port} --masterauth {PASSWORD} --repl-diskless-sync-delay 0"
        );
        let mut cell = Cell {
            name,
            port: free_port(),
            replay_port,
            server: Server::start_with_password(program, &words_of(&args), PASSWORD).await,
            proxy: None,
            replay: None,
            dir,
        };
        cell.start_replay(nodes);
        cell.start_proxy(nodes);
        cell
    }

    fn start_program(&self, nodes: &NodeSet, kind: &str, port: u16, flags: &str) -> Option<Program> {
        let (name, endpoints, dir) = (self.name, nodes.endpoints(), self.dir.path().display());
        let flags = flags.replace("PASSWORD", &format!("{dir}/password"));
        let args = format!(
            "--name {name} --endpoints {endpoints} --listen 127.0.0.1:{port} --aside-dir {dir}/{kind} {flags}"
        );
        let log = self.dir.path().join(format!("{name}-{kind}.log"));
        Some(Program::start(&format!("redoubt-{kind}"), &words_of(&args), &log))
    }

    fn start_replay(&mut self, nodes: &NodeSet) {
        let archive = nodes.dir().join("archive");
        let flags = format!(
            "--compact off --replica-password-file PASSWORD --archive-every 100ms --archive {}",
            archive.display()
        );
        self.replay = self.start_program(nodes, "replay", self.replay_port, &flags);
    }

    fn start_proxy(&mut self, nodes: &NodeSet) {
        let (server, replay) = (self.server.address(), self.replay_port);
        let flags =
            format!("--upstream {server} --replay 127.0.0.1:{replay} --upstream-password-file PASSWORD");
        self.proxy = self.start_program(nodes, "proxy", self.port, &flags);
    }

    async fn kill_programs(&mut self) {
        self.proxy.take().unwrap().kill().await;
        self.replay.take().unwrap().kill().await;
    }

    /// Repeats a command until the proxy acknowledges it.
    async fn write(&self, command: &str) {
        eventually("an acknowledged write", SOON, || async {
            let mut conn = try_connect_as(self.port, "", PASSWORD).await?;
            try_exec(&mut conn, words_of(command)).await
        })
        .await;
    }

    async fn direct(&self) -> MultiplexedConnection {
        try_connect_as(self.server.port, "", PASSWORD).await.unwrap()
    }

    /// Waits until the cell's server has `key`.
    async fn wait_for(&self, key: &str) {
        eventually(key, SOON, || async {
            let exists = try_query::<bool>(&mut self.direct().await, ("EXISTS", key)).await;
            ensure(exists == Ok(true), format!("{exists:?}"))
        })
        .await;
    }

    /// Returns the files that the proxy or the replay has saved or begun.
    fn saved_by(&self, kind: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.dir.path().join(kind)).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|e| e == "rdb" || e == "part"))
            .collect()
    }

    /// Returns the only saved file, which must hold all keys and be named in the log.
    fn only_copy(&self, kind: &str, program: &Option<Program>) -> PathBuf {
        let saved = self.saved_by(kind);
        assert_eq!(saved.len(), 1, "{saved:?}");
        let file = saved[0].clone();
        assert_eq!(summary(&file).keys, 1 + LOST_KEYS);
        assert_eq!(file.metadata().unwrap().mode() & 0o007, 0, "others can read it");
        let command = format!("redoubt restore --saved {} ", file.display());
        assert_contains(&program.as_ref().unwrap().log(), &[&command]);
        file
    }
}

/// Returns the nodes, the master's cell and a standby's cell, which all have the key `kept`.
async fn two_cells(program: &Path) -> (NodeSet, Cell, Cell) {
    let nodes = NodeSet::start("").await;
    let master = Cell::start(&nodes, "master", program).await;
    master.write("SET kept 1").await;
    let standby = Cell::start(&nodes, "standby", program).await;
    standby.wait_for("kept").await;
    (nodes, master, standby)
}

/// Like [`two_cells`], and recovers a node that has missed the last writes. Only that node and the two servers run afterwards.
async fn recovered(program: &Path) -> (NodeSet, Cell, Cell) {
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
    master.write(&format!("MSET{pairs}")).await;
    standby.wait_for("lost-0").await;
    standby.kill_programs().await;
    master.kill_programs().await;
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
    let mut server = standby.direct().await;
    let replid = info_field(&mut server, "replication", "master_replid").await;
    let offset = master_offset(&mut server).await;
    standby.start_replay(&nodes);
    standby.start_proxy(&nodes);
    standby.write("SET new 1").await;
    assert_eq!(query::<u64>(&mut standby.direct().await, "DBSIZE").await, 2);

    let file = standby.only_copy("replay", &standby.replay);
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
        query::<u64>(&mut standby.direct().await, "DBSIZE").await,
        2 + LOST_KEYS
    );
}

#[tokio::test]
async fn h35_a_standby_is_saved_on_redis_7_0() {
    the_only_cell_is_saved_and_takes_over(Path::new(REDIS_SERVER)).await;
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
    let program = Path::new(REDIS_SERVER);
    let (nodes, mut master, mut standby) = recovered(program).await;
    // The journal grows past the old servers' offsets.
    let new = Cell::start(&nodes, "new", program).await;
    new.write(&format!("SET new {}", "x".repeat(100_000))).await;

    let dirs = [master.dir.path().join("proxy"), standby.dir.path().join("replay")];
    dirs.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    master.start_replay(&nodes);
    master.start_proxy(&nodes);
    standby.start_replay(&nodes);
    let endpoints = nodes.endpoints();
    eventually("a verdict with both remedies", SOON, || async {
        let (_, verdict, _) = redoubt(&["health", "--endpoints", &endpoints]).await;
        let remedies = ["`aside-dir` of redoubt-replay", "the proxy's `--aside-dir`"];
        ensure(remedies.iter().all(|remedy| verdict.contains(remedy)), verdict)
    })
    .await;
    dirs.iter().for_each(|dir| std::fs::create_dir(dir).unwrap());

    standby.wait_for("new").await;
    standby.only_copy("replay", &standby.replay);
    master.wait_for("new").await;
    master.only_copy("proxy", &master.proxy);
    // A replay can't know what a proxy has saved.
    master.only_copy("replay", &master.replay);
    assert_eq!(new.saved_by("replay"), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn h35_no_replay_saves_a_server_in_an_ordinary_failover() {
    let (nodes, mut master, standby) = two_cells(Path::new(REDIS_SERVER)).await;
    master.proxy.take().unwrap().kill().await;
    exec(&mut master.direct().await, ("SET", "unacknowledged", 1)).await;
    standby.write("SET new 1").await;
    master.start_proxy(&nodes);
    master.wait_for("new").await;
    for cell in [&master, &standby] {
        assert_eq!(cell.saved_by("replay"), Vec::<PathBuf>::new());
    }
}
