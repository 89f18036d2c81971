//! Runs the programs in `examples/`. `make examples` adds the program in Go, through the variable `EXAMPLES`.

use redoubt_tests::{ClientProgram, DevCluster, Options, ensure, eventually, exec, run_commands};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn each_example_prints_every_change_and_resumes_after_a_crash() {
    let cluster = DevCluster::start(Options::default().replicas(0).tls(true).restart("never")).await;
    let mut conn = cluster.connect("proxy-1").await;
    let tls = cluster.certificate("admin");
    let files = [
        ("CA", tls.cluster_ca),
        ("CERT", tls.cluster_cert),
        ("KEY", tls.cluster_key),
    ];
    let env = files.map(|(name, file)| {
        (
            format!("REDOUBT_CLUSTER_{name}"),
            file.unwrap().display().to_string(),
        )
    });
    let more = std::env::var("EXAMPLES").unwrap_or_default();
    let names = Vec::from_iter(
        ["follow-journal.rs", "../../examples/python/follow.py"]
            .into_iter()
            .chain(more.split_whitespace()),
    );
    let scratch = tempfile::tempdir().unwrap();
    let positions = Vec::from_iter((0..names.len()).map(|n| scratch.path().join(n.to_string())));
    let start_all = || {
        let endpoints = cluster.endpoints().join(",");
        let start = |(name, position): (&&str, &std::path::PathBuf)| {
            ClientProgram::start_with_env(name, &[&endpoints, "default", position.to_str().unwrap()], &env)
        };
        Vec::from_iter(names.iter().zip(&positions).map(start))
    };

    run_commands(&mut conn, "SELECT 3|SET first 1").await;
    exec(&mut conn, ("SET", "odd", b"a b\\\r\n\xff")).await;
    let tail = cluster.describe(SOON).await.position.tail.get();
    let mut examples = start_all();
    for (example, position) in examples.iter_mut().zip(&positions) {
        let before = example
            .wait_for_line(r"db 3: SET odd a\x20b\x5c\x0d\x0a\xff", SOON)
            .await;
        assert_eq!(before, ["db 3: SET first 1"]);
        eventually("a saved position", SOON, || async {
            let text = std::fs::read_to_string(position).unwrap_or_default();
            let offset = text
                .trim()
                .split_once(' ')
                .and_then(|(_, offset)| offset.parse::<u64>().ok());
            ensure(offset >= Some(tail), text)
        })
        .await;
    }
    // This sends SIGKILL.
    drop(examples);

    // The value takes several entries.
    let large = "v".repeat(70_000);
    exec(&mut conn, ("SET", "large", &large)).await;
    let mut examples = start_all();
    for example in &mut examples {
        let before = example
            .wait_for_line(&format!("db 3: SET large {large}"), SOON)
            .await;
        assert_eq!(before, [""; 0]);
    }

    cluster.kill("journal-1");
    run_commands(&mut conn, "SELECT 0|SET last 1").await;
    for example in &mut examples {
        assert_eq!(example.wait_for_line("db 0: SET last 1", SOON).await, [""; 0]);
    }
}

#[tokio::test]
async fn the_status_example_prints_the_roles_and_a_cells_warning_with_its_topic_and_remedy() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut conn = cluster.connect("proxy-1").await;
    run_commands(&mut conn, "CONFIG SET maxmemory 1").await;
    let endpoints = cluster.endpoints().join(",");
    eventually("the roles and the warning", SOON, || async {
        let example = ClientProgram::start("../../examples/python/status.py", &[&endpoints, "default"]);
        let lines = example.wait_for_exit(SOON).await;
        let count = |role: &str| lines.iter().filter(|line| line.contains(role)).count();
        let has_roles = (count("NODE_ROLE_LEADER"), count("NODE_ROLE_FOLLOWER")) == (1, 2);
        let has_warning = lines.windows(2).any(|pair| {
            pair[0].starts_with("cell ")
                && pair[0].contains(": WARNING_TOPIC_WRITES_FAIL: the server refuses a write")
                && pair[1].starts_with("  remedy: ")
                && pair[1].contains("CONFIG SET maxmemory")
        });
        ensure(has_roles && has_warning, lines.join("\n"))
    })
    .await;
}
