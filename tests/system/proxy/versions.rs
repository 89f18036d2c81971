//! Tests every supported server version. For each version, a cluster must serve, and must lose nothing when its master dies. Replicas and
//! rebuilt servers must equal the master.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, TokenWriters, assert_catches, eventually, exec, info_field, query, run_commands,
    run_pipeline, stock_server, succeeded, try_exec, try_query, wait_equal, wait_for_key, words_of,
    write_all_types,
};
use std::path::PathBuf;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// The time allowed for the server to restart, to get the journal from its replay, and to be promoted.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Defines all tests of one server, in a module that is named after it.
macro_rules! server {
    ($module:ident, $program:expr, $version:literal, $late_hpersist:ident) => {
        mod $module {
            use super::LateHpersist::*;

            #[tokio::test]
            async fn a_killed_master_is_served_again_and_nothing_is_missing() {
                super::check_master_restart($program, $version, $late_hpersist).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_barrier_covers_every_earlier_reply() {
                let program: std::path::PathBuf = $program;
                crate::proxy::barrier::assert_barriers_cover_replies(&program).await;
            }

            #[tokio::test]
            async fn h25_a_busy_server_gives_no_barrier_offset() {
                let program: std::path::PathBuf = $program;
                crate::proxy::barrier::assert_no_offset_while_busy(&program).await;
            }
        }
    };
}

// `redis-server` is the Redis 7.0 of Debian 12, unless this machine has another version installed.
server!(redis_7_0, "redis-server".into(), "redis ", NoSuchCommand);
server!(
    redis_7_2,
    super::stock_server("redis-7.2.4"),
    "redis 7.2.4, 16 databases",
    NoSuchCommand
);
server!(
    redis_7_4,
    super::stock_server("redis-7.4.1"),
    "redis 7.4.1, 16 databases",
    LosesTheField
);
server!(
    redis_8_2,
    super::stock_server("redis-8.2.3"),
    "redis 8.2.3, 16 databases, module vectorset 1",
    LosesTheField
);
server!(
    redis_8_6,
    super::stock_server("redis-8.6.2"),
    "redis 8.6.2, 16 databases, module vectorset 1",
    LosesTheField
);
server!(
    redis_8_8,
    super::stock_server("redis-8.8.0"),
    "redis 8.8.0, 16 databases, module vectorset 1",
    LosesTheField
);
server!(
    valkey_8_1,
    super::stock_server("valkey-8.1.8"),
    "valkey 8.1.8, 16 databases",
    NoSuchCommand
);
server!(
    valkey_9_1,
    super::stock_server("valkey-9.1.2"),
    "valkey 9.1.2, 16 databases",
    KeepsTheField
);

/// How a version handles an HPERSIST that is replayed after the field's original expiry time (H23).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LateHpersist {
    NoSuchCommand,
    LosesTheField,
    KeepsTheField,
}

/// Writes all types through the proxy, and kills the master under load. Asserts that nothing is missing on the master, on the replica or in
/// a server rebuilt from the journal alone, and that the journal nodes agree.
async fn check_master_restart(program: PathBuf, version: &str, late_hpersist: LateHpersist) {
    let mut cluster = DevCluster::start(Options::default().server(program)).await;
    let session = cluster.describe(SOON).await.writer.session;
    let server = session.unwrap().server;
    assert!(server.starts_with(version), "{server}");
    let mut proxy = cluster.connect("proxy-1").await;
    write_all_types(&mut proxy).await;
    let mut replica = cluster.connect("replica-1").await;
    wait_equal(&mut cluster.connect("master-1").await, &mut replica).await;

    let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "versions");
    tokens.wait_for_progress(200, SOON).await;
    let mut master = cluster.connect("master-1").await;
    let run_id = info_field(&mut master, "server", "run_id").await;
    cluster.kill_all(&["master-1"]).await;
    tokens.wait_for_progress(200, RECOVERY_TIMEOUT).await;
    let outcome = tokens.stop().await;
    let session = cluster.describe(SOON).await.writer.session;
    let session = session.unwrap();
    assert_ne!(
        session.run_id.to_string(),
        run_id,
        "the process that was killed serves"
    );
    assert_eq!(session.server, server);
    let mut proxy = cluster.connect("proxy-1").await;
    outcome.assert_kept_by(&mut proxy).await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut replica).await;
    let rebuilt = cluster.rebuild_new_server().await;
    let mut rebuilt = rebuilt.connect().await;
    outcome.assert_kept_by(&mut rebuilt).await;
    wait_equal(&mut master, &mut rebuilt).await;
    succeeded(cluster.admin(&["verify"]).await);
    check_compaction_accepts_harmless_differences(&cluster, version, &mut replica).await;
    h23_hpersist(&cluster, late_hpersist).await;
    cluster.down().await;
}

/// Checks that compaction accepts harmless differences in a replica. There are two such differences. PFCOUNT caches its result in the key,
/// even on a replica. And each server builds a different random graph for a vector set.
async fn check_compaction_accepts_harmless_differences(
    cluster: &DevCluster,
    version: &str,
    replica: &mut MultiplexedConnection,
) {
    let mut proxy = cluster.connect("proxy-1").await;
    let has_vectors = version.contains("vectorset");
    for n in 0..300 {
        let element = format!("element-{n}");
        exec(&mut proxy, &["PFADD", "counted", &element]).await;
        if has_vectors {
            let x = (n % 17).to_string();
            let add = ["VADD", "vectors", "VALUES", "3", &x, "1", "2", &element];
            exec(&mut proxy, &add).await;
        }
    }
    if version.starts_with("redis 8.8") {
        for line in [
            "ARSET array 0 text 1 3.5",
            "ARRING ring 2 a b c",
            "XADD released 1-1 f v",
            "XGROUP CREATE released g 0",
            "XREADGROUP GROUP g c STREAMS released >",
            "XNACK released g FAIL IDS 1 1-1",
        ] {
            exec(&mut proxy, words_of(line)).await;
        }
    }
    exec(&mut proxy, &["SET", "last", "1"]).await;
    wait_for_key(replica, "last", SOON).await;
    exec(replica, &["CONFIG", "SET", "hll-sparse-max-bytes", "0"]).await;
    exec(replica, &["PFCOUNT", "counted"]).await;
    let endpoints = cluster.endpoints().join(",");
    let compact = ["compact", "--endpoints", &endpoints, "--timeout", "90s"];
    let (code, out, err) = cluster.redoubt(&compact).await;
    assert_eq!(code, 0, "{out}{err}");
    assert!(!err.contains("differs"), "{err}");
}

/// Checks that the proxy refuses HPERSIST only on the versions that need it. Those versions lose the field if HPERSIST is replayed after
/// the field's original expiry time, as in a rebuild.
async fn h23_hpersist(cluster: &DevCluster, late: LateHpersist) {
    let mut proxy = cluster.connect("proxy-1").await;
    exec(&mut proxy, &["HSET", "h23", "f", "v"]).await;
    let expires = ["HPEXPIRE", "h23", "1500", "FIELDS", "1", "f"];
    let known = try_exec(&mut proxy, &expires).await;
    assert_eq!(known.is_err(), late == LateHpersist::NoSuchCommand, "{known:?}");
    let persist = ["HPERSIST", "h23", "FIELDS", "1", "f"];
    let reply = try_exec(&mut proxy, &persist).await;
    let is_refused = |reply: &redis::RedisResult<()>| {
        let error = reply.as_ref().err().map(ToString::to_string);
        error.is_some_and(|text| {
            text.contains("is refused by Redoubt: this command could give a different result")
        })
    };
    let mut writer = match late {
        LateHpersist::NoSuchCommand => {
            let error = reply.expect_err("no such command").to_string();
            return assert!(error.contains("unknown command"), "{error}");
        }
        LateHpersist::KeepsTheField => {
            assert!(reply.is_ok(), "{reply:?}");
            proxy.clone()
        }
        LateHpersist::LosesTheField => {
            assert!(is_refused(&reply), "{reply:?}");
            // HGETEX with PERSIST has the same effect.
            for persist_and_get in [
                &["HGETEX", "h23", "PERSIST", "FIELDS", "1", "f"],
                &["HGETEX", "h23", "FIELDS", "1", "f", "PERSIST"],
            ] {
                let reply = try_exec(&mut proxy, persist_and_get).await;
                assert!(is_refused(&reply), "{reply:?}");
            }
            // Bypass the proxy.
            cluster.connect("master-1").await
        }
    };
    let commands = format!("HSET h23 f v|{}|{}", expires.join(" "), persist.join(" "));
    run_pipeline(&mut writer, &commands).await;
    tokio::time::sleep(Duration::from_millis(1600)).await;
    let has = async |conn: &mut MultiplexedConnection| {
        let has: bool = query(conn, ("HEXISTS", "h23", "f")).await;
        has
    };
    assert!(has(&mut proxy).await, "the master itself lost the field");
    let rebuilt = cluster.rebuild_new_server().await;
    let kept = has(&mut rebuilt.connect().await).await;
    assert_eq!(
        kept,
        late == LateHpersist::KeepsTheField,
        "the version is not what it was"
    );
    h23_hincrbyfloat(cluster).await;
}

/// Checks that a replica keeps the field's time to live after an HINCRBYFLOAT in a script.
async fn h23_hincrbyfloat(cluster: &DevCluster) {
    let mut proxy = cluster.connect("proxy-1").await;
    run_commands(&mut proxy, "HSET float f 1|HPEXPIRE float 1000000 FIELDS 1 f").await;
    let script = "return redis.call('HINCRBYFLOAT', KEYS[1], 'f', 1.5)";
    exec(&mut proxy, ("EVAL", script, 1, "float")).await;
    let mut replica = cluster.connect("replica-1").await;
    eventually("the effect on the replica", SOON, || async {
        let mut replica = replica.clone();
        let value: Option<String> = try_query(&mut replica, ("HGET", "float", "f")).await?;
        match value.as_deref() {
            Some("2.5") => Ok(()),
            _ => Err(redis::RedisError::from((redis::ErrorKind::Client, "not yet"))),
        }
    })
    .await;
    let left: Vec<i64> = query(&mut replica, ("HPTTL", "float", "FIELDS", "1", "f")).await;
    assert!(left[0] > 0, "{left:?}");
}

#[test]
fn catches_barriers_from_before_the_reply() {
    assert_catches(
        "proxy::versions::redis_7_0::a_barrier_covers_every_earlier_reply",
        "fence_from_before_the_reply",
    );
}
