//! Tests that a shard's standby answers as a stock replica does. The key `b` is in slot 3300.

use super::run;
use crate::support::LONG_LEASE;
use futures_util::future::join_all;
use redis::Value;
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{CellOptions, ShardCell, Sharded, key_in_slot};
use redoubt_tests::{
    Authority, RawClient, assert_contains, connect, ensure, eventually, exec, free_port, info_field, query,
    try_exec, words_of,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Works like [`RawClient::replies_to`] on a new connection. In the result, `|` ends each line.
async fn replies(port: u16, commands: &str) -> String {
    let mut client = RawClient::connect(port).await;
    client.replies_to(commands, SOON).await.replace("\r\n", "|")
}

/// Returns a shard's master and its standby, once the standby serves reads.
async fn master_and_standby(dataset: &Sharded, shard: usize) -> [&ShardCell; 2] {
    let master = &dataset.cells[dataset.serving_index(shard).await];
    let standby = dataset
        .cells_of(shard)
        .find(|cell| cell.port != master.port)
        .unwrap();
    standby.wait_until_reading(standby.port).await;
    [master, standby]
}

async fn assert_roles(master: &ShardCell, standby: &ShardCell) {
    let mut ids = Vec::new();
    for (cell, role, role_in_hello) in [(master, "master", "master"), (standby, "slave", "replica")] {
        let (mut conn, mut server) = (connect(cell.port).await, connect(cell.server_port).await);
        assert_eq!(info_field(&mut conn, "replication", "role").await, role);
        let run_id = info_field(&mut server, "server", "run_id").await;
        assert_eq!(info_field(&mut conn, "server", "run_id").await, run_id);
        let hello = format!("|role|${}|{role_in_hello}|", role_in_hello.len());
        assert_contains(&replies(cell.port, "HELLO").await, &[&hello]);
        let id: String = query(&mut conn, ("CLUSTER", "MYID")).await;
        let own_line = format!("{id} {}@0 myself,{role} ", cell.address());
        assert_contains(&replies(cell.port, "CLUSTER NODES").await, &[&own_line]);
        ids.push(id);
    }
    assert_ne!(ids[0], ids[1]);
    assert_contains(&replies(master.port, "ROLE").await, &["*3|$6|master|"]);
    let role = format!("*5|$5|slave|$9|127.0.0.1|:{}|", master.port);
    let info = format!("|master_port:{}|", master.port);
    assert_contains(
        &replies(standby.port, "ROLE|INFO replication").await,
        &[&role, &info],
    );
}

/// `b` must be 1, and stays so.
async fn assert_writes_are_refused(master: &ShardCell, standby: &ShardCell) {
    let moved = format!("-MOVED 3300 {}|", master.address());
    let read_only = "-READONLY You can't write against a read only replica.|";
    let aborted = "-EXECABORT Transaction discarded because of previous errors.|";
    for (commands, expected) in [
        ("INCR b|GET b|FLUSHALL", format!("{moved}{moved}{read_only}")),
        (
            "READONLY|INCR b|FLUSHALL|GET b",
            format!("+OK|{moved}{read_only}$1|1|"),
        ),
        ("READONLY|READWRITE|GET b", format!("+OK|+OK|{moved}")),
        ("MULTI|INCR b|EXEC", format!("+OK|{moved}{aborted}")),
    ] {
        assert_eq!(replies(standby.port, commands).await, expected, "{commands}");
    }
    let mut conn = connect(standby.port).await;
    exec(&mut conn, "READONLY").await;
    let with_key = try_exec(&mut conn, ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "b")).await;
    assert_eq!(with_key.unwrap_err().code(), Some("MOVED"));
    let without_key = try_exec(&mut conn, ("EVAL", "return redis.call('FLUSHALL')", 0)).await;
    assert_contains(&without_key.unwrap_err().to_string(), &["read-only scripts"]);
    assert_eq!(
        query::<u64>(&mut conn, ("EVAL", "return redis.call('DBSIZE')", 0)).await,
        1
    );
    assert_eq!(replies(master.port, "GET b").await, "$1|1|");
}

#[tokio::test]
async fn a_standby_and_a_former_master_refuse_writes_but_keep_changed_settings() {
    let dataset = Sharded::start(1, 2, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let [first, second] = master_and_standby(&dataset, 1).await;
    assert_eq!(replies(first.port, "INCR b").await, ":1|");
    assert_writes_are_refused(first, second).await;
    assert_roles(first, second).await;

    let changes = "ACL SETUSER app on >secret +@all ~*|CONFIG SET maxmemory-samples 7|\
                   CONFIG SET proc-title-template {title}-second";
    assert_eq!(replies(second.port, changes).await, "+OK|+OK|+OK|");
    let mixed = replies(
        second.port,
        "CONFIG SET maxmemory-samples 8 proc-title-template mixed",
    )
    .await;
    assert_contains(
        &mixed,
        &["-ERR some of these parameters belong to this replica alone"],
    );
    let kept = run(&dataset, "settings list --journal data-1").await;
    assert_contains(&kept, &["app", "maxmemory-samples"]);
    let assert_settings = async || {
        for (cell, has_local_change) in [(first, false), (second, true)] {
            let kept = replies(cell.port, "AUTH app secret|CONFIG GET maxmemory-samples").await;
            assert_eq!(kept, "+OK|*2|$17|maxmemory-samples|$1|7|", "{}", cell.name);
            let local = replies(cell.port, "CONFIG GET proc-title-template").await;
            assert_eq!(local.contains("{title}-second"), has_local_change, "{local}");
        }
    };
    assert_settings().await;

    dataset.nodes.hand_over("data-1", Some(&second.name)).await;
    assert_writes_are_refused(second, first).await;
    first.wait_until_reading(first.port).await;
    assert_roles(second, first).await;
    assert_settings().await;
}

/// Returns the port of the master that has the first slot.
async fn first_owner(mut node: MultiplexedConnection) -> u16 {
    let ranges: Vec<Vec<Value>> = query(&mut node, ("CLUSTER", "SLOTS")).await;
    assert_eq!(ranges[0][0], Value::Int(0), "{ranges:?}");
    redis::from_redis_value_ref(&ranges[0][2].as_sequence().unwrap()[1]).unwrap()
}

/// Returns the first bytes of the reply on a new connection. The result is empty if none arrive in time.
async fn first_reply(port: u16, command: &[&[u8]], within: Duration) -> String {
    let mut client = RawClient::connect(port).await;
    client.send(command).await;
    String::from_utf8(client.read(within).await.unwrap_or_default()).unwrap()
}

#[tokio::test]
async fn all_nodes_agree_on_subscribers_and_moved_slots_and_a_removed_shard_answers_at_once() {
    let mut dataset = Sharded::start(0, 0, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    dataset.create_shard(1, "0-16382".parse().unwrap()).await;
    dataset.create_shard(2, "16383".parse().unwrap()).await;
    dataset.start_cells(1..=2, 2).await;
    let shards = [
        master_and_standby(&dataset, 1).await,
        master_and_standby(&dataset, 2).await,
    ];
    let nodes = join_all(dataset.cells.iter().map(|cell| connect(cell.port))).await;

    let mut subscribers = Vec::new();
    for cell in shards[0] {
        let (mut subscriber, mut sum) = (RawClient::connect(cell.port).await, 0);
        subscriber.subscribe("c", SOON).await;
        subscribers.push(subscriber);
        for node in &nodes {
            sum += query::<(String, usize)>(&mut node.clone(), ("PUBSUB", "NUMSUB", "c"))
                .await
                .1;
        }
        assert_eq!(sum, subscribers.len());
    }
    assert_eq!(replies(shards[0][1].port, "PUBLISH c m").await, ":2|");
    for subscriber in &mut subscribers {
        subscriber
            .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", SOON)
            .await;
    }

    let channel = key_in_slot(0, "channel");
    let event = |kind: &str, count: u8| {
        format!(
            "*3\r\n${}\r\n{kind}\r\n${}\r\n{channel}\r\n:{count}\r\n",
            kind.len(),
            channel.len()
        )
    };
    // The subscriber is at the source's master first, and then at its standby.
    for (source, target, at) in [(1, 2, 0), (2, 1, 0), (1, 2, 1), (2, 1, 1)] {
        // The records change before the last target's server does.
        dataset.client().exec(("EXISTS", &channel)).await;
        let mut subscriber = RawClient::connect(shards[source - 1][at].port).await;
        subscriber.send(&[b"SSUBSCRIBE", channel.as_bytes()]).await;
        subscriber.expect(&event("ssubscribe", 1), SOON).await;
        let ask_all = async {
            subscriber.expect(&event("sunsubscribe", 0), SOON).await;
            join_all(nodes.iter().cloned().map(first_owner)).await
        };
        let ((), owners) = tokio::join!(dataset.move_slots(source, target, 0), ask_all);
        assert_eq!(
            owners,
            [shards[target - 1][0].port; 4],
            "from shard {source}, cell {at}"
        );
    }

    run(&dataset, "shards remove data-2 --yes").await;
    let moved = format!("-MOVED 3300 {}\r\n", shards[0][0].address());
    for cell in shards[1] {
        eventually(
            "a cell that knows of the removal",
            Duration::from_secs(2),
            || async {
                let reply = first_reply(cell.port, &[b"PING"], Duration::from_millis(500)).await;
                ensure(reply.starts_with("-CLUSTERDOWN"), reply)
            },
        )
        .await;
        let reply = first_reply(cell.port, &[b"GET", b"b"], Duration::from_secs(3)).await;
        assert!(
            reply == moved || reply.starts_with("-CLUSTERDOWN"),
            "{}: {reply:?}",
            cell.name
        );
    }
}

#[tokio::test]
async fn plain_and_tls_clients_are_told_their_own_kind_of_port() {
    let mut dataset = Sharded::start(1, 0, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let authority = Authority::new(dataset.nodes.dir(), "clients");
    let ((cert, key), tls_ports) = (authority.sign("proxy"), [free_port(), free_port()]);
    for port in tls_ports {
        let cell = dataset.add_cell(1);
        cell.proxy.set_flag("--tls-listen", format!("127.0.0.1:{port}"));
        cell.proxy.set_flag("--tls-cert", &cert);
        cell.proxy.set_flag("--tls-key", &key);
        cell.start().await;
    }
    dataset.wait_until_serving().await;
    let [master, standby] = master_and_standby(&dataset, 1).await;
    let first = usize::from(master.port == dataset.cells[1].port);
    let tls_flags = format!("--tls --cacert {} ", authority.ca());
    for (flags, [master, standby]) in [
        ("", [master.port, standby.port]),
        (tls_flags.as_str(), [tls_ports[first], tls_ports[1 - first]]),
    ] {
        let ask = async |port: u16, command: &str| {
            let mut cli = tokio::process::Command::new("redis-cli");
            cli.args(words_of(&format!("{flags}-p {port} {command}")));
            let output = cli.output().await.unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        let (owner, in_nodes) = (format!("127.0.0.1\n{master}\n"), |port: u16| {
            format!("127.0.0.1:{port}@")
        });
        for port in [master, standby] {
            assert_contains(&ask(port, "CLUSTER SLOTS").await, &[&format!("16383\n{owner}")]);
            assert_contains(
                &ask(port, "CLUSTER NODES").await,
                &[&in_nodes(master), &in_nodes(standby)],
            );
        }
        assert_contains(&ask(standby, "ROLE").await, &[&format!("slave\n{owner}")]);
        assert_contains(
            &ask(standby, "INCR b").await,
            &[&format!("MOVED 3300 127.0.0.1:{master}\n")],
        );
    }
}

#[tokio::test]
async fn a_setting_makes_standbys_forward_every_command() {
    let options = CellOptions::default()
        .flags("proxy", LONG_LEASE)
        .flags("proxy", "--shard-standby forward");
    let dataset = Sharded::start(1, 2, options).await;
    let first = dataset.serving_index(1).await;
    let (first, second) = (&dataset.cells[first], &dataset.cells[1 - first]);
    assert_eq!(replies(second.port, "INCR b|GET b").await, ":1|$1|1|");
    assert_contains(&replies(second.port, "ROLE").await, &["*3|$6|master|"]);
    dataset.nodes.hand_over("data-1", Some(&second.name)).await;
    assert_eq!(replies(first.port, "INCR b|FLUSHALL").await, ":2|+OK|");
    assert_eq!(replies(second.port, "DBSIZE").await, ":0|");
}

#[tokio::test]
async fn readonly_reads_continue_without_the_standbys_server_or_without_the_master() {
    let mut dataset = Sharded::start(1, 0, CellOptions::default()).await;
    dataset.add_cell(1).start().await;
    dataset.options = CellOptions::default().flags("proxy", "--takeover never");
    dataset.start_cells([1], 1).await;
    let [master, standby] = &mut dataset.cells[..] else {
        unreachable!()
    };
    let port = standby.port;
    let assert_reads = async |count: u8| {
        assert_eq!(
            replies(port, "READONLY|GET b|GET {b}absent").await,
            format!("+OK|$1|{count}|$-1|")
        );
    };
    standby.wait_until_reading(port).await;
    assert_eq!(replies(master.port, "INCR b").await, ":1|");
    standby
        .wait_until_answered_here(async || assert_reads(1).await)
        .await;

    standby.server.kill().await;
    let [here, at_master] = standby.standby_reads().await;
    assert_eq!(replies(master.port, "INCR b").await, ":2|");
    assert_reads(2).await;
    assert_eq!(standby.standby_reads().await, [here, at_master + 2]);
    assert_eq!(
        replies(port, "INCR b").await,
        format!("-MOVED 3300 {}|", master.address())
    );
    standby.server.start();
    standby.wait_until_reading(port).await;

    assert_eq!(replies(master.port, "INCR b").await, ":3|");
    master.kill().await;
    eventually("a master that counts as failed", SOON, || async {
        assert_reads(3).await;
        let nodes = replies(port, "CLUSTER NODES").await;
        ensure(nodes.contains("master,fail"), nodes)
    })
    .await;
    assert_reads(3).await;
}

#[tokio::test]
async fn clients_that_wait_at_the_master_keep_their_order_their_connection_and_their_invalidations() {
    let dataset = Sharded::start(1, 2, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let [master, standby] = master_and_standby(&dataset, 1).await;
    let blocked_clients =
        async || info_field(&mut connect(master.port).await, "clients", "blocked_clients").await;

    let mut reader = RawClient::connect(standby.port).await;
    reader.assert_replies("READONLY", "+OK|", SOON).await;
    reader
        .send(&[b"XREAD", b"BLOCK", b"0", b"STREAMS", b"s", b"$"])
        .await;
    eventually("a blocked read", SOON, || async {
        ensure(blocked_clients().await == "1", String::new())
    })
    .await;
    reader.send(&[b"PING"]).await;
    let mut subscriber = RawClient::connect(standby.port).await;
    subscriber.send(&[b"SUBSCRIBE", b"c"]).await;
    subscriber
        .expect("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n", SOON)
        .await;

    // An idle client shows that the server's timeout has passed for the other two.
    let mut idle = RawClient::connect(standby.port).await;
    idle.assert_replies("CONFIG SET timeout 2", "+OK|", SOON).await;
    idle.read_until_closed(SOON, "an idle client").await;
    assert_eq!(
        replies(master.port, "CONFIG SET timeout 0|XADD s 1-1 f v|PUBLISH c m").await,
        "+OK|$3|1-1|:1|"
    );
    let entry = "*1|*2|$1|s|*1|*2|$3|1-1|*2|$1|f|$1|v|+PONG|";
    reader.expect(&entry.replace('|', "\r\n"), SOON).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", SOON)
        .await;

    let commands = "HELLO 3|CLIENT TRACKING ON OPTOUT|CLIENT CACHING NO|ECHO a|GET b";
    assert_contains(
        &reader.replies_to(commands, SOON).await,
        &["+OK\r\n+OK\r\n$1\r\na\r\n_\r\n"],
    );
    assert_eq!(replies(master.port, "SET b 1").await, "+OK|");
    reader
        .expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n", SOON)
        .await;
}

#[tokio::test]
async fn a_standby_has_its_own_users_while_settings_are_off_and_answers_without_a_quorum() {
    let dataset = Sharded::start(1, 2, CellOptions::default()).await;
    let [master, standby] = master_and_standby(&dataset, 1).await;
    assert_eq!(
        replies(master.port, "ACL SETUSER app on >secret +@all").await,
        "+OK|"
    );
    run(&dataset, "settings off --journal data-1").await;
    assert_contains(
        &replies(standby.port, "ACL DELUSER app|AUTH app secret").await,
        &[":1|-WRONGPASS"],
    );
    assert_eq!(replies(master.port, "AUTH app secret").await, "+OK|");
    assert_contains(
        &replies(standby.port, "CLIENT KILL TYPE master").await,
        &["-ERR this CLIENT KILL"],
    );

    dataset.nodes.program(0).signal(rustix::process::Signal::STOP);
    let answers = replies(standby.port, "PING|ROLE|SLOWLOG LEN").await;
    assert_contains(&answers, &["+PONG|*5|$5|slave|", "|-LOADING"]);
}
