//! Reads from a standby cell may be stale. But their data is never older than --stale-reads-max-ms, and they never show data that could
//! still be lost.

use crate::support::LONG_LEASE;
use crate::support::read_ports::{Mode, ReadPorts};
use redoubt_tests::{
    DevCluster, Options, RawClient, connect, ensure, eventually, exec, query, try_connect, try_query,
};
use rustix::process::Signal;
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);
/// The default of --stale-reads-max-ms.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Returns the numbers of the serving cell and of the standby.
async fn cells(cluster: &DevCluster) -> [String; 2] {
    let writer = cluster.describe(SOON).await.writer.holder_name;
    match &*writer {
        "proxy-1" => ["1", "2"],
        _ => ["2", "1"],
    }
    .map(str::to_owned)
}

fn port(cluster: &DevCluster, cell: &str) -> u16 {
    cluster.port(&format!("proxy-{cell}")) + 4
}

async fn send_command(port: u16, command: &[&[u8]]) -> String {
    let mut conn = RawClient::connect(port).await;
    conn.send(command).await;
    String::from_utf8(conn.read(SOON).await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_a_replica_is_never_older_than_its_bound() {
    let mut cluster = DevCluster::start(Options::default().cells(2)).await;
    let mut master = cluster.connect("proxy-1").await;
    exec(&mut master, ("SET", "n", 0)).await;
    let [serving, standby] = cells(&cluster).await;
    let (master_port, replica_port) = (port(&cluster, &serving), port(&cluster, &standby));
    let mut replica = eventually("the standby's answer", SOON, || async {
        let mut conn = try_connect(replica_port).await.map_err(|e| e.to_string())?;
        let read: redis::RedisResult<i64> = try_query(&mut conn, ("GET", "n")).await;
        read.map(|_| conn).map_err(|e| e.to_string())
    })
    .await;
    assert_eq!(send_command(master_port, &[b"GET", b"n"]).await, "$1\r\n0\r\n");
    assert!(
        send_command(replica_port, &[b"SET", b"n", b"7"])
            .await
            .starts_with("-ERR 'SET' is not a read command")
    );

    // Each value, with the time of its acknowledgement.
    let acked = Arc::new(Mutex::new(VecDeque::new()));
    let acked_by_task = acked.clone();
    let writing = tokio::spawn(async move {
        loop {
            let n: i64 = query(&mut master, ("INCR", "n")).await;
            acked_by_task.lock().unwrap().push_back((Instant::now(), n));
        }
    });
    let replay = format!("replay-{standby}");
    let (mut answered, mut refused) = ([0, 0], 0);
    for stopped in [false, true] {
        if stopped {
            // While its replay is frozen, the standby's server gets no more data and does not notice the fault.
            cluster.signal(&replay, Signal::STOP);
        }
        // A loaded machine needs longer for the reads that the last assertion counts.
        let began = Instant::now();
        while began.elapsed() < 3 * AGE_MAX
            || (if stopped { refused } else { answered[0] }) <= 100 && began.elapsed() < SOON
        {
            let sent_at = Instant::now();
            let read: redis::RedisResult<i64> = try_query(&mut replica, ("GET", "n")).await;
            match read {
                Ok(n) => {
                    answered[usize::from(stopped)] += 1;
                    let acked = acked.lock().unwrap();
                    let old = acked.iter().rev().find(|(at, _)| *at + AGE_MAX < sent_at);
                    assert!(
                        old.is_none_or(|(_, old)| *old <= n),
                        "read {n}, and {old:?} was too long ago at {sent_at:?}"
                    );
                }
                Err(e) if e.to_string().contains("STALE") => refused += 1,
                Err(e) => panic!("{e}"),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    cluster.signal(&replay, Signal::CONT);
    assert!(
        answered[0] > 100 && answered[1] > 0 && refused > 100,
        "{answered:?} {refused}"
    );
    eventually("answers again", SOON, || async {
        let read: redis::RedisResult<i64> = try_query(&mut replica.clone(), ("GET", "n")).await;
        read.map_err(|e| e.to_string())
    })
    .await;
    writing.abort();
    cluster.down().await;
}

#[tokio::test]
async fn a_subscriber_of_a_replica_gets_no_old_messages_and_may_go_on_reading() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    let [serving, standby] = cells(&cluster).await;
    let (master, replica) = (
        cluster.port(&format!("proxy-{serving}")),
        port(&cluster, &standby),
    );
    RawClient::connect(port(&cluster, &serving))
        .await
        .subscribe("other", SOON)
        .await;

    // The standby's server gets this message only after the client has asked to subscribe.
    let replay = format!("replay-{standby}");
    cluster.signal(&replay, Signal::STOP);
    send_command(master, &[b"PUBLISH", b"c", b"old"]).await;
    tokio::time::sleep(AGE_MAX).await;
    let mut client = RawClient::connect(replica).await;
    client.send(&[b"SUBSCRIBE", b"c"]).await;
    client
        .assert_silent(Duration::from_millis(300), "the server is behind")
        .await;
    cluster.signal(&replay, Signal::CONT);
    client
        .expect("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n", SOON)
        .await;
    send_command(master, &[b"PUBLISH", b"c", b"new"]).await;
    client
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$3\r\nnew\r\n", SOON)
        .await;

    client.send(&[b"GET", b"k"]).await;
    client.expect_prefix("-ERR Can't execute 'get'", SOON).await;
    client
        .send_bytes(b"PING\r\nUNSUBSCRIBE\r\nREADONLY\r\nECHO e\r\n")
        .await;
    let unsubscribed = "*3\r\n$11\r\nunsubscribe\r\n$1\r\nc\r\n:0\r\n";
    let replies = format!("*2\r\n$4\r\npong\r\n$0\r\n\r\n{unsubscribed}+OK\r\n$1\r\ne\r\n");
    client.expect(&replies, SOON).await;
    client.exchange(&[b"GET", b"k"], "$-1\r\n", SOON).await;

    for (command, error) in [
        ("SET", "-ERR 'SET' is not a read command"),
        ("GET", "-ERR Protocol error: invalid bulk length"),
    ] {
        let mut client = RawClient::connect(replica).await;
        client
            .send_bytes(format!("*2\r\n$3\r\n{command}\r\n$600000000\r\n").as_bytes())
            .await;
        client.expect_prefix(error, SOON).await;
    }
}

#[tokio::test]
async fn a_new_client_can_kill_a_script_that_keeps_the_standby_busy() {
    let options = Options::default().cells(2).replicas(0).flags("proxy", LONG_LEASE);
    let cluster = DevCluster::start(options.flags("master", "--busy-reply-threshold 50")).await;
    let [_, standby] = cells(&cluster).await;
    let mut server = cluster.connect(&format!("master-{standby}")).await;
    let script =
        tokio::spawn(async move { try_query::<()>(&mut server, ("EVAL_RO", "while true do end", 0)).await });
    eventually("the script's end", SOON, || async {
        let reply = send_command(port(&cluster, &standby), &[b"SCRIPT", b"KILL"]).await;
        ensure(reply == "+OK\r\n", reply)
    })
    .await;
    assert!(script.await.unwrap().is_err());
}

#[tokio::test]
async fn a_scan_that_continues_at_another_server_misses_no_key() {
    let mut cells = ReadPorts::start(Mode::MayBeOld, Options::default().flags("proxy", LONG_LEASE)).await;
    let fill = "for n = 1, 2000 do redis.call('SET', n, n) end";
    exec(&mut connect(cells.serving.clients).await, ("EVAL", fill, 0)).await;
    cells.wait_for_standby().await;
    let (mut cursor, mut keys) = (0, BTreeSet::<u32>::new());
    for page in 0.. {
        // A takeover has the same effect on one port.
        let port = cells.both()[usize::from((5..10).contains(&page))];
        let (next, found): (u64, Vec<u32>) = eventually("the next page", SOON, || async {
            try_query(&mut try_connect(port).await?, ("SCAN", cursor, "COUNT", 100)).await
        })
        .await;
        keys.extend(found);
        cursor = next;
        if cursor == 0 {
            assert!(page > 10, "the scan has ended too early");
            break;
        }
    }
    assert_eq!(keys.len(), 2000);
    cells.cluster.down().await;
}
