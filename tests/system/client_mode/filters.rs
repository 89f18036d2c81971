//! Tests the filters of client mode (docs/guides/client-mode.md). The keys that a filter includes must be equal on the target and the
//! master, even if commands also touch excluded keys.

use crate::support::client_mode::{Feed, POSITION_KEY, expire_short_ttls, write_random_commands};
use redoubt_tests::{
    DevCluster, Options, Server, differences_ignoring_times, env_seed, exec, query, run_commands,
    stock_server, words_of, write_all_types,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// The included key prefixes. The random commands may derive an excluded key from an included key, but never the reverse.
const INCLUDED_PREFIXES: [&str; 5] = ["s", "t", "l", "h", "x"];

/// Starts a cluster with a replica, which compaction needs.
async fn cluster() -> DevCluster {
    DevCluster::start(Options::default().no_sync_delay()).await
}

async fn delete_excluded_keys(server: &Server) {
    let mut conn = server.connect().await;
    for db in 0..4 {
        run_commands(&mut conn, &format!("SELECT {db}")).await;
        let keys: Vec<String> = query(&mut conn, ("KEYS", "*")).await;
        for key in keys
            .iter()
            .filter(|key| !INCLUDED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)))
        {
            exec(&mut conn, ("DEL", key)).await;
        }
    }
}

#[tokio::test]
async fn included_keys_equal_those_of_the_master() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let stop = Arc::new(AtomicBool::new(false));
    let seed = env_seed("CLIENT_MODE_SEED");
    let writer = tokio::spawn(write_random_commands(
        cluster.connect("proxy-1").await,
        seed,
        false,
        Arc::clone(&stop),
    ));
    let mut filter_args: Vec<&str> = INCLUDED_PREFIXES
        .iter()
        .flat_map(|prefix| ["--only-prefix", prefix])
        .collect();
    filter_args.push("--until-tail");
    let [first, late, all] = [
        Feed::new(&cluster, Server::start(&[]).await),
        // The filter learns which arguments of a command are keys from the target's reply to `COMMAND`. This target runs Valkey, so that
        // the test covers Valkey's reply as well as the reply of Redis.
        Feed::new(
            &cluster,
            Server::start_debuggable(&stock_server("valkey-9.1.2"), &[]).await,
        ),
        Feed::new(&cluster, Server::start(&[]).await),
    ];
    // The target `first` gets the stream from its first byte. The target `late` starts from a base.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (succeeded, log) = first.run(&filter_args).await;
    assert!(succeeded && !log.contains("journal's base"), "{log}");
    cluster.compact().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    stop.store(true, Ordering::Relaxed);
    println!("{} commands", writer.await.unwrap());
    expire_short_ttls(&mut client).await;
    all.assert_equal_at_the_end(&cluster).await;
    delete_excluded_keys(&all.server).await;
    for feed in [&first, &late] {
        feed.assert_succeeds(&filter_args).await;
        feed.assert_succeeds(&["--let-go"]).await;
        run_commands(&mut feed.server.connect().await, &format!("DEL {POSITION_KEY}")).await;
        // Redis and Valkey dump functions in different format versions. This comparison tolerates that difference.
        let (mut one, mut other) = (all.server.connect().await, feed.server.connect().await);
        let found = differences_ignoring_times(&mut one, &mut other).await.unwrap();
        assert!(found.is_empty(), "{found:#?}");
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_key_derived_from_an_excluded_key_stops_the_replay_until_compaction() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(
        &mut client,
        "MSET in:1 a out:1 b|RENAME in:1 out:2|SET in:2 c|SUNIONSTORE out:3 in:4|RENAME out:1 in:3|SET in:2 d",
    )
    .await;
    let filter_args = ["--only-prefix", "in:", "--until-tail"];
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let mut target = feed.server.connect().await;
    let get =
        async |key: &str| -> Option<String> { query(&mut feed.server.connect().await, ("GET", key)).await };
    feed.assert_fails(&filter_args, &["RENAME before", "redoubt compact"])
        .await;
    assert_eq!(
        (get("in:1").await, get("in:2").await),
        (None, Some("c".to_owned()))
    );
    assert_eq!((get("out:2").await, get("in:3").await), (None, None));
    cluster.compact().await;
    run_commands(&mut target, "FLUSHALL").await;
    feed.assert_succeeds(&filter_args).await;
    assert_eq!(
        (get("in:3").await, get("in:2").await),
        (Some("b".to_owned()), Some("d".to_owned()))
    );
    let keys: u64 = query(&mut target, "DBSIZE").await;
    assert_eq!(keys, 3, "these two and the position");
    feed.assert_fails(&["--until-tail"], &["it was fed with the filter only-prefix:in:"])
        .await;
    cluster.down().await;
}

#[tokio::test]
async fn filtered_commands_are_skipped_and_the_target_remembers_the_filter() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(
        &mut client,
        "SET zero 1|SELECT 1|SET one 1|SELECT 2|SET two 1|FLUSHDB|SET two 2|SELECT 0|SET last 1",
    )
    .await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let mut target = feed.server.connect().await;
    let mut subscriber = redoubt_tests::RawClient::connect(feed.server.port).await;
    subscriber.send(&[b"SUBSCRIBE", b"news"]).await;
    subscriber.expect_prefix("*3\r\n$9\r\nsubscribe", SOON).await;
    run_commands(&mut client, "PUBLISH news one").await;
    let args = words_of("--until-tail --only-db 1 --only-db 2 --skip-command FLUSHDB");
    let limited = [&args[..], &["--publish", "--max-commands-per-second", "40"]].concat();
    let began = std::time::Instant::now();
    feed.assert_succeeds(&limited).await;
    println!("took {:?}", began.elapsed());
    let mut keys = Vec::new();
    for db in 0..3 {
        exec(&mut target, ("SELECT", db)).await;
        let found: Vec<String> = query(&mut target, ("KEYS", "*")).await;
        keys.push(found);
    }
    assert_eq!(
        keys,
        [
            vec![POSITION_KEY.to_owned()],
            vec!["one".to_owned()],
            vec!["two".to_owned()]
        ]
    );
    feed.assert_fails(
        &["--until-tail"],
        &["it was fed with the filter only-db:1,only-db:2,skip-command:flushdb"],
    )
    .await;
    cluster.down().await;
}

#[tokio::test]
async fn flags_and_targets_that_would_lose_keys_in_silence_are_refused() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(&mut client, "SET user:1 a").await;
    let server = Server::start(&words_of("--maxmemory 8mb --maxmemory-policy allkeys-lru")).await;
    let feed = Feed::new(&cluster, server);
    for (flags, words) in [
        ("--only-prefix user:*", "write 'user:'"),
        (
            "--allow-eviction --skip-command FLUSHAL",
            "correct --skip-command",
        ),
        (
            "--allow-eviction --skip-command SETEX",
            "holds them as other commands",
        ),
        ("--only-db 0", "--allow-eviction"),
    ] {
        feed.assert_fails(&words_of(&format!("--until-tail {flags}")), &[words])
            .await;
    }
    feed.assert_succeeds(&["--until-tail", "--allow-eviction"]).await;
    feed.assert_succeeds(&["--until-tail"]).await;
    // The position's key has no expiry time, so it stays.
    exec(
        &mut feed.server.connect().await,
        ("CONFIG", "SET", "maxmemory-policy", "volatile-lru"),
    )
    .await;
    for n in 0..2000 {
        exec(&mut client, ("SET", n, vec![b'x'; 5000], "EX", 1000)).await;
    }
    feed.assert_fails(&["--until-tail"], &["has evicted"]).await;
    exec(
        &mut feed.server.connect().await,
        ("CONFIG", "SET", "maxmemory", 0),
    )
    .await;
    feed.assert_fails(&["--until-tail"], &["has evicted"]).await;
    cluster.down().await;
}
