//! Every port applies the server's protected mode, and no cell without a login serves after a master that demanded one.

use crate::failover::kept::front::Front;
use crate::support::LONG_LEASE;
use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, assert_contains, config_set, connect, ensure, eventually, exec,
    free_port, isolated, query, redoubt, succeeded, try_connect_as, wait_for_link, wait_for_successor,
    words_of,
};
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(60);
/// An address beyond loopback, in the test's private network.
pub(crate) const REMOTE: &str = "10.77.0.2";

pub(crate) fn add_remote_address() {
    let line = format!("address add {REMOTE}/32 dev lo");
    assert!(
        Command::new("ip")
            .args(words_of(&line))
            .status()
            .unwrap()
            .success()
    );
}

/// Lets other hosts reach the proxy of `cell`.
pub(crate) fn open_to_other_hosts(cell: &mut CellProcesses) {
    cell.proxy.set_flag("--listen", format!("0.0.0.0:{}", cell.port));
    cell.proxy
        .set_flag("--advertise", format!("{REMOTE}:{}", cell.port));
}

/// Returns the first line that a client at `host` gets after it has sent `bytes`.
pub(crate) async fn first_line(host: &str, port: u16, bytes: &str) -> String {
    let mut conn = TcpStream::connect((host, port)).await.unwrap();
    conn.write_all(bytes.as_bytes()).await.unwrap();
    let mut line = String::new();
    BufReader::new(conn).read_line(&mut line).await.unwrap();
    line
}

async fn wait_for_answer(host: &str, port: u16, wanted: &str) {
    eventually(wanted, SOON, || async {
        let line = first_line(host, port, "DBSIZE\r\n").await;
        ensure(line.starts_with(wanted), line)
    })
    .await;
}

fn cell(name: &str, nodes: &NodeSet) -> CellProcesses {
    CellPlan::new(name, &nodes.endpoints()).in_temp_dir()
}

async fn admin(nodes: &NodeSet, line: &str) -> (i32, String, String) {
    redoubt(&words_of(&format!("{line} --endpoints {}", nodes.endpoints()))).await
}

async fn wait_for_health(nodes: &NodeSet, words: &str) {
    eventually(words, SOON, || async {
        let (_, health, _) = admin(nodes, "health").await;
        ensure(health.contains(words), health)
    })
    .await;
}

async fn hand_over(nodes: &NodeSet, flags: &str) {
    eventually("a handover", SOON, || async {
        let (code, _, err) = admin(nodes, format!("failover {flags}").trim_end()).await;
        ensure(code == 0, err)
    })
    .await;
}

#[tokio::test]
async fn every_port_denies_other_hosts_while_the_server_is_protected() {
    if isolated().is_none() {
        return;
    }
    add_remote_address();
    let nodes = NodeSet::start_single("").await;
    let (mut cells, mut ports) = (["a", "b"].map(|name| cell(name, &nodes)), Vec::new());
    for cell in &mut cells {
        let stale = free_port();
        open_to_other_hosts(cell);
        cell.proxy.add_flags(LONG_LEASE);
        cell.proxy.set_flag("--stale-reads", format!("0.0.0.0:{stale}"));
        cell.start().await;
        cell.wait_until_serving().await;
        ports.extend([cell.port, stale]);
    }
    let mut fronts = Vec::new();
    for flags in ["", "--keep-clients none"] {
        fronts.push(Front::start_at("0.0.0.0", &nodes.endpoints(), flags).await);
    }
    ports.extend(fronts.iter().map(|front| front.port));
    // A client can send the marker of a forwarding cell too.
    let marker = "*2\r\n$4\r\nECHO\r\n$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n";
    assert_contains(&first_line(REMOTE, cells[0].port, marker).await, &["-DENIED"]);
    for &port in &ports {
        let denial = first_line(REMOTE, port, "DBSIZE\r\n").await;
        assert_contains(&denial, &["-DENIED", "protected-mode no"]);
        wait_for_answer("127.0.0.1", port, ":0").await;
    }
    // Both cells deny the same clients, so either may serve.
    hand_over(&nodes, "--to b").await;

    config_set(&mut connect(cells[1].server_port).await, "protected-mode", "no").await;
    wait_for_health(&nodes, "it would deny the clients from other hosts").await;
    let (code, _, err) = admin(&nodes, "failover").await;
    assert!(code == 1 && err.contains("CONFIG SET protected-mode no"), "{err}");
    config_set(&mut connect(cells[0].server_port).await, "protected-mode", "no").await;
    for port in ports {
        wait_for_answer(REMOTE, port, ":0").await;
    }
    hand_over(&nodes, "--to a").await;
}

#[tokio::test]
async fn a_cell_without_a_login_serves_after_a_master_with_one_only_by_consent() {
    let nodes = NodeSet::start_single("").await;
    let [mut master, mut standby] = ["a", "b"].map(|name| cell(name, &nodes));
    master.require_password("secret");
    master.start().await;
    master.wait_until_serving().await;
    let mut client = try_connect_as(master.port, "", "secret").await.unwrap();
    exec(&mut client, ("SET", "k", "v")).await;
    standby.start().await;
    wait_for_health(
        &nodes,
        "its server needs no login, but the last master demanded one",
    )
    .await;
    let (code, _, err) = admin(&nodes, "failover").await;
    assert!(code == 1 && err.contains("--allow-no-login"), "{err}");

    // A new process has only the journal's record.
    master.kill().await;
    standby.kill().await;
    standby.start().await;
    eventually("the refusal", SOON, || async {
        let (code, health, _) = admin(&nodes, "health").await;
        ensure(code == 2 && health.contains("its server needs no login"), health)
    })
    .await;
    assert!(!standby.proxy.log().contains("serving epoch="));

    standby.proxy.add_flags("--allow-no-login");
    standby.proxy.restart().await;
    standby.wait_until_serving().await;
    assert_eq!(
        query::<String>(&mut connect(standby.port).await, ("GET", "k")).await,
        "v"
    );

    // The consent holds for the later cells.
    let mut later = cell("c", &nodes);
    later.start().await;
    hand_over(&nodes, "--to c").await;
}

#[tokio::test]
async fn a_password_that_only_the_masters_server_gets_moves_no_client_to_an_open_standby() {
    let nodes = NodeSet::start_single("").await;
    let [mut master, mut standby] = ["a", "b"].map(|name| cell(name, &nodes));
    master.proxy.add_flags(LONG_LEASE);
    master.start().await;
    master.wait_until_serving().await;
    standby.start().await;
    wait_for_link(standby.server_port, SOON).await;
    config_set(&mut connect(master.server_port).await, "requirepass", "secret").await;
    wait_for_health(&nodes, "--upstream-password-file").await;
    wait_for_health(&nodes, "but the last master demanded one").await;
    assert!(!standby.proxy.log().contains("serving epoch="));
}

#[tokio::test]
async fn a_handover_to_a_cell_that_would_evict_keys_needs_consent() {
    let nodes = NodeSet::start_single("").await;
    let [mut master, mut small] = ["a", "b"].map(|name| cell(name, &nodes));
    small
        .server
        .add_flags("--maxmemory 4mb --maxmemory-policy allkeys-lru");
    master.start().await;
    master.wait_until_serving().await;
    let (mut client, value) = (connect(master.port).await, "v".repeat(100_000));
    for key in 0..100 {
        exec(&mut client, ("SET", key, &value)).await;
    }
    small.start().await;
    eventually("the refusal", SOON, || async {
        let (code, _, err) = admin(&nodes, "failover").await;
        assert_ne!(code, 0);
        ensure(err.contains("--accept-eviction"), err)
    })
    .await;
    assert_eq!(query::<u64>(&mut client, "DBSIZE").await, 100);
    succeeded(admin(&nodes, "failover --accept-eviction").await);
}

#[tokio::test]
async fn a_repeated_memory_limit_reaches_a_standby_that_has_another() {
    let nodes = NodeSet::start_single("").await;
    let [mut master, mut standby] = ["a", "b"].map(|name| cell(name, &nodes));
    master.proxy.add_flags(LONG_LEASE);
    master.start().await;
    master.wait_until_serving().await;
    standby.start().await;
    wait_for_link(standby.server_port, SOON).await;
    let (mut client, server) = (connect(master.port).await, connect(standby.server_port).await);
    let wait_for_limit = || {
        eventually("the master's limit", SOON, || async {
            let limit: Vec<String> = query(&mut server.clone(), ("CONFIG", "GET", "maxmemory")).await;
            ensure(limit[1] == "90000000", format!("{limit:?}"))
        })
    };
    config_set(&mut client, "maxmemory", "90000000").await;
    wait_for_limit().await;
    // A fit cell has got all settings, so it keeps a direct change.
    wait_for_successor(&nodes.client("default"), None, SOON).await;
    config_set(&mut server.clone(), "maxmemory", "50000000").await;
    wait_for_health(&nodes, "CONFIG SET maxmemory 90000000").await;
    config_set(&mut client, "maxmemory", "90000000").await;
    wait_for_limit().await;
}
