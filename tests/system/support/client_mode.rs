//! Helps to test client mode, in which the replay applies the journal to a target server with ordinary commands. This module provides the
//! target, a random write load, and the comparison of the target with the master.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Program, Random, Server, assert_contains, differences, ensure, eventually, exec, query,
};
use std::path::PathBuf;
use std::time::Duration;

/// The longest time for one run of the replay over a test's data.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// The default key in which the replay stores its journal position on the target.
pub(crate) const POSITION_KEY: &str = "redoubt:position";

/// A target: a plain server to which the replay applies a cluster's journal.
pub(crate) struct Feed {
    pub(crate) server: Server,
    /// The URL by which the replay reaches the server.
    url: String,
    endpoints: String,
    log: PathBuf,
}

impl Feed {
    /// Creates a feed from `cluster` into an empty `server`.
    pub(crate) fn new(cluster: &DevCluster, server: Server) -> Feed {
        let log = cluster.dir.with_extension(format!("feed-{}.log", server.port));
        Feed {
            url: format!("redis://{}", server.address()),
            endpoints: cluster.endpoints().join(","),
            server,
            log,
        }
    }

    /// Changes the URL by which the replay reaches the server.
    pub(crate) fn set_url(&mut self, url: &str) -> &Feed {
        url.clone_into(&mut self.url);
        self
    }

    /// Starts a replay that writes into the server. `args` are extra command-line arguments.
    pub(crate) fn start(&self, args: &[&str]) -> Program {
        let base_args = ["--into", &self.url, "--endpoints", &self.endpoints];
        Program::start("redoubt-replay", &[&base_args, args].concat(), &self.log)
    }

    /// Runs a replay until it exits. Returns whether it succeeded, and the log of all runs so far.
    pub(crate) async fn run(&self, args: &[&str]) -> (bool, String) {
        let status = self.start(args).wait_for_exit(RUN_TIMEOUT).await;
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        (status.success(), log)
    }

    /// Runs a replay that must succeed.
    pub(crate) async fn assert_succeeds(&self, args: &[&str]) {
        let (succeeded, log) = self.run(args).await;
        assert!(succeeded, "{args:?}: {log}");
    }

    /// Runs a replay that must fail and log all of `parts`.
    pub(crate) async fn assert_fails(&self, args: &[&str], parts: &[&str]) {
        let (succeeded, log) = self.run(args).await;
        assert!(!succeeded, "{args:?}: {log}");
        assert_contains(&log, parts);
    }

    /// Applies everything that the journal has committed, and detaches the target from the replay. Then compares the target with the
    /// master, including expiry times.
    pub(crate) async fn assert_equal_at_the_end(&self, cluster: &DevCluster) {
        self.assert_succeeds(&["--until-tail"]).await;
        self.assert_succeeds(&["--let-go"]).await;
        let mut target = self.server.connect().await;
        let position: Option<String> = query(&mut target, ("GET", POSITION_KEY)).await;
        let position = position.expect("a position");
        assert!(position.contains(" stage=let-go "), "{position}");
        let deleted: u64 = query(&mut target, ("DEL", POSITION_KEY)).await;
        assert_eq!(deleted, 1);
        let mut master = cluster.connect("master-1").await;
        let found = differences(&mut master, &mut target).await.unwrap();
        assert!(found.is_empty(), "master and target differ: {found:#?}");
    }
}

/// Command templates of every kind. They use only a few keys, so that the commands affect each other. `#` stands for a key number, `%` for
/// one of four databases, and `~` for a random number.
///
/// Only a flush undoes writes to the keys `log` and `total`. So those keys reveal a transaction that was applied twice or not at all.
const COMMANDS: [&str; 55] = [
    "RPUSH log ~",
    "RPUSH log ~",
    "INCR total",
    "INCRBY total ~",
    "INCR n#",
    "INCRBY n# ~",
    "INCRBYFLOAT f# 1.25",
    "APPEND s# x~",
    "SETRANGE s# 3 ~",
    "SET s# ~",
    "SET s# ~ PX 40",
    "SET n# ~ PX 60",
    "SET s# ~ EX 5000",
    "SET s# ~ KEEPTTL",
    "SET s# ~ XX GET EX 9000",
    "GETEX s# EX 7000",
    "GETEX s# PERSIST",
    "PEXPIRE s# 70",
    "PEXPIRE s# 8000000 GT",
    "PEXPIRE s# 6000000 LT",
    "EXPIRE n# 9999 NX",
    "PERSIST n#",
    "PERSIST s#",
    "GETDEL s#",
    "RENAME s# s#",
    "COPY s# s# REPLACE",
    "COPY s# s# DB % REPLACE",
    "MOVE s# %",
    "SELECT %",
    "LPUSH l# a~ b",
    "RPUSH l# c~",
    "LMOVE l# l# LEFT RIGHT",
    "LTRIM l# 0 20",
    "SADD t# ~ x y z",
    "SPOP t#",
    "SMOVE t# t# x",
    "SUNIONSTORE u# t# t#",
    "ZADD z# ~ a ~ b",
    "ZINCRBY z# 1.5 a",
    "ZPOPMIN z#",
    "HSET h# f~ v g ~",
    "HINCRBY h# n 3",
    "HDEL h# g",
    "XADD x# MAXLEN ~ 50 * f ~",
    "XGROUP CREATE x# g 0 MKSTREAM",
    "PFADD p# ~",
    "PFMERGE p# p#",
    "SETBIT b# ~ 1",
    "BITOP NOT b# b#",
    "GEOADD geo 13.~ 52.5 m~",
    "PUBLISH c m",
    "DEL n#",
    "SORT l# ALPHA STORE l#",
    "UNLINK h#",
    "PEXPIRE h# 90",
];

/// More such commands, for servers whose hash fields can expire.
const FIELD_COMMANDS: [&str; 9] = [
    "HPEXPIRE h# 30 FIELDS 1 g",
    "HPEXPIRE h# 50 FIELDS 2 n f~",
    "HPEXPIRE h# 6000000 GT FIELDS 2 n g",
    "HPEXPIRE h# 8000000 NX FIELDS 2 n g",
    "HPERSIST h# FIELDS 1 g",
    "HSETEX h# PX 40 FIELDS 2 n 5 f~ v",
    "HSETEX h# KEEPTTL FIELDS 1 n 7",
    "HGETEX h# PX 20 FIELDS 1 n",
    "HINCRBY h# n 3",
];

const SCRIPT: &str = "local t = redis.call('TIME') redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[2], t[2], 'PX', 50) \
    redis.call('PUBLISH', 'c', 'm') redis.call('LPUSH', KEYS[3], redis.call('SPOP', KEYS[4]) or 'none') return 1";

/// A script that adds a stream entry and then reads as a consumer. The script adds the entry first so that there is always one to read. If
/// there were none, a master would create the consumer but not replicate it (tested on 7.0.15 and 8.2.3).
const CONSUMER_READ_SCRIPT: &str = "redis.call('XADD', KEYS[1], '*', 'f', '1') \
    return redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'COUNT', 2, 'STREAMS', KEYS[1], '>')";

/// Returns a random command. The server refuses some of them, as it does for real clients.
fn command(rng: &mut Random, fields: bool) -> redis::Cmd {
    let key = |kind: &str, rng: &mut Random| format!("{kind}{}", rng.below(4));
    match rng.below(1000) {
        0 if rng.below(20) == 0 => redis::cmd("FLUSHALL"),
        1 if rng.below(5) == 0 => redis::cmd("FLUSHDB"),
        0..=9 => {
            let mut swap = redis::cmd("SWAPDB");
            swap.arg(rng.below(4)).arg(rng.below(4));
            swap
        }
        10..=60 => {
            let mut eval = redis::cmd("EVAL");
            eval.arg(SCRIPT).arg(4);
            for kind in ["n", "s", "l", "t"] {
                eval.arg(key(kind, rng));
            }
            eval
        }
        65..=85 => {
            let mut eval = redis::cmd("EVAL");
            eval.arg(CONSUMER_READ_SCRIPT).arg(1).arg(key("x", rng));
            eval
        }
        61..=64 => {
            let mut set = redis::cmd("SET");
            set.arg(key("s", rng)).arg(vec![b'v'; 300_000]);
            set
        }
        _ => {
            let shapes = if fields && rng.below(3) == 0 {
                &FIELD_COMMANDS[..]
            } else {
                &COMMANDS[..]
            };
            let shape = shapes[rng.below(shapes.len() as u64) as usize];
            let words = shape.split(' ').map(|word| {
                let filled = word.replace('#', &rng.below(4).to_string());
                let filled = filled.replace('%', &rng.below(4).to_string());
                // In XADD, a lone `~` is the Redis syntax `MAXLEN ~`, and not a placeholder.
                if filled == "~" && shape.starts_with("XADD") {
                    filled
                } else {
                    filled.replace('~', &rng.below(500).to_string())
                }
            });
            let mut command = redis::Cmd::new();
            command.arg(words.collect::<Vec<_>>());
            command
        }
    }
}

/// Sends random commands until `stop` is set. Some of the commands run in transactions. If `fields` is true, some commands also make hash
/// fields expire. Returns the number of commands sent.
pub(crate) async fn write_random_commands(
    mut conn: MultiplexedConnection,
    seed: u64,
    fields: bool,
    stop: std::sync::Arc<std::sync::atomic::AtomicBool>,
) -> u64 {
    let mut rng = Random::new(seed, 0);
    let mut sent = 0;
    while !stop.load(std::sync::atomic::Ordering::Relaxed) {
        let mut pipe = redis::pipe();
        if rng.below(4) == 0 {
            pipe.atomic();
        }
        for _ in 0..=rng.below(30) {
            pipe.add_command(command(&mut rng, fields));
            sent += 1;
        }
        // Ignore errors: many commands hit a key of the wrong type, also in transactions.
        let _ = pipe.query_async::<redis::Value>(&mut conn).await;
    }
    sent
}

/// Makes the master notice expired keys and fields, so that it writes their deletion to its stream.
pub(crate) async fn expire_short_ttls(conn: &mut MultiplexedConnection) {
    tokio::time::sleep(Duration::from_millis(300)).await;
    for db in 0..4 {
        exec(conn, ("SELECT", db)).await;
        let keys: Vec<Vec<u8>> = query(conn, ("KEYS", "*")).await;
        for key in keys {
            exec(conn, ("TTL", &key)).await;
            wait_for_field_expiry(conn, &key).await;
        }
    }
    exec(conn, ("SELECT", 0)).await;
}

/// Waits until the server has removed a hash's expired fields. Until then, HLEN counts them but HKEYS hides them.
async fn wait_for_field_expiry(conn: &mut MultiplexedConnection, key: &[u8]) {
    let kind: String = query(conn, ("TYPE", key)).await;
    if kind != "hash" {
        return;
    }
    eventually(
        "fields that are over are dropped",
        Duration::from_secs(20),
        || async {
            let mut conn = conn.clone();
            let counted: usize = query(&mut conn, ("HLEN", key)).await;
            let shown: Vec<Vec<u8>> = query(&mut conn, ("HKEYS", key)).await;
            ensure(
                counted == shown.len(),
                format!("{counted} counted, {} shown", shown.len()),
            )
        },
    )
    .await;
}

/// Returns the fields of each hash with their expiry times, by database and key.
pub(crate) async fn field_expiry_times(
    conn: &mut MultiplexedConnection,
) -> Vec<(i64, String, Vec<(Vec<u8>, i64)>)> {
    let mut found = Vec::new();
    for db in 0..4 {
        exec(conn, ("SELECT", db)).await;
        let mut keys: Vec<String> = query(conn, ("KEYS", "h*")).await;
        keys.sort_unstable();
        for key in keys {
            let mut fields: Vec<Vec<u8>> = query(conn, ("HKEYS", &key)).await;
            fields.sort_unstable();
            let times: Vec<i64> = query(conn, ("HPEXPIRETIME", &key, "FIELDS", fields.len(), &fields)).await;
            found.push((db, key, fields.into_iter().zip(times).collect()));
        }
    }
    exec(conn, ("SELECT", 0)).await;
    found
}
