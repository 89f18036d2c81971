//! With `--stale-reads-max-ms 0`, a standby's reads show every write that was acknowledged before them (H33).

mod expiry;

use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{CellOptions, ShardCell};
use redoubt_tests::{
    NodeSet, RawClient, assert_contains, connect, exec, free_port, query, try_connect_as, try_exec,
    wait_for_value, words_of,
};
use redoubt_types::JournalName;
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// A master's cell and a standby's cell, on one node.
struct Cells {
    master: ShardCell,
    standby: ShardCell,
    /// The standby's port for reads.
    port: u16,
    nodes: NodeSet,
}

impl Cells {
    /// Starts the cells, and waits until the standby's server answers reads.
    async fn start(options: CellOptions, standby_flags: &str) -> Cells {
        let (nodes, port) = (NodeSet::start_single("").await, free_port());
        // The master's lease outlasts the tests' pauses.
        let options = options
            .flags("proxy", "--lease-ms 30000")
            .flags("replay", "--compact=off");
        let [mut master, mut standby] = ["master", "standby"]
            .map(|name| ShardCell::new(&nodes.endpoints(), JournalName::DEFAULT, name, &options));
        let flags =
            format!("--takeover never --stale-reads 127.0.0.1:{port} --stale-reads-max-ms 0 {standby_flags}");
        standby
            .proxy
            .args
            .extend(flags.split_whitespace().map(str::to_owned));
        for cell in [&mut master, &mut standby] {
            cell.turn_off_cluster_mode();
            cell.start().await;
        }
        master.wait_until_answering().await;
        standby.wait_until_reading(port).await;
        Cells {
            master,
            standby,
            port,
            nodes,
        }
    }

    /// Asserts that the standby's own server gives these replies. See [`RawClient::assert_replies`].
    async fn assert_own_replies(&self, commands: &str, expected: &str) {
        let read = async || {
            RawClient::connect(self.port)
                .await
                .assert_replies(commands, expected, SOON)
                .await
        };
        self.standby.wait_until_answered_here(read).await;
    }

    /// Increments `n` this often, and reads each new value at once. Returns how many reads the standby and the master have answered.
    async fn read_own_writes(&self, count: u64) -> [u64; 2] {
        let (mut writer, mut reader) = (connect(self.master.port).await, connect(self.port).await);
        let before = self.standby.standby_reads().await;
        for _ in 0..count {
            let written: u64 = query(&mut writer, ("INCR", "n")).await;
            assert_eq!(query::<u64>(&mut reader, ("GET", "n")).await, written);
        }
        let after = self.standby.standby_reads().await;
        [after[0] - before[0], after[1] - before[1]]
    }
}

/// Clients with different databases and RESP versions read at the same time, so their reads share batches.
async fn check_pipelines(cells: &Cells) {
    let mut writer = RawClient::connect(cells.master.port).await;
    writer
        .assert_replies("MSET a 1 b 2|SELECT 3|HSET h f v", "+OK|+OK|:1|", SOON)
        .await;
    let reads = "GET a|HGETALL h|MGET a absent b|EXISTS a absent b|MULTI|GET b|EXEC";
    let clients = [
        ("PING", "$1|1|*0|*3|$1|1|$-1|$1|2|:2|+OK|+QUEUED|*1|$1|2|"),
        ("HELLO 3", "$1|1|%0|*3|$1|1|_|$1|2|:2|+OK|+QUEUED|*1|$1|2|"),
        (
            "SELECT 3",
            "$-1|*2|$1|f|$1|v|*3|$-1|$-1|$-1|:0|+OK|+QUEUED|*1|$-1|",
        ),
        ("HELLO 3|SELECT 3", "_|%1|$1|f|$1|v|*3|_|_|_|:0|+OK|+QUEUED|*1|_|"),
    ];
    let read = |(setup, expected): (&'static str, &'static str)| async move {
        let mut client = RawClient::connect(cells.port).await;
        client.replies_to(setup, SOON).await;
        for _ in 0..5 {
            client.assert_replies(reads, expected, SOON).await;
        }
    };
    let read_all = async || drop(join_all(clients.repeat(2).into_iter().map(read)).await);
    cells.standby.wait_until_answered_here(read_all).await;
    let refusal = "-ERR 'SET' is not a read command, and this port serves only reads from a replica|";
    cells
        .assert_own_replies("SET a 7|GET a", &format!("{refusal}$1|1|"))
        .await;
}

/// Both the commands and the replies of the pipeline exceed the buffers of a socket.
async fn check_large_replies(cells: &Cells) {
    const BYTES: usize = 20_000_000;
    let (key, value) = ("k".repeat(4000), "v".repeat(4000));
    let mut writer = connect(cells.master.port).await;
    exec(&mut writer, ("SETRANGE", "large", BYTES - 1, "x")).await;
    exec(&mut writer, ("SET", &key, &value)).await;
    let large = format!("${BYTES}\r\n{}x\r\n", "\0".repeat(BYTES - 1));
    let pipeline = redis::Cmd::get(&key)
        .get_packed_command()
        .repeat(BYTES / key.len());
    let values = format!("${}\r\n{value}\r\n", value.len()).repeat(BYTES / key.len());
    let read = async || {
        let mut client = RawClient::connect(cells.port).await;
        assert!(
            client.replies_to("GET large", SOON).await == large,
            "the large value differs"
        );
        assert!(client.send_bytes(&pipeline).await, "the proxy stops reading");
        assert!(
            client.replies_to("", SOON).await == values,
            "the pipeline's replies differ"
        );
    };
    cells.standby.wait_until_answered_here(read).await;
}

async fn check_subscriptions(cells: &Cells) {
    let (mut resp2, mut resp3) = (
        RawClient::connect(cells.port).await,
        RawClient::connect(cells.port).await,
    );
    resp2.subscribe("c", SOON).await;
    resp3.replies_to("HELLO 3", SOON).await;
    resp3
        .assert_replies("SUBSCRIBE c|GET a", ">3|$9|subscribe|$1|c|:1|$1|1|", SOON)
        .await;
    assert_eq!(
        query::<u64>(&mut connect(cells.master.port).await, ("PUBLISH", "c", "m")).await,
        2
    );
    for (client, kind) in [(&mut resp2, '*'), (&mut resp3, '>')] {
        client
            .expect(
                &format!("{kind}3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n"),
                SOON,
            )
            .await;
    }
    let replies = resp2.replies_to("GET a|PING|UNSUBSCRIBE|GET a", SOON).await;
    let rest = "context|*2|$4|pong|$0||*3|$11|unsubscribe|$1|c|:0|$1|1|".replace('|', "\r\n");
    assert_contains(&replies, &["-ERR Can't execute 'get'", &rest]);
}

#[tokio::test]
async fn a_standby_serves_current_reads_pipelines_and_subscriptions() {
    let cells = Cells::start(CellOptions::default(), "").await;
    let [here, at_master] = cells.read_own_writes(50).await;
    assert!(
        here + at_master == 50 && here > at_master,
        "{here} here, {at_master} at the master"
    );
    check_pipelines(&cells).await;
    check_large_replies(&cells).await;
    check_subscriptions(&cells).await;
}

async fn assert_no_permission(conn: &mut MultiplexedConnection, key: &str) {
    let error = try_exec(conn, ("GET", key)).await.expect_err(key);
    assert_eq!(error.code(), Some("NOPERM"), "{error}");
}

#[tokio::test]
async fn each_of_a_hundred_users_reads_with_its_own_current_rights() {
    const USERS: u64 = 100;
    const ROUNDS: u64 = 3;
    let cells = Cells::start(CellOptions::default(), "").await;
    let (mut admin, mut setup) = (connect(cells.master.port).await, redis::pipe());
    for user in 0..USERS {
        let commands = if user == 0 { "+@read" } else { "+@all" };
        let rules = format!("SETUSER u{user} on >p{user} ~{user}:* {commands}");
        setup
            .cmd("ACL")
            .arg(words_of(&rules))
            .set(format!("{user}:k"), user);
    }
    setup.exec_async(&mut admin).await.unwrap();
    cells.standby.wait_until_reading(cells.port).await;
    let log_in = async |user: u64| try_connect_as(cells.port, &format!("u{user}"), &format!("p{user}")).await;

    let [before, _] = cells.standby.standby_reads().await;
    let read = async |user: u64| {
        let mut conn = log_in(user).await.unwrap();
        for _ in 0..ROUNDS {
            assert_eq!(query::<u64>(&mut conn, ("GET", format!("{user}:k"))).await, user);
            assert_no_permission(&mut conn, &format!("{}:k", (user + 1) % USERS)).await;
            assert_eq!(
                query::<Option<u64>>(&mut conn, ("GET", format!("{user}:absent"))).await,
                None
            );
        }
        conn
    };
    let mut conns = join_all((0..USERS).map(read)).await;
    let [after, _] = cells.standby.standby_reads().await;
    assert!(
        after - before > USERS * ROUNDS,
        "the standby has answered only {}",
        after - before
    );
    // The first user may send neither `INFO` nor `MULTI`.
    let read_first = async || exec(&mut conns[0].clone(), ("GET", "0:k")).await;
    cells.standby.wait_until_answered_here(read_first).await;

    exec(&mut admin, words_of("ACL SETUSER u1 resetkeys")).await;
    assert_no_permission(&mut conns[1], "1:k").await;
    exec(&mut admin, words_of("ACL DELUSER u2")).await;
    try_exec(&mut conns[2], ("GET", "2:k")).await.unwrap_err();
    assert!(log_in(2).await.is_err());
    assert_eq!(query::<u64>(&mut conns[3], ("GET", "3:k")).await, 3);
}

#[tokio::test]
async fn h33_a_standby_without_proof_gives_the_masters_answer_or_none() {
    let cells = Cells::start(CellOptions::default(), "--release-deadline-ms 2000").await;
    cells.read_own_writes(1).await;
    cells.standby.replay.pause();
    assert_eq!(cells.read_own_writes(5).await, [0, 5]);
    cells.standby.replay.resume();
    cells.assert_own_replies("GET n", "$1|6|").await;

    let mut writer = RawClient::connect(cells.master.port).await;
    writer.assert_replies("GET n", "$1|6|", SOON).await;
    let mut old_reader = RawClient::connect(cells.port).await;
    old_reader.assert_replies("GET n", "$1|6|", SOON).await;
    cells.nodes.program(0).signal(Signal::STOP);
    // Under its lease, the master could still answer for a key without a pending write.
    writer.send(&[b"INCR", b"n"]).await;
    wait_for_value(&connect(cells.master.server_port).await, "n", "7", SOON).await;
    let mut readers = [old_reader, RawClient::connect(cells.port).await];
    for reader in &mut readers {
        reader.send(&[b"GET", b"n"]).await;
    }
    for reader in &mut readers {
        reader.expect_prefix("-STALE", SOON).await;
    }
    cells.nodes.program(0).signal(Signal::CONT);
    writer.expect(":7\r\n", SOON).await;
    cells.standby.wait_until_reading(cells.port).await;
    cells.assert_own_replies("GET n", "$1|7|").await;
}
