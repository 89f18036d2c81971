//! A revoked login reads at no port.

use super::{SOON, client, run, servers, two_cells, wait_until_well};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    Cell, DevCluster, NodeSet, RawClient, connect, ensure, eventually, redoubt_until_success, try_connect_as,
    try_exec,
};

/// Returns the standby's port for stale reads.
async fn stale_reads_port(cluster: &DevCluster) -> u16 {
    cluster.port(&servers(cluster).await.1.replace("master", "proxy")) + 4
}

async fn reader(port: u16, user: &str, password: &str) -> MultiplexedConnection {
    eventually("a read at the standby", SOON, || async {
        let mut reader = try_connect_as(port, user, password).await?;
        try_exec(&mut reader, ("GET", "k")).await.map(|()| reader)
    })
    .await
}

async fn wait_until_closed(reader: &MultiplexedConnection) {
    eventually("a closed connection", SOON, || async {
        let read = try_exec(&mut reader.clone(), ("GET", "k")).await;
        ensure(read.is_err_and(|error| error.is_io_error()), "it is open")
    })
    .await;
}

#[tokio::test]
async fn h32_cells_that_start_while_a_node_is_down_keep_a_deletion() {
    let mut nodes = NodeSet::start("").await;
    nodes.stop(2).await;
    let cells = [
        Cell::start(&nodes, "default").await,
        Cell::start(&nodes, "default").await,
    ];
    let endpoints = nodes.endpoints();
    let change_and_hand_over = async |line: &str| {
        cells[0].wait_until_serving().await;
        run(&mut connect(cells[0].port).await, &[line]).await;
        redoubt_until_success(&["failover", "--endpoints", &endpoints], SOON).await;
        cells[0].wait_until_serving().await;
        try_connect_as(cells[0].port, "ann", "secret").await.is_ok()
    };
    assert!(change_and_hand_over("ACL SETUSER ann on >secret +@all").await);
    nodes.start_node(2);
    assert!(!change_and_hand_over("ACL DELUSER ann").await);
}

#[tokio::test]
async fn h32_a_replaced_password_never_logs_in_at_a_standby() {
    let cluster = DevCluster::start(two_cells().flags("master", "--user app on >old ~* +@all")).await;
    let (mut admin, port) = (client(&cluster).await, stale_reads_port(&cluster).await);
    reader(port, "app", "old").await;
    run(&mut admin, &["ACL SETUSER app resetpass >new"]).await;
    assert!(
        try_connect_as(port, "app", "old").await.is_err(),
        "right after the reply"
    );

    // The server's configuration still has the old password.
    let (_, standby) = servers(&cluster).await;
    cluster.wait_for_restart(standby, cluster.kill(standby)).await;
    let old_logins = async {
        while try_connect_as(port, "app", "old").await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        biased;
        () = old_logins => panic!("the old password logs in"),
        _ = reader(port, "app", "new") => {}
    }
}

#[tokio::test]
async fn h32_a_standby_closes_the_connections_that_the_master_closes() {
    let cluster = DevCluster::start(two_cells()).await;
    let mut admin = client(&cluster).await;
    let create = |user: &str| format!("ACL SETUSER {user} on >secret ~* +@all");
    for user in ["bystander", "deleted", "killed", "recreated"] {
        run(&mut admin, &[&create(user)]).await;
    }
    wait_until_well(&cluster).await;
    let port = stale_reads_port(&cluster).await;
    let mut bystander = reader(port, "bystander", "secret").await;
    for (user, lines) in [
        (
            "deleted",
            &["ACL DELUSER deleted", "ACL SETUSER bystander &news"][..],
        ),
        ("killed", &["ACL SETUSER killed off", "CLIENT KILL USER killed"]),
        (
            "recreated",
            &["MULTI", "ACL DELUSER recreated", &create("recreated"), "EXEC"],
        ),
    ] {
        let reader = reader(port, user, "secret").await;
        run(&mut admin, lines).await;
        wait_until_closed(&reader).await;
    }
    run(&mut bystander, &["PING"]).await;

    // The proxy sees no reply to these commands.
    let mut silent = RawClient::connect(cluster.port("proxy-1")).await;
    silent
        .send_bytes(b"CLIENT REPLY OFF\r\nCLIENT KILL USER bystander\r\n")
        .await;
    wait_until_closed(&bystander).await;

    for commands in [
        &[
            "ACL SETUSER bystander reset",
            "ACL SETUSER bystander on >secret ~* &news +@all",
        ][..],
        &["CLIENT KILL TYPE pubsub"],
    ] {
        let mut subscriber = RawClient::connect(port).await;
        subscriber
            .exchange(&[b"AUTH", b"bystander", b"secret"], "+OK\r\n", SOON)
            .await;
        subscriber.subscribe("news", SOON).await;
        run(&mut admin, &[&["MULTI"], commands, &["EXEC"]].concat()).await;
        subscriber.assert_closed_without_data(SOON, commands[0]).await;
    }
}
