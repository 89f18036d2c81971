//! Runs the cluster modes of `redis-cli` and `redis-benchmark`.

use super::TIMEOUT;
use redoubt_tests::sharded::{Sharded, even_slots};
use redoubt_tests::{assert_contains, connect, query};
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

/// Returns whether the program has succeeded, and its output.
async fn run(program: &Path, line: &str) -> (bool, String) {
    let mut command = Command::new(program);
    command
        .args(line.split(' '))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await;
    let output = output.expect(line).unwrap();
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

/// Uses `cli`, and the `redis-benchmark` beside it. The dataset must be empty.
pub(super) async fn check(dataset: &mut Sharded, cli: &Path) {
    let (master, standby) = (dataset.port(1).await, dataset.standby(2).await.port);
    let line = format!("--cluster -p {master} -t set,get,mset -n 300 -c 6 -r 100 -q");
    let (is_ok, text) = run(&cli.with_file_name("redis-benchmark"), &line).await;
    assert!(
        is_ok && text.matches("requests per second").count() == 3,
        "{text}"
    );
    for shard in 1..=3 {
        assert_ne!(query::<u64>(&mut dataset.connect(shard).await, "DBSIZE").await, 0);
    }
    for key in ["b", "c", "a"] {
        assert_eq!(run(cli, &format!("-c -p {master} SET {key} v")).await.1, "OK\n");
        assert_eq!(run(cli, &format!("-c -3 -p {standby} GET {key}")).await.1, "v\n");
    }
    check_reshard_is_refused(dataset, cli).await;
    for port in [master, standby] {
        let (is_ok, text) = run(cli, &format!("--cluster check 127.0.0.1:{port}")).await;
        assert!(is_ok, "{text}");
        assert_contains(
            &text,
            &["in 3 masters", "All nodes agree", "All 16384 slots covered"],
        );
        assert_eq!(text.matches("1 additional replica").count(), 3, "{text}");
    }
}

async fn check_reshard_is_refused(dataset: &mut Sharded, cli: &Path) {
    let from: String = query(&mut dataset.connect(1).await, ("CLUSTER", "MYID")).await;
    let to: String = query(&mut dataset.connect(2).await, ("CLUSTER", "MYID")).await;
    let line = format!(
        "--cluster reshard {} --cluster-from {from} --cluster-to {to} --cluster-slots 2 --cluster-yes",
        dataset.serving(1).await.address()
    );
    let (is_ok, text) = run(cli, &line).await;
    assert!(!is_ok && text.contains("redoubt shards"), "{text}");
    for shard in [1, 2] {
        let (record, slots) = (dataset.record(shard).await, even_slots(shard, 3));
        assert!(!record.is_moving() && record.slots == slots, "{record:?}");
        // The server would list an importing or migrating slot after its own slots.
        let mut server = connect(dataset.serving(shard).await.server_port).await;
        let nodes: String = query(&mut server, ("CLUSTER", "NODES")).await;
        let own_line = nodes.lines().find(|line| line.contains("myself")).unwrap();
        assert!(own_line.ends_with(&format!("connected {slots}")), "{nodes}");
    }
}
