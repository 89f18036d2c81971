//! Nodes without TLS, and nodes whose certificates expire.

use super::wait_until_all_are_well;
use crate::deployment::{Problem, SOON, problems};
use redoubt_security::{Authority, Pem, Role, Subject};
use redoubt_tests::sharded::Process;
use redoubt_tests::{eventually, free_address, isolated, redoubt, succeeded, words_of};
use std::fs;
use std::process::Command;
use time::{Duration, OffsetDateTime};

const ENDPOINTS: &str = "--endpoints=10.77.0.1:7101,10.77.0.1:7102,10.77.0.1:7103";

async fn wait_for(flags: &[&str], kind: &str, words: &str) -> Problem {
    eventually(kind, SOON, || async {
        let problems = problems(flags).await;
        let found = problems
            .iter()
            .find(|problem| problem.kind == kind && problem.message.contains(words));
        found.cloned().ok_or(format!("{problems:#?}"))
    })
    .await
}

/// Gives `owner` a certificate for 100 days, which the CA in `tls` has signed `days_ago`.
fn sign_earlier(tls: &str, owner: &str, role: Role, days_ago: i64) {
    let [cert, key] =
        ["ca.pem", "ca-key.pem"].map(|name| fs::read_to_string(format!("{tls}/{name}")).unwrap());
    let subject = Subject {
        name: owner.to_owned(),
        role,
        hosts: Vec::from_iter(owner.strip_prefix("node-").map(str::to_owned)),
        days: 100,
    };
    let signed_at = OffsetDateTime::now_utc() - Duration::days(days_ago);
    let old = Authority::open(&Pem { cert, key })
        .unwrap()
        .sign(&subject, signed_at)
        .unwrap();
    fs::write(format!("{tls}/{owner}/cert.pem"), old.cert).unwrap();
    fs::write(format!("{tls}/{owner}/key.pem"), old.key).unwrap();
}

#[tokio::test]
async fn an_expired_certificate_of_the_node_or_of_the_command_is_renewed() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, address) = (scratch.path().display(), free_address());
    let tls = format!("{dir}/tls");
    succeeded(redoubt(&["certs", &tls, "--node", "127.0.0.1"]).await);
    sign_earlier(&tls, "node-127.0.0.1", Role::Node, 200);
    sign_earlier(&tls, "admin", Role::Admin, 200);
    let files = |owner: &str| {
        ["ca", "cert", "key"]
            .map(|file| format!("--cluster-{file}={tls}/{owner}/{file}.pem"))
            .join(" ")
    };
    let line = format!(
        "--name n1 --dir {dir}/n1 --listen {address} {}",
        files("node-127.0.0.1")
    );
    let mut node = Process::new("redoubt-journal", &line, scratch.path().join("n1.log"));
    node.start();
    let flags = format!("--endpoints={address} {}", files("admin"));
    let flags = words_of(&flags);
    for words in [
        "The certificate of the node",
        "this command's certificate has expired",
    ] {
        let problem = wait_for(&flags, "no_quorum", words).await;
        assert!(!problem.remedy.contains("Start"), "{problem:?}");
        let command = problem
            .quoted("redoubt certs")
            .replace("NAME", "admin")
            .replace("DIRECTORY", &tls);
        succeeded(redoubt(&words_of(&command)[1..]).await);
    }
    wait_for(&flags, "no_quorum", "belongs to a cluster").await;
}

/// The test has its own network with only a loopback interface, and gives that interface an address that counts as exposed.
#[tokio::test]
#[ignore = "needs root, and restarts all nodes"]
async fn open_nodes_get_certificates_and_old_certificates_are_renewed() {
    let Some(scratch) = isolated() else { return };
    let dir = scratch.display();
    let added = Command::new("ip")
        .args(words_of("address add 10.77.0.1/32 dev lo"))
        .status();
    assert!(added.unwrap().success());
    let mut nodes = [1, 2, 3].map(|node| {
        let line =
            format!("--name n{node} --dir {dir}/n{node} --listen 10.77.0.1:710{node} --allow-plaintext");
        Process::new("redoubt-journal", &line, scratch.join(format!("n{node}.log")))
    });
    nodes.iter_mut().for_each(Process::start);
    succeeded(redoubt(&["bootstrap", ENDPOINTS]).await);
    // Beside a named journal, `default` needs no cell.
    succeeded(redoubt(&["journal", "create", "orders", ENDPOINTS]).await);
    let flags = [ENDPOINTS, "--journal=default"];
    let run_certs = async |problem: &Problem| {
        let command = problem.quoted("redoubt certs DIRECTORY");
        let command = command
            .replace("DIRECTORY", &format!("{dir}/tls"))
            .replace("HOST", "10.77.0.1");
        succeeded(redoubt(&words_of(&command)[1..]).await);
    };

    let open = wait_for(&flags, "setting", "Any host").await;
    run_certs(&open).await;
    let tls = |owner: &str| {
        [("ca", "ca"), ("cert", "cert"), ("key", "key")].map(|(flag, file)| {
            let flag = open.quoted(&format!("--cluster-{flag}"));
            format!("{flag}={dir}/tls/{owner}/{file}.pem")
        })
    };
    for node in &mut nodes {
        node.args.extend(tls("node-10.77.0.1"));
        node.restart().await;
    }
    let refused = wait_for(&flags, "no_quorum", "TLS fails").await;
    refused.advises("Give this command");
    let admin = tls("admin");
    let flags = [&flags[..], &admin.each_ref().map(String::as_str)].concat();
    wait_until_all_are_well(&flags).await;

    sign_earlier(&format!("{dir}/tls"), "node-10.77.0.1", Role::Node, 95);
    run_certs(&wait_for(&flags, "node_certificate", "expires").await).await;
    wait_until_all_are_well(&flags).await;
}
