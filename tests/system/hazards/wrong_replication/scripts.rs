//! Tests the prefix of scripts and libraries: their clients notice nothing, and their cursors work across a handover.

use super::lab::{Lab, literal, replies};
use super::{FAILING_BITFIELD, VECTOR_READS, VECTORS};
use crate::failover::planned::cells::{hand_over, steady_cells, wait_for_roles};
use redoubt_tests::{DevCluster, RawClient, connect, query};
use std::collections::BTreeSet;

#[tokio::test]
async fn h23_a_script_with_a_prefix_keeps_its_name() {
    let lab = Lab::start("redis-8.8.0").await;
    let mut clients = lab.clients().await;
    let script = "return(redis.call('VADD',KEYS[1],'VALUES',2,ARGV[1],1,'a'))";
    let sha = redis::Script::new(script).get_hash().to_owned();
    let call = |value: &str| format!("EVALSHA {sha} 1 v {value}|SCRIPT EXISTS 0 {sha}");
    let large = format!("7 {}", "x".repeat(3_000_000));
    for commands in [
        format!("{VECTORS}|{}|SCRIPT LOAD {script}|{}", call("2"), call("3")),
        format!(
            "SCRIPT FLUSH|{}|MULTI|SCRIPT LOAD {script}|{}|EXEC",
            call("4"),
            call("5")
        ),
        format!("SCRIPT FLUSH|EVAL {script} 1 v 6|{}", call(&large)),
        format!("EVAL {script}--{} 1 v 8", "x".repeat(100_000)),
    ] {
        clients.compare(&commands).await;
        lab.assert_replicated(VECTOR_READS).await;
    }
}

#[tokio::test]
async fn h23_a_script_with_a_prefix_has_the_servers_whole_api() {
    let lab = Lab::start("valkey-9.1.2").await;
    let mut clients = lab.clients().await;
    clients.compare("HSET h a 1 b 2|SET s 1").await;
    for script in [
        "return{server.sha1hex('HDEL'),redis.LOG_NOTICE,redis.status_reply('a')}",
        "redis.setresp(3)return{redis.call('HDEL','h','a','x'),redis.call('HGETALL','h').map.b}",
        "return{pcall(redis.call,'HDEL','s','a','b')}",
        "return{redis.pcall('HDEL','h',{},'b'),redis.pcall('HDEL'),redis.pcall(1)}",
        "return{redis.pcall('SORT','s','STORE','x'),redis.call('SET','after',1)}",
    ] {
        clients.compare(&format!("EVAL {script} 0")).await;
    }
    let failing = replies(
        &mut clients.proxied,
        "EVAL redis.call('HDEL','s','a','b')redis.call('DEL','s') 0|GET s",
    )
    .await;
    assert!(
        failing.starts_with("-WRONGTYPE") && failing.ends_with("$1\r\n1\r\n"),
        "{failing}"
    );
    lab.assert_replicated("GET after").await;
}

#[tokio::test]
async fn h23_a_library_with_a_prefix_can_be_loaded_again() {
    let lab = Lab::start("redis-7.0").await;
    let mut client = lab.cluster.connect("proxy-1").await;
    let library = format!(
        "#!lua name=a\nredis.log(redis.LOG_DEBUG, redis.REDIS_VERSION)\n\
         redis.register_function{{function_name = 'f', callback = function() return redis.call({}) end}}",
        literal(FAILING_BITFIELD)
    );
    query::<()>(&mut client, ("FUNCTION", "LOAD", library)).await;
    let dump: Vec<u8> = query(&mut client, ("FUNCTION", "DUMP")).await;
    query::<()>(&mut client, ("FUNCTION", "RESTORE", dump, "FLUSH")).await;
    query::<()>(&mut client, ("FCALL", "f", 0)).await;
    lab.assert_replicated("GET k").await;
}

#[tokio::test]
async fn h23_a_field_that_a_script_makes_permanent_outlasts_a_late_replay() {
    let lab = Lab::start("redis-8.8.0").await;
    let script = "redis.call('HSET','h','a',1,'b',2)redis.call('HPEXPIRE','h',100000,'FIELDS',2,'a','b')\
                  return{redis.call('HPERSIST','h','FIELDS',2,'a','x'),redis.call('HGETEX','h','PERSIST','FIELDS',2,'x','b')}";
    lab.clients().await.compare(&format!("EVAL {script} 0")).await;
    lab.assert_replicated("HMGET h a b|HTTL h FIELDS 2 a b").await;
    // A replica that gets `HPERSIST` late loses the field, and one that gets a duplicate late adds an entry.
    let unique = "EVAL return(redis.call('XADD','s','IDMP','p','i','*','f','v')and(1)) 0";
    lab.clients()
        .await
        .compare(&format!("{unique}|{unique}|XLEN s"))
        .await;
    lab.assert_replicated("XLEN s").await;
    let statistics = replies(
        &mut RawClient::connect(lab.cluster.port("replica-1")).await,
        "INFO commandstats",
    )
    .await;
    assert!(
        statistics.contains("cmdstat_hset")
            && !statistics.contains("hpersist")
            && !statistics.contains("xadd"),
        "{statistics}"
    );
}

#[tokio::test]
async fn a_scan_in_a_script_misses_no_field_after_a_handover() {
    const FIELDS: usize = 2000;
    let cluster = DevCluster::start(steady_cells()).await;
    // Only the standby keeps its clients.
    let [_, standby] = wait_for_roles(&cluster).await;
    let mut client = connect(cluster.port(standby.proxy)).await;
    let fields = Vec::from_iter((0..FIELDS).map(|n| (format!("f{n}"), n)));
    query::<()>(&mut client, ("HSET", "h", fields)).await;
    // The script prints its cursor as Lua does.
    let script = "local page = redis.call('HSCAN', KEYS[1], ARGV[1], 'COUNT', 500) return {tostring(tonumber(page[1])), page[2]}";
    let sha: String = query(&mut client, ("SCRIPT", "LOAD", script)).await;
    let (mut cursor, mut seen, mut pages) = ("0".to_owned(), BTreeSet::new(), 0);
    while cursor != "0" || pages == 0 {
        let (next, page): (String, Vec<(String, usize)>) =
            query(&mut client, ("EVALSHA", &sha, 1, "h", &cursor)).await;
        (cursor, pages) = (next, pages + 1);
        seen.extend(page);
        if pages == 2 {
            hand_over(&cluster).await;
        }
    }
    assert_eq!(seen.len(), FIELDS);
}
