//! Thousands of TLS clients connect at once. Their handshakes must not cost the serving cell its lease. The test prints its times beside
//! those of a stock server.

use crate::support::lone_service::SOON;
use futures_util::future::{join_all, try_join_all};
use redoubt_env::net::tls::{ClientFiles, TlsNet};
use redoubt_env::net::{Conn, Net};
use redoubt_env::{Env, raise_open_files};
use redoubt_tests::{
    Authority, CellPlan, NodeSet, Outcome, RawClient, Server, TokenWriters, connect, exec, free_address,
    free_port, query, redoubt_until_success, words_of,
};
use std::io;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CLIENTS: usize = 3000;
const THREADS: usize = 4;

/// Connects one thread's clients, and sends a `PING` on each connection.
async fn connect_and_ping(net: &TlsNet, address: &str) -> io::Result<Vec<Box<dyn Conn>>> {
    // No client reads before all have connected. So no client has a session ticket, and every handshake is a full one.
    let mut conns = try_join_all((0..CLIENTS / THREADS).map(|_| net.connect(address))).await?;
    for conn in &mut conns {
        conn.write_all(b"PING\r\n").await?;
        conn.flush().await?;
    }
    for conn in &mut conns {
        let mut reply = [0; 7];
        conn.read_exact(&mut reply).await?;
        if &reply != b"+PONG\r\n" {
            return Err(io::Error::other(reply.escape_ascii().to_string()));
        }
    }
    Ok(conns)
}

/// Connects all clients, each thread with its own runtime. Returns the time until the last `PONG`.
async fn burst(address: &str, authority: &Authority) -> io::Result<Duration> {
    let (began, barrier) = (Instant::now(), Arc::new(Barrier::new(THREADS)));
    let threads = (0..THREADS).map(|_| {
        let files = ClientFiles {
            ca: authority.ca().into(),
            identity: None,
        };
        let env = Env::real();
        let net = TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, None).unwrap();
        let (address, barrier) = (address.to_owned(), Arc::clone(&barrier));
        tokio::task::spawn_blocking(move || -> io::Result<Duration> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let conns = runtime
                .block_on(async { tokio::time::timeout(SOON, connect_and_ping(&net, &address)).await });
            let took = began.elapsed();
            // The connections stay open until the other threads are done.
            barrier.wait();
            conns??;
            Ok(took)
        })
    });
    let mut longest = Duration::ZERO;
    for thread in join_all(threads).await {
        longest = longest.max(thread.unwrap()?);
    }
    Ok(longest)
}

/// Runs a burst at `tls_address` while one client writes at `port`, and prints the times. Returns the writes, and whether all clients were
/// served.
async fn measure(
    name: &str,
    port: u16,
    tls_address: &str,
    authority: &Authority,
) -> (Outcome, io::Result<Duration>) {
    let writers = TokenWriters::start(port, 1, "burst");
    writers.wait_for_progress(10, SOON).await;
    writers.full_speed_for(SOON);
    let took = burst(tls_address, authority).await;
    writers.wait_for_progress(10, SOON).await;
    let outcome = writers.stop().await;
    let delay = outcome.outage;
    println!(
        "{name}: the burst of {CLIENTS} TLS clients: {took:.2?}; the writer's longest delay: {delay:.2?}"
    );
    (outcome, took)
}

async fn measure_stock_server(authority: &Authority) {
    let plain = Server::start(&[]).await;
    let parameter: Vec<String> = query(&mut plain.connect().await, ("CONFIG", "GET", "tls-port")).await;
    if parameter.is_empty() {
        println!("redis-server was built without TLS, so the test measures no stock server");
        return;
    }
    let ((cert, key), port) = (authority.sign("server"), free_port());
    // With the default backlog, most clients would wait a second for their next SYN.
    let line = format!(
        "--tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no --tcp-backlog {CLIENTS}"
    );
    let server = Server::start(&words_of(&line)).await;
    let (_, took) = measure(
        "stock server",
        server.port,
        &format!("127.0.0.1:{port}"),
        authority,
    )
    .await;
    took.expect("the stock server serves every client");
}

#[tokio::test]
async fn a_burst_of_tls_clients_does_not_cost_the_lease() {
    let files = raise_open_files().unwrap().unwrap_or(u64::MAX);
    assert!(
        files >= 4 * CLIENTS as u64,
        "{files} open files are too few: raise `ulimit -Hn`"
    );
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "burst");
    measure_stock_server(&authority).await;

    let nodes = NodeSet::start("").await;
    let (endpoints, journal) = (nodes.endpoints(), nodes.client("default"));
    let ((cert, key), tls_address) = (authority.sign("proxy"), free_address());
    let [mut serving, mut standby] =
        [("serving", &tls_address), ("standby", &free_address())].map(|(name, at)| {
            let mut cell = CellPlan::new(name, &endpoints).in_temp_dir();
            cell.proxy
                .add_flags(&format!("--tls-listen {at} --tls-cert {cert} --tls-key {key}"));
            cell
        });
    serving.start().await;
    serving.wait_until_serving().await;
    standby.start().await;
    redoubt_until_success(&["health", "--endpoints", &endpoints], SOON).await;
    let epoch = journal.describe(SOON).await.unwrap().writer.epoch;

    let mut blocked = RawClient::connect(serving.port).await;
    blocked.send(&[b"BLPOP", b"jobs", b"0"]).await;
    let mut subscriber = RawClient::connect(serving.port).await;
    subscriber.subscribe("news", SOON).await;

    let (outcome, took) = measure("Redoubt", serving.port, &tls_address, &authority).await;
    let writer = journal.describe(SOON).await.unwrap().writer;
    assert_eq!(writer.epoch, epoch, "the cell has lost its lease");
    assert_eq!(
        outcome.broken, 0,
        "the connections of the writer or the reader were closed"
    );
    took.expect("the proxy serves every client");
    let mut conn = connect(serving.port).await;
    exec(&mut conn, ("RPUSH", "jobs", "a")).await;
    blocked.expect("*2\r\n$4\r\njobs\r\n$1\r\na\r\n", SOON).await;
    exec(&mut conn, ("PUBLISH", "news", "b")).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nb\r\n", SOON)
        .await;
    outcome.assert_kept_by(&mut conn).await;
}
