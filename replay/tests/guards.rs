//! Tests which clients get data from a replay's ports, how much memory stalled replicas take, and when a replica counts as online.

use crate::common::journal::{FakeJournal, FakeNode};
use crate::common::redis::{Redis, until};
use crate::common::replay;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_env::ports::free_port;
use redoubt_replay::{Moment, ScratchConfig, rebuild, restore};
use std::cell::Cell;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, Command};

/// Asks for a full sync without a password. Returns the connection and the reply to `PSYNC`.
async fn psync(port: &str) -> (BufReader<TcpStream>, String) {
    let socket = TcpSocket::new_v4().unwrap();
    // With a small buffer, the kernel accepts little of the stream from the replay.
    socket.set_recv_buffer_size(4096).unwrap();
    let conn = socket.connect(format!("127.0.0.1:{port}").parse().unwrap());
    let mut conn = BufReader::new(conn.await.unwrap());
    conn.write_all(b"REPLCONF capa psync2\r\nPSYNC ? -1\r\n")
        .await
        .unwrap();
    let mut line = String::new();
    while ["", "+OK"].contains(&line.trim()) {
        line.clear();
        assert_ne!(conn.read_line(&mut line).await.unwrap(), 0, "no answer");
    }
    (conn, line)
}

async fn journal(damaged: Option<usize>) -> (FakeJournal, FakeNode, u64) {
    let journal = FakeJournal::new('a');
    journal.promote('b');
    let tail = journal.append(&[&["SELECT", "0"], &["SET", "k", "v"]]);
    let node = journal.node("journal-1", damaged).await;
    (journal, node, tail)
}

/// Starts the program, and returns it with its port.
async fn start_program(node: &FakeNode, flags: &[&str]) -> (Child, String) {
    let port = free_port().to_string();
    let listen = format!("127.0.0.1:{port}");
    let child = Command::new(env!("CARGO_BIN_EXE_redoubt-replay"))
        .args([
            "--listen",
            &listen,
            "--endpoints",
            &node.endpoint,
            "--compact",
            "off",
            "--allow-no-login",
        ])
        .args(flags)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    until("it listens", async || TcpStream::connect(&listen).await.is_ok()).await;
    (child, port)
}

/// Returns the port from which the scratch server in `dir` replicates.
async fn scratch_master_port(dir: &Path) -> Option<String> {
    let socket = std::fs::read_dir(dir).ok()?.next()?.ok()?.path().join("socket");
    let mut cli = Command::new("redis-cli");
    let info = cli.arg("-s").arg(socket).arg("INFO").output().await.ok()?;
    let info = String::from_utf8(info.stdout).ok()?;
    let port = info.lines().find_map(|line| line.strip_prefix("master_port:"));
    port.map(str::to_owned)
}

#[tokio::test]
async fn h28_the_ports_for_restore_and_rebuild_require_a_password() {
    // No server gets past the damaged entry, so both ports stay open.
    let (_journal, node, _) = journal(Some(0)).await;
    let config = ClientConfig {
        endpoints: vec![node.endpoint.clone()],
        journal: Default::default(),
        cluster: None,
    };
    let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
    let client = Client::new(env.clone(), config);
    let scratch = ScratchConfig {
        server: "redis-server".into(),
        modules: Vec::new(),
        dir: dir.path().to_owned(),
    };
    let target = Redis::start(&[]).await;
    let (target_address, file) = (format!("127.0.0.1:{}", target.port), dir.path().join("out.rdb"));
    let strangers = async {
        let ports = async || {
            let rebuilt = Some(target.replication("master_port").await).filter(|port| !port.is_empty());
            Some([scratch_master_port(dir.path()).await?, rebuilt?])
        };
        until("both servers are replicas", async || ports().await.is_some()).await;
        for port in ports().await.unwrap() {
            let (_, reply) = psync(&port).await;
            assert!(reply.contains("password"), "{reply}");
        }
    };
    tokio::select! {
        biased;
        () = strangers => {}
        ended = restore(&env, &client, Moment::Tail, &scratch, &file, |_| {}) => panic!("{ended:?}"),
        ended = rebuild(env.clone(), client.clone(), &target_address, Moment::Tail, |_| {}) => panic!("{ended:?}"),
    }
}

#[tokio::test]
async fn a_port_with_a_password_feeds_only_replicas_that_show_it() {
    let (_journal, node, tail) = journal(None).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    std::fs::write(&file, "first\n").unwrap();
    let (_replay, port) = start_program(&node, &["--listen-password-file", file.to_str().unwrap()]).await;
    let master = format!("127.0.0.1 {port}");
    let replica = async |password| Redis::start(&["--replicaof", &master, "--masterauth", password]).await;
    let (_, reply) = psync(&port).await;
    assert!(
        reply.starts_with("-NOMASTERLINK") && reply.contains("masterauth"),
        "{reply}"
    );
    let ping = Command::new("redis-cli")
        .args(["-p", &port, "PING"])
        .output()
        .await;
    assert!(ping.unwrap().stdout.starts_with(b"NOAUTH"));
    let early = replica("second").await;
    until("it is refused", async || early.log().contains("set masterauth")).await;
    assert_eq!(early.full_syncs(), 0);
    // The servers change to a new password one by one, so the replay accepts both the old and the new password.
    std::fs::write(&file, "second\n").unwrap();
    replica("first").await.wait_for_offset(tail).await;
    early.wait_for_offset(tail).await;
}

#[tokio::test]
async fn h29_a_replica_is_online_only_once_it_has_caught_up() {
    let (journal, node, early) = journal(None).await;
    let tail = journal.append(&[&["INCR", "count"]]);
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let (mut conn, _) = psync(&replay.port).await;
    let mut acknowledge = async |offset: u64| {
        let ack = format!("REPLCONF ACK {offset}\r\n");
        conn.write_all(ack.as_bytes()).await.unwrap();
        let is_reported = async || journal.reports().iter().any(|report| report.acked == offset);
        until("the offset is reported", is_reported).await;
    };
    let state = || journal.reports()[0].state.clone();
    acknowledge(early).await;
    assert_eq!(state(), "sync");
    // The replica's goal is the offset `tail`. A replica that needs more than 2 seconds to reach its goal gets the journal's current end as
    // its next goal. Here the replica is that slow, and the journal has grown to `later`. So the replica is not yet online at `tail`.
    let later = journal.append(&[&["INCR", "count"]]);
    tokio::time::sleep(Duration::from_secs(2)).await;
    acknowledge(tail).await;
    assert_eq!(state(), "sync");
    acknowledge(later).await;
    until("it is online", async || state() == "online").await;
}

#[tokio::test]
async fn stalled_replicas_stay_within_the_budget_and_block_no_other_replica() {
    const BUDGET_KIB: u64 = 192 * 1024;
    let (journal, node, mut tail) = journal(None).await;
    let value = "v".repeat(60_000);
    for _ in 0..150 {
        tail = journal.append(&[&["SET", "k", &value]]);
    }
    let (replay, port) = start_program(&node, &[]).await;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        stalled.push(psync(&port).await);
    }
    let healthy = Redis::start(&["--replicaof", &format!("127.0.0.1 {port}")]).await;
    healthy.wait_for_offset(tail).await;
    let sent = Cell::new(0);
    let has_stopped_reading = async || {
        tokio::time::sleep(Duration::from_millis(300)).await;
        sent.replace(node.entries_sent()) == sent.get()
    };
    until("the replay reads no more", has_stopped_reading).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", replay.id().unwrap())).unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    let peak_kib: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
    assert!(peak_kib < BUDGET_KIB, "the replay took {peak_kib} KiB");
}
