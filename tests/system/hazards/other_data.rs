//! H35: a cell is set up on a host whose server has data from before Redoubt. The first full sync must not erase that data.

use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, Server, connect, ensure, eventually, exec, query, redoubt,
    try_connect_as, try_query, wait_for_log,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Prepares a cell whose server loads the RDB file of `former`, which holds the key `precious`.
async fn on_file_of(nodes: &NodeSet, former: &Server) -> CellProcesses {
    let cell = CellPlan::new("a", &nodes.endpoints()).in_temp_dir();
    let mut conn = former.connect().await;
    exec(&mut conn, ("SET", "precious", "data")).await;
    exec(&mut conn, "SAVE").await;
    let (_, dir): (String, String) = query(&mut conn, ("CONFIG", "GET", "dir")).await;
    std::fs::copy(format!("{dir}/dump.rdb"), cell.dir().join("dump.rdb")).unwrap();
    cell
}

#[tokio::test]
async fn h35_a_server_that_starts_with_other_data_keeps_it_until_its_file_is_moved() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = on_file_of(&nodes, &Server::start(&[]).await).await;
    cell.start().await;
    wait_for_log("a full sync would erase that data", SOON, || cell.replay.log()).await;
    wait_for_log("run `redoubt adopt`", SOON, || cell.replay.log()).await;
    let kept: String = query(&mut connect(cell.server_port).await, ("GET", "precious")).await;
    assert_eq!(kept, "data");
    eventually("the cause before its effect", SOON, || async {
        let (_, health, _) = redoubt(&["health", "--endpoints", &nodes.endpoints()]).await;
        let after_cause = health.split_once("would erase that data").unwrap_or_default().1;
        ensure(after_cause.contains("link to the replay is down"), health)
    })
    .await;

    cell.server.kill().await;
    std::fs::remove_file(cell.dir().join("dump.rdb")).unwrap();
    cell.start().await;
    cell.wait_until_serving().await;
}

#[tokio::test]
async fn h35_a_server_that_starts_at_another_streams_position_is_saved() {
    let nodes = NodeSet::start_single("").await;
    // Only a master with a replica writes its position into its RDB file.
    let former = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let _replica = Server::start(&["--replicaof", "127.0.0.1", &former.port.to_string()]).await;
    eventually("a replica", SOON, || async {
        let replicas: u32 = query(&mut former.connect().await, ("WAIT", 1, 100)).await;
        ensure(replicas == 1, "none is online")
    })
    .await;
    let mut cell = on_file_of(&nodes, &former).await;
    cell.start().await;
    cell.wait_until_serving().await;

    let names = std::fs::read_dir(cell.dir()).unwrap();
    let mut names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let name = names
        .find(|name| name.starts_with("aside-"))
        .expect("a saved file");
    let saved = Server::start(&["--dir", cell.dir().to_str().unwrap(), "--dbfilename", &name]).await;
    let kept: String = query(&mut saved.connect().await, ("GET", "precious")).await;
    assert_eq!(kept, "data");
}

#[tokio::test]
async fn h35_a_server_with_other_data_and_a_password_that_the_replay_lacks_keeps_its_data() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = on_file_of(&nodes, &Server::start(&[]).await).await;
    let file = cell.require_password("secret");
    cell.replay.env.clear();
    cell.start().await;
    wait_for_log("refused: the servers demand a login", SOON, || cell.replay.log()).await;

    // The remedy of that refusal lets the replay see the data.
    let mut server = try_connect_as(cell.server_port, "", "secret").await.unwrap();
    exec(&mut server, ("CONFIG", "SET", "masterauth", "secret")).await;
    cell.replay.set_flag("--listen-password-file", file.display());
    cell.replay.restart().await;
    wait_for_log("a full sync would erase that data", SOON, || cell.replay.log()).await;
    assert_eq!(query::<String>(&mut server, ("GET", "precious")).await, "data");
}

#[tokio::test]
async fn h35_a_server_with_a_refused_aof_keeps_its_data_after_the_journals_first_write() {
    let nodes = NodeSet::start_single("").await;
    let [mut refused, mut other] =
        ["a", "b"].map(|name| CellPlan::new(name, &nodes.endpoints()).in_temp_dir());
    let aof = "*3\r\n$3\r\nSET\r\n$8\r\nprecious\r\n$4\r\ndata\r\n";
    std::fs::write(refused.dir().join("appendonly.aof"), aof).unwrap();
    refused.server.set_flag("--appendonly", "yes");
    refused.start().await;
    wait_for_log("a full sync would erase that data", SOON, || refused.replay.log()).await;
    other.start().await;
    other.wait_until_serving().await;
    exec(&mut connect(other.port).await, ("SET", "k", "v")).await;
    let refusals = || refused.server.log().matches("would erase that data").count();
    let before = refusals();
    eventually("two more refusals", SOON, || async {
        ensure(refusals() >= before + 2, refused.server.log())
    })
    .await;
    let kept: String = query(&mut connect(refused.server_port).await, ("GET", "precious")).await;
    assert_eq!(kept, "data");
}

#[tokio::test]
async fn h35_a_cell_that_restarts_from_its_own_aof_gets_its_full_sync() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = CellPlan::new("a", &nodes.endpoints()).in_temp_dir();
    cell.server.set_flag("--appendonly", "yes");
    cell.start().await;
    cell.wait_until_serving().await;
    exec(&mut connect(cell.port).await, ("SET", "own", "data")).await;
    eventually("a complete AOF", SOON, || async {
        let info = try_query::<String>(&mut connect(cell.server_port).await, "INFO").await;
        let info = info.unwrap_or_default();
        let is_idle = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
        ensure(is_idle.iter().all(|field| info.contains(field)), info)
    })
    .await;
    cell.kill().await;
    cell.start().await;
    cell.wait_until_serving().await;
}
