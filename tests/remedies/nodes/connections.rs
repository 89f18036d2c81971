//! Nodes that run, but to which the command can't connect.

use super::start;
use crate::acts::send;
use crate::deployment::problems;
use redoubt_tests::isolated;
use std::fs;
use std::net::UdpSocket;
use std::process::Command;

#[tokio::test]
#[ignore = "each verdict waits several times for the silent node"]
async fn a_leader_without_file_descriptors_degrades_and_needs_no_recovery() {
    let deployment = start().await;
    let (leader, _) = deployment.nodes.wait_for_spread_leaders().await[&deployment.journal];
    deployment.wait_until_well().await;
    let port = deployment.cells[deployment.serving().await].port;
    send(port, "SET k 1").await;
    // Only the soft limit changes, so the test needs no root to raise it again.
    let limit_files = |files: u32| {
        let pid = deployment.nodes.program(leader).pid();
        let flags = [format!("--pid={pid}"), format!("--nofile={files}:")];
        assert!(Command::new("prlimit").args(flags).status().unwrap().success());
    };
    limit_files(5);
    let silent = deployment
        .wait_for("leader_silent", deployment.nodes.address(leader))
        .await;
    assert_eq!(silent.level, "degraded");
    silent.advises("prlimit");
    send(port, "SET k 2").await;
    limit_files(1024);
    deployment.wait_until_well().await;
}

/// The test has its own network and mounts. Its name server is a socket on loopback that never answers.
#[tokio::test]
#[ignore = "needs root"]
async fn a_silent_name_server_is_named() {
    let Some(scratch) = isolated() else { return };
    let _name_server = UdpSocket::bind("127.0.0.1:53").unwrap();
    let settings = scratch.join("resolv.conf");
    // A look-up lasts longer than the deadline of a connection.
    fs::write(&settings, "nameserver 127.0.0.1\noptions timeout:2 attempts:1\n").unwrap();
    let mounted = Command::new("mount")
        .arg("--bind")
        .arg(&settings)
        .arg("/etc/resolv.conf")
        .status();
    assert!(mounted.unwrap().success());
    let found = problems(&["--endpoints=node.invalid:7100"]).await;
    found[0].advises("`getent hosts node.invalid`");
    assert!(!found[0].remedy.contains("redoubt-journal"), "{found:?}");
}
