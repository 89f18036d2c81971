//! A kept connection gives the same results as a new one.

use super::{Front, SOON, add_users, call, client_of, hand_over, keeping_cells, user_of, wait_for_roles};
use redoubt_tests::{CellPlan, DevCluster, NodeSet, Options, RawClient, exec, query};
use std::collections::BTreeSet;

fn hash(script: &str) -> String {
    redis::Script::new(script).get_hash().to_owned()
}

#[tokio::test]
async fn a_transaction_with_a_sent_script_runs_whole_or_not_at_all() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    add_users(&cluster, &["app", "limited"]).await;
    let mut admin = cluster.connect("front-1").await;
    exec(&mut admin, ("ACL", "SETUSER", "limited", "-script")).await;
    let mut clients = Vec::new();
    for (key, user, others, script, reply, is_kept) in [
        ("many", "app", 500, "return 1", ":1\r\n", false),
        ("right", "limited", 0, "return 2", ":2\r\n", false),
        (
            "error",
            "app",
            0,
            "return {err='NOFUNDS today'}",
            "-NOFUNDS today\r\n",
            true,
        ),
    ] {
        let mut client = user_of(&cluster, "front-1", user).await;
        client
            .exchange(&[b"EVAL", script.as_bytes(), b"0"], reply, SOON)
            .await;
        let others = String::from_iter((0..others).map(|number| format!("EVAL --{number} 0|")));
        client.replies_to(&others, SOON).await;
        clients.push((client, key, hash(script), reply, is_kept));
    }
    hand_over(&cluster).await;
    for (mut client, key, sha, reply, is_kept) in clients {
        let transaction = format!("MULTI\r\nDECRBY {key} 5\r\nEVALSHA {sha} 0\r\nEXEC\r\n");
        client.send_bytes(transaction.as_bytes()).await;
        match is_kept {
            true => {
                client
                    .expect(
                        &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:-5\r\n{reply}"),
                        SOON,
                    )
                    .await
            }
            false => client.assert_closed_without_data(SOON, key).await,
        }
        assert_eq!(query::<bool>(&mut admin, ("EXISTS", key)).await, is_kept);
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_found_script_and_a_large_argument_close_no_client() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    exec(
        &mut cluster.connect(serving.proxy).await,
        ("SCRIPT", "LOAD", "return 1"),
    )
    .await;
    let mut clients = vec![client_of(&cluster, "front-1").await];
    call(
        &mut clients[0],
        &format!("SCRIPT EXISTS {}", hash("return 1")),
        "*1\r\n:1\r\n",
    )
    .await;
    for large in [vec![b'x'; 100_000], vec![b'x'; 9 << 20]] {
        for (command, reply) in [
            (&["SET", "k"][..], "+OK\r\n"),
            (&["EVAL", "return 2", "0"], ":2\r\n"),
        ] {
            let mut client = client_of(&cluster, "front-1").await;
            let args = Vec::from_iter(command.iter().map(|it| it.as_bytes()).chain([&large[..]]));
            client.exchange(&args, reply, SOON).await;
            clients.push(client);
        }
    }
    hand_over(&cluster).await;
    for (number, client) in (1..).zip(&mut clients) {
        call(client, "INCR n", &format!(":{number}\r\n")).await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_scan_after_a_subscription_misses_no_key() {
    let mut cluster = DevCluster::start(keeping_cells()).await;
    wait_for_roles(&cluster).await;
    let fill = "for i = 1, 1000 do redis.call('SET', 'key' .. i, '') end";
    exec(&mut cluster.connect("front-1").await, ("EVAL", fill, 0)).await;
    let mut client = client_of(&cluster, "front-1").await;
    client.replies_to("SUBSCRIBE news|UNSUBSCRIBE", SOON).await;
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    for page in 0.. {
        let reply = client.replies_to(&format!("SCAN {cursor} COUNT 500"), SOON).await;
        found.extend(
            reply
                .lines()
                .filter(|it| it.starts_with("key"))
                .map(str::to_owned),
        );
        cursor = reply.lines().nth(2).unwrap().to_owned();
        if page == 0 {
            hand_over(&cluster).await;
            // A pool may continue the scan on any connection.
            client = client_of(&cluster, "front-1").await;
        } else if cursor == "0" {
            break;
        }
    }
    assert_eq!(found.len(), 1000);
    cluster.down().await;
}

#[tokio::test]
async fn the_writes_of_clients_that_have_given_up_do_not_run() {
    let mut cluster = DevCluster::start(Options::default().replicas(0).front()).await;
    let mut half_closed = RawClient::connect(cluster.port("front-1")).await;
    let mut clients = vec![client_of(&cluster, "front-1").await];
    half_closed.send(&[b"INCR", b"n"]).await;
    half_closed.close_write().await;
    half_closed.expect(":1\r\n", SOON).await;

    cluster.dev("stop", "proxy-1").await;
    for _ in 0..8 {
        clients.push(RawClient::connect(cluster.port("front-1")).await);
    }
    for mut client in clients {
        client.send(&[b"INCR", b"n"]).await;
    }
    let mut retry = RawClient::connect(cluster.port("front-1")).await;
    retry.send(&[b"INCR", b"n"]).await;
    cluster.dev("start", "proxy-1").await;
    retry.expect(":2\r\n", SOON).await;
    // A waiting client tries the cell again within this time.
    tokio::time::sleep(std::time::Duration::from_millis(600)).await;
    call(&mut retry, "INCR n", ":3\r\n").await;
    cluster.down().await;
}

#[tokio::test]
async fn a_new_password_closes_the_clients_without_a_login() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = CellPlan::new("cell-1", &nodes.endpoints()).in_temp_dir();
    cell.start().await;
    let front = Front::start(&nodes.endpoints(), "").await;
    let mut client = front.client().await;
    cell.proxy.stop_cleanly().await;
    cell.kill().await;
    cell.require_password("pw");
    cell.start().await;
    client.send(&[b"GET", b"k"]).await;
    client
        .assert_closed_without_data(SOON, "a client without a login")
        .await;
    let mut client = RawClient::connect(front.port).await;
    call(&mut client, "GET k", "-NOAUTH Authentication required.\r\n").await;
    call(&mut client, "AUTH pw", "+OK\r\n").await;
}
