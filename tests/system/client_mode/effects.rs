//! Tests client mode, in which the replay writes to a target server as an ordinary client. The replay must handle binary names and values.
//! It must also handle the replicated commands (*effects*) that a server normally accepts only from its master.

use crate::support::client_mode::{Feed, field_expiry_times};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, REDIS_SERVER, Server, exec, query, run_commands, stock_server, wait_for_log,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

async fn cluster(server: &Path) -> DevCluster {
    DevCluster::start(Options::default().replicas(0).server(server)).await
}

/// Trims Redis streams in every possible way. A server stores a stream's entries in blocks, which Redis calls nodes. Approximate trimming
/// removes only whole blocks, so its result depends on how the server has divided the entries.
async fn trim_streams(conn: &mut MultiplexedConnection) {
    run_commands(conn, "CONFIG SET stream-node-max-entries 10").await;
    let mut pipe = redis::pipe();
    for n in 1..=300 {
        for line in [
            format!("XADD maxlen MAXLEN ~ 100 LIMIT 50 {n}-1 n {n}"),
            format!("XADD unlimited MAXLEN ~ 100 LIMIT 0 {n}-1 LIMIT {n}"),
            format!(
                "XADD minid NOMKSTREAM MINID ~ {} LIMIT 30 {n}-1 n {n}",
                n.max(100) - 99
            ),
            format!("XADD trimmed {n}-1 n {n}"),
        ] {
            let mut words = line.split(' ');
            pipe.cmd(words.next().unwrap())
                .arg(words.collect::<Vec<_>>())
                .ignore();
        }
    }
    pipe.query_async::<()>(conn).await.unwrap();
    run_commands(
        conn,
        "XTRIM trimmed MAXLEN ~ 220 LIMIT 40|XTRIM trimmed MINID ~ 130 LIMIT 25|XADD minid MINID ~ 250 LIMIT 10 400-1 a b|\
         XSETID maxlen 900-1 ENTRIESADDED 5000 MAXDELETEDID 800-1|XGROUP CREATE maxlen g 0 ENTRIESREAD 7",
    )
    .await;
}

/// Writes keys, fields, members and values that are not UTF-8.
async fn write_bytes(conn: &mut MultiplexedConnection) {
    let (odd, other): (&[u8], &[u8]) = (b"\xff\xfe\0 \r\n", b"\xc3(");
    for args in [
        &[b"HSET".as_slice(), b"h", odd, other, other, odd][..],
        &[b"HSET", odd, odd, odd],
        &[b"SADD", b"s", odd, other],
        &[b"ZADD", b"z", b"1", odd],
        &[b"SET", other, odd, b"EX", b"5000"],
    ] {
        exec(conn, args).await;
    }
}

#[tokio::test]
async fn master_only_effects_have_the_same_result_on_a_target() {
    for server in [
        PathBuf::from(REDIS_SERVER),
        stock_server("redis-8.2.3"),
        stock_server("valkey-9.1.2"),
    ] {
        let mut cluster = cluster(&server).await;
        let mut client = cluster.connect("proxy-1").await;
        trim_streams(&mut client).await;
        write_bytes(&mut client).await;
        let fields_expire = server != Path::new(REDIS_SERVER);
        if fields_expire {
            run_commands(
                &mut client,
                "HSET h1 a 1 b 2 c 3|HPEXPIRE h1 5000000 FIELDS 1 a|HPEXPIRE h1 200 FIELDS 1 b|PEXPIRE h1 7000000",
            )
            .await;
            let dump: Vec<u8> = query(&mut client, ("DUMP", "h1")).await;
            exec(&mut client, ("RESTORE", "h2", 6_000_000, dump, "REPLACE")).await;
            run_commands(&mut client, "HINCRBY h2 b 5").await;
            crate::support::client_mode::expire_short_ttls(&mut client).await;
        }
        let feed = Feed::new(&cluster, Server::start_debuggable(&server, &[]).await);
        feed.assert_equal_at_the_end(&cluster).await;
        if fields_expire {
            let master_times = field_expiry_times(&mut cluster.connect("master-1").await).await;
            let target_times = field_expiry_times(&mut feed.server.connect().await).await;
            assert_eq!(master_times, target_times, "{}", server.display());
        }
        cluster.down().await;
    }
}

#[tokio::test]
async fn the_replay_retries_while_the_target_refuses_writes() {
    let mut cluster = cluster(&PathBuf::from(REDIS_SERVER)).await;
    run_commands(&mut cluster.connect("proxy-1").await, "SET k v").await;
    let feed = Feed::new(&cluster, Server::start(&["--min-replicas-to-write", "1"]).await);
    let replay = feed.start(&["--until-tail"]);
    wait_for_log("trying again: NOREPLICAS", SOON, || replay.log()).await;
    let mut target = feed.server.connect().await;
    run_commands(&mut target, "CONFIG SET min-replicas-to-write 0").await;
    assert!(replay.wait_for_exit(SOON).await.success());
    let found: String = query(&mut target, ("GET", "k")).await;
    assert_eq!(found, "v");
    cluster.down().await;
}
