//! Tests four things: which peers receive a server's password, which receive its data, which certificates a TLS port accepts, and when a standby is offered to
//! clients for reads.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_rdb::empty_rdb;
use redoubt_resp::psync::MasterHandshake;
use redoubt_security::ClusterTls;
use redoubt_tests::{
    Authority, CellPlan, DevCluster, NodeSet, Options, Program, Scrape, Server, assert_contains, ensure,
    eventually, free_address, free_port, redoubt, run_commands, sign_with_cluster_ca, try_connect_as,
    try_exec, wait_for_log, words_of,
};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const SOON: Duration = Duration::from_secs(30);
const PASSWORD: &str = "of-the-server";

/// Accepts one connection, and returns its first request other than `PING`, with whether a `PING` came before it.
async fn first_request(listener: &TcpListener) -> (String, bool) {
    let (mut conn, _) = listener.accept().await.unwrap();
    let mut is_after_ping = false;
    loop {
        let mut request = Vec::with_capacity(1024);
        conn.read_buf(&mut request).await.unwrap();
        if request != b"*1\r\n$4\r\nPING\r\n" {
            return (String::from_utf8(request).unwrap(), is_after_ping);
        }
        conn.write_all(b"+PONG\r\n").await.unwrap();
        is_after_ping = true;
    }
}

#[tokio::test]
async fn h28_a_stranger_gets_no_password_and_a_cell_without_masterauth_compacts() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password").display().to_string();
    std::fs::write(&file, PASSWORD).unwrap();
    let options = Options::default().arg("replay", format!("--replica-password-file={file}"));
    let cluster = start_without_proxy(options.arg("replay", "--allow-no-login")).await;
    cluster.dev("stop", "master-1").await;
    let replay = cluster.component("replay-1");
    let settings = format!(
        "--replicaof 127.0.0.1 {} --repl-diskless-sync-delay 0",
        cluster.port("replay-1")
    );
    let server = Server::start_with_password(Path::new("redis-server"), &words_of(&settings), PASSWORD).await;
    let proxy = Standby::start_with(&cluster, server.port, None, &["--upstream-password-file", &file]).await;
    eventually("a write", SOON, || async {
        let mut client = try_connect_as(proxy.port, "", PASSWORD).await?;
        try_exec(&mut client, ("SET", "k", "v")).await
    })
    .await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut stranger = TcpStream::connect(&replay.address).await.unwrap();
    let handshake =
        format!("REPLCONF listening-port {port} capa psync2\r\nPSYNC ? -1\r\nREPLCONF ACK 999999\r\n");
    stranger.write_all(handshake.as_bytes()).await.unwrap();
    // The replay asks the stranger for its `INFO` before it answers.
    assert!(!first_request(&listener).await.0.contains(PASSWORD));
    stranger.read_u8().await.unwrap();
    // The replay may connect for a trial too. Only the compaction begins with `PING`.
    let mut was_asked_for_its_data = false;
    let gets_no_password = async {
        loop {
            let (request, is_after_ping) = first_request(&listener).await;
            assert!(!request.contains(PASSWORD), "{request}");
            was_asked_for_its_data |= is_after_ping;
        }
    };
    tokio::select! {
        biased;
        never = gets_no_password => never,
        _ = cluster.compact() => assert!(was_asked_for_its_data),
    }

    // The replay's port gave the stranger the data, although the server's password should protect that data. The replay must warn of this.
    let warning = "every user of this host can read all data";
    let (_, status, _) = cluster.admin(&["status"]).await;
    assert!(status.contains(&format!("replay-1: {warning}")), "{status}");
    assert!(cluster.log("replay-1").contains(warning));
    let metrics = Scrape::fetch(&replay.metrics.unwrap()).await.unwrap();
    assert_eq!(metrics.value(r#"redoubt_replay_unsafe{setting="listen"}"#), 1.0);
}

/// Asks the replay at `port` for all data, and returns the answer to `PSYNC`.
async fn ask_for_the_data(port: u16, first_commands: &str) -> String {
    let mut conn =
        BufReader::new(eventually("the replay", SOON, || TcpStream::connect(("127.0.0.1", port))).await);
    let request = format!("{first_commands}REPLCONF capa psync2\r\nPSYNC ? -1\r\n");
    conn.write_all(request.as_bytes()).await.unwrap();
    let mut lines = conn.lines();
    loop {
        let line = lines.next_line().await.unwrap().expect("an answer");
        if !["", "+OK"].contains(&line.as_str()) {
            return line;
        }
    }
}

#[tokio::test]
async fn a_replay_without_a_password_gives_nobody_the_data_that_needs_a_login() {
    let nodes = NodeSet::start_single("").await;
    let mut cell = CellPlan::new("a", &nodes.endpoints()).in_temp_dir();
    let file = cell.require_password(PASSWORD);
    cell.start().await;
    cell.wait_until_serving().await;
    cell.replay.env.clear();
    cell.replay.restart().await;
    let answer = ask_for_the_data(cell.replay_port, "").await;
    assert_contains(&answer, &["-NOMASTERLINK the servers demand a login"]);
    eventually("the verdict", SOON, || async {
        let (_, health, _) = redoubt(&["health", "--endpoints", &nodes.endpoints()]).await;
        ensure(health.contains("`--allow-no-login`"), health)
    })
    .await;

    let with_password = format!("--listen-password-file {}", file.display());
    let args = cell.replay.args.clone();
    for (flags, login) in [
        (&*with_password, format!("AUTH {PASSWORD}\r\n")),
        ("--allow-no-login", String::new()),
    ] {
        cell.replay.args.clone_from(&args);
        cell.replay.add_flags(flags);
        cell.replay.restart().await;
        assert_contains(
            &ask_for_the_data(cell.replay_port, &login).await,
            &["+FULLRESYNC"],
        );
    }
}

#[tokio::test]
async fn a_peer_that_sends_nothing_is_closed_and_not_logged() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = Authority::new(dir.path(), "replicas").sign("replay");
    let [plain, tls, node] = [(); 3].map(|()| free_address());
    let line = format!(
        "--endpoints {node} --compact off --listen {plain} --tls-listen {tls} --tls-cert {cert} --tls-key {key}"
    );
    let replay = Program::start("redoubt-replay", &words_of(&line), &dir.path().join("log"));
    wait_for_log("serving the journal", SOON, || replay.log()).await;
    for address in [plain, tls] {
        let mut check = TcpStream::connect(&address).await.unwrap();
        let peer = check.local_addr().unwrap().to_string();
        check.shutdown().await.unwrap();
        check.read_to_end(&mut Vec::new()).await.unwrap();
        let log = replay.log();
        assert!(!log.contains(&peer) && !log.contains("was refused"), "{log}");
    }
}

async fn ping(tls: &ClusterTls, address: &str) -> io::Result<()> {
    let net = tls.net(&Env::real())?.unwrap();
    let mut conn = BufReader::new(net.connect(address).await?);
    conn.write_all(b"PING\r\n").await?;
    let mut line = String::new();
    conn.read_line(&mut line).await?;
    (line == "+PONG\r\n").then_some(()).ok_or(io::Error::other(line))
}

#[tokio::test]
async fn the_tls_ports_of_a_proxy_and_a_replay_check_roles() {
    let cluster = start_without_proxy(Options::default().tls(true)).await;
    let (dir, cell) = (cluster.dir.join("tls"), cluster.certificate("cell"));
    let start = |program: &str, extra_flags: &str| {
        let (address, files) = (free_address(), dir.join("cell").display().to_string());
        let line = format!(
            "--endpoints {} --listen none --tls-listen {address} --tls-cert {files}/cert.pem --tls-key {files}/key.pem \
             --tls-client-ca {files}/ca.pem {extra_flags}",
            cluster.endpoints().join(",")
        );
        (
            Program::start_with_env(&cell.variables(), program, &words_of(&line), &dir.join("log")),
            address,
        )
    };
    let (master, replay) = (cluster.component("master-1"), cluster.component("replay-1"));
    let ports = [
        start(
            "redoubt-proxy",
            &format!("--upstream {} --replay {}", master.address, replay.address),
        ),
        start("redoubt-replay", "--name strict --compact off"),
        start(
            "redoubt-replay",
            "--name lenient --compact off --tls-client-role optional",
        ),
    ];
    for (_, address) in &ports {
        eventually("a cell is admitted", SOON, || ping(&cell, address)).await;
    }
    for (organization, expected) in [
        ("redoubt:admin", [true, true, true]),
        ("redoubt:reader", [false, true, true]),
        ("redoubt:node", [false, true, true]),
        ("redoubt:Writer", [false, false, true]),
        ("an application", [false, false, true]),
    ] {
        let tls = sign_with_cluster_ca(&dir, None, organization);
        for ((_, address), expected) in ports.iter().zip(expected) {
            assert_eq!(
                ping(&tls, address).await.is_ok(),
                expected,
                "{organization} at {address}"
            );
        }
    }
}

#[tokio::test]
async fn h29_a_standby_is_offered_to_readers_only_once_it_has_caught_up() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    run_commands(&mut cluster.connect("proxy-1").await, "SET k v").await;
    let journal = cluster.journal();
    let replid = journal.describe(SOON).await.unwrap().lineage.last().replid;

    // The test plays the role of a replay (the process that feeds replicas from the journal). It sends an empty RDB snapshot, but none of
    // the writes that follow the snapshot.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replay = listener.local_addr().unwrap().port();
    let server = Server::start(&["--replicaof", "127.0.0.1", &replay.to_string()]).await;
    let (mut link, _) = listener.accept().await.unwrap();
    let (mut handshake, mut input, mut output) =
        (MasterHandshake::new(), Default::default(), Default::default());
    while handshake.feed(&mut input, &mut output).unwrap().is_none() {
        link.write_all_buf(&mut output).await.unwrap();
        assert_ne!(link.read_buf(&mut input).await.unwrap(), 0);
    }
    let reply = format!("+FULLRESYNC {replid} 0\r\n${}\r\n", empty_rdb().len());
    link.write_all(&[reply.as_bytes(), empty_rdb()].concat())
        .await
        .unwrap();

    let metrics = free_address();
    let flags = format!("--metrics {metrics} --stale-reads 127.0.0.1:{}", free_port());
    let _standby = Standby::start_with(&cluster, server.port, Some(replay), &words_of(&flags)).await;
    let report = eventually("the standby is fit", SOON, || async {
        let nodes = journal
            .status()
            .await
            .into_iter()
            .filter_map(|(_, status)| status.ok());
        let mut cells = nodes.flat_map(|status| status.cells).map(|(cell, _)| cell);
        cells
            .find(|cell| cell.name == "standby" && cell.unfit.is_empty())
            .ok_or("no such report")
    })
    .await;
    assert_eq!(report.stale_reads, "", "the Sentinel ports would name it");
    let mut probe = TcpStream::connect(&metrics).await.unwrap();
    probe.write_all(b"GET /replica HTTP/1.0\r\n\r\n").await.unwrap();
    let mut reply = String::new();
    probe.read_to_string(&mut reply).await.unwrap();
    assert_contains(&reply, &[" 503 ", "catching up"]);
}
