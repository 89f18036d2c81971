//! Tests `redoubt tail --key`, in one journal and across the shards of a dataset.

use redoubt_tests::sharded::{CellOptions, Sharded, key_in_slot};
use redoubt_tests::{
    DevCluster, Options, Program, assert_contains, ensure, eventually, exec, query, redoubt, run_commands,
    succeeded, wait_for_log, words_of,
};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

fn objects(out: &str) -> Vec<Value> {
    out.lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

/// Returns each line's `field`, and its command's name in upper case.
fn commands_by(field: &str, out: &str) -> Vec<String> {
    let describe = |line: &Value| {
        let name = line["args"][0].as_str().unwrap().to_uppercase();
        format!("{} {name}", line[field]).replace('"', "")
    };
    objects(out).iter().map(describe).collect()
}

#[tokio::test]
async fn a_keys_history_has_its_commands_and_the_way_back() {
    let mut cluster = DevCluster::start(Options::default().replicas(0).no_sync_delay()).await;
    let mut client = cluster.connect("proxy-1").await;
    let (_, out, err) = cluster.admin(&["tail", "--key", "user:42"]).await;
    assert_eq!(out, "");
    assert_contains(&err, &["no command names this key", "--archive"]);

    run_commands(
        &mut client,
        "SET user:42 ann|SET user:420 user:42|RENAME user:420 user:42",
    )
    .await;
    // The key follows a value that is too large for plain `tail`.
    exec(
        &mut client,
        ("MSET", "large", "v".repeat(17 << 20), "user:42", "bob"),
    )
    .await;
    exec(
        &mut client,
        (
            "EVAL",
            "redis.call('SET', 'a', 1) redis.call('APPEND', 'user:42', '!')",
            0,
        ),
    )
    .await;
    run_commands(
        &mut client,
        "SELECT 3|SET user:42 other|FLUSHDB|SELECT 0|SET user:42 wrong",
    )
    .await;

    let (code, out, err) = cluster
        .admin(&["tail", "--key", "user:42", "--output", "json"])
        .await;
    assert_eq!(code, 0, "{err}");
    assert_eq!(
        commands_by("db", &out),
        [
            "0 SET",
            "0 RENAME",
            "0 MSET",
            "0 APPEND",
            "3 SET",
            "3 FLUSHDB",
            "0 SET"
        ]
    );
    let before = objects(&out)[6]["txid"].as_u64().unwrap() - 1;
    let hint = format!(
        "restore --to-txid {before} --only-key user:42 --only-db 0 --replace --into redis://HOST:PORT"
    );
    assert_contains(&err, &[&hint]);
    let hint = hint.replace("HOST:PORT", &format!("127.0.0.1:{}", cluster.port("proxy-1")));
    succeeded(cluster.admin(&words_of(&hint)).await);
    assert_eq!(query::<String>(&mut client, ("GET", "user:42")).await, "bob!");

    let since = objects(&out)[4]["time"].as_str().unwrap().to_owned();
    let out = succeeded(
        cluster
            .admin(&["tail", "--key", "user:42", "--since", &since])
            .await,
    );
    assert!(out.contains(" db=3 \"SET\"") && !out.contains("ann"), "{out}");

    for (commands, dbs) in [
        ("SET one 1", "0"),
        ("SELECT 3|SET one 1|SELECT 0|FLUSHDB", "0"),
        ("SET from 1|COPY from one DB 5", "5"),
        ("SELECT 7|SET a 1|FLUSHDB", "5"),
        ("FLUSHALL", "0 --only-db 3 --only-db 5"),
    ] {
        run_commands(&mut client, commands).await;
        let (_, _, err) = cluster.admin(&["tail", "--key", "one"]).await;
        assert_contains(&err, &[&format!("--only-key one --only-db {dbs} --replace")]);
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_key_is_followed_through_the_shards_without_its_moves() {
    let (dir, logs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = dir.path().to_str().unwrap();
    let options = CellOptions::default().flags("replay", &format!("--archive {url} --archive-every 100ms"));
    let dataset = Sharded::start(2, 1, options).await;
    let (mut client, key) = (dataset.client(), key_in_slot(5, "k"));
    client.exec(("SET", &key, "first")).await;
    let line = format!(
        "tail --dataset data --key {key} --follow --since 2020-01-01T00:00:00Z --endpoints {}",
        dataset.nodes.endpoints()
    );
    let follower = Program::start("redoubt", &words_of(&line), &logs.path().join("tail.log"));
    wait_for_log("first", SOON, || follower.log()).await;

    dataset.move_slots(1, 2, 5).await;
    client.exec(("APPEND", &key, "second")).await;
    dataset.move_slots(2, 1, 5).await;
    client.exec(("SET", &key, "third")).await;
    let expected = ["data-1 SET", "data-2 APPEND", "data-1 SET"];

    for flag in ["--dataset", "--journal"] {
        let (code, out, err) = dataset
            .admin(&["tail", flag, "data", "--key", &key, "--output", "json"])
            .await;
        assert_eq!(code, 0, "{err}");
        assert_eq!(commands_by("shard", &out), expected);
        assert_contains(
            &err,
            &["--journal data-1 --to-txid", &format!("--only-key '{key}'")],
        );
    }
    let (code, _, err) = dataset.admin(&["tail", "--journal", "data"]).await;
    assert!(code == 1 && err.contains("--dataset data"), "{err}");

    for text in ["second", "third"] {
        wait_for_log(text, SOON, || follower.log()).await;
    }
    let followed = follower.log();
    assert_eq!(
        followed.lines().filter(|line| line.contains(&key)).count(),
        3,
        "{followed}"
    );

    let line = format!("tail --archive {url} --dataset data --key {key} --output json");
    eventually("the same history in the archive", SOON, || async {
        let (_, out, err) = redoubt(&words_of(&line)).await;
        ensure(commands_by("shard", &out) == expected, out + &err)
    })
    .await;
    let listed = succeeded(redoubt(&["archive", "list", url]).await);
    assert_contains(&listed, &["data-1", "data-2", "--journal data-"]);
}
