//! Tests that the error messages for common user mistakes name the cause and the next step.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_tests::{
    NodeSet, Options, Program, Server, certificate, client_config, eventually, free_address, redoubt,
    succeeded, try_connect_as, try_exec, wait_for_log,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

async fn wait_for_program_log(program: &Program, text: &str) {
    wait_for_log(text, SOON, || program.log()).await;
}

/// Starts a node on loopback with the certificate that `redoubt certs FLAG HOST` makes. Returns the node and its address.
async fn node_with_certificate(dir: &Path, flag: &str, host: &str) -> (Program, String) {
    let (certs, address) = (dir.join("certs"), free_address());
    succeeded(redoubt(&["certs", certs.to_str().unwrap(), flag, host]).await);
    let data = dir.join("data");
    let args = [
        "--name",
        "n",
        "--listen",
        &address,
        "--dir",
        data.to_str().unwrap(),
    ];
    let variables = certificate(&certs, &format!("{}-{host}", flag.trim_start_matches('-'))).variables();
    let node = Program::start_with_env(&variables, "redoubt-journal", &args, &dir.join("log"));
    wait_for_program_log(&node, "listening").await;
    (node, address)
}

#[tokio::test]
async fn the_error_for_missing_tls_names_the_variables_to_set() {
    let dir = tempfile::tempdir().unwrap();
    let (node, address) = node_with_certificate(dir.path(), "--node", "127.0.0.1").await;
    // The node's TLS alert may arrive before or after the client's writes. The test repeats the request to cover both orders.
    for _ in 0..30 {
        let config = client_config(vec![address.clone()], "default");
        let response = Client::new(Env::real(), config).identify(&address).await;
        let why = response.unwrap_err().to_string();
        assert!(why.contains("requires TLS: set REDOUBT_CLUSTER_CA"), "{why}");
    }
    for command in ["status", "events"] {
        let (code, _, err) = redoubt(&[command, "--endpoints", &address]).await;
        assert!(code == 3 && err.contains("REDOUBT_CLUSTER_CA"), "{err}");
        assert!(!err.contains("that the nodes run"), "{err}");
    }
    wait_for_program_log(&node, "it does not use TLS").await;
    assert!(!node.log().contains("redoubt certs"), "{}", node.log());
}

#[tokio::test]
async fn a_node_reports_a_certificate_for_the_wrong_role_or_host() {
    for (flag, host, cause) in [
        (
            "--cell",
            "127.0.0.1",
            "has the role writer, and a node needs the role node",
        ),
        (
            "--node",
            "journal-2.test",
            r#"names only the hosts ["journal-2.test"]"#,
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (node, _) = node_with_certificate(dir.path(), flag, host).await;
        wait_for_program_log(&node, cause).await;
        wait_for_program_log(&node, "redoubt certs DIRECTORY --node 127.0.0.1").await;
    }
}

#[tokio::test]
async fn errors_advise_replacing_a_wiped_node() {
    let mut nodes = NodeSet::start("").await;
    nodes.kill(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    nodes.start_node(2);
    let (all, wiped) = (nodes.endpoints(), nodes.address(2));
    let client = nodes.client("default");
    eventually("the empty node", SOON, || client.identify(wiped)).await;
    let replace = format!("redoubt member replace {} {wiped}", NodeSet::name(2));
    for (command, endpoints, next_step) in [
        ("status", all.as_str(), replace.as_str()),
        ("bootstrap", &all, &replace),
        ("status", wiped, "redoubt member replace"),
        ("events", wiped, "redoubt member replace"),
    ] {
        let (_, out, err) = redoubt(&[command, "--endpoints", endpoints]).await;
        assert!(err.contains(next_step), "{command}: {out}{err}");
    }
}

#[tokio::test]
async fn a_compaction_without_the_servers_password_names_the_setting() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password").display().to_string();
    std::fs::write(&file, "secret").unwrap();
    let cluster = start_without_proxy(Options::default().arg("replay", "--allow-no-login")).await;
    cluster.dev("stop", "master-1").await;
    let replay = cluster.port("replay-1").to_string();
    let settings = ["--replicaof", "127.0.0.1", &replay];
    let server = Server::start_with_password(Path::new("redis-server"), &settings, "secret").await;
    let proxy = Standby::start_with(&cluster, server.port, None, &["--upstream-password-file", &file]).await;
    eventually("a write", SOON, || async {
        let mut client = try_connect_as(proxy.port, "", "secret").await?;
        try_exec(&mut client, ("SET", "k", "v")).await
    })
    .await;
    let (code, _, err) = cluster.admin(&["compact"]).await;
    assert!(code != 0 && err.contains("NOAUTH"), "{err}");
    assert!(err.contains("replica-password-file"), "{err}");
}
