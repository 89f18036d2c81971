//! Tests a new user's mistakes on the command line: wrong addresses, a wrong cluster, and nodes that are not bootstrapped. Each error is
//! explained once, and scripts can detect it by the exit code.

use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_tests::{
    Program, client_config, eventually, free_address, redoubt, redoubt_until_success, succeeded,
    take_over_and_write,
};
use std::time::Duration;

/// One journal node.
struct Node {
    address: String,
    _program: Program,
    _dir: tempfile::TempDir,
}

impl Node {
    async fn start(name: &str) -> Node {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let address = free_address();
        let data = dir.path().join("data");
        let args = [
            "--dir",
            &data.to_string_lossy(),
            "--listen",
            &address,
            "--name",
            name,
        ];
        let program = Program::start("redoubt-journal", &args, &dir.path().join("log"));
        let node = Node {
            address,
            _program: program,
            _dir: dir,
        };
        let client = node.client();
        eventually("a node that answers", Duration::from_secs(20), || {
            client.identify(&node.address)
        })
        .await;
        node
    }

    /// Bootstraps a cluster of this one node and returns its id.
    async fn bootstrap(&self) -> String {
        let (code, out, err) = redoubt(&["bootstrap", "--endpoints", &self.address]).await;
        assert_eq!(code, 0, "{out}{err}");
        let id = out.trim().rsplit(' ').next().expect("the cluster's id");
        redoubt_until_success(&["status", "--endpoints", &self.address], Duration::from_secs(20)).await;
        id.to_owned()
    }

    fn client(&self) -> Client {
        Client::new(Env::real(), client_config(vec![self.address.clone()], "default"))
    }
}

/// Asserts that no line repeats a clause. Skips lines of JSON.
fn assert_no_repeated_clause(text: &str) {
    for line in text.lines().filter(|line| !line.starts_with('{')) {
        let parts: Vec<&str> = line
            .split([':', ';'])
            .map(str::trim)
            .filter(|p| p.len() > 5)
            .collect();
        for (i, part) in parts.iter().enumerate() {
            assert!(!parts[..i].contains(part), "{part:?} is said twice in {line:?}");
        }
    }
}

/// Runs a command that must exit with `code` and print all of `expected` to stderr. Returns its stdout.
async fn assert_fails(code: i32, args: &[&str], expected: &[&str]) -> String {
    let (exit_code, out, err) = redoubt(args).await;
    assert_eq!(exit_code, code, "{args:?}: {out}{err}");
    for expected in expected {
        assert!(
            err.contains(expected),
            "{args:?} does not say {expected:?}: {err}"
        );
    }
    assert_no_repeated_clause(&err);
    assert_no_repeated_clause(&out);
    out
}

#[tokio::test]
async fn an_invalid_address_gets_an_error_that_shows_the_right_form() {
    for (address, expected) in [
        ("http://127.0.0.1:7101", "write 127.0.0.1:7101, without http://"),
        ("127.0.0.1", "write HOST:PORT"),
        ("127.0.0.1:70000", "a port from 1 to 65535"),
    ] {
        for command in ["status", "tail", "bootstrap", "compact", "verify"] {
            assert_fails(2, &[command, "--endpoints", address], &[expected]).await;
        }
        assert_fails(
            2,
            &["rebuild", "--endpoints", "a:1", "--into", address],
            &[expected],
        )
        .await;
        assert_fails(2, &["adopt", "--endpoints", "a:1", address], &[expected]).await;
    }
}

#[tokio::test]
async fn status_shows_unknown_when_no_node_answers() {
    let address = free_address();
    let out = assert_fails(
        3,
        &["status", "--endpoints", &address],
        &["no journal node answers"],
    )
    .await;
    assert!(out.contains("unknown") && !out.contains("none yet"), "{out}");
    let json = ["status", "--endpoints", &address, "--output", "json"];
    let out = assert_fails(3, &json, &["no journal node answers"]).await;
    let view: serde_json::Value = serde_json::from_str(&out).expect("an object");
    assert!(
        view["writer"].is_null() && view["nodes"][0]["error"].is_string(),
        "{out}"
    );
    for command in ["tail", "compact"] {
        assert_fails(3, &[command, "--endpoints", &address], &[&address]).await;
    }
}

#[tokio::test]
async fn commands_suggest_bootstrap_for_nodes_without_a_cluster() {
    let node = Node::start("journal-1").await;
    let command = format!("redoubt bootstrap --endpoints {}", node.address);
    let out = assert_fails(3, &["status", "--endpoints", &node.address], &[&command]).await;
    assert!(
        out.contains("not bootstrapped") && !out.contains("unknown"),
        "{out}"
    );
    for command in ["tail", "compact"] {
        assert_fails(3, &[command, "--endpoints", &node.address], &["bootstrap"]).await;
    }
}

#[tokio::test]
async fn another_cluster_and_another_journal_are_refused() {
    let (ours, theirs) = (Node::start("ours").await, Node::start("theirs").await);
    let (our_id, their_id) = (ours.bootstrap().await, theirs.bootstrap().await);
    let status = ["status", "--endpoints", &theirs.address, "--cluster", &our_id];
    let expected = format!("the endpoints belong to cluster {their_id}, not to {our_id}");
    assert_fails(1, &status, &[&expected]).await;
    let both = format!("{},{}", ours.address, theirs.address);
    let expected = format!("leave out {}", theirs.address);
    assert_fails(1, &["status", "--endpoints", &both], &[&expected]).await;
    for command in ["tail", "compact"] {
        let args = [command, "--endpoints", &theirs.address, "--cluster", &our_id];
        assert_fails(1, &args, &[&our_id, &their_id]).await;
    }
    for command in ["status", "tail", "compact"] {
        let args = [command, "--endpoints", &ours.address, "--journal", "nosuch"];
        assert_fails(1, &args, &["there is no journal \"nosuch\""]).await;
    }
}

#[tokio::test]
async fn tail_prints_objects_for_programs() {
    let node = Node::start("journal-1").await;
    node.bootstrap().await;
    take_over_and_write(&node.client(), b"k", b"\xff\n").await;
    let args = ["tail", "--endpoints", &node.address, "--output", "json"];
    let out = succeeded(redoubt(&args).await);
    let lines: Vec<serde_json::Value> = out.lines().map(|l| serde_json::from_str(l).expect(l)).collect();
    assert_eq!(lines.len(), 2, "{out}");
    assert_eq!(lines[0]["args"], serde_json::json!(["SELECT", "0"]));
    assert_eq!(
        lines[1]["args"],
        serde_json::json!(["SET", "k", { "base64": "/wo=" }])
    );
    assert_eq!((&lines[1]["txid"], &lines[1]["epoch"]), (&2.into(), &1.into()));
}
