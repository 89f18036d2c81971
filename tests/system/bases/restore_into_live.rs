//! Recovers from an accidental FLUSHALL by writing an earlier dataset into the running cluster through its proxy.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Program, assert_contains, eventually, exec, query, restore, run_commands, succeeded,
    summary, words_of, write_all_types,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

async fn tail(cluster: &DevCluster) -> String {
    let journal = cluster.describe(SOON).await;
    journal.position.tail.to_string()
}

async fn get(conn: &mut MultiplexedConnection, key: &str) -> Option<String> {
    query(conn, ("GET", key)).await
}

async fn keys(conn: &mut MultiplexedConnection) -> u64 {
    query(conn, "DBSIZE").await
}

/// Returns the arguments that restore `offset` through the proxy.
fn restore_args(cluster: &DevCluster, offset: &str, flags: &[&str]) -> Vec<String> {
    let (endpoints, dir) = (
        cluster.endpoints().join(","),
        cluster.dir.to_string_lossy().into_owned(),
    );
    let into = format!("redis://127.0.0.1:{}", cluster.port("proxy-1"));
    let args = format!("restore --endpoints {endpoints} --to-offset {offset} --into {into} --dir {dir}");
    let args = words_of(&args);
    args.iter().chain(flags).map(|arg| (*arg).to_owned()).collect()
}

async fn run_restore(cluster: &DevCluster, offset: &str, flags: &[&str]) -> (i32, String, String) {
    let args = restore_args(cluster, offset, flags);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    cluster.redoubt(&args).await
}

#[tokio::test]
async fn a_restore_through_the_proxy_brings_back_flushed_keys() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let before = tail(&cluster).await;
    run_commands(&mut client, "FLUSHALL|SET s new|SET fresh 1").await;

    // Without a flag, the restore refuses to mix old and new keys.
    let (code, _, err) = run_restore(&cluster, &before, &[]).await;
    assert!(
        code == 1 && err.contains("it holds 2 keys") && err.contains("--keep"),
        "{err}"
    );
    assert_eq!(keys(&mut client).await, 2);
    let (code, out, err) = run_restore(&cluster, &before, &["--keep"]).await;
    assert!(
        code == 1 && out.contains("2 existing keys were kept"),
        "{out}{err}"
    );
    assert_eq!(get(&mut client, "s").await.as_deref(), Some("new"));
    assert_eq!(get(&mut client, "counter").await.as_deref(), Some("6"));
    let (code, out, err) = run_restore(&cluster, &before, &["--replace", "--only-prefix", "s"]).await;
    assert_eq!(code, 0, "{out}{err}");
    assert_eq!(get(&mut client, "s").await.as_deref(), Some("v"));
    assert_eq!(get(&mut client, "fresh").await.as_deref(), Some("1"));

    // An empty cluster gets exactly the earlier dataset.
    run_commands(&mut client, "FLUSHALL").await;
    let (code, out, err) = run_restore(&cluster, &before, &[]).await;
    assert_eq!(code, 0, "{out}{err}");
    let dir = tempfile::tempdir().unwrap();
    let mut digests = Vec::new();
    for offset in [&before, &tail(&cluster).await] {
        let file = dir.path().join(offset);
        succeeded(restore(&cluster, "--to-offset", offset, &file).await);
        digests.push((summary(&file).keys_by_db, summary(&file).digest));
    }
    assert_eq!(digests[0], digests[1]);
    cluster.down().await;
}

#[tokio::test]
async fn undoing_a_flush_names_the_keys_that_were_written_since() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(
        &mut client,
        "SADD set a b|MSET lost old same v|SELECT 3|HSET hash old 1|SELECT 0",
    )
    .await;
    let before = tail(&cluster).await;
    run_commands(
        &mut client,
        "FLUSHALL|SADD set c|MSET same v fresh 1|SELECT 3|HSET hash new 1|SELECT 0",
    )
    .await;

    let (code, out, err) = run_restore(&cluster, &before, &["--keep"]).await;
    assert!(
        code == 1 && !out.contains("same") && !out.contains("fresh"),
        "{code}: {out}{err}"
    );
    let listed = [
        "conflict: kept \"set\" of database 0",
        "conflict: kept \"hash\" of database 3",
    ];
    assert_contains(&out, &listed);
    assert_contains(
        &out,
        &["restored 1 keys, 3 existing keys were kept, 2 kept keys are in conflict"],
    );
    assert_contains(&err, &["the 2 listed conflicts", "--replace --only-key KEY"]);
    assert_eq!(
        query::<Vec<String>>(&mut client, ("SMEMBERS", "set")).await,
        ["c"]
    );
    assert_eq!(get(&mut client, "lost").await.as_deref(), Some("old"));

    succeeded(
        run_restore(
            &cluster,
            &before,
            &words_of("--replace --only-key set --only-key hash"),
        )
        .await,
    );
    succeeded(run_restore(&cluster, &before, &["--keep"]).await);
}

#[tokio::test]
async fn h10_a_restore_leaves_out_a_library_that_names_set_repl() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let (mut client, mut direct) = (
        cluster.connect("proxy-1").await,
        cluster.connect("master-1").await,
    );
    for (name, body) in [("a", "redis.set_repl(0)"), ("b", "return 1")] {
        let library = format!("#!lua name={name}\nredis.register_function('{name}', function() {body} end)");
        exec(&mut direct, ("FUNCTION", "LOAD", library)).await;
    }
    run_commands(&mut client, "SET k v").await;
    let before = tail(&cluster).await;
    run_commands(&mut client, "FLUSHALL|FUNCTION FLUSH").await;
    let (code, out, err) = run_restore(&cluster, &before, &[]).await;
    assert!(
        code == 1 && err.contains("library a") && err.contains("set_repl"),
        "{out}{err}"
    );
    assert_eq!(keys(&mut client).await, 1, "the marker is gone");
    assert_eq!(query::<u8>(&mut client, ("FCALL", "b", 0)).await, 1);
}

#[tokio::test]
async fn a_killed_restore_can_be_resumed() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut client = cluster.connect("proxy-1").await;
    const KEYS: u64 = 60_000;
    for from in (0..KEYS).step_by(5000) {
        let mut pipe = redis::pipe();
        (from..from + 5000).for_each(|n| {
            pipe.set(format!("key:{n}"), format!("{n:0100}")).ignore();
        });
        pipe.query_async::<()>(&mut client).await.unwrap();
    }
    let before = tail(&cluster).await;
    run_commands(&mut client, "FLUSHALL").await;
    let args = restore_args(&cluster, &before, &[]);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let log = cluster.dir.join("restore.log");
    let first = Program::start("redoubt", &args, &log);
    eventually("a part of it", SOON, || async {
        let mut client = client.clone();
        let keys = keys(&mut client).await;
        if keys > 1000 { Ok(()) } else { Err(keys) }
    })
    .await;
    first.kill().await;
    let part = keys(&mut client).await;
    assert!(part < KEYS, "it was done before it was killed");
    // An application's write in the meantime must win over the restored value.
    run_commands(&mut client, "SET key:7 newer").await;
    // The unfinished restore can't be continued with another offset.
    let (code, _, err) = run_restore(&cluster, &tail(&cluster).await, &[]).await;
    assert!(
        code == 1 && err.contains(&format!("--to-offset {before} ")),
        "{err}"
    );
    let (code, out, err) = run_restore(&cluster, &before, &[]).await;
    // The keys of the first run are equal, and no conflicts.
    assert!(
        code == 1 && out.contains("\"key:7\"") && err.contains("the 1 listed"),
        "{out}{err}"
    );
    println!("{part} keys before the kill; {out}");
    assert_eq!(keys(&mut client).await, KEYS);
    assert_eq!(get(&mut client, "key:7").await.as_deref(), Some("newer"));
    cluster.down().await;
}
