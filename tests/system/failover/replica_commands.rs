//! Sentinel lists the port for reads as a replica, so the port takes the commands that client libraries send to a replica.

use crate::support::read_ports::{Mode, ReadPorts};
use redoubt_tests::{Options, RawClient, assert_contains, connect, query, wait_for_value};
use rustix::process::Signal;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const SOON: Duration = Duration::from_secs(30);

/// Runs `check` in each mode, on new cells whose key `k` is 1.
async fn in_both_modes(check: impl AsyncFn(&mut ReadPorts)) {
    let run = async |mode| check(&mut start(mode).await).await;
    tokio::join!(run(Mode::Current), run(Mode::MayBeOld));
}

async fn start(mode: Mode) -> ReadPorts {
    // The master's lease outlasts the tests' pauses.
    let cells = ReadPorts::start(mode, Options::default().arg("proxy", "--lease-ms=30000")).await;
    assert_replies(cells.serving.clients, "SET k 1", "+OK|").await;
    cells.wait_for_standby().await;
    cells
}

async fn replies(port: u16, commands: &str) -> String {
    RawClient::connect(port).await.replies_to(commands, SOON).await
}

async fn assert_replies(port: u16, commands: &str, expected: &str) {
    let mut client = RawClient::connect(port).await;
    client.assert_replies(commands, expected, SOON).await;
}

#[tokio::test]
async fn the_port_loads_and_runs_scripts_that_only_read() {
    const SCRIPT: &str = r#""return redis.call('GET', KEYS[1])""#;
    const SHA1: &str = "d3c21d0c2b9ca22f82737626a27bcaf5d288f99f";
    in_both_modes(async |cells| {
        for port in cells.both() {
            assert_replies(port, &format!("SCRIPT LOAD {SCRIPT}"), &format!("$40|{SHA1}|")).await;
            // Redisson loads a script on one connection, and runs it on another.
            let commands = format!("SCRIPT EXISTS {SHA1}|EVALSHA {SHA1} 1 k|EVALSHA_RO {SHA1} 1 k");
            assert_replies(port, &commands, "*1|:1|$1|1|$1|1|").await;
            let commands = format!("EVAL {SCRIPT} 1 k|EVAL_RO {SCRIPT} 1 k");
            assert_replies(port, &commands, "$1|1|$1|1|").await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_transaction_begins_while_the_standbys_server_is_frozen() {
    let cells = start(Mode::Current).await;
    let mut client = RawClient::connect(cells.standby.reads).await;
    client.assert_replies("GET k", "$1|1|", SOON).await;
    let is_standby = |name: &&str| cells.cluster.port(name) == cells.standby.server;
    let server = ["master-1", "master-2"].into_iter().find(is_standby).unwrap();
    cells.cluster.signal(server, Signal::STOP);
    client.exchange(&[b"MULTI"], "+OK\r\n", SOON).await;
    // The server now sends its late replies to the proxy's own transaction, and the client must not get them.
    cells.cluster.signal(server, Signal::CONT);
    client
        .assert_replies("GET k|EXEC", "+QUEUED|*1|$1|1|", SOON)
        .await;
}

#[tokio::test]
async fn a_script_at_the_port_changes_nothing() {
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 2)";
    const LIBRARY: &str = "#!lua name=library\nredis.register_function('put', function(keys) redis.call('SET', keys[1], 2) end)";
    in_both_modes(async |cells| {
        let mut master = connect(cells.serving.clients).await;
        query::<String>(&mut master, ("FUNCTION", "LOAD", LIBRARY)).await;
        cells.wait_for_standby().await;
        for port in cells.both() {
            let sha1: String = query(&mut connect(port).await, ("SCRIPT", "LOAD", SCRIPT)).await;
            for (commands, error) in [
                (&*format!("EVAL \"{SCRIPT}\" 1 k"), "read-only scripts"),
                (&*format!("EVALSHA {sha1} 1 k"), "read-only scripts"),
                (&*format!("MULTI|EVAL \"{SCRIPT}\" 1 k|EXEC"), "read-only scripts"),
                ("FCALL put 1 k", " write "),
                ("EVAL redis.set_repl(0) 0", "is refused by Redoubt"),
                ("EVAL_RO redis.set_repl(0) 0", "is refused by Redoubt"),
                ("MULTI|EVAL redis.set_repl(0) 0|EXEC", "is refused by Redoubt"),
                // A client of the master could run this script by its digest.
                ("SCRIPT LOAD redis.set_repl(0)", "is refused by Redoubt"),
            ] {
                let replies = replies(port, commands).await;
                assert!(replies.contains(error), "{commands}: {replies}");
            }
        }
        cells.wait_for_standby().await;
        for server in [cells.serving.server, cells.standby.server] {
            assert_replies(server, "GET k", "$1|1|").await;
        }
    })
    .await;
}

#[tokio::test]
async fn the_port_answers_time() {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    in_both_modes(async |cells| {
        for port in cells.both() {
            let before = now();
            let (seconds, _): (u64, u64) = query(&mut connect(port).await, "TIME").await;
            assert!((before..=now()).contains(&seconds), "{seconds} after {before}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_client_that_tracks_at_the_port_gets_invalidations() {
    const INVALIDATION: &str = ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n";
    in_both_modes(async |cells| {
        for (port, old) in cells.both().into_iter().zip(1..) {
            let (mut client, new) = (RawClient::connect(port).await, old + 1);
            client.replies_to("HELLO 3", SOON).await;
            client
                .assert_replies("CLIENT TRACKING ON|GET k", &format!("+OK|$1|{old}|"), SOON)
                .await;
            assert_replies(cells.serving.clients, "INCR k", &format!(":{new}|")).await;
            client.expect(INVALIDATION, SOON).await;
            // An old value would stay in the client's cache, because no further invalidation comes.
            client.assert_replies("GET k", &format!("$1|{new}|"), SOON).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_promoted_cell_answers_reads_and_shows_no_uncommitted_write() {
    in_both_modes(async |cells| {
        cells.hand_over().await;
        let promoted = cells.serving;
        let mut readers = Vec::new();
        for read in ["GET k\r\n", "EVAL \"return redis.call('GET', 'k')\" 0\r\n"] {
            let mut reader = RawClient::connect(promoted.reads).await;
            reader.assert_replies(read.trim_end(), "$1|1|", SOON).await;
            readers.push((reader, read));
        }
        let mut writer = RawClient::connect(promoted.clients).await;
        writer.assert_replies("GET k", "$1|1|", SOON).await;

        cells.cluster.signal_nodes(Signal::STOP);
        writer.send(&[b"INCR", b"k"]).await;
        wait_for_value(&connect(promoted.server).await, "k", "2", SOON).await;
        readers.push((RawClient::connect(promoted.reads).await, "GET k\r\n"));
        for (reader, read) in &mut readers {
            reader.send_bytes(read.as_bytes()).await;
        }
        for (reader, read) in &mut readers {
            reader.assert_silent(Duration::from_millis(200), read).await;
        }
        cells.cluster.signal_nodes(Signal::CONT);
        writer.expect(":2\r\n", SOON).await;
        for (reader, _) in &mut readers {
            reader.expect("$1\r\n2\r\n", SOON).await;
        }
    })
    .await;
}

/// Lettuce repeats an unanswered read after an orderly close, but fails it after a reset.
#[tokio::test]
async fn a_change_of_role_closes_busy_readers_without_a_reset() {
    in_both_modes(async |cells| {
        let (mut readers, mut writers) = (JoinSet::new(), JoinSet::new());
        for port in cells.both().repeat(4) {
            let (mut replies, mut commands) = TcpStream::connect(("127.0.0.1", port))
                .await
                .unwrap()
                .into_split();
            writers.spawn(async move {
                while commands.write_all(b"GET k\r\n").await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            });
            assert_eq!(replies.read_u8().await.unwrap(), b'$');
            readers.spawn(async move { copy(&mut replies, &mut sink()).await });
        }
        cells.hand_over().await;
        let ends = tokio::time::timeout(SOON, readers.join_all()).await.unwrap();
        assert!(ends.iter().all(Result::is_ok), "{ends:?}");
    })
    .await;
}

/// A server does not replicate the delivery count of an entry that a consumer reads again.
#[tokio::test]
async fn current_reads_show_the_masters_delivery_count() {
    type Pending = ((String, String, u64, u64),);
    let cells = start(Mode::Current).await;
    replies(
        cells.serving.clients,
        "XADD s 1-1 f v|XGROUP CREATE s g 0|XREADGROUP GROUP g c STREAMS s >",
    )
    .await;
    // The proxy would mend these reads.
    replies(
        cells.serving.server,
        &["XREADGROUP GROUP g c STREAMS s 0"; 5].join("|"),
    )
    .await;
    cells.wait_for_standby().await;
    let deliveries = async |port| {
        let (entry,): Pending = query(&mut connect(port).await, ("XPENDING", "s", "g", "-", "+", 1)).await;
        entry.3
    };
    assert_eq!(deliveries(cells.standby.server).await, 1);
    assert_eq!(deliveries(cells.serving.clients).await, 6);
    let described = replies(cells.serving.clients, "XINFO STREAM s FULL").await;
    assert_contains(&described, &["\r\n:6\r\n"]);
    // The master answers every read while the standby is behind, so one right answer would prove little.
    for _ in 0..20 {
        assert_eq!(deliveries(cells.standby.reads).await, 6);
        assert_eq!(
            replies(cells.standby.reads, "XINFO STREAM s FULL").await,
            described
        );
    }
}
