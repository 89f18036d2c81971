//! H35: a cell is set up on a host whose server has data from before Redoubt. The first full sync must not erase that data.

use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, Server, connect, eventually, exec, query, wait_for_log,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Starts a cell whose server loads the RDB file of `former`, which holds the key `precious`.
async fn start_on_file_of(nodes: &NodeSet, former: &Server) -> CellProcesses {
    let mut cell = CellPlan::new("a", &nodes.endpoints()).in_temp_dir();
    let mut conn = former.connect().await;
    exec(&mut conn, ("SET", "precious", "data")).await;
    exec(&mut conn, "SAVE").await;
    let (_, dir): (String, String) = query(&mut conn, ("CONFIG", "GET", "dir")).await;
    std::fs::copy(format!("{dir}/dump.rdb"), cell.dir().join("dump.rdb")).unwrap();
    cell.start().await;
    cell
}

#[tokio::test]
async fn h35_a_server_that_starts_with_other_data_keeps_it_until_its_file_is_moved() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = start_on_file_of(&nodes, &Server::start(&[]).await).await;
    wait_for_log("a full sync would erase that data", SOON, || cell.replay.log()).await;
    wait_for_log("run `redoubt adopt`", SOON, || cell.replay.log()).await;
    let kept: String = query(&mut connect(cell.server_port).await, ("GET", "precious")).await;
    assert_eq!(kept, "data");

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
        redoubt_tests::ensure(replicas == 1, "none is online")
    })
    .await;
    let cell = start_on_file_of(&nodes, &former).await;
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
