//! Tests client mode, in which a replay writes to a *target* server as an ordinary client, without REPLICAOF. The target must stay equal to
//! the journal, even if processes are killed (docs/guides/client-mode.md).
//!
//! The modules below this file test access to the target, loading a base, master-only effects and filters.

mod access;
mod base;
mod effects;
mod filters;

use crate::support::client_mode::{
    Feed, POSITION_KEY, expire_short_ttls, field_expiry_times, write_random_commands,
};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Random, RawClient, Server, assert_catches, assert_contains, connect, ensure,
    env_number, env_seed, eventually, exec, query, run_commands, run_pipeline, stock_server, wait_for_log,
    wait_for_value, write_all_types,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// How often the replay is killed. CLIENT_MODE_KILLS overrides it.
const KILLS: u64 = 20;
/// The maximum number of kills between two comparisons of the targets with the master.
const KILLS_PER_COMPARISON_MAX: u64 = 40;

async fn cluster() -> DevCluster {
    let options = Options::default().replicas(0);
    DevCluster::start(options).await
}

async fn get(conn: &mut MultiplexedConnection, key: &str) -> Option<String> {
    query(conn, ("GET", key)).await
}

/// Waits until the target has `value` under `key`.
async fn wait_for_target_value(feed: &Feed, key: &str, value: &str) {
    let target = feed.server.connect().await;
    wait_for_value(&target, key, value, SOON).await;
}

/// Several clients that send random commands.
struct Writers {
    stop: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<u64>>,
}

impl Writers {
    fn start(cluster: &DevCluster, seed: u64, fields: bool) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let task = |n: u64| {
            let (port, stop) = (cluster.port("proxy-1"), Arc::clone(&stop));
            tokio::spawn(async move {
                write_random_commands(connect(port).await, seed ^ (n << 32), fields, stop).await
            })
        };
        let tasks = (0..3).map(task).collect();
        Writers { stop, tasks }
    }

    /// Stops the clients and returns how many commands they sent.
    async fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        let mut sent = 0;
        for task in self.tasks {
            sent += task.await.unwrap();
        }
        sent
    }
}

/// Counts the distinct values of `field` in the log lines that contain `message`.
fn count_distinct(log: &str, message: &str, field: &str) -> usize {
    let lines = log.lines().filter(|line| line.contains(message));
    let values = lines.filter_map(|line| line.split_once(field)?.1.split(' ').next());
    values.collect::<std::collections::BTreeSet<_>>().len()
}

/// Counts the distinct offsets at which the replays in this log started.
fn count_start_offsets(log: &str) -> usize {
    count_distinct(log, "applying the journal to the target", " offset=")
}

/// The coverage that a round of kills achieved.
#[derive(Default)]
struct Coverage {
    commands: u64,
    /// The number of distinct offsets from which replays resumed.
    offsets: usize,
    /// The number of distinct positions from which replays resumed loading a base.
    parts: usize,
}

/// Feeds one target from the start of the journal's history, and another target from bases that are made during the round. Kills each
/// replay soon after the replay has started. Finally compares both targets with the master.
async fn round(cluster: &DevCluster, random: &mut Random, kills: u64) -> Coverage {
    let first = Feed::new(cluster, Server::start(&[]).await);
    let base_feed = Feed::new(cluster, Server::start(&[]).await);
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let mut writers = Writers::start(cluster, random.below(1 << 30), false);
    let mut commands = 0;
    let mut logs = [String::new(), String::new()];
    for kill in 0..kills {
        if kill == kills / 5 {
            run_commands(&mut client, "FLUSHALL").await;
        }
        // Compact twice in the middle of the stream. A target that has loaded part of the first base continues with that base.
        if kill == kills / 4 {
            // The random commands often flush the databases, so few keys remain. Add many keys, so that a slowed replay is killed before it
            // has loaded the whole base.
            commands += writers.stop().await;
            let keys: Vec<_> = (0..1000).map(|n| (format!("filler:{n}"), n)).collect();
            exec(&mut client, ("MSET", keys)).await;
            cluster.compact().await;
            writers = Writers::start(cluster, random.below(1 << 30), false);
        } else if kill == kills * 3 / 4 {
            cluster.compact().await;
        }
        let from_base = kill >= kills / 4 && kill % 2 == 0;
        let (feed, mut args) = (if from_base { &base_feed } else { &first }, vec![]);
        // Empty the target. This replay then starts to load the base and is killed, so the next replay finds a partly loaded base.
        let from_empty = from_base && (kill / 2).is_multiple_of(3);
        if from_empty {
            run_commands(&mut feed.server.connect().await, "FLUSHALL|FUNCTION FLUSH").await;
        }
        if from_empty || from_base && random.below(2) == 0 {
            // Slow the replay down, so that most kills happen while it loads the base.
            args = vec!["--max-commands-per-second", "400"];
        }
        let replay = feed.start(&args);
        // A replay may start slowly, so only every fourth kill may come before it has read the target.
        let starts = |log: &str| {
            log.matches("loading the journal's base").count()
                + log.matches("applying the journal to the target").count()
        };
        if kill % 4 != 3 {
            eventually("a replay that has read the target", SOON, || async {
                let log = replay.log();
                ensure(starts(&log) > starts(&logs[usize::from(from_base)]), log)
            })
            .await;
        }
        if from_empty {
            eventually("a part of the base", SOON, || async {
                let mut target = feed.server.connect().await;
                let keys: u64 = query(&mut target, "DBSIZE").await;
                if keys > 0 { Ok(()) } else { Err(replay.log()) }
            })
            .await;
        }
        tokio::time::sleep(Duration::from_millis(60 + random.below(400))).await;
        logs[usize::from(from_base)] = replay.log();
        replay.kill().await;
    }
    commands += writers.stop().await;
    expire_short_ttls(&mut client).await;
    for feed in [first, base_feed] {
        feed.assert_equal_at_the_end(cluster).await;
    }
    Coverage {
        commands,
        offsets: count_start_offsets(&logs[0]),
        parts: count_distinct(&logs[1], "loading the journal's base", " effects_before="),
    }
}

#[tokio::test]
async fn a_target_equals_the_master_however_often_replay_is_killed() {
    let kills = env_number("CLIENT_MODE_KILLS").unwrap_or(KILLS);
    let mut random = Random::new(env_seed("CLIENT_MODE_SEED"), 0);
    let mut cluster = DevCluster::start(Options::default().no_sync_delay()).await;
    let (began, mut all, mut left) = (std::time::Instant::now(), Coverage::default(), kills);
    while left > 0 {
        // Compare the targets regularly, because a later FLUSHALL would hide earlier mistakes.
        let now = left.min(KILLS_PER_COMPARISON_MAX);
        let coverage = round(&cluster, &mut random, now).await;
        left -= now;
        all.commands += coverage.commands;
        all.offsets += coverage.offsets;
        all.parts += coverage.parts;
        println!(
            "{} commands, {} kills, {} different offsets to go on from, {} different parts of a base, {:?}",
            all.commands,
            kills - left,
            all.offsets,
            all.parts,
            began.elapsed()
        );
    }
    assert!(
        all.offsets as u64 > kills / 6,
        "most kills were before anything was applied: {}",
        all.offsets
    );
    assert!(all.parts > 1, "no kill was in the midst of a base");
    cluster.down().await;
}

#[test]
fn catches_a_part_of_a_base_that_looks_whole() {
    assert_catches(
        "a_target_equals_the_master_however_often_replay_is_killed",
        "a_part_of_a_base_looks_whole",
    );
}

#[tokio::test]
async fn a_target_equals_the_master_however_often_the_connection_breaks() {
    let seed = env_seed("CLIENT_MODE_SEED");
    let mut cluster = cluster().await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let mut client = cluster.connect("proxy-1").await;
    let writers = Writers::start(&cluster, seed, false);
    let replay = feed.start(&[]);
    let (mut target, mut random) = (feed.server.connect().await, Random::new(seed, 0));
    for _ in 0..KILLS {
        tokio::time::sleep(Duration::from_millis(600 + random.below(200))).await;
        let _: i64 = query(&mut target, ("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")).await;
    }
    let sent = writers.stop().await;
    expire_short_ttls(&mut client).await;
    let (code, status, _) = cluster.admin(&["status"]).await;
    let shown = format!("into-{}", feed.server.address());
    assert!(code == 0 && status.contains(&shown), "{status}");
    let begun = count_start_offsets(&replay.log());
    println!("{sent} commands, {begun} different offsets to go on from");
    assert_eq!(replay.stop().await.code(), Some(0));
    feed.assert_equal_at_the_end(&cluster).await;
    assert!(begun as u64 > KILLS / 2, "{begun}");
    cluster.down().await;
}

/// Random kills can miss a gap between the two, and a later flush can hide the repeated effect.
#[tokio::test]
async fn an_effect_and_its_position_are_in_one_transaction() {
    let mut cluster = cluster().await;
    run_commands(&mut cluster.connect("proxy-1").await, "INCR counter").await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let mut monitor = RawClient::connect(feed.server.port).await;
    monitor.exchange(&[b"MONITOR"], "+OK\r\n", SOON).await;
    feed.assert_succeeds(&["--until-tail"]).await;
    monitor.send(&[b"QUIT"]).await;
    let commands = String::from_utf8(monitor.read_until_closed(SOON, "after QUIT").await).unwrap();
    let mut transactions = commands
        .split(r#""MULTI""#)
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(r#""EXEC""#)?.0));
    let transaction = transactions
        .find(|transaction| transaction.contains("counter"))
        .expect(&commands);
    assert_contains(transaction, &[&format!(r#""SET" "{POSITION_KEY}""#)]);
    cluster.down().await;
}

#[test]
fn catches_a_position_that_is_written_separately_from_the_data() {
    assert_catches(
        "an_effect_and_its_position_are_in_one_transaction",
        "position_apart_from_the_data",
    );
}

#[tokio::test]
async fn h20_effects_applied_after_a_keys_expiry_give_the_same_result() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    run_pipeline(
        &mut client,
        "SET cnt 5 PX 300|INCR cnt|PERSIST cnt|SET session s PX 300|PEXPIRE session 5000000|SET gone g PX 300|\
         SET moved m PX 300|RENAME moved kept|PERSIST kept",
    )
    .await;
    expire_short_ttls(&mut client).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    expire_short_ttls(&mut client).await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    feed.assert_succeeds(&["--until-tail"]).await;
    let mut target = feed.server.connect().await;
    assert_eq!(get(&mut target, "cnt").await.as_deref(), Some("6"));
    assert_eq!(get(&mut target, "kept").await.as_deref(), Some("m"));
    assert_eq!(get(&mut target, "session").await.as_deref(), Some("s"));
    assert_eq!(
        get(&mut target, "gone").await,
        None,
        "the master said that it ended"
    );
    feed.assert_equal_at_the_end(&cluster).await;
    cluster.down().await;
}

#[test]
fn catches_h20_expiries_that_are_not_deferred() {
    assert_catches(
        "h20_effects_applied_after_a_keys_expiry_give_the_same_result",
        "h20_expiries_are_not_deferred",
    );
}

#[tokio::test]
async fn h20_fields_of_hashes_are_deferred_as_keys_are() {
    for name in ["redis-8.2.3", "valkey-9.1.2"] {
        let program = stock_server(name);
        let options = Options::default().replicas(0).server(&program);
        let mut cluster = DevCluster::start(options).await;
        let mut client = cluster.connect("proxy-1").await;
        run_pipeline(
            &mut client,
            "HSET h a 1 b 2 c 3 d 4|HPEXPIRE h 300 FIELDS 2 a b|HINCRBY h a 5|HPEXPIRE h 5000000 FIELDS 1 a|\
             HEXPIRE h 4000 FIELDS 1 c|HSETEX h EX 6000 FIELDS 1 e 5|HGETEX h EX 7000 FIELDS 1 d",
        )
        .await;
        tokio::time::sleep(Duration::from_millis(800)).await;
        let feed = Feed::new(&cluster, Server::start_debuggable(&program, &[]).await);
        let (succeeded, log) = feed.run(&["--until-tail"]).await;
        assert!(succeeded, "{name}: {log}");
        let field: Option<u64> = query(&mut feed.server.connect().await, ("HGET", "h", "a")).await;
        assert_eq!(field, Some(6), "{name}");
        // Repeat the check with random commands. The replays apply them both while the clients write and afterwards.
        let writers = Writers::start(&cluster, env_seed("CLIENT_MODE_SEED"), true);
        for _ in 0..5 {
            let replay = feed.start(&[]);
            tokio::time::sleep(Duration::from_millis(300)).await;
            replay.kill().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        println!("{name}: {} commands", writers.stop().await);
        run_pipeline(
            &mut client,
            "DEL h|HSET h a 1 b 2 c 3 d 4|HPEXPIRE h 300 FIELDS 2 a b|HPEXPIRE h 5000000 FIELDS 1 a|\
            HEXPIRE h 4000 FIELDS 1 c|HSETEX h EX 6000 FIELDS 1 e 5|HGETEX h EX 7000 FIELDS 1 d",
        )
        .await;
        expire_short_ttls(&mut client).await;
        feed.assert_equal_at_the_end(&cluster).await;
        let of_master = field_expiry_times(&mut cluster.connect("master-1").await).await;
        let of_target = field_expiry_times(&mut feed.server.connect().await).await;
        assert_eq!(of_master, of_target, "{name}");
        let h = of_target
            .iter()
            .find(|(db, key, _)| *db == 0 && key == "h")
            .unwrap();
        assert_eq!(
            h.2.iter().filter(|(_, time)| *time > 0).count(),
            4,
            "{name}: {h:?}"
        );
        println!("{name}: {} hashes", of_target.len());
        cluster.down().await;
    }
}

#[tokio::test]
async fn only_a_single_replay_moves_a_targets_position() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    run_commands(&mut client, "SET k 1").await;
    let first = feed.start(&[]);
    wait_for_target_value(&feed, "k", "1").await;
    let second = feed.start(&[]);
    eventually("the second one begins", SOON, || {
        let log = second.log();
        std::future::ready(ensure(
            log.matches("applying the journal to the target").count() == 2,
            log,
        ))
    })
    .await;
    for n in 0..50 {
        run_commands(&mut client, &format!("INCR n|SET k {n}")).await;
    }
    wait_for_target_value(&feed, "k", "49").await;
    wait_for_target_value(&feed, "n", "50").await;
    // One of the two replays detects the other and stops. It can be either of them.
    wait_for_log("another program moves its position", SOON, || second.log()).await;
    drop((first, second));
    feed.assert_equal_at_the_end(&cluster).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_target_is_never_fed_again_after_an_effect_fails() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    run_commands(&mut client, "LPUSH l a").await;
    feed.assert_succeeds(&["--until-tail"]).await;
    // Another client writes to the target.
    let mut target = feed.server.connect().await;
    run_commands(&mut target, "DEL l|SET l mine").await;
    run_commands(&mut client, "LPUSH l secret-value").await;
    let (succeeded, log) = feed.run(&["--until-tail"]).await;
    assert!(!succeeded);
    assert_contains(&log, &["LPUSH before ", "WRONGTYPE"]);
    assert!(!log.contains("secret-value"), "{log}");
    let (succeeded, log) = feed.run(&["--until-tail"]).await;
    assert!(!succeeded);
    assert!(log.contains("differs from the journal"), "{log}");
    cluster.down().await;
}

#[tokio::test]
async fn a_database_that_the_target_lacks_is_noticed_before_anything_is_written() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    let feed = Feed::new(&cluster, Server::start(&["--databases", "4"]).await);
    run_commands(&mut client, "SELECT 3|SET k v").await;
    feed.assert_succeeds(&["--until-tail"]).await;
    run_commands(&mut client, "SELECT 5|SET wrong 1").await;
    feed.assert_fails(&["--until-tail"], &["SELECT 5", "out of range"])
        .await;
    let mut target = feed.server.connect().await;
    for db in 0..4 {
        run_commands(&mut target, &format!("SELECT {db}")).await;
        assert_eq!(get(&mut target, "wrong").await, None);
    }
    run_commands(&mut target, "SELECT 0").await;
    let position = get(&mut target, POSITION_KEY).await.unwrap();
    assert!(position.contains(" stage=following "), "{position}");
    cluster.down().await;
}

#[tokio::test]
async fn a_target_with_foreign_data_is_left_unchanged() {
    let mut cluster = cluster().await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(&mut client, "SET k v").await;
    for (setup, refusal) in [
        ("SELECT 7|SET mine 1", "it holds 1 keys and no position"),
        ("SET redoubt:position 1", "does not hold a journal position"),
        ("REPLICAOF 127.0.0.1 1", "it is a replica"),
    ] {
        let feed = Feed::new(&cluster, Server::start(&[]).await);
        let mut target = feed.server.connect().await;
        run_commands(&mut target, setup).await;
        let (succeeded, log) = feed.run(&[]).await;
        assert!(!succeeded && log.contains(refusal), "{setup}: {log}");
        run_commands(&mut target, "SELECT 0").await;
        assert_eq!(get(&mut target, "k").await, None);
    }
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let mut target = feed.server.connect().await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    exec(&mut target, ("FUNCTION", "LOAD", library)).await;
    feed.assert_fails(&[], &["function libraries"]).await;

    // A user writes a key with the same name as the replay's position key. The replay stops before that write, and explains how to
    // continue.
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    run_commands(&mut client, "SET before 1|SET redoubt:position users|SET after 1").await;
    feed.assert_fails(&[], &["SET before", "--position-key"]).await;
    let mut target = feed.server.connect().await;
    assert_eq!(get(&mut target, "before").await.as_deref(), Some("1"));
    assert_eq!(get(&mut target, "after").await, None);
    run_commands(&mut target, "RENAME redoubt:position redoubt:other").await;
    feed.assert_succeeds(&["--until-tail", "--position-key", "redoubt:other"])
        .await;
    assert_eq!(
        get(&mut target, "redoubt:position").await.as_deref(),
        Some("users")
    );
    assert_eq!(get(&mut target, "after").await.as_deref(), Some("1"));
    cluster.down().await;
}
