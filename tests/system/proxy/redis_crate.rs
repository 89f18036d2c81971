//! The `redis` crate works through the proxy as it does with Redis. This covers connections that many tasks share, transactions,
//! subscriptions, RESP3 pushes, and a connection manager that outlives the proxy.

use crate::support::LONG_LEASE;
use futures_util::StreamExt;
use futures_util::future::join_all;
use redis::aio::{ConnectionManager, ConnectionManagerConfig, MultiplexedConnection};
use redis::streams::StreamReadReply;
use redis::{AsyncCommands, Client, ErrorKind, PushInfo, PushKind, RedisResult, Script, Value};
use redoubt_tests::{DevCluster, Options, connect, eventually, exec, query, try_connect, wait_equal};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(20);

fn client(port: u16, resp3: bool) -> Client {
    let protocol = if resp3 { "?protocol=resp3" } else { "" };
    Client::open(format!("redis://127.0.0.1:{port}/{protocol}")).expect("an address")
}

/// Checks that each of 64 tasks on one connection gets its own replies.
async fn check_shared_connection(conn: &MultiplexedConnection) {
    let tasks = (0..64).map(|n| {
        let mut conn = conn.clone();
        async move {
            for i in 0..50 {
                let key = format!("shared:{n}:{i}");
                let (old, new, _): (Option<u64>, u64, u64) = redis::pipe()
                    .get(&key)
                    .set(&key, i)
                    .ignore()
                    .get(&key)
                    .incr("shared", 1)
                    .query_async(&mut conn)
                    .await
                    .unwrap();
                assert_eq!((old, new), (None, i));
            }
        }
    });
    join_all(tasks).await;
    assert_eq!(conn.clone().get::<_, u64>("shared").await.unwrap(), 3200);
}

/// Checks that errors from the server and from the proxy have the right error kinds, and that the connection stays usable.
async fn check_errors(conn: &mut MultiplexedConnection) {
    conn.set::<_, _, ()>("text", "x").await.unwrap();
    let wrong: RedisResult<u64> = conn.lpush("text", 1).await;
    assert_eq!(wrong.unwrap_err().code(), Some("WRONGTYPE"));
    let refused: RedisResult<Value> = redis::cmd("SHUTDOWN").query_async(conn).await;
    let refused = refused.unwrap_err();
    assert_eq!(
        refused.kind(),
        ErrorKind::Server(redis::ServerErrorKind::ResponseError)
    );
    assert!(refused.to_string().contains("refused by Redoubt"), "{refused}");
    assert_eq!(conn.get::<_, String>("text").await.unwrap(), "x");
}

/// Increments a counter from five connections. Each increment is a read followed by a write, so some increments would be lost without
/// WATCH.
async fn check_transactions(port: u16) {
    let increment_counter = async || {
        let mut conn = connect(port).await;
        let mut lost_count = 0;
        for _ in 0..20 {
            loop {
                exec(&mut conn, ("WATCH", "counter")).await;
                let now: Option<u64> = conn.get("counter").await.unwrap();
                let next = now.unwrap_or(0) + 1;
                let mut transaction = redis::pipe();
                transaction
                    .atomic()
                    .set("counter", next)
                    .ignore()
                    .rpush("counted", next);
                let done: Option<(u64,)> = transaction.query_async(&mut conn).await.unwrap();
                if done.is_some_and(|(length,)| length == next) {
                    break;
                }
                lost_count += 1;
            }
        }
        lost_count
    };
    let lost_count: u64 = join_all((0..5).map(|_| increment_counter()))
        .await
        .into_iter()
        .sum();
    let counted: Vec<u64> = connect(port).await.lrange("counted", 0, -1).await.unwrap();
    assert_eq!(counted, (1..=100).collect::<Vec<_>>());
    assert!(lost_count > 0, "no transaction met another");
}

async fn check_subscriptions(port: u16, conn: &mut MultiplexedConnection) {
    let mut subscriber = client(port, false).get_async_pubsub().await.unwrap();
    subscriber.subscribe("news").await.unwrap();
    subscriber.psubscribe("n?ws").await.unwrap();
    for n in 0..100_u64 {
        assert_eq!(conn.publish::<_, _, u64>("news", n).await.unwrap(), 2);
    }
    let received: Vec<u64> = timeout(
        SOON,
        subscriber
            .on_message()
            .take(200)
            .map(|m| m.get_payload::<u64>().unwrap())
            .collect(),
    )
    .await
    .unwrap();
    assert_eq!(received, (0..100).flat_map(|n| [n, n]).collect::<Vec<_>>());
}

async fn check_scripts_and_streams(conn: &mut MultiplexedConnection) {
    let script = Script::new("return redis.call('incrby', KEYS[1], ARGV[1])");
    for total in [7, 14] {
        let sum: u64 = script.key("scripted").arg(7).invoke_async(conn).await.unwrap();
        assert_eq!(sum, total);
    }
    for n in 0..50 {
        conn.xadd::<_, _, _, _, String>("stream", "*", &[("n", n)])
            .await
            .unwrap();
    }
    let read: Option<StreamReadReply> = conn.xread(&["stream"], &["0"]).await.unwrap();
    let ids = &read.expect("entries").keys[0].ids;
    let values: Vec<u64> = ids.iter().map(|id| id.get("n").unwrap()).collect();
    assert_eq!(values, (0..50).collect::<Vec<_>>());
}

/// Returns the next push of a kind.
async fn push(pushes: &mut UnboundedReceiver<PushInfo>, kind: PushKind) -> Vec<Value> {
    loop {
        let push = timeout(SOON, pushes.recv())
            .await
            .expect("a push")
            .expect("a connection");
        if push.kind == kind {
            return push.data;
        }
    }
}

/// Checks that messages and invalidations arrive as pushes between the replies of one connection.
async fn pushes(port: u16, writer: &mut MultiplexedConnection) {
    let (sender, mut received) = unbounded_channel();
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(SOON))
        .set_response_timeout(Some(SOON))
        .set_push_sender(sender);
    let mut conn = client(port, true)
        .get_multiplexed_async_connection_with_config(&config)
        .await
        .unwrap();
    conn.subscribe("pushed").await.unwrap();
    exec(&mut conn, ("CLIENT", "TRACKING", "ON")).await;
    for n in 0..50_u64 {
        let _: Option<u64> = conn.get("tracked").await.unwrap();
        writer.set::<_, _, ()>("tracked", n).await.unwrap();
        let keys = push(&mut received, PushKind::Invalidate).await;
        assert_eq!(keys, [Value::Array(vec![Value::BulkString(b"tracked".into())])]);
        assert_eq!(conn.get::<_, u64>("tracked").await.unwrap(), n);
        assert_eq!(writer.publish::<_, _, u64>("pushed", n).await.unwrap(), 1);
        let message = push(&mut received, PushKind::Message).await;
        let text = Value::BulkString(n.to_string().into());
        assert_eq!(message, [Value::BulkString(b"pushed".into()), text]);
    }
    let map: Value = query(&mut conn, ("CONFIG", "GET", "maxmemory")).await;
    assert!(matches!(map, Value::Map(_)), "{map:?}");
}

/// Checks that a manager reconnects and resubscribes after the proxy is killed, and that acknowledged writes survive.
async fn check_manager_survives_kill(cluster: &DevCluster) {
    let port = cluster.port("proxy-1");
    let (sender, mut received) = unbounded_channel();
    let config = ConnectionManagerConfig::new()
        .set_push_sender(sender)
        .set_automatic_resubscription()
        // Limit the delay between retries. By default, the manager waits a minute if its first retry fails because the proxy has not
        // restarted yet.
        .set_max_delay(Duration::from_secs(1))
        .set_connection_timeout(Some(SOON))
        .set_response_timeout(Some(Duration::from_secs(30)));
    let mut manager = ConnectionManager::new_with_config(client(port, true), config)
        .await
        .unwrap();
    manager.subscribe("again").await.unwrap();
    let writers: Vec<_> = (0..8)
        .map(|w| {
            let mut manager = manager.clone();
            tokio::spawn(async move {
                let (mut acked, mut broken, mut acked_since_break) = (Vec::new(), 0_u64, 0);
                for n in 0_u64.. {
                    match manager.set::<_, _, ()>(format!("kept:{w}:{n}"), n).await {
                        Ok(()) => acked.push(format!("kept:{w}:{n}")),
                        Err(_) => {
                            broken += 1;
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                    }
                    acked_since_break +=
                        u64::from(broken > 0 && acked.last() == Some(&format!("kept:{w}:{n}")));
                    if acked_since_break == 100 {
                        break;
                    }
                }
                acked
            })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.kill_all(&["proxy-1"]).await;
    let mut conn = eventually("service", SOON, || try_connect(port)).await;
    for writer in writers {
        let acked = timeout(SOON, writer)
            .await
            .expect("the manager connects again")
            .unwrap();
        let kept: Vec<Option<u64>> = conn.mget(&acked).await.unwrap();
        let lost_count = kept.iter().filter(|v| v.is_none()).count();
        assert_eq!(lost_count, 0, "of {} acknowledged", acked.len());
    }
    eventually("the subscription", SOON, || async {
        let mut conn = conn.clone();
        match conn.publish::<_, _, u64>("again", "here").await {
            Ok(1) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    push(&mut received, PushKind::Message).await;
}

#[tokio::test]
async fn the_redis_crate_is_served_as_by_redis() {
    let mut cluster = DevCluster::start(Options::default().flags("proxy", LONG_LEASE)).await;
    let port = cluster.port("proxy-1");
    let mut conn = connect(port).await;
    check_shared_connection(&conn).await;
    check_errors(&mut conn).await;
    check_transactions(port).await;
    check_subscriptions(port, &mut conn).await;
    check_scripts_and_streams(&mut conn).await;
    pushes(port, &mut conn).await;
    check_manager_survives_kill(&cluster).await;
    let rebuilt = cluster.rebuild_new_server().await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut rebuilt.connect().await).await;
    cluster.down().await;
}
