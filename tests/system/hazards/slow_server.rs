//! Tests H11 with load that would follow the clients to any server. Such load must cause no handover, but a fault of this server must.
//!
//! `DEBUG SLEEP` blocks the server as a script below `busy-reply-threshold` does, and needs no CPU time.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redoubt_tests::{
    Authority, DevCluster, Options, RawClient, Server, config_set, connect, ensure, eventually, exec,
    free_port, words_of,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const SOON: Duration = Duration::from_secs(40);
const GIVES_WAY: &str = "asks the leader for a handover";

/// The treatment of the proxy's new connections to its server.
#[derive(Clone, Copy, PartialEq)]
enum NewConnections {
    Pass,
    /// A client's command of 2.1 s reaches the server just before each.
    FollowALongCommand,
    GetNoAnswer,
}

/// A serving cell, with a relay between its proxy and its server.
struct Cell {
    cluster: DevCluster,
    server: Server,
    proxy: Standby,
    new_connections: watch::Sender<NewConnections>,
    long_commands: Arc<AtomicUsize>,
    _dir: tempfile::TempDir,
}

impl Cell {
    async fn start(has_tls: bool, proxy_flags: &str) -> Cell {
        let cluster = start_without_proxy(Options::default()).await;
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "first");
        let ((cert, key), ca, tls_port) = (authority.sign("server"), authority.ca(), free_port());
        let flags = format!(
            "--replicaof 127.0.0.1 {} --enable-debug-command local --tls-port {tls_port} --tls-auth-clients no \
             --tls-cert-file {cert} --tls-key-file {key}",
            cluster.port("replay-1")
        );
        let server = Server::start(&words_of(&flags)).await;
        let (port, flags) = match has_tls {
            true => (
                tls_port,
                format!("{proxy_flags} --upstream-tls --upstream-ca {ca}"),
            ),
            false => (server.port, proxy_flags.to_owned()),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay_port = listener.local_addr().unwrap().port();
        let (new_connections, treatment) = watch::channel(NewConnections::Pass);
        let (long_commands, plain_port) = (Arc::new(AtomicUsize::new(0)), server.port);
        let count = Arc::clone(&long_commands);
        tokio::spawn(async move {
            let mut kept = (Vec::new(), Vec::new());
            while let Ok((mut near, _)) = listener.accept().await {
                let treatment = *treatment.borrow();
                if treatment == NewConnections::GetNoAnswer {
                    kept.0.push(near);
                    continue;
                } else if treatment == NewConnections::FollowALongCommand {
                    let mut client = RawClient::connect(plain_port).await;
                    client.send(&[b"DEBUG", b"SLEEP", b"2.1"]).await;
                    kept.1.push(client);
                    count.fetch_add(1, Ordering::Relaxed);
                }
                let mut far = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
            }
        });
        let flags = Vec::from_iter(flags.split_whitespace());
        let proxy = Standby::start_with(&cluster, relay_port, None, &flags).await;
        proxy.wait_for_log("serving", GIVES_WAY).await;
        exec(&mut connect(proxy.port).await, ("SET", "before", 1)).await;
        Cell {
            cluster,
            server,
            proxy,
            new_connections,
            long_commands,
            _dir: dir,
        }
    }

    fn assert_stays(&self) {
        let log = self.proxy.log();
        assert!(
            !log.contains(GIVES_WAY) && !log.contains("the session ended"),
            "{log}"
        );
    }
}

async fn long_commands_delay_each_new_connection(has_tls: bool) {
    let cell = Cell::start(has_tls, "").await;
    cell.new_connections
        .send_replace(NewConnections::FollowALongCommand);
    // Two failed probes are enough for a handover. Other tasks of the proxy connect too.
    eventually("four long commands", SOON, || async {
        let count = cell.long_commands.load(Ordering::Relaxed);
        ensure(count >= 4, count)
    })
    .await;
    cell.assert_stays();
}

#[tokio::test]
async fn h11_long_commands_that_delay_new_connections_cause_no_handover() {
    long_commands_delay_each_new_connection(false).await;
}

#[tokio::test]
async fn h11_long_commands_that_delay_tls_handshakes_cause_no_handover() {
    long_commands_delay_each_new_connection(true).await;
}

#[tokio::test]
async fn h11_maxclients_causes_no_handover_although_tls_hides_its_error() {
    let cell = Cell::start(true, "").await;
    config_set(&mut cell.server.connect().await, "maxclients", "1").await;
    cell.proxy.wait_for_log("CONFIG SET maxclients", GIVES_WAY).await;
    cell.assert_stays();
}

#[tokio::test]
async fn an_idle_server_that_answers_no_new_connection_gives_way() {
    let cell = Cell::start(true, "").await;
    cell.new_connections.send_replace(NewConnections::GetNoAnswer);
    cell.proxy.wait_for_log(GIVES_WAY, "long command").await;
}

/// This test is slow because a barrier must stay unanswered for 5 s, and the release deadline must pass after that.
#[tokio::test]
async fn h11_a_server_that_answers_between_long_commands_keeps_its_session() {
    let cell = Cell::start(false, "--release-deadline-ms 6000").await;
    let (journal, mut clients) = (cell.cluster.journal(), Vec::new());
    for seconds in [6.5, 2.5, 2.5, 2.5, 2.5] {
        let mut client = RawClient::connect(cell.server.port).await;
        client.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
        clients.push((client, seconds));
    }
    // Each command arrives while the one before it runs, so each turn of the server's event loop is long.
    let mut next_at = tokio::time::Instant::now() - Duration::from_secs(1);
    for (client, seconds) in &mut clients {
        tokio::time::sleep_until(next_at).await;
        client
            .send(&[b"DEBUG", b"SLEEP", seconds.to_string().as_bytes()])
            .await;
        next_at += Duration::from_secs_f64(*seconds);
    }
    let statuses = journal.status().await.into_iter().flat_map(|(_, status)| status);
    let reports = format!("{:?}", Vec::from_iter(statuses.flat_map(|status| status.cells)));
    exec(&mut connect(cell.proxy.port).await, ("SET", "after", 1)).await;
    cell.assert_stays();
    assert!(
        reports.contains("SLOWLOG") && !reports.contains("Start the server"),
        "{reports}"
    );
}
