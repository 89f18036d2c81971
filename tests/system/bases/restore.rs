//! Tests restoring the data as it was at an earlier point of the journal, and exporting the data to a plain Redis.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, REDIS_SERVER, Random, RecordedStream, Server, TokenWriters,
    assert_any_moment_is_restored, assert_equal, connect, ensure, env_seed, eventually, format_time, on_path,
    restore, run_commands, run_pipeline, succeeded, wait_equal, words_of, write_all_types,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Writes a batch of keys. Some expire soon, and some are deleted.
async fn write_some(conn: &mut MultiplexedConnection, from: u32) {
    for n in from..from + 300 {
        let commands = format!(
            "SET s:{n} {n}|SET short:{n} v PX {}|RPUSH list {n}|HSET h f{n} {n}|MULTI|INCR count|INCR count|EXEC|DEL s:{}",
            1 + n % 500,
            n.saturating_sub(50)
        );
        // Send MULTI and its commands in one pipeline, because the connection may be shared.
        run_pipeline(conn, &commands).await;
    }
}

#[tokio::test]
async fn a_restore_to_any_offset_txid_or_time_matches_a_full_replay() {
    let options = Options::default().arg("journal", "--editlog-bytes=65536");
    let mut cluster = DevCluster::start(options.no_sync_delay()).await;
    let recorded = RecordedStream::start(&cluster.journal());
    let port = cluster.port("proxy-1");
    let mut conn = connect(port).await;
    write_all_types(&mut conn).await;

    let tokens = TokenWriters::start(port, 2, "restore");
    let mut requested = Vec::new();
    for round in 0..3 {
        write_some(&mut conn, round * 300).await;
        cluster.compact().await;
        requested.push(cluster.describe(SOON).await.base.unwrap());
    }
    write_some(&mut conn, 900).await;
    drop(tokens.stop().await);
    let (bases, beginning) = cluster.journal().bases().await.unwrap();
    // The leader also compacts by itself while no follower reports free space, as during a slow sync of a large value.
    let kept = bases.iter().filter(|base| requested.contains(base)).count();
    assert_eq!((kept, beginning.get()), (3, 0), "a day is kept: {bases:?}");
    let tail = cluster.describe(SOON).await.position;
    recorded.wait_for_offset(tail.tail.get()).await;
    let transactions = recorded.transactions();
    let seed = env_seed("REDOUBT_TEST_SEED");
    println!(
        "{} groups, bases at {:?}",
        transactions.len(),
        bases.iter().map(|b| b.at()).collect::<Vec<_>>()
    );
    let dir = tempfile::tempdir().unwrap();
    // The restore points range from before the first base to after the last base.
    assert_any_moment_is_restored(&cluster, &recorded, 0, dir.path(), &mut Random::new(seed, 0)).await;
    // Restore into a running server. The restore detaches the server when it has reached the requested offset.
    let target = Server::start(&[]).await;
    let (end, _) = transactions[transactions.len() / 2];
    let (offset, into) = (end.to_string(), target.address());
    let args = ["restore", "--to-offset", &offset, "--into", &into];
    let out = succeeded(cluster.admin(&args).await);
    assert!(out.contains(&format!("offset {end} ")), "{out}");
    let replayed = recorded.replay_until(end).await;
    let mut detached = replayed.server.connect().await;
    run_commands(&mut detached, "REPLICAOF NO ONE").await;
    wait_equal(&mut target.connect().await, &mut detached).await;

    let (code, _, err) = restore(&cluster, "--to-offset", "5", &dir.path().join("0.rdb")).await;
    assert!(code == 1 && err.contains("exists already"), "{err}");
    let nine = dir.path().join("9.rdb");
    let (code, _, err) = restore(&cluster, "--to-offset", "999999999999", &nine).await;
    assert!(
        code == 1 && err.contains("beyond the journal's confirmed tail"),
        "{err}"
    );
    let (code, _, err) = restore(&cluster, "--to-txid", "999999999999", &nine).await;
    assert!(code == 1 && err.contains("there is no transaction"), "{err}");
    let left: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .flatten()
        .map(|e| e.file_name())
        .collect();
    assert_eq!(left.len(), 5, "{left:?}");

    // `redoubt tail` prints exactly the transactions that were captured between two times.
    let (since, until) = (
        transactions[transactions.len() / 3].1,
        transactions[transactions.len() / 2].1,
    );
    let (code, out, err) = cluster
        .admin(&[
            "tail",
            "--since",
            &format_time(since),
            "--until",
            &format_time(until),
        ])
        .await;
    assert_eq!(code, 0, "{err}");
    let txids = |line: &str| line.split_whitespace().next().unwrap().parse::<usize>().unwrap();
    let printed: std::collections::BTreeSet<usize> = out.lines().map(txids).collect();
    let within = transactions
        .iter()
        .enumerate()
        .filter(|(_, (_, c))| *c >= since && *c <= until);
    let within: std::collections::BTreeSet<usize> = within.map(|(n, _)| n + 1).collect();
    assert_eq!(printed, within);
    cluster.down().await;
}

#[tokio::test]
async fn a_restore_of_trimmed_history_names_the_oldest_point() {
    let flags = "--editlog-bytes=65536 --retain-seconds=0";
    let cluster = DevCluster::start(Options::default().no_sync_delay().flags("journal", flags)).await;
    let mut conn = cluster.connect("proxy-1").await;
    write_some(&mut conn, 0).await;
    succeeded(cluster.admin(&["compact"]).await);
    eventually("what is before the base goes", SOON, || async {
        let (bases, beginning) = cluster.journal().bases().await.unwrap();
        ensure(
            bases.len() == 1 && beginning.get() > 0,
            format!("{beginning} {bases:?}"),
        )
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let (code, _, err) = restore(&cluster, "--to-offset", "100", &dir.path().join("x.rdb")).await;
    assert!(
        code == 1 && err.contains("the oldest that can be restored"),
        "{err}"
    );
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_restore_to_before_the_first_write_or_to_the_future_is_refused() {
    let mut cluster = DevCluster::start(Options::default().no_sync_delay()).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.rdb");
    let (long_ago, soon) = ("2020-01-01T00:00:00Z", "2099-01-01T00:00:00Z");
    let refused = async |to: &str, value: &str, why: &str| {
        let (code, out, err) = restore(&cluster, to, value, &file).await;
        assert!(code == 1 && err.contains(why), "{to} {value}: {out}{err}");
        assert!(!file.exists());
    };
    refused(
        "--to-time",
        long_ago,
        "nothing has been written to the journal yet",
    )
    .await;
    write_some(&mut cluster.connect("proxy-1").await, 0).await;
    refused("--to-time", soon, "--to-time is in the future").await;
    refused("--to-time", long_ago, "nothing had been written at that moment").await;
    refused("--to-offset", "1", "nothing had been written at that moment").await;
    let target = Server::start(&[]).await;
    let into = target.address();
    let args = ["restore", "--to-time", long_ago, "--into", &into];
    let (code, _, err) = cluster.admin(&args).await;
    assert!(
        code == 1 && err.contains("nothing had been written at that moment"),
        "{err}"
    );
    // The command waits for a time that is near.
    let env = redoubt_env::Env::real();
    let near = env.wall().plus(Duration::from_secs(3));
    succeeded(restore(&cluster, "--to-time", &format_time(near), &file).await);
    assert!(env.wall() >= near);
    cluster.down().await;
}

/// Returns the path of the system's server, relative to the test's working directory.
fn relative_server() -> String {
    let here = std::env::current_dir().unwrap();
    let up = "../".repeat(here.components().count() - 1);
    let server = on_path(REDIS_SERVER);
    format!("{up}{}", server.strip_prefix("/").unwrap().display())
}

#[tokio::test]
async fn a_plain_redis_loads_the_exported_data() {
    let cluster = DevCluster::start(Options::default().no_sync_delay()).await;
    let mut conn = cluster.connect("proxy-1").await;
    write_all_types(&mut conn).await;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();

    for (to, name, server) in [
        ("rdb", "out.rdb", REDIS_SERVER),
        ("aof", "out-aof", &relative_server()),
    ] {
        let path = path(name);
        let args = ["export", "--to", to, &path, "--redis-server", server];
        succeeded(cluster.admin(&args).await);
        let (code, _, err) = cluster.admin(&args).await;
        assert!(code == 1 && err.contains("exists already"), "{err}");
    }
    let mut master = cluster.connect("master-1").await;
    let home = dir.path().to_string_lossy().into_owned();
    let rdb = ["--dir", &home, "--dbfilename", "out.rdb"];
    let aof = format!("--dir {home} --appendonly yes --appenddirname out-aof --dbfilename none.rdb");
    let aof = words_of(&aof);
    for args in [&rdb[..], &aof[..]] {
        let plain = Server::start(args).await;
        assert_equal(&mut plain.connect().await, &mut master).await;
        run_commands(&mut plain.connect().await, "SET more 1|DEL more").await;
    }
}
