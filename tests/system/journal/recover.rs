//! Tests recovery after a majority of the journal's nodes is lost permanently. A surviving node becomes a new cluster. That cluster has
//! every write that was acknowledged while the node took part in the old cluster. If the lost nodes return, they do not affect the new
//! cluster.

mod cells;
mod lost_writes;
mod old_cluster;
mod two_writers;

use crate::journal::membership::{Nodes, SOON, Writer, assert_holds, client_of, text};
use redoubt_client::{Client, ClientConfig, ClientError, Reason};
use redoubt_env::Env;
use redoubt_tests::{
    NodeSet, Program, certificate, eventually, find_in_dir, flip_bit, redoubt, succeeded, wait_for_log,
    wait_until_confirmed, words_of,
};
use redoubt_types::JournalName;
use std::path::Path;

/// Runs `redoubt recover`. Returns the exit code and all output.
async fn recover(nodes: &Nodes, names: &[&str], flags: &[&str]) -> (i32, String) {
    let dirs: Vec<String> = names
        .iter()
        .map(|n| nodes.data(n).to_string_lossy().into_owned())
        .collect();
    let dirs: Vec<&str> = dirs.iter().map(String::as_str).collect();
    let (code, out, err) = redoubt(&[&["recover"], &dirs[..], flags].concat()).await;
    (code, out + &err)
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp")
        .arg("-r")
        .args([from, to])
        .status();
    assert!(copied.unwrap().success());
}

const FORCE: [&str; 1] = ["--force-new-cluster"];

#[tokio::test]
async fn h06_a_survivor_forms_a_new_cluster_that_returning_nodes_cannot_disturb() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    let writer = Writer::start(&nodes.endpoints()).await;
    writer.progress().await;
    let old = client_of(&nodes.endpoints())
        .describe(SOON)
        .await
        .unwrap()
        .cluster;
    // Once n1 is killed, a quorum needs n3. So n3 must have every write that is acknowledged from here on.
    let first = nodes.kill("n1").await;
    writer.progress().await;
    let second = nodes.kill("n2").await;
    let acked = writer.abort();
    let (code, output) = recover(&nodes, &["n3"], &FORCE).await;
    assert!(code == 1 && output.contains("is in use"), "{code}: {output}");
    let last = nodes.kill("n3").await;

    let (code, output) = recover(&nodes, &["n1", "n3"], &[]).await;
    let best = format!("{} has the most complete copy", nodes.data("n3").display());
    assert!(code == 0 && output.contains(&best), "{code}: {output}");
    assert!(output.contains("nothing was changed"), "{output}");
    let (code, output) = recover(&nodes, &["n1", "n3"], &FORCE).await;
    assert!(
        code == 1 && output.contains("has more acknowledged writes"),
        "{code}: {output}"
    );
    // A node does not count as lost while something listens at its address.
    let listener = std::net::TcpListener::bind(&first).unwrap();
    let (code, output) = recover(&nodes, &["n3"], &FORCE).await;
    assert!(
        code == 1
            && output.contains("a process listens at the address of n1 at")
            && output.contains("--accept-loss"),
        "{code}: {output}"
    );
    drop(listener);
    // A node that answers is not lost.
    nodes.start("n1", &first, &[]);
    eventually("n1", SOON, || async {
        client_of(std::slice::from_ref(&first)).identify(&first).await
    })
    .await;
    let (code, output) = recover(&nodes, &["n3"], &FORCE).await;
    assert!(
        code == 1 && output.contains("n1 at") && output.contains("still answers"),
        "{code}: {output}"
    );
    nodes.kill("n1").await;

    let (code, output) = recover(&nodes, &["n3"], &FORCE).await;
    assert!(
        code == 0 && output.contains("n3 is now the only node"),
        "{code}: {output}"
    );
    for again in [&["n3"][..], &["n3", "n1"]] {
        let (code, output) = recover(&nodes, again, &FORCE).await;
        assert!(
            code == 0 && output.contains("start it as usual"),
            "{code}: {output}"
        );
    }
    nodes.start("n3", &last, &[]);
    nodes.wait_for_voters(&["n3"]).await;
    assert_holds(&last, &acked).await;

    // The new cluster refuses a client of the old one.
    let config = ClientConfig {
        endpoints: vec![last.clone()],
        journal: JournalName::default(),
        cluster: Some(old),
    };
    let refused = Client::new(Env::real(), config).describe(SOON).await;
    assert!(
        matches!(
            &refused,
            Err(ClientError::Refused {
                reason: Reason::WrongCluster,
                ..
            })
        ),
        "{refused:?}"
    );
    for new in ["n4", "n5"] {
        let address = nodes.start_new(new).await;
        nodes.member(&["add", &address]).await;
    }
    nodes.wait_for_voters(&["n3", "n4", "n5"]).await;
    let writer = Writer::start(&nodes.endpoints()).await;
    writer.progress().await;

    // The lost nodes were a majority, so they elect a leader and continue as the old cluster. Neither cluster disturbs the other.
    nodes.start("n1", &first, &[]);
    nodes.start("n2", &second, &[]);
    let returned = client_of(&[first.clone(), second.clone()]);
    assert_eq!(returned.describe(SOON).await.unwrap().cluster, old);
    for _ in 0..3 {
        writer.progress().await;
    }
    assert_eq!(returned.describe(SOON).await.unwrap().cluster, old);
    nodes.kill("n1").await;
    nodes.kill("n2").await;
    nodes.wait_for_voters(&["n3", "n4", "n5"]).await;
    let all = [acked, writer.stop().await].concat();
    for endpoint in nodes.endpoints() {
        assert_holds(&endpoint, &all).await;
    }
}

#[tokio::test]
async fn a_tls_listener_stops_the_recovery_and_root_leaves_no_files_of_its_own() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
    let first = nodes.kill("n1").await;
    nodes.kill("n2").await;
    nodes.kill("n3").await;

    let certs = nodes.data("certs");
    succeeded(redoubt(&["certs", certs.to_str().unwrap(), "--node", "127.0.0.1"]).await);
    let variables = certificate(&certs, "node-127.0.0.1").variables();
    let args = format!("--name n1 --listen {first} --dir {}", nodes.data("n1").display());
    let node = Program::start_with_env(
        &variables,
        "redoubt-journal",
        &words_of(&args),
        &nodes.data("tls.log"),
    );
    wait_for_log("listening", SOON, || node.log()).await;
    let (code, output) = recover(&nodes, &["n3"], &["--force-new-cluster", "--accept-loss"]).await;
    assert!(code == 1 && output.contains("requires TLS"), "{code}: {output}");
    node.kill().await;

    // Only root can give a directory away. For another user, the last check holds anyway.
    let run = |program: &str, args: &[&str]| std::process::Command::new(program).args(args).output().unwrap();
    let dir = nodes.data("n3");
    let dir = dir.to_str().unwrap();
    run("chown", &["-R", "4711:4711", dir]);
    let (code, output) = recover(&nodes, &["n3"], &FORCE).await;
    assert_eq!(code, 0, "{output}");
    let of_root = run("find", &[dir, "-uid", "0"]).stdout;
    assert_eq!(String::from_utf8_lossy(&of_root), "");
}

#[tokio::test]
async fn a_recovery_is_refused_for_a_member_or_a_log_that_the_survivor_does_not_know() {
    let mut nodes = Nodes::cluster(&["n1", "n2", "n3"]).await;
    let writer = Writer::start(&nodes.endpoints()).await;
    writer.progress().await;
    nodes.wait_for_voters(&["n1", "n2", "n3"]).await;
    nodes.kill("n3").await;
    let added = nodes.start_new("n4").await;
    nodes.member(&["replace", "n3", &added]).await;
    let first = nodes.kill("n1").await;
    // A quorum now needs n2, so its log lists n4 and has the early writes.
    writer.progress().await;
    writer.abort();
    nodes.kill("n2").await;

    let anyway = ["--force-new-cluster", "--accept-loss"];
    let (code, output) = recover(&nodes, &["n3", "n2"], &anyway).await;
    assert!(
        code == 1 && output.contains(&format!("n4 at {added} still answers")),
        "{code}: {output}"
    );
    // A node of the old cluster has taken over a known member's address.
    nodes.kill("n4").await;
    nodes.start("n4", &first, &[]);
    let client = client_of(std::slice::from_ref(&first));
    eventually("n4", SOON, || client.identify(&first)).await;
    let (code, output) = recover(&nodes, &["n3"], &anyway).await;
    assert!(code == 1 && output.contains("still answers"), "{code}: {output}");
    nodes.kill("n4").await;
    // An interrupted run has written only the new identity. The repeated run must refuse too.
    copy_dir(&nodes.data("n3"), &nodes.data("done"));
    assert_eq!(recover(&nodes, &["done"], &anyway).await.0, 0);
    std::fs::copy(
        nodes.data("done").join("identity"),
        nodes.data("n3").join("identity"),
    )
    .unwrap();
    nodes.start("n4", &first, &[]);
    eventually("n4", SOON, || client.identify(&first)).await;
    let (code, output) = recover(&nodes, &["n3"], &anyway).await;
    assert!(code == 1 && output.contains("still answers"), "{code}: {output}");
    nodes.kill("n4").await;

    // The damage makes the longer log look shorter.
    let (path, at) = find_in_dir(&nodes.data("n2"), text(3).as_bytes());
    flip_bit(&path, at + 4);
    let (code, output) = recover(&nodes, &["n3", "n2"], &FORCE).await;
    let unknown = format!("{} may have more writes", nodes.data("n2").display());
    assert!(code == 1 && output.contains(&unknown), "{code}: {output}");
}

#[tokio::test]
async fn copies_of_a_named_journal_that_cannot_be_compared_need_consent() {
    let mut nodes = NodeSet::start("").await;
    nodes.create(&["orders"]).await;
    for node in [0, 1] {
        wait_until_confirmed(&nodes.client_at(node, "orders"), nodes.address(node), SOON).await;
    }
    let copy = nodes.copy_dir(1, "orders").await;
    nodes.kill_all().await;
    // A run on the second directory was interrupted after its named journals.
    let (first, second, done) = (nodes.data_dir(0), nodes.data_dir(1), nodes.dir().join("done"));
    copy_dir(&second, &done);
    succeeded(redoubt(&["recover", done.to_str().unwrap(), FORCE[0]]).await);
    std::fs::remove_dir_all(&copy).unwrap();
    std::fs::rename(done.join("journals").join(copy.file_name().unwrap()), &copy).unwrap();

    let (code, _, err) = redoubt(&[
        "recover",
        first.to_str().unwrap(),
        second.to_str().unwrap(),
        FORCE[0],
    ])
    .await;
    assert!(
        code == 1 && err.contains("journal orders can't be compared"),
        "{code}: {err}"
    );
}
